"""Descriptor limits, keepalive and heartbeats with real sockets and a broker process."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import trio

import plait
from plait.broker_process import PLAIT, BrokerProcess
from plait.wire.addresses import split_address
from plait.wire.native import responses
from plait.wire.native.features import OPTION_HEARTBEAT
from plait.wire.native.requests import core
from replication.runtime.poller import Poller
from replication.runtime.real import KEEPALIVE_IDLE_S, RealNetwork
from replication.storage.segment_files import OPEN_FILES_MAX
from server.startup.descriptors import RESERVED_FILES, DescriptorBudget, descriptors_needed
from tests.integration.clusters import free_port
from tests.unit.gateways.native.raw import RawClient

LIMIT = 256


@asynccontextmanager
async def broker(folder: Path, *flags: str) -> AsyncIterator[dict[str, str]]:
    """Run a broker under a low descriptor limit; yields the contents of its ready file."""
    limited = BrokerProcess(folder, flags, program=("sh", "-c", f'ulimit -n {LIMIT} && exec "$@"', "sh", *PLAIT))
    try:
        await trio.to_thread.run_sync(limited.start)
        yield limited.ready
    finally:
        limited.kill()
    limited.check_log()


@pytest.mark.verify
async def test_storage_works_while_every_listener_is_full(tmp_path: Path) -> None:
    peer = f"127.0.0.1:{free_port()}"
    async with (
        broker(tmp_path, "--peer", peer, "--storage-wal-file-bytes", "1MiB") as ready,
        plait.connect(ready["native"]) as client,
    ):
        queue = await client.queue("jobs")
        async with AsyncExitStack() as stack:

            async def connect(address: str) -> RawClient:
                stream = await trio.open_tcp_stream(*split_address(address))
                return RawClient(await stack.enter_async_context(stream))

            for _ in range(DescriptorBudget(LIMIT).clients - 1):
                await (await connect(ready["native"])).hello()
            assert await (await connect(ready["native"])).fails() == (0, "limit_reached")
            for address in (ready["native"], ready["http"], peer) * 100:
                await connect(address)
            for _ in range(12):
                await queue.publish(bytes(500_000))
        async with plait.connect(ready["native"]) as later:
            assert (await (await later.queue("jobs")).backlog()).records == 12
    log = (tmp_path / "broker.log").read_text()
    assert "connection limit lowered" in log
    assert "Too many open files" not in log


@pytest.mark.verify
async def test_silent_exclusive_consumer_frees_its_queue(tmp_path: Path) -> None:
    async with broker(tmp_path, "--heartbeat-timeout-s", "1") as ready, plait.connect(ready["native"]) as client:
        queue = await client.queue("jobs")
        await queue.publish(b"job")
        async with await trio.open_tcp_stream(*split_address(ready["native"])) as stream:
            silent = RawClient(stream)
            await silent.send(
                core.Hello(options={OPTION_HEARTBEAT: True}, correlation=1),
                core.Consume(1, "jobs", "", 1, 1_000, {"exclusive": True}, correlation=2),
            )
            while not isinstance(answer := await silent.hear(), responses.Failed):
                assert answer is not None
            assert answer.code == "timed_out"
            await queue.publish(b"next")  # committed after the consumer's removal
            async with queue.consume() as consumer:
                assert (await anext(consumer)).value in (b"job", b"next")


async def test_accepted_sockets_have_keepalive(nursery) -> None:
    network = RealNetwork(Poller(nursery))
    (listener,) = await network.listen("127.0.0.1", 0)
    async with listener, await network.connect(*network.address_of(listener)), await listener.accept() as stream:
        assert stream.socket.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert stream.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == KEEPALIVE_IDLE_S


@pytest.mark.parametrize("clients", [1, 100, 1_000, 20_000])
def test_suggested_descriptor_limit_fits_the_clients(clients: int) -> None:
    assert DescriptorBudget(descriptors_needed(clients)).clients >= clients


def test_reserve_covers_the_segment_cache() -> None:
    assert RESERVED_FILES >= OPEN_FILES_MAX + 32
