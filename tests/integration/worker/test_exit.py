"""A worker's process ends when it is told to."""

import signal
import socket

import pytest

import plait.blocking
from plait.broker_process import BrokerProcess
from tests.integration.worker.project import HANG_S


@pytest.mark.parametrize(
    "handler",
    [
        # asyncio joins its threads at exit
        "await asyncio.to_thread(wait_for, 'never')",
        pytest.param("wait_for('never')", marks=pytest.mark.verify),
        # procrastinate-org/procrastinate#1591: a task that swallowed its cancellation held up the exit
        pytest.param(
            "while True: await asyncio.gather(asyncio.shield(asyncio.sleep(1)), swallow())",
            marks=pytest.mark.verify,
        ),
    ],
)
def test_worker_exits_at_the_drain_timeout_whatever_a_coroutine_does(project, handler):
    project.write(f"""
    async def swallow():
        while True:
            try:
                await asyncio.sleep(1)
            except asyncio.CancelledError:
                pass

    @app.queue("jobs")
    async def handle(value):
        report("started")
        {handler}
    """)
    project.publish("one")
    worker = project.start("--drain-timeout=10ms")
    project.events("started", 1)
    worker.terminate()
    assert worker.wait(HANG_S) == 0
    assert project.client.queue("jobs").backlog().records == 1


def test_worker_runs_its_exit_functions_and_leaves_the_application_s_threads(project):
    project.write("""
    import atexit

    atexit.register(report, "atexit")

    @app.queue("jobs")
    def handle(value):
        threading.Thread(target=wait_for, args=["never"], name="poller", daemon=False).start()
    """)
    project.publish("one")
    worker = project.start()
    project.wait_until_empty()
    worker.terminate()
    assert worker.wait(HANG_S) == 0
    assert "these threads still run: poller" in project.log
    assert project.events("atexit") == [[]]


def test_forked_child_of_a_handler_can_be_terminated(project):
    project.write("""
    import multiprocessing

    @app.queue("jobs", max_attempts=1)
    def handle(value):
        child = multiprocessing.get_context("fork").Process(target=wait_for, args=["never"])
        child.start()
        child.terminate()
        child.join()
        return child.exitcode
    """)
    worker = project.start()
    assert project.client.queue("jobs").request("one", timeout_s=HANG_S).json() == -signal.SIGTERM
    assert worker.poll() is None


@pytest.mark.verify
@pytest.mark.parametrize("flags", [(), ("--processes=1",)])
def test_signal_during_the_start_ends_the_worker(project, flags):
    """taskiq-python/taskiq#63: a signal before the end of the start was lost."""
    project.write("""
    import multiprocessing

    @app.on_startup
    def load():
        if multiprocessing.parent_process() or not os.environ["FLAGS"]:
            report("loading")
            wait_for("never")

    app.queue("jobs")(lambda value: None)
    """)
    worker = project.start("--drain-timeout=10ms", *flags, FLAGS="".join(flags))
    project.events("loading", 1)
    worker.terminate()
    assert worker.wait(HANG_S) == 0


@pytest.mark.verify
def test_worker_exits_although_its_broker_has_stopped_answering(project, tmp_path):
    """procrastinate-org/procrastinate#1513: a half-open connection held up the exit for ever."""
    project.write("""
    @app.queue("jobs")
    def handle(value):
        report("started")
        wait_for("release")
    """)
    with BrokerProcess(tmp_path / "broker") as broker:
        worker = project.start("--drain-timeout=1s", PLAIT_SERVER=broker.address)
        with plait.blocking.connect(broker.address, namespace=project.variables["PLAIT_NAMESPACE"]) as client:
            client.queue("jobs").publish("one")
        project.events("started", 1)
        broker.process.send_signal(signal.SIGSTOP)
        project.touch("release")
        worker.terminate()
        try:
            assert worker.wait(HANG_S) == 0
        finally:
            broker.process.send_signal(signal.SIGCONT)


def test_port_that_is_in_use_is_reported(project):
    project.write('app.queue("jobs")(lambda value: None)')
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert project.start(f"--http=127.0.0.1:{taken.getsockname()[1]}").wait(HANG_S) == 2
    assert "Cannot serve HTTP on" in project.log


@pytest.mark.verify
def test_long_job_that_has_seen_two_kills_holds_up_other_queues_only_briefly(project):
    project.write("""
    import plait.worker.isolation
    plait.worker.isolation.ALONE_S = 0.2

    app.queue("jobs")(lambda value: (report("started"), wait_for("never")))
    app.queue("other")(lambda value: report("other"))
    """)
    project.publish("long")
    for starts in 1, 2:
        worker = project.start()
        project.events("started", starts)
        worker.kill()
    project.start()
    project.events("started", 3)
    project.publish("one", queue="other")
    project.events("other", 1)
    assert "alone, after 2 crashes" in project.log


@pytest.mark.verify
def test_job_is_not_given_up_for_a_crash_that_a_stuck_thread_has_caused(project):
    project.write("""
    import plait.worker.stopper
    plait.worker.stopper.CLEANUP_S = plait.worker.stopper.STUCK_S = 0.01

    app.queue("stuck", timeout_s=0.01, max_attempts=1)(lambda value: (wait_for("crash"), os._exit(9)))

    @app.queue("jobs", max_attempts=1)
    def healthy(attempt: plait.Attempt):
        report("started", attempt.number)
        wait_for("release")
    """)
    project.publish("one", queue="stuck")
    worker = project.start()
    project.dead_letters(1, queue="stuck")
    project.publish("one")
    project.events("started", 1)
    project.touch("crash")
    assert worker.wait(HANG_S) == 9
    project.touch("release")
    project.start()
    project.wait_until_empty()
    assert (project.events("started"), project.dead_letters(0)) == ([1, 1], {})


@pytest.mark.verify
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_job_that_crashes_each_worker_at_its_start_costs_other_jobs_no_attempt(project, pool):
    project.write(f"""
    @app.queue("images", max_attempts=6, pool="{pool}")
    def resize(text: str):
        os.kill(os.getppid() if "{pool}" == "processes" else os.getpid(), signal.SIGKILL)

    @app.queue("jobs", max_attempts=1)
    def healthy(attempt: plait.Attempt):
        report("started", attempt.number)
        time.sleep(0.3)
    """)
    project.publish("poison", queue="images")
    project.publish("one", "two")
    for _ in range(2 + 6):
        assert project.start().wait(HANG_S) == -signal.SIGKILL
    project.start()
    assert list(project.dead_letters(1, queue="images")) == ["poison"]
    project.wait_until_empty()
    assert (set(project.events("started")), project.dead_letters(0)) == ({1}, {})


def test_job_that_postpones_the_run_after_a_kill_is_not_given_up(project):
    project.write("""
    @app.queue("jobs", max_attempts=1)
    def handle(text: str):
        report("started")
        wait_for("release")
        if not os.path.exists("postponed"):
            open("postponed", "w").close()
            raise plait.Postpone(0.01)
    """)
    project.publish("one")
    worker = project.start()
    project.events("started", 1)
    worker.kill()
    worker.wait(HANG_S)
    project.touch("release")
    project.start()
    project.wait_until_empty()
    assert (len(project.events("started")), project.dead_letters(0)) == (3, {})


@pytest.mark.verify
def test_job_is_not_given_up_because_another_has_blocked_the_event_loop(project):
    project.write("""
    @app.queue("blocker", max_attempts=1)
    async def block(value):
        time.sleep(3)

    @app.queue("jobs", max_attempts=1, lease_ms=1_000)
    async def healthy(message: plait.Leased):
        report("started")
        await asyncio.sleep(0 if message.deliveries > 1 else 60)
    """)
    project.publish("one")
    project.start()
    project.events("started", 1)
    project.publish("one", queue="blocker")
    project.wait_until_empty()
    assert (len(project.events("started")), project.dead_letters(0)) == (2, {})
