"""A fast handler gets its next messages early, and a slow one leaves them to other workers."""

import signal
from collections import Counter

import anyio
import pytest

import plait
from plait.worker import fetch_ahead
from tests.integration.worker.serving import serving, until

JOBS, SLOTS = 3_000, 2


class Stalling:
    """A handler that is fast until it has fetched ahead. From then on, its jobs wait for the gate."""

    def __init__(self):
        self.app = plait.Worker()
        self.ran = []
        self.waiting = []
        """The messages that were fetched ahead when its last slot stalled."""
        self.gate = anyio.Event()
        self._stalled = 0
        self.app.queue("jobs", concurrency=SLOTS)(self.handle)

    async def handle(self, value: str):
        self.ran.append(value)
        ready = self.app._service._runners[0].slots.consumer._attachment._ready
        if self._stalled or len(ready) > SLOTS:
            self._stalled += 1
            if self._stalled == SLOTS:
                self.waiting = list(ready)
            await self.gate.wait()


@pytest.fixture
async def jobs(client):
    queue = await client.queue("jobs", max_priority=9)
    await queue.publish_many([str(number) for number in range(JOBS)])
    return queue


async def until_held(queue, count):
    while sum(each.last - each.first + 1 for each in await queue.pending()) != count:  # noqa: ASYNC110
        await anyio.sleep(0.01)


async def test_a_long_job_leaves_the_messages_behind_it_to_others(client, jobs):
    """celery/celery#2788, Bogdanp/dramatiq#183, Azure/azure-sdk-for-java#17681."""
    handler = Stalling()
    async with serving(handler.app, client):
        await until(lambda: handler.waiting)
        async with jobs.consume(prefetch=JOBS) as other:
            taken = [await anext(other) for _ in range(JOBS - len(handler.ran))]
        handler.gate.set()
    assert {message.offset for message in taken} >= {message.offset for message in handler.waiting}
    assert {message.deliveries for message in taken} == {1}


async def test_a_slow_handler_holds_no_more_than_its_slots(client, jobs):
    """celery/celery#4537, celery/celery#6500, opendatacube/datacube-core#325."""
    app, held = plait.Worker(), []

    @app.queue("jobs", concurrency=3)
    async def slow(value):
        await anyio.sleep(3 * fetch_ahead.INTERVAL_S)
        held.append(app._service._runners[0].slots.consumer._attachment.tracker.open_records)

    async with serving(app, client):
        await until(lambda: len(held) >= 12)
    assert max(held) == 3


async def test_one_slot_waits_for_each_ack(client, jobs):
    """It would otherwise lose the order of a partition, when it gives messages back or they have groups."""
    app, held = plait.Worker(), []

    @app.queue("jobs")
    async def fast(value):
        held.append(app._service._runners[0].slots.consumer._attachment.tracker.open_records)

    async with serving(app, client):
        await until(lambda: len(held) >= 200)
    assert max(held) == 1


async def test_an_urgent_job_overtakes_those_behind_a_long_one(client, jobs):
    """Bogdanp/dramatiq#232."""
    handler = Stalling()
    async with serving(handler.app, client):
        await until(lambda: handler.waiting)
        await until_held(jobs, SLOTS)
        await jobs.publish("urgent", priority=9)
        before = len(handler.ran)
        handler.gate.set()
        await until(lambda: len(handler.ran) >= before + SLOTS)
    assert "urgent" in handler.ran[before : before + SLOTS]


async def test_a_job_that_is_cancelled_after_it_was_fetched_does_not_run(client, jobs, monkeypatch):
    """getsentry/sentry#89717."""
    monkeypatch.setattr(fetch_ahead.Attachment, "release_waiting", lambda _: None)
    handler = Stalling()
    async with serving(handler.app, client):
        await until(lambda: handler.waiting)
        await jobs.cancel(handler.waiting[1])
        await until(lambda: not handler.waiting[1].lease.valid_until_s or handler.waiting[1].lease.cancelled)
        handler.gate.set()
        await until(lambda: str(JOBS - 1) in handler.ran)
    assert set(map(str, range(JOBS))) - set(handler.ran) == {handler.waiting[1].text}


async def test_a_stop_stores_every_ack_and_gives_the_rest_back_uncounted(client, jobs):
    """celery/celery#122, clokep/celery-batches#93, Azure/azure-service-bus#712."""
    handler = Stalling()
    async with serving(handler.app, client):
        await until(lambda: handler.waiting)
        handler.gate.set()
    left = await jobs.peek(1_000)
    assert (await jobs.backlog()).records == JOBS - len(handler.ran)
    assert {(each.state, each.deliveries) for each in left} <= {("ready", 0)}


async def test_jobs_go_on_without_acks_but_only_up_to_the_limit(plait_broker_process, client, jobs, monkeypatch):
    monkeypatch.setattr(fetch_ahead.Attachment, "release_waiting", lambda _: None)
    monkeypatch.setattr(fetch_ahead, "AHEAD_MAX", 5)
    handler, broker = Stalling(), plait_broker_process.process
    async with serving(handler.app, client):
        await until(lambda: handler.waiting)
        before = len(handler.ran)
        broker.send_signal(signal.SIGSTOP)
        try:
            handler.gate.set()
            await until(lambda: len(handler.ran) >= before + len(handler.waiting))
            await anyio.sleep(2 * fetch_ahead.INTERVAL_S)
            assert len(handler.ran) - before <= 5
        finally:
            broker.send_signal(signal.SIGCONT)


def test_a_crash_among_fast_jobs_repeats_few_and_blames_none(project):
    """Azure/azure-service-bus-java#190: a prefetched message was dead-lettered with the failed one."""
    project.write("""
        @app.queue("jobs", concurrency=2, max_attempts=1)
        def job(value: str):
            report("ran", value)
            if value == "poison":
                os._exit(9)
    """)
    values = [*map(str, range(1_000)), "poison", *map(str, range(1_000, 2_000))]
    project.publish(*values)
    for _ in range(3):
        assert project.start().wait(60) == 9
    project.start()
    project.wait_until_empty()
    assert list(project.dead_letters(1)) == ["poison"]
    runs = Counter(project.events("ran"))
    assert runs.keys() == set(values)
    assert runs.total() - len(values) <= 3 * 2 + fetch_ahead.AHEAD_MAX
