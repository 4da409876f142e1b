"""Jobs through a backup and a restore, and through the loss of their leader."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import plait
import plait.blocking
from plait.cli.main import main
from plait.testing.worker import WorkerThread
from tests.integration.kafka.broker import running_broker
from tests.integration.worker.project import HANG_S, until


@pytest.fixture
def broker_named(tmp_path, monkeypatch):
    """Runs a new broker, which the tasks and the commands then use."""

    @contextmanager
    def running(name):
        (tmp_path / name).mkdir()
        with running_broker(tmp_path / name) as broker:
            monkeypatch.setenv("PLAIT_SERVER", broker.ready["native"])
            yield broker.ready["native"]

    return running


@contextmanager
def working(app, address):
    worker = WorkerThread(app, address, namespace="")
    worker.start()
    try:
        yield
    finally:
        worker.stop()


def define_tasks():
    app = plait.Worker()

    @app.task(partitions=2, max_attempts=1)
    def invert(number: int) -> float:
        return 1 / number

    @app.task
    def total(jobs: list[plait.Job[float]]) -> float:
        return sum(job.result(0) for job in jobs)

    return app, invert, total


def test_a_restore_brings_back_results_schedules_unique_keys_and_callbacks(broker_named, tmp_path):
    app, invert, total = define_tasks()
    with broker_named("first") as address:
        with working(app, address):
            done, failed = invert.enqueue(4), invert.enqueue(0)
            batch = total.enqueue_batch([invert.prepare(2), invert.using(delay_s=3_600).prepare(8)])
            until(lambda: all(job.info().has_ended for job in (done, failed, batch.jobs[0])))
        unique = invert.using(unique="key").enqueue(5)
        cancelled = invert.enqueue(10)
        cancelled.cancel()
        jobs = [done, failed, unique, cancelled, *batch.jobs, batch.callback]
        before = [job.info() for job in jobs]
        assert main(["backup", str(tmp_path / "backup")]) == 0

    with broker_named("second") as address:
        assert main(["restore", str(tmp_path / "backup")]) == 0
        assert [job.info() for job in jobs] == before
        assert done.result(0) == 0.25
        with pytest.raises(plait.JobFailed, match="ZeroDivisionError"):
            failed.result(0)
        assert invert.using(unique="key").enqueue(6) == unique
        with working(app, address):
            cancelled.retry()
            assert (unique.result(HANG_S), cancelled.result(HANG_S)) == (0.2, 0.1)
            assert batch.callback.status == "scheduled"
            batch.jobs[1].retry()
            assert batch.callback.result(HANG_S) == 0.625


def test_a_job_keeps_its_id_when_a_purge_is_undone(broker_named, tmp_path):
    app, invert, _ = define_tasks()
    with broker_named("first") as address, plait.blocking.connect(address) as client:
        jobs = [invert.using(key=str(number)).enqueue(number) for number in (1, 2, 4, 8)]
        assert main(["backup", str(tmp_path / "backup")]) == 0
        client.queue("tasks").purge()
        assert main(["restore", str(tmp_path / "backup"), "--only", "tasks", "--into", "tasks"]) == 0
        assert {job.retry().status for job in jobs} == {"waiting"}
        assert client.queue("tasks").backlog().records == 4
        with working(app, address):
            assert [job.result(HANG_S) for job in jobs] == [1, 0.5, 0.25, 0.125]


def test_an_export_leaves_out_a_running_job_that_is_cancelled(broker_named, tmp_path):
    _, invert, _ = define_tasks()
    with broker_named("first") as address, plait.blocking.connect(address) as client:
        cancelled, running = invert.using(key="a").enqueue(1), invert.using(key="a").enqueue(2)
        assert len(client.queue("tasks").receive(2)) == 2
        assert cancelled.cancel().is_cancelling
        assert main(["queue", "export", "tasks", str(tmp_path / "jobs")]) == 0
        client.delete("tasks")
        client.queue("tasks", partitions=2)
        assert main(["queue", "import", "tasks", str(tmp_path / "jobs")]) == 0
        assert [info.id for info in client.queue("tasks").jobs()] == [running.id]


def test_an_id_from_after_the_backup_does_not_name_the_new_job_at_its_position(broker_named, tmp_path):
    _, invert, _ = define_tasks()
    in_one_partition = invert.using(key="key")
    with broker_named("first"):
        in_one_partition.enqueue(1)
        assert main(["backup", str(tmp_path / "backup")]) == 0
        lost = in_one_partition.enqueue(2)

    with broker_named("second"):
        assert main(["restore", str(tmp_path / "backup")]) == 0
        new = in_one_partition.enqueue(2)
        assert new.id.rpartition(":")[0] == lost.id.rpartition(":")[0]
        for request in (lost.info, lost.cancel, lost.retry, lost.result):
            with pytest.raises(plait.NotFound):
                request()
        assert new.status == "waiting"


@pytest.mark.slow
def test_a_wait_for_a_result_outlasts_the_leader(plait_cluster):
    app, invert, _ = define_tasks()
    job = invert.enqueue(4)
    partition = int(job.id.split(":")[1])
    with ThreadPoolExecutor(1) as thread:
        result = thread.submit(job.result, HANG_S)
        until(lambda: result.running() and job.status == "waiting")
        plait_cluster.leader("tasks", partition).kill()
        with working(app, plait_cluster.address):
            assert result.result() == 0.25
