"""A worker's startup, shutdown and error hooks."""

from __future__ import annotations

import threading

import anyio
import pytest

import plait
from plait.worker import hooks
from tests.integration.worker.serving import until


def worker_with_handler():
    app = plait.Worker()
    app.queue("jobs")(lambda value: None)
    return app


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_hooks_run_in_order_and_their_failures_are_logged(plait_broker, backend, caplog):
    app, events = plait.Worker(), []

    @app.on_startup
    def first():
        events.append(("startup", threading.current_thread() is threading.main_thread()))

    @app.on_startup
    async def publish(client):
        await (await client.queue("jobs")).publish("job")

    @app.queue("jobs", max_attempts=2, backoff_s=0.001)
    def handle(text: str):
        raise ValueError(text)

    @app.on_error
    def broken(failure):
        raise SystemExit("broken error hook")

    @app.on_error
    async def record(failure):
        events.append(
            (repr(failure.error), failure.message.text, failure.source, failure.attempt, failure.will_retry)
        )
        if not failure.will_retry:
            app.stop()

    @app.on_shutdown
    async def last(client):
        async with (await client.queue("jobs.dead")).consume() as consumer:
            events.append((await anext(consumer)).dead_letter_error)

    @app.on_shutdown
    def broken_shutdown():
        events.append("shutdown")
        raise OSError("broken shutdown hook")

    app.run(plait_broker.address, namespace=plait_broker.namespace, backend=backend)
    assert events == [
        ("startup", False),
        ("ValueError('job')", "job", "queue jobs", 1, True),
        ("ValueError('job')", "job", "queue jobs", 2, False),
        "shutdown",
        "ValueError: job",
    ]
    assert "broken error hook" in caplog.text
    assert "broken shutdown hook" in caplog.text


def test_failed_startup_hook_prevents_the_start(plait_broker):
    app, events = worker_with_handler(), []
    app.on_startup(lambda: 1 / 0)
    app.on_startup(lambda: events.append("startup"))
    app.on_shutdown(lambda: events.append("shutdown"))
    with pytest.raises(ZeroDivisionError):
        app.run(plait_broker.address, namespace=plait_broker.namespace)
    with plait_broker.connect_blocking() as client:
        assert (events, client.list()) == ([], [])


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_shutdown_hooks_run_on_cancellation_within_their_limit(plait_broker, backend, monkeypatch, caplog):
    monkeypatch.setattr(hooks, "SHUTDOWN_S", 0.1)
    app = worker_with_handler()

    @app.on_shutdown
    async def stuck():
        await anyio.sleep_forever()

    async def main():
        async with plait_broker.connect() as client:
            with anyio.CancelScope() as scope:

                @app.on_startup
                async def cancel():
                    scope.cancel()

                await app.serve(client)

    anyio.run(main, backend=backend)
    assert "Shutdown hooks were abandoned after 0.1 s, in stuck" in caplog.text


def test_unusable_hooks_are_refused():
    def generator():
        yield

    app = plait.Worker()
    with pytest.raises(plait.SettingInvalid, match=r"an async one that takes \(client\)"):
        app.on_startup(lambda client: None)
    with pytest.raises(plait.SettingInvalid, match=r"takes \(failure\)"):
        app.on_error(lambda: None)
    with pytest.raises(plait.SettingInvalid, match="is a generator"):
        app.on_shutdown(generator)


@pytest.mark.parametrize("is_async", [False, True])
def test_stop_abandons_a_hanging_startup_hook(plait_broker, is_async, caplog):
    app, release = worker_with_handler(), threading.Event()

    async def hang():
        app.stop()
        await anyio.sleep_forever()

    app.on_startup(hang if is_async else lambda: (app.stop(), release.wait()))
    app.run(drain_timeout_s=0.01)
    release.set()
    assert "A startup hook was abandoned" in caplog.text


async def test_sync_shutdown_hook_ends_after_the_client_has_closed(plait_broker, caplog):
    app, events = worker_with_handler(), []
    app.on_startup(lambda: events.append("startup"))
    app.on_shutdown(lambda: events.append("shutdown"))

    async def serve(client):
        with pytest.raises(plait.Closed):
            await app.serve(client)

    async with anyio.create_task_group() as tasks, plait_broker.connect() as client:
        tasks.start_soon(serve, client)
        await until(lambda: events)
    assert (events, "abandoned" in caplog.text) == (["startup", "shutdown"], False)
