"""Middleware around each call of a handler."""

import contextvars
import threading

import anyio
import pytest

import plait
from tests.integration.worker.serving import FAST, HANG_S, dead_letter, serving, until


@pytest.mark.parametrize("is_async", [False, True])
async def test_middleware_nests_around_each_attempt_and_shares_its_context(client, is_async):
    app, events, request = plait.Worker(), [], contextvars.ContextVar("request")

    @app.middleware
    def inner(attempt):
        events.append(("inner", request.get(), threading.current_thread() is threading.main_thread()))
        try:
            yield
        except OSError as error:
            events.append(repr(error))
            raise

    @app.middleware
    async def outer(attempt):
        request.set(attempt.message.text)
        try:
            yield
        finally:
            events.append((attempt.handler, attempt.source, attempt.number))

    def handle(attempt: plait.Attempt):
        events.append(request.get())
        if attempt.number == 1:
            raise OSError("once")

    async def on_loop(attempt: plait.Attempt):
        handle(attempt)

    function = app.queue("jobs", **FAST)(on_loop if is_async else handle)
    await (await client.queue("jobs")).publish("r1")
    async with serving(app, client):
        await until(lambda: len(events) == 7)
    assert events == [
        *(("inner", "r1", is_async), "r1", "OSError('once')", (function.__name__, "queue jobs", 1)),
        *(("inner", "r1", is_async), "r1", (function.__name__, "queue jobs", 2)),
    ]


def fails_before(attempt):
    raise OSError("no database")
    yield


async def async_fails_before(attempt):
    raise OSError("no database")
    yield


def fails_after(attempt):
    yield
    raise OSError("cannot commit")


def never_yields(attempt):
    return
    yield


@pytest.mark.parametrize(
    ("middleware", "error", "calls"),
    [
        (fails_before, "OSError: no database", 0),
        (async_fails_before, "OSError: no database", 0),
        (fails_after, "OSError: cannot commit", 1),
        (never_yields, "didn't yield", 0),
    ],
)
async def test_failure_of_middleware_is_the_attempt_s_failure(client, middleware, error, calls):
    """Bogdanp/dramatiq#382: a failure before the call broke the worker's own error handling."""
    app, done = plait.Worker(), []
    app.middleware(middleware)
    app.queue("jobs", max_attempts=1)(done.append)
    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        assert error in (await dead_letter(client, "jobs.dead")).dead_letter_error
    assert len(done) == calls


async def test_failure_before_the_call_is_not_acknowledged_if_other_middleware_suppresses_it(client):
    app, done = plait.Worker(), []

    @app.middleware
    def suppress_all(attempt):
        try:
            yield
        except OSError:
            return

    app.middleware(fails_before)
    app.queue("jobs", max_attempts=1)(done.append)
    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        assert "OSError: no database" in (await dead_letter(client, "jobs.dead")).dead_letter_error


async def test_middleware_that_only_logs_an_exception_does_not_lose_the_message(client):
    app = plait.Worker()

    @app.middleware
    async def log_failures(attempt):
        try:
            yield
        except ZeroDivisionError:
            return

    app.queue("jobs", max_attempts=1)(lambda value: 1 / 0)
    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        assert "ZeroDivisionError" in (await dead_letter(client, "jobs.dead")).dead_letter_error


@pytest.mark.parametrize("middleware", [lambda attempt: None, lambda: (yield)])
def test_unusable_middleware_is_refused(middleware):
    with pytest.raises(plait.SettingInvalid, match="takes the attempt and has one `yield`"):
        plait.Worker().middleware(middleware)


async def test_middleware_does_not_commit_the_work_of_a_handler_that_returns_when_told_to_stop(client):
    app, endings = plait.Worker(), []

    @app.middleware
    def transaction(attempt):
        try:
            yield
        except plait.Stopped as error:
            endings.append(f"rollback: {error}")
        else:
            endings.append("commit")

    @app.queue("jobs", timeout_s=0.05, max_attempts=1)
    def handle(attempt: plait.Attempt):
        attempt.wait_for_stop(HANG_S)

    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        await until(lambda: endings)
    assert endings == ["rollback: time limit"]


async def test_time_limit_covers_async_middleware(client):
    app, done = plait.Worker(), []

    @app.middleware
    async def wait_for_a_lock(attempt):
        await anyio.sleep_forever()
        yield

    app.queue("jobs", timeout_s=0.01, max_attempts=1)(done.append)
    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        assert "TimeLimitExceeded" in (await dead_letter(client, "jobs.dead")).dead_letter_error
    assert not done
