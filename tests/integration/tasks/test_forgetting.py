"""What a queue says about a job while it forgets the job's earlier records."""

import pytest

import plait
from tests.integration.worker.project import HANG_S

HOUR_S = 3_600


def test_a_job_keeps_its_latest_status_when_its_first_run_is_forgotten(app, client, plait_broker):
    @app.task(keep_jobs_ms=3 * HOUR_S * 1_000)
    def work() -> None: ...

    job = work.enqueue()
    job.cancel()
    job.retry()
    plait_broker.advance_time(2 * HOUR_S)
    job.cancel()
    job.retry()
    plait_broker.advance_time(2 * HOUR_S)
    queue = client.queue("tasks")
    queue.publish(b"lets the leader forget first")
    assert job.retry().status == "waiting"
    assert queue.backlog().records == 2


def test_a_forgotten_job_whose_dead_letter_is_stuck_does_not_read_as_waiting(app, client, plait_broker):
    client.queue("full", max_backlog_records=1).publish(b"takes the only place")

    @app.task(dead_letter="full", keep_jobs_ms=HOUR_S * 1_000)
    def work() -> None: ...

    job = work.enqueue()
    (message,) = client.queue("tasks").receive(wait_s=HANG_S)
    message.reject()
    assert job.status == "failed"
    plait_broker.advance_time(2 * HOUR_S)
    with pytest.raises(plait.NotFound):
        job.info()
