"""Unique jobs, and batches with a callback."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import plait
from tests.integration.worker.project import HANG_S, until


@pytest.mark.parametrize("partitions", [1, 5])
def test_duplicates_return_the_first_job(app, client, partitions):
    @app.task(partitions=partitions)
    def sync(attempt: int) -> None: ...

    @app.task
    def other() -> None: ...

    with ThreadPoolExecutor(8) as threads:
        jobs = list(threads.map(lambda n: sync.using(unique="ann", key=str(n)).enqueue(n), range(16)))
    jobs += sync.enqueue_many(sync.using(unique="ann").prepare(n) for n in range(3))
    assert len(set(jobs)) == 1
    different = [sync.using(unique=key).enqueue(0) for key in ("bob", " ", "x" * 1_000, "x" * 1_001)]
    assert len({*jobs, *different, other.using(unique="ann").enqueue()}) == 6
    assert client.queue("tasks").backlog().records == len(client.queue("tasks").jobs()) == 6


@pytest.mark.parametrize("ending", ["ack", "reject", "max_deliveries", "cancel", "purge", "ttl"])
def test_every_ending_frees_the_key(app, client, plait_broker, ending):
    """https://github.com/developerz-ai/wurk/issues/211 and https://github.com/Vizzuality/trase/pull/547"""

    @app.task(max_deliveries=1)
    def work() -> None: ...

    unique = work.using(unique="key", ttl_s=600)
    first = unique.enqueue()
    queue = client.queue("tasks")
    {
        "ack": lambda: queue.receive()[0].ack(),
        "reject": lambda: queue.receive()[0].reject(),
        "max_deliveries": lambda: queue.receive()[0].nack(),
        "cancel": first.cancel,
        "purge": queue.purge,
        "ttl": lambda: plait_broker.advance_time(601),
    }[ending]()
    until(lambda: first.info().has_ended)
    second = unique.enqueue()
    assert (second != first, second.status) == (True, "waiting")


def test_the_key_is_held_through_delays_retries_and_restarts(app, client, plait_broker):
    """https://github.com/zoolutions/sidekiq-unique-jobs/issues/289, https://github.com/developerz-ai/wurk/pull/218"""

    @app.task
    def work() -> None: ...

    first = work.using(unique="key", delay_s=600).enqueue()
    assert work.using(unique="key").enqueue() == first
    plait_broker.advance_time(600)
    (message,) = client.queue("tasks").receive(wait_s=HANG_S)
    assert work.using(unique="key").enqueue() == first
    message.nack(600)
    plait_broker.restart()
    assert (work.using(unique="key").enqueue(), first.status) == (first, "retrying")
    with pytest.raises(plait.InUse, match="unique jobs"):
        client.resize("tasks", partitions=2)


def outcome_of(job):
    try:
        return job.result(0)
    except plait.JobFailed as error:
        return error.info.status


@pytest.mark.parametrize("queue", ["parts", "albums"])
def test_the_callback_is_released_once_however_the_jobs_end(app, plait_worker, plait_broker, queue):
    """https://github.com/taskforcesh/bullmq/issues/3362, https://github.com/celery/celery/issues/10526,
    https://github.com/celery/celery/issues/2324 and https://github.com/sidekiq/sidekiq/issues/5524
    """
    calls = []

    @app.task(queue="parts", partitions=3, max_attempts=2, backoff_s=0.01, concurrency=4)
    def part(kind: str) -> str:
        if kind == "fail" or (kind == "flaky" and plait.current_attempt().number == 1):
            raise OSError
        return kind

    @app.task(queue=queue)
    def album(jobs: list[plait.Job[str]], title: str) -> list[str]:
        calls.append(title)
        return [outcome_of(job) for job in jobs]

    prepared = [part.using(key=kind).prepare(kind) for kind in ("ok", "fail", "flaky")]
    prepared += [part.using(delay_s=600).prepare("late"), part.using(ttl_s=0).prepare("expire")]
    batch = album.enqueue_batch(prepared, title="Cats")
    until(lambda: batch.jobs[-1].status == "expired")
    plait_worker(app)
    until(lambda: sum(job.info().has_ended for job in batch.jobs) == 4)
    plait_broker.restart()
    assert (batch.callback.retry().status, batch.callback.info().due_at, calls) == ("scheduled", None, [])
    batch.jobs[3].cancel()
    assert batch.callback.result(HANG_S) == ["ok", "failed", "flaky", "cancelled", "expired"]
    assert calls == ["Cats"]


def counting_tasks(app, **options):
    @app.task(queue="parts", concurrency=16, **options)
    async def part(value: int) -> int:
        return value

    @app.task
    def count(jobs: list[plait.Job[int]]) -> int:
        return len(jobs)

    return part, count


@pytest.mark.parametrize("size", [0, 1, 1_500])
def test_a_batch_of_any_size_calls_back_with_a_list(app, plait_worker, size):
    """https://github.com/celery/celery/issues/4333"""
    part, count = counting_tasks(app, partitions=2)
    plait_worker(app)
    batch = count.enqueue_batch(map(part.prepare, range(size)))
    assert batch.callback.result(HANG_S) == size
    assert [job.result(0) for job in batch.jobs[-3:]] == list(range(size))[-3:]


def test_forgotten_results_do_not_stop_the_callback(app, plait_worker):
    """https://github.com/celery/celery/issues/5237"""
    part, count = counting_tasks(app, keep_jobs_ms=1)
    plait_worker(app)
    assert count.enqueue_batch(map(part.prepare, range(5))).callback.result(HANG_S) == 5


def test_deleting_the_jobs_queue_releases_the_callback(app, client):
    part, count = counting_tasks(app)
    batch = count.enqueue_batch([part.prepare(1)])
    client.delete("parts")
    until(lambda: batch.callback.status == "waiting")


def test_a_batch_waits_for_the_first_job_of_a_duplicate(app, client):
    part, count = counting_tasks(app)
    first = part.using(unique="a").enqueue(1)
    batch = count.enqueue_batch([part.using(unique="a").prepare(2)])
    with pytest.raises(plait.TimedOut, match="scheduled"):
        batch.callback.result(0.1)
    assert batch.jobs == [first]
    first.cancel()
    until(lambda: batch.callback.status == "waiting")


@pytest.mark.parametrize("partitions", [1, 3])
def test_the_callback_waits_for_a_job_that_is_retried_before_the_others_end(app, plait_worker, partitions):
    @app.task(partitions=partitions)
    def work() -> None: ...

    @app.task(queue="callbacks")
    def callback(jobs: list[plait.Job[None]]) -> list[str]:
        return [job.status for job in jobs]

    batch = callback.enqueue_batch([work.using(key=key).prepare() for key in "abcdef"])
    for job in batch.jobs:
        job.cancel()
        job.retry()
    for job in batch.jobs[1:]:
        job.cancel()
    with pytest.raises(plait.TimedOut, match="scheduled"):
        batch.callback.result(0.3)
    plait_worker(app)
    assert batch.callback.result(HANG_S) == ["done", *["cancelled"] * 5]


def test_a_retried_callback_still_waits_for_its_jobs(app):
    part, count = counting_tasks(app)
    batch = count.enqueue_batch([part.prepare(1)])
    batch.callback.cancel()
    assert batch.callback.retry().status == "scheduled"
    batch.jobs[0].cancel()
    until(lambda: batch.callback.status == "waiting")


def test_an_invalid_batch_sends_no_job(app, client):
    part, count = counting_tasks(app)
    small = app.task(queue="small", name="small", max_record_bytes=1_000)(count._function)
    calls = [part.prepare(1)]
    for error, text, enqueue in [
        (TypeError, "too many", lambda: count.enqueue_batch(calls, "extra")),
        (TypeError, "first parameter", lambda: part.enqueue_batch(calls)),
        (TypeError, "delay_s", lambda: count.using(delay_s=1).enqueue_batch(calls)),
        (TypeError, "must all be for", lambda: count.enqueue_batch([*calls, count.prepare([])])),
        (TypeError, "prepare", lambda: count.enqueue_batch([threading.Event()])),
        (
            plait.RecordTooLarge,
            r"ids of 1\d jobs, and the batch has 100",
            lambda: small.enqueue_batch(calls * 100),
        ),
    ]:
        with pytest.raises(error, match=text):
            enqueue()
    assert client.queue("parts").backlog().records == 0
