"""What ends an attempt, and what it costs the message."""

import asyncio
import contextvars
import gc
import logging
import threading
import time
import weakref
from dataclasses import dataclass

import anyio
import pydantic
import pytest

import plait
from plait.worker.pacing import Pacing
from tests.integration.worker.serving import FAST, HANG_S, dead_letter, serving, until

BACKENDS = pytest.mark.parametrize("backend", ["asyncio", "trio"])


class Panic(BaseException):
    """As PyO3 raises it."""


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError


def run(backend, plait_broker, app, scenario):
    async def main():
        async with plait_broker.connect() as client, serving(app, client):
            await scenario(client)

    anyio.run(main, backend=backend)


@BACKENDS
def test_dead_letter_names_the_cause_of_any_failure(plait_broker, backend):
    app = plait.Worker()
    causes = {
        "Panic: index": lambda: Panic("index"),
        "SystemExit: 3": lambda: SystemExit(3),
        "StopIteration": StopIteration,
        "Unprintable": Unprintable,
        "OSError: bank": lambda: ExceptionGroup("tasks", [ExceptionGroup("inner", [OSError("bank")])]),
        "KeyError: 1; OSError: 2": lambda: ExceptionGroup("tasks", [KeyError(1), OSError(2), OSError(2)]),
        "Reject: never": lambda: ExceptionGroup("tasks", [OSError(), plait.Reject("never")]),
        "ValueError: real": lambda: ExceptionGroup("tasks", [plait.Postpone(60), ValueError("real")]),
    }

    @app.queue("thread", max_attempts=1)
    def in_thread(text: str):
        raise causes[text]()

    @app.queue("loop", max_attempts=1, timeout_s=HANG_S)
    async def on_loop(text: str):
        raise causes[text]()

    async def scenario(client):
        for name in "thread", "loop":
            await (await client.queue(name)).publish_many(list(causes))
            async with (await client.queue(f"{name}.dead")).consume() as dead:
                for _ in causes:
                    letter = await anext(dead)
                    assert letter.text in letter.dead_letter_error
                    assert "coroutine" not in letter.dead_letter_error

    run(backend, plait_broker, app, scenario)


async def test_postponing_uses_no_attempt_and_frees_the_slot(client):
    """taskiq-python/taskiq#133: a job has no way to put itself back."""
    jobs, app, calls = await client.queue("jobs", max_deliveries=1), plait.Worker(), []

    @app.queue("jobs", max_attempts=1)
    def handle(text: str, attempt: plait.Attempt):
        calls.append((text, attempt.number, time.monotonic()))
        if text == "later" and len(calls) < 4:
            raise plait.Postpone(0.2)

    await jobs.publish_many(["later", "now"])
    async with serving(app, client):
        await until(lambda: len(calls) == 4)
    assert [call[:2] for call in calls] == [("later", 1), ("now", 1), ("later", 1), ("later", 1)]
    assert calls[3][2] - calls[2][2] > 0.19
    assert (await jobs.backlog()).records == (await (await client.queue("jobs.dead")).backlog()).records == 0


async def test_request_that_is_postponed_beyond_its_timeout_fails_at_once(client):
    app = plait.Worker()

    @app.queue("jobs")
    async def handle(value):
        raise plait.Postpone(3_600)

    async with serving(app, client):
        with pytest.raises(plait.RequestFailed, match="beyond the request's timeout"):
            await (await client.queue("jobs")).request(b"one")


@BACKENDS
def test_time_limit_cancels_a_coroutine_and_uses_an_attempt(plait_broker, backend, caplog):
    app, ended = plait.Worker(), []

    @app.queue("jobs", timeout_s=0.02, max_attempts=2, **FAST)
    async def handle(value, attempt: plait.Attempt):
        try:
            await anyio.sleep_forever()
        finally:
            ended.append((attempt.number, attempt.stop_reason))

    async def scenario(client):
        await (await client.queue("jobs")).publish(b"one")
        assert (
            await dead_letter(client, "jobs.dead")
        ).dead_letter_error == "TimeLimitExceeded: it ran for over 0.02 s"

    run(backend, plait_broker, app, scenario)
    assert ended == [(1, "time limit"), (2, "time limit")]
    assert "in handle\n    await anyio.sleep_forever()" in caplog.text


def test_coroutine_that_swallows_its_cancellation_is_not_acknowledged(plait_broker):
    app = plait.Worker()

    @app.queue("jobs", timeout_s=0.02, max_attempts=1)
    async def handle(value):
        try:
            await asyncio.sleep(HANG_S)
        except asyncio.CancelledError:
            return

    async def scenario(client):
        await (await client.queue("jobs")).publish(b"one")
        assert "TimeLimitExceeded" in (await dead_letter(client, "jobs.dead")).dead_letter_error

    run("asyncio", plait_broker, app, scenario)


def test_cleanup_of_a_cancelled_asyncio_handler_can_await(plait_broker):
    """asyncio's libraries roll back and close in `finally`, and expect to be cancelled only once."""
    app, cleaned = plait.Worker(), []

    @app.queue("jobs", timeout_s=0.02, max_attempts=1)
    async def handle(value):
        try:
            await asyncio.sleep(HANG_S)
        finally:
            await asyncio.sleep(0.01)
            cleaned.append(value)

    async def scenario(client):
        await (await client.queue("jobs")).publish(b"one")
        await dead_letter(client, "jobs.dead")

    run("asyncio", plait_broker, app, scenario)
    assert cleaned == [b"one"]


async def test_time_limit_leaves_out_the_wait_for_a_slot(client):
    jobs, app, done = await client.queue("jobs"), plait.Worker(), []

    @app.queue("jobs", timeout_s=1, max_attempts=1)
    async def handle(value):
        await anyio.sleep(0.06)
        done.append(value)

    await jobs.publish_many([b"job"] * 20)
    async with serving(app, client):
        await until(lambda: len(done) == 20)


async def test_thread_that_finishes_late_without_noticing_is_not_repeated(client):
    jobs, app, commits = await client.queue("jobs"), plait.Worker(), []

    @app.middleware
    def transaction(attempt):
        yield
        commits.append(attempt.number)

    app.queue("jobs", timeout_s=0.01, max_attempts=1)(lambda value: time.sleep(0.2))
    async with serving(app, client):
        await jobs.request(b"one")
    assert (commits, (await jobs.backlog()).records) == ([1], 0)


async def test_thread_that_fails_after_its_time_limit_leaves_the_worker_whole(client):
    """Bogdanp/dramatiq#445: each such job cost the worker a thread."""
    jobs, app, done = await client.queue("jobs"), plait.Worker(), []

    @app.queue("jobs", timeout_s=0.05, max_attempts=1)
    def handle(text: str, attempt: plait.Attempt):
        if text == "slow" and attempt.wait_for_stop(HANG_S):
            raise OSError("too late")
        done.append(text)

    await jobs.publish_many(["slow", "slow", "quick"])
    async with serving(app, client):
        assert "TimeLimitExceeded" in (await dead_letter(client, "jobs.dead")).dead_letter_error
        await until(lambda: done)


@pytest.mark.parametrize("is_async", [False, True])
async def test_stuck_handler_keeps_its_slot_and_leaves_the_messages_to_others(
    client, monkeypatch, is_async, caplog
):
    monkeypatch.setattr("plait.worker.stopper.CLEANUP_S", 0.01)
    monkeypatch.setattr("plait.worker.stopper.STUCK_S", 0.01)
    jobs, stuck, other = await client.queue("jobs"), plait.Worker(), plait.Worker()
    release, started, done = threading.Event(), [], []

    def block(text: str):
        started.append(text)
        release.wait(HANG_S)

    async def await_thread(text: str):
        await anyio.to_thread.run_sync(block, text)  # which cannot be cancelled

    stuck.queue("jobs", timeout_s=0.1, **FAST)(await_thread if is_async else block)
    other.queue("jobs")(done.append)
    await jobs.publish_many(["a", "b"])
    async with serving(stuck, client):
        await until(lambda: stuck._health().not_live)
        async with serving(other, client):
            await until(lambda: len(done) == 2)
        assert started == ["a"]
        release.set()
        await jobs.publish("c")
        await until(lambda: "c" in started)
        assert not stuck._health().not_live
    assert is_async or "in block\n    release.wait" in caplog.text


@pytest.mark.parametrize("is_async", [False, True])
async def test_handler_is_told_that_its_lease_is_lost(client, is_async):
    jobs, app, started, reasons = await client.queue("jobs"), plait.Worker(), [], []

    def in_thread(value, attempt: plait.Attempt):
        started.append(value)
        attempt.wait_for_stop(HANG_S)
        reasons.append(attempt.stop_reason)

    async def on_loop(value, attempt: plait.Attempt):
        started.append(value)
        try:
            await anyio.sleep_forever()
        finally:
            reasons.append(attempt.stop_reason)

    app.queue("jobs")(on_loop if is_async else in_thread)
    await jobs.publish(b"one")
    async with serving(app, client):
        await until(lambda: started)
        await client.delete("jobs")
        await until(lambda: reasons)
    assert reasons == ["lease lost"]


async def test_payload_that_an_old_worker_cannot_decode_waits_for_the_new_one(client, caplog):
    @dataclass
    class Old:
        amount: int

    @dataclass
    class New:
        cents: int

    jobs, old, new, done = await client.queue("jobs"), plait.Worker(), plait.Worker(), []

    @old.queue("jobs", max_attempts=1)
    async def before(order: Old):
        done.append(order)

    @new.queue("jobs", max_attempts=1)
    async def after(order: New):
        done.append(order)

    await jobs.publish_many([New(700), b"{not JSON", Old(7)])
    async with serving(old, client):
        await until(lambda: done)
    async with serving(new, client):
        await until(lambda: len(done) == 2)
    assert done == [Old(7), New(700)]
    assert [each.value for each in await (await client.queue("jobs.dead")).peek()] == [b"{not JSON"]
    assert "to a newer worker" in caplog.text


@pytest.mark.parametrize(("backend", "timeout_s"), [("asyncio", None), ("asyncio", 60), ("trio", 60)])
def test_attempts_free_their_variables_without_the_garbage_collector(plait_broker, backend, timeout_s, caplog):
    """Bogdanp/dramatiq#351, #557 and #802: exceptions and arguments stayed in memory."""
    app, references = plait.Worker(), []

    @dataclass
    class Job:
        fails: bool

    def in_thread(job: Job):
        references.append(weakref.ref(job))
        if job.fails:
            try:
                raise KeyError
            except KeyError as error:
                raise ValueError from error

    async def on_loop(job: Job):
        in_thread(job)

    app.queue("thread", max_attempts=1, timeout_s=timeout_s)(in_thread)
    app.queue("loop", max_attempts=1, timeout_s=timeout_s)(on_loop)

    async def scenario(client):
        for name in "thread", "loop":
            await (await client.queue(name)).publish_many([Job(True), Job(False)])
        await until(lambda: len(references) == 4 and not any(each() for each in references))

    caplog.set_level(logging.CRITICAL, "plait.worker")  # or pytest keeps the exceptions
    gc.disable()
    try:
        run(backend, plait_broker, app, scenario)
    finally:
        gc.enable()
    assert len(references) == 4


async def test_context_variable_of_one_job_is_not_set_in_the_next(client):
    tenant, app, seen = contextvars.ContextVar("tenant", default=None), plait.Worker(), []

    @app.queue("jobs")
    def handle(text: str):
        seen.append(tenant.get())
        tenant.set(text)

    await (await client.queue("jobs")).publish_many(["a", "b"])
    async with serving(app, client):
        await until(lambda: len(seen) == 2)
    assert seen == [None, None]


async def test_failure_is_logged_after_the_application_has_disabled_existing_loggers(client, caplog):
    app = plait.Worker()

    @app.queue("jobs", max_attempts=1)
    def handle(value):
        logging.getLogger("plait.worker").disabled = True  # as dictConfig and Alembic's fileConfig do
        raise OSError("bank is down")

    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        await dead_letter(client, "jobs.dead")
    assert "OSError: bank is down" in caplog.text


@pytest.mark.parametrize("concurrency", [1, 20])
async def test_postponed_jobs_do_not_starve_the_job_that_they_wait_for(client, concurrency):
    app, done = plait.Worker(), []

    @app.queue("jobs", concurrency=concurrency)
    async def handle(text: str):
        if text == "waits":
            raise plait.Postpone(-0.2)  # a time that has passed
        done.append(text)

    await (await client.queue("jobs")).publish_many(["waits"] * 60 + ["needed"])
    async with serving(app, client):
        await until(lambda: done)
    assert not (await (await client.queue("jobs.dead")).backlog()).records


def test_pacing_stretches_only_delays_that_would_take_over_half_of_the_time():
    light, heavy = Pacing(concurrency=2), Pacing(concurrency=2)
    for second in range(100):
        light.charge(second, slot_time_s=0.9)
        heavy.charge(second, slot_time_s=2)
    assert (light.delay_s(1, now_s=100), heavy.delay_s(1, now_s=100), heavy.delay_s(1, now_s=200)) == (1, 100, 1)


async def test_returned_reject_or_postpone_counts_as_raised(client):
    app, calls = plait.Worker(), []

    @app.queue("jobs", max_attempts=1)
    def handle(value):
        calls.append(value)
        return plait.Postpone(0) if len(calls) == 1 else plait.Reject("no")

    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        assert (await dead_letter(client, "jobs.dead")).dead_letter_error == "Reject: no"
    assert len(calls) == 2


async def test_failure_after_the_handler_s_own_ack_promises_no_retry(client, caplog):
    app, failures = plait.Worker(), []
    app.on_error(failures.append)

    @app.queue("jobs")
    async def handle(message: plait.Leased):
        await message.ack()
        raise OSError("late")

    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        await until(lambda: "it was already acknowledged" in caplog.text)
    assert not failures


async def test_outage_in_a_validator_is_an_ordinary_failure(client):
    class Order(pydantic.BaseModel):
        @pydantic.model_validator(mode="after")
        def look_up(self):
            raise ConnectionError("the database is down")

    app = plait.Worker()

    @app.queue("jobs", max_attempts=2, **FAST)
    def handle(order: Order): ...

    await (await client.queue("jobs")).publish({})
    async with serving(app, client):
        letter = await dead_letter(client, "jobs.dead")
    assert (letter.dead_letter_error, letter.deaths[0].deliveries) == ("ConnectionError: the database is down", 2)


async def test_max_deliveries_that_an_operator_lowers_keeps_the_error(client):
    jobs, app, failures = await client.queue("jobs"), plait.Worker(), []
    app.on_error(failures.append)
    app.queue("jobs", max_attempts=8, **FAST)(lambda value: 1 / int(value))
    async with serving(app, client):
        await jobs.request(b"1")
        await jobs.change(max_deliveries=2)
        await jobs.publish(b"0")
        assert "ZeroDivisionError" in (await dead_letter(client, "jobs.dead")).dead_letter_error
    assert [each.will_retry for each in failures] == [True, False]


async def test_failure_leaves_other_tasks_alone_that_have_met_the_same_exception(client):
    """A lost connection raises one exception in all its callers, and so does a future in all that await it."""
    app, outage, steps = plait.Worker(), ConnectionError(), []
    may_go_on = anyio.Event()

    @app.queue("jobs", concurrency=2, max_attempts=1)
    async def handle(text: str):
        if text == "fails":
            await until(lambda: steps)
            raise outage
        try:
            raise outage
        except ConnectionError:
            steps.append("caught")
        await may_go_on.wait()
        steps.append("went on")

    await (await client.queue("jobs")).publish_many(["recovers", "fails"])
    async with serving(app, client):
        await dead_letter(client, "jobs.dead")
        await (await client.queue("jobs")).publish(b"\xff")  # it runs once the failed attempt has freed its slot
        async with (await client.queue("jobs.dead")).consume() as dead:
            while (await anext(dead)).value != b"\xff":
                pass
        may_go_on.set()
        await until(lambda: len(steps) == 2)
