"""What an operator sees of a worker, and `--reload`."""

import os
import signal

import pytest
from prometheus_client.parser import text_string_to_metric_families

import plait
from tests.integration.clusters import free_port
from tests.integration.worker import serving
from tests.integration.worker.project import HANG_S, is_running, until

HTTP = "--http=127.0.0.1:0"


def samples(project):
    """Return the metrics without buckets, by name and outcome."""
    families = text_string_to_metric_families(project.get("/metrics")[1])
    return {(each.name, each.labels.get("outcome")): each.value for family in families for each in family.samples}


def test_metrics_show_waits_durations_and_outcomes(project):
    project.write("""
    postponed = []

    @app.queue("jobs", max_attempts=2, backoff_s=0.001)
    def handle(text: str):
        if text == "fail":
            raise OSError
        if text == "postpone" and not postponed:
            postponed.append(text)
            raise plait.Postpone(0)
        if text == "slow":
            time.sleep(0.1)
    """)
    project.publish("fail", "postpone", "slow")
    project.start(HTTP)
    until(
        lambda: sum(value for (name, _), value in samples(project).items() if name.endswith("attempts_total")) == 5
    )
    found = samples(project)
    outcomes = {
        outcome: value for (name, outcome), value in found.items() if name == "plait_worker_attempts_total"
    }
    assert outcomes == {"done": 2, "retried": 1, "dead": 1, "postponed": 1, "cancelled": 0, "interrupted": 0}
    assert found["plait_worker_duration_seconds_count", None] == 5
    assert found["plait_worker_duration_seconds_sum", None] >= 0.1
    assert found["plait_worker_wait_seconds_count", None] == 3
    assert found["plait_worker_running", None] == 0
    assert 'plait_worker_running{handler="handle",source="queue jobs"}' in project.get("/metrics")[1]


@pytest.mark.verify
def test_application_s_metrics_from_the_pool_are_served_too(project):
    """taskiq-python/taskiq#173: with several processes, the metrics broke the start or were missing."""
    project.write("""
    import prometheus_client

    resized = prometheus_client.Counter("resized", "Images.")
    app.queue("jobs")(lambda value: resized.inc())
    """)
    (project.folder / "metrics").mkdir()
    project.publish("a", "b", "c")
    project.start(HTTP, "--processes=2", PROMETHEUS_MULTIPROC_DIR="metrics")
    until(lambda: samples(project).get(("plait_worker_attempts_total", "done")) == 3)
    assert samples(project)["resized_total", None] == 3


async def test_two_workers_in_one_process_share_the_metrics(client):
    """taskiq-python/taskiq#397: a second registration raised "Duplicated timeseries"."""
    first, second, done = plait.Worker(), plait.Worker(), []
    first.queue("a")(done.append)
    second.queue("b")(done.append)
    async with serving.serving(first, client), serving.serving(second, client):
        for name in "a", "b":
            await (await client.queue(name)).publish(name)
        await serving.until(lambda: len(done) == 2)


def test_health_follows_a_stuck_thread_and_the_drain(project):
    project.write("""
    import plait.worker.stopper
    plait.worker.stopper.CLEANUP_S = plait.worker.stopper.STUCK_S = 0.01

    app.queue("stuck", timeout_s=0.01, max_attempts=1)(lambda value: wait_for("unstick"))
    app.queue("jobs")(lambda value: (report("started"), wait_for("release")))
    """)
    worker = project.start(HTTP)
    until(lambda: project.get("/readyz") == (200, {"ok": True, "reasons": []}))
    project.publish("one", queue="stuck")
    until(lambda: project.get("/healthz")[0] == 503)
    assert "has been stuck" in project.get("/healthz")[1]["reasons"][0]
    project.touch("unstick")
    until(lambda: project.get("/healthz")[0] == 200)
    project.publish("one")
    project.events("started", 1)
    worker.terminate()
    until(lambda: project.get("/readyz") == (503, {"ok": False, "reasons": ["it is stopping"]}))
    assert (project.get("/healthz")[0], project.get("/other")[0]) == (200, 404)


def test_worker_without_a_broker_is_live_but_not_ready(project):
    project.write('app.queue("jobs")(lambda value: None)')
    project.start(HTTP, PLAIT_SERVER=f"127.0.0.1:{free_port()}")
    assert project.get("/healthz")[0] == 200
    assert project.get("/readyz") == (503, {"ok": False, "reasons": ["it is not connected to the broker"]})


def test_blocked_event_loop_fails_the_health_check(project):
    project.write("""
    import plait.worker.service
    plait.worker.service.BLOCKED_S = 0.2

    @app.queue("jobs")
    async def handle(value):
        wait_for("release")
    """)
    project.publish("one")
    project.start(HTTP)
    until(lambda: "blocked the event loop" in str(project.get("/healthz")))
    project.touch("release")
    until(lambda: project.get("/healthz")[0] == 200)


@pytest.mark.verify
def test_reload_drains_restarts_and_outlives_a_syntax_error(project):
    source = """
    @app.queue("jobs")
    def handle(text: str):
        report("started", os.getpid())
        wait_for("release")
        report("done", text, VERSION)
    """
    project.write(source.replace("VERSION", "1"))
    project.publish("a", "b")
    supervisor = project.start("--reload")
    project.events("started", 1)
    project.write(source.replace("VERSION", "(("))  # each size differs, since Python's cache counts whole seconds
    project.wait_for_log("waiting for 1 running handlers")
    project.touch("release")
    project.wait_for_log("SyntaxError")
    project.write(source.replace("VERSION", "200"))
    assert project.events("done", 2) == [["a", 1], ["b", 200]]
    (project.folder / "release").unlink()
    project.publish("c")
    project.events("started", 3)
    os.killpg(supervisor.pid, signal.SIGINT)  # as Ctrl-C does
    project.wait_for_log("waiting for 1 running handlers", 2)
    project.touch("release")
    assert supervisor.wait(HANG_S) == 0
    assert project.events("done")[2:] == [["c", 200]]
    assert not any(map(is_running, project.events("started")))


@pytest.mark.verify
def test_worker_ends_with_its_killed_reloader(project):
    project.write('app.queue("jobs")(lambda value: report("pid", os.getpid()))')
    project.publish("one")
    supervisor = project.start("--reload")
    [pid] = project.events("pid", 1)
    supervisor.kill()
    until(lambda: not is_running(pid))
