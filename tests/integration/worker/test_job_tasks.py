"""Each job has a task and a context of its own, and short jobs keep nothing else waiting."""

import asyncio
import contextvars
import random
import threading
import time

import anyio
import prometheus_client
import pytest
import trio

import plait
from plait.client.messages.leases import Settlement
from plait.worker.job_tasks import open_job_tasks
from plait.worker.threads import Threads
from tests.integration.worker.serving import HANG_S, serving, until

JOBS = 1_000
tenant = contextvars.ContextVar("tenant", default=None)


def run_jobs(plait_broker, handler, is_done, before=lambda: None):
    async def main():
        before()
        async with plait_broker.connect() as client:
            queue = await client.queue("jobs")
            await queue.publish_many([str(number) for number in range(JOBS)])
            app = plait.Worker()
            app.queue("jobs", concurrency=10)(handler)
            async with serving(app, client):
                await until(is_done)
            return (await queue.backlog()).records

    return asyncio.run(main())


def test_jobs_share_neither_task_nor_context_and_a_stop_stores_their_acks(plait_broker):
    """python/cpython#140947, python/cpython#97696, celery/celery#3802, talkiq/gcloud-aio#304."""
    tasks, found = set(), set()

    async def job(value: str):
        tasks.add(asyncio.current_task())
        found.add(tenant.get())
        tenant.set(value)

    assert run_jobs(plait_broker, job, lambda: len(tasks) == JOBS) == 0
    assert found == {None}


def test_jobs_start_through_the_applications_task_factory(plait_broker):
    created, tasks = set(), set()

    def factory(loop, coroutine, **options):
        created.add(task := asyncio.Task(coroutine, loop=loop, **options))
        return task

    async def job(value):
        tasks.add(asyncio.current_task())

    run_jobs(
        plait_broker, job, lambda: len(tasks) == JOBS, lambda: asyncio.get_running_loop().set_task_factory(factory)
    )
    assert tasks <= created


def test_jobs_that_never_wait_let_the_event_loop_run(plait_broker):
    since_iteration, streaks = [], []

    def on_iteration():
        streaks.append(len(since_iteration))
        since_iteration.clear()

    async def job(value: str):
        if not since_iteration:
            asyncio.get_running_loop().call_soon(on_iteration)
        since_iteration.append(value)
        time.sleep(0.0005)  # noqa: ASYNC251

    run_jobs(plait_broker, job, lambda: sum(streaks) == JOBS)
    assert max(streaks) <= 10


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_a_failure_of_one_task_cancels_the_others_and_is_raised(backend):
    ended = []

    async def stubborn():
        try:
            await anyio.sleep_forever()
        finally:
            ended.append(anyio.current_effective_deadline())

    async def failing():
        await anyio.lowlevel.checkpoint()
        raise LookupError

    async def main():
        with anyio.fail_after(HANG_S):
            async with open_job_tasks() as tasks:
                tasks.start_soon(stubborn)
                tasks.start_soon(failing)

    with pytest.RaisesGroup(LookupError):
        anyio.run(main, backend=backend)
    assert ended == [float("-inf")]


@pytest.mark.parametrize("seed", range(5))
async def test_a_short_call_never_waits_for_a_long_one(client, seed):
    """tokio-rs/tokio#621, asterisk/asterisk#2074, stlab/stlab#175, ClickHouse/ClickHouse#100177."""
    rng, gate = random.Random(seed), threading.Event()
    threads, long_calls = Threads("test", client._connection), []
    try:
        with anyio.fail_after(HANG_S):
            for _ in range(200):
                short_calls = []
                for _ in range(rng.randint(1, 8)):
                    if rng.random() < 0.03:
                        long_calls.append(threads.start(gate.wait))
                    else:
                        short_calls.append(threads.start(lambda: time.sleep(0)))
                for call in short_calls:
                    await call.result()
            assert not any(call.ended.is_set() for call in long_calls)
            gate.set()
            assert all([await call.result() for call in long_calls])
    finally:
        gate.set()
        threads.close()


@pytest.mark.parametrize("is_async", [False, True])
def test_any_handler_has_a_current_attempt(plait_broker, is_async):
    matches = []

    def job(attempt: plait.Attempt):
        matches.append(plait.current_attempt() is attempt)

    async def async_job(attempt: plait.Attempt):
        await asyncio.sleep(0)
        job(attempt)

    run_jobs(plait_broker, async_job if is_async else job, lambda: len(matches) == JOBS)
    assert all(matches)


def test_a_cancelled_worker_counts_each_attempt(plait_broker):
    ran = []

    async def counted_when_cancelled(value: str):
        ran.append(value)

    async def main():
        async with plait_broker.connect() as client:
            await (await client.queue("jobs")).publish_many(["x"] * 5 * JOBS)
            app = plait.Worker()
            app.queue("jobs", concurrency=10)(counted_when_cancelled)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(app.serve, client)
                await until(lambda: len(ran) > JOBS)
                tasks.cancel_scope.cancel()

    asyncio.run(main())
    counts = [
        sample.value
        for metric in prometheus_client.REGISTRY.collect()
        for sample in metric.samples
        if sample.name == "plait_worker_attempts_total" and sample.labels["handler"] == "counted_when_cancelled"
    ]
    assert len(ran) <= sum(counts) <= len(ran) + 10


def test_a_keyboard_interrupt_leaves_the_worker_without_a_group(plait_broker):
    async def job(value: str):
        raise KeyboardInterrupt

    async def main():
        async with plait_broker.connect() as client:
            await (await client.queue("jobs")).publish("x")
            app = plait.Worker()
            app.queue("jobs")(job)
            with pytest.raises(KeyboardInterrupt):
                await app.serve(client)

    trio.run(main)


def test_a_drain_that_waits_only_for_the_broker_blames_no_handler(plait_broker, caplog, monkeypatch):
    ran = []

    async def never_confirmed(settlement, offset):
        await anyio.sleep_forever()

    async def job(value: str):
        ran.append(value)

    async def main():
        async with plait_broker.connect() as client:
            await (await client.queue("jobs")).publish("x")
            app = plait.Worker()
            app.queue("jobs")(job)
            async with serving(app, client, drain_timeout_s=0.1):
                await until(lambda: ran)

    monkeypatch.setattr(Settlement, "confirmed", never_confirmed)
    asyncio.run(main())
    assert "no handler was running" in caplog.text
    assert "Handlers were still running" not in caplog.text


def test_a_class_is_no_task():
    class Mailer:
        def __call__(self) -> None: ...

    with pytest.raises(plait.SettingInvalid, match="is a class"):
        plait.Worker().task(Mailer)
