"""Which broker and namespace a client connects to."""

from __future__ import annotations

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest

import plait
from plait.blocking import session


@pytest.fixture
def dead_address():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{unused.getsockname()[1]}"


def point_at(monkeypatch, address, namespace):
    monkeypatch.setenv("PLAIT_SERVER", address)
    monkeypatch.setenv("PLAIT_NAMESPACE", namespace)


def test_variables_are_read_when_connecting(plait_broker, monkeypatch, dead_address):
    point_at(monkeypatch, dead_address, "other")
    blocking, waiting, app, seen = plait.blocking.connect(), plait.connect(), plait.Worker(), []

    @app.queue("jobs")
    def handle(text: str):
        seen.append(text)
        if len(seen) == 2:
            app.stop()

    async def publish():
        async with waiting as client:
            await (await client.queue("jobs")).publish("async")

    point_at(monkeypatch, plait_broker.address, plait_broker.namespace)
    with blocking:
        blocking.queue("jobs").publish("blocking")
    anyio.run(publish)
    with plait_broker.connect_blocking() as client:
        assert client.queue("jobs").backlog().records == 2
    app.run()
    assert seen == ["blocking", "async"]


def test_arguments_override_the_variables(plait_broker, monkeypatch, dead_address):
    with plait_broker.connect_blocking() as client:
        client.queue("jobs")
    full_name = f"{plait_broker.namespace}.jobs"
    point_at(monkeypatch, dead_address, plait_broker.namespace)
    with plait.blocking.connect(plait_broker.address) as client:
        assert full_name in [each.name for each in client.list()]
    point_at(monkeypatch, plait_broker.address, plait_broker.namespace)
    with plait.blocking.connect(namespace="") as client:
        assert full_name in [each.name for each in client.list()]


def test_invalid_server_variable_is_refused(monkeypatch):
    monkeypatch.setenv("PLAIT_SERVER", "127.0.0.1:port")
    with pytest.raises(plait.BadRequest, match="is not HOST:PORT"):
        plait.blocking.connect().list()


def test_threads_that_wait_for_a_failing_connection_share_its_error(monkeypatch):
    attempts, waiting = [], threading.Semaphore(0)
    lock = session.Session.lock.fget

    def fail(connect):
        attempts.append(connect)
        for _ in range(4 if len(attempts) == 1 else 0):
            waiting.acquire()
        raise plait.Unavailable("down")

    monkeypatch.setattr(session, "ProcessClient", fail)
    monkeypatch.setattr(session.Session, "lock", property(lambda self: (waiting.release(), lock(self))[1]))
    client = plait.blocking.connect()
    with ThreadPoolExecutor(4) as threads:
        errors = [each.exception() for each in [threads.submit(client.queue, "jobs") for _ in range(4)]]
    assert ([type(each) for each in errors], len(attempts)) == ([plait.Unavailable] * 4, 1)
    with pytest.raises(plait.Unavailable):
        client.queue("jobs")
    assert len(attempts) == 2
