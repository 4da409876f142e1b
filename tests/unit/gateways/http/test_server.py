"""The HTTP server in simulated time: routes, timeouts and the connection limit."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from gateways.common.http.policy import ConsolePolicy
from gateways.http.routes import HttpRoutes
from gateways.http.server import HttpGateway
from node.monitoring.health import SERVING, Health
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment
from tests.sim.network import Internet


class Client:
    """A minimal HTTP client."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self.stream = stream
        self._rest = b""

    async def ask(self, path: str, method: str = "GET") -> tuple[int, bytes]:
        await self.stream.send_all(f"{method} {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        return await self.hear(has_body=method != "HEAD")

    async def hear(self, has_body: bool = True) -> tuple[int, bytes]:
        """Return (status, body), or (0, b"") if the connection is closed."""
        while b"\r\n\r\n" not in self._rest:
            if not await self._more():
                return 0, b""
        head, _, self._rest = self._rest.partition(b"\r\n\r\n")
        length = int(head.lower().split(b"content-length: ")[1].split(b"\r\n")[0]) if has_body else 0
        while len(self._rest) < length:
            assert await self._more()
        body, self._rest = self._rest[:length], self._rest[length:]
        return int(head.split()[1]), body

    async def _more(self) -> bool:
        data = await self.stream.receive_some()
        self._rest += data
        return bool(data)


class Served:
    def __init__(self, gateway: HttpGateway, health: Health, internet: Internet, port: int) -> None:
        self.gateway = gateway
        self.health = health
        self._network = internet.network("client")
        self._port = port

    async def connect(self) -> Client:
        return Client(await self._network.connect("broker", self._port))


async def metrics(with_names: bool) -> bytes:
    return b"plait_up 1\n"


@asynccontextmanager
async def served(scrape: Any = metrics, **limits: Any) -> AsyncIterator[Served]:
    internet = Internet(Random(1))
    async with trio.open_nursery() as nursery:
        world = sim_environment(nursery, 1, SimDisk(Random(1)), network=internet.network("broker"))
        health = Health()
        routes = HttpRoutes(world.environment, health, scrape, ConsolePolicy(loopback=True), {}.get, bytes)
        gateway = HttpGateway(world.environment, routes, "127.0.0.1", 0, **limits)
        _, port = await gateway.start()
        nursery.start_soon(gateway.run)
        yield Served(gateway, health, internet, port)
        nursery.cancel_scope.cancel()


async def test_routes_are_served_on_one_keep_alive_connection(autojump_clock: MockClock) -> None:
    async with served() as server:
        client = await server.connect()
        status, body = await client.ask("/")
        assert (status, json.loads(body)["pages"]) == (200, ["/healthz", "/readyz", "/metrics"])
        assert await client.ask("/metrics") == (200, b"plait_up 1\n")
        assert (await client.ask("/healthz"))[0] == 200
        assert (await client.ask("/nothing"))[0] == 404
        assert (await client.ask("/healthz", "DELETE"))[0] == 405
        assert await client.ask("/healthz", "HEAD") == (200, b"")
        assert len(server.gateway.clients) == 1


async def test_starting_node_is_healthy_but_not_ready(autojump_clock: MockClock) -> None:
    async with served() as server:
        client = await server.connect()
        status, body = await client.ask("/readyz")
        assert status == 503
        assert json.loads(body)["reasons"] == ["this node is recovering what is in the data directory"]
        server.health.stage = SERVING
        status, body = await client.ask("/readyz")
        assert (status, json.loads(body)["reasons"]) == (503, ["the catalogue is not open yet"])


async def test_pipelined_requests_are_answered_in_order(autojump_clock: MockClock) -> None:
    async with served() as server:
        client = await server.connect()
        wanted = ["/metrics", "/nothing", "/healthz"] * 3
        await client.stream.send_all(b"".join(b"GET %s HTTP/1.1\r\nHost: x\r\n\r\n" % p.encode() for p in wanted))
        assert [(await client.hear())[0] for _ in wanted] == [200, 404, 200] * 3


async def test_non_http_client_gets_400_without_affecting_others(autojump_clock: MockClock) -> None:
    async with served() as server:
        polite, rude = await server.connect(), await server.connect()
        await rude.stream.send_all(b"\x16\x03\x01\x02\x00\x01")
        assert (await rude.hear())[0] == 400
        assert await rude.hear() == (0, b"")
        assert (await polite.ask("/healthz"))[0] == 200


async def test_slow_request_times_out(autojump_clock: MockClock) -> None:
    async with served() as server:
        client = await server.connect()
        begun = trio.current_time()
        for byte in b"GET":
            await trio.sleep(1)
            await client.stream.send_all(bytes([byte]))
        assert (await client.hear())[0] == 408
        assert await client.hear() == (0, b"")
        assert 5 <= trio.current_time() - begun <= 11


async def test_idle_connection_is_closed_after_the_timeout(autojump_clock: MockClock) -> None:
    async with served() as server:
        client = await server.connect()
        assert (await client.ask("/healthz"))[0] == 200
        await trio.sleep(299)
        assert (await client.ask("/healthz"))[0] == 200
        await trio.sleep(400)
        assert await client.hear() == (0, b"")
        assert len(server.gateway.clients) == 0


async def test_health_check_succeeds_at_the_connection_limit(autojump_clock: MockClock) -> None:
    async with served(connections_max=4) as server:
        crowd = [await server.connect() for _ in range(10)]
        check = await server.connect()
        assert (await check.ask("/healthz"))[0] == 200
        assert len(server.gateway.clients) == 4
        assert (await crowd[-1].ask("/healthz"))[0] == 200


async def test_connection_limit_evicts_the_least_recently_used(autojump_clock: MockClock) -> None:
    async with served(connections_max=2) as server:
        busy, idle = await server.connect(), await server.connect()
        for client in (idle, busy):
            assert (await client.ask("/healthz"))[0] == 200
        for client in (await server.connect(), busy):
            assert (await client.ask("/healthz"))[0] == 200
        assert await idle.hear() == (0, b"")


@pytest.mark.parametrize(
    ("head", "status"),
    [
        (b"GET /healthz HTTP/1.0\r\n\r\n", 200),
        (b"GET http://broker/healthz?x=1 HTTP/1.1\r\nHost: x\r\n\r\n", 200),
        (b"GET /healthz HTTP/1.1\r\n\r\n", 400),
        (b"GET /healthz HTTP/1.1\r\nHost: x\r\nHost: y\r\n\r\n", 400),
        (b"GET /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\na", 413),
        (b"POST /api/v1/session HTTP/1.1\r\nHost: x\r\nContent-Length: 3000000\r\n\r\n", 413),
        (b"GET /api/v1/queues HTTP/1.1\r\nHost: localhost\r\n\r\n", 503),  # the node is not open yet
    ],
)
async def test_status_of_unusual_requests(autojump_clock: MockClock, head: bytes, status: int) -> None:
    async with served() as server:
        client = await server.connect()
        await client.stream.send_all(head)
        assert (await client.hear())[0] == status


async def test_slow_handler_returns_503(autojump_clock: MockClock) -> None:
    async def slow(with_names: bool) -> None:
        await trio.sleep_forever()

    async with served(scrape=slow) as server:
        client = await server.connect()
        assert (await client.ask("/metrics"))[0] == 503
        assert (await client.ask("/healthz"))[0] == 200


async def test_failing_handler_returns_500_and_keeps_the_connection(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    async def broken(with_names: bool) -> bytes:
        raise RuntimeError("a defect")

    async with served(scrape=broken) as server:
        client = await server.connect()
        assert (await client.ask("/metrics"))[0] == 500
        assert (await client.ask("/healthz"))[0] == 200


async def test_client_that_does_not_read_is_disconnected(autojump_clock: MockClock) -> None:
    async def large(with_names: bool) -> bytes:
        return b"#" * 10_000_000

    async with served(scrape=large) as server:
        client = await server.connect()
        await client.stream.send_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n")
        await trio.sleep(15)
        assert len(server.gateway.clients) == 0


async def test_failed_sampler_restarts_and_the_server_goes_on(autojump_clock, monkeypatch):
    failures = []

    async def fail(_):
        failures.append(trio.current_time())
        raise OverflowError

    monkeypatch.setattr(HttpRoutes, "keep_history", fail)
    async with served() as server:
        await trio.sleep(90)
        assert (await (await server.connect()).ask("/healthz"))[0] == 200
    assert len(failures) == 2
