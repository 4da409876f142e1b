"""Handlers in the pool of processes."""

import os
import signal
from pathlib import Path

import pytest

import plait
from tests.integration.worker.project import HANG_S, is_running, until

PID = """
@app.queue("jobs", max_attempts=1)
def handle(text: str):
    report("pid", os.getpid())
    if text == "wait":
        wait_for("release")
    elif text == "grow":
        app.kept = b"x" * 200_000_000
    elif text == "thread":
        threading.Thread(target=wait_for, args=["never"]).start()
    elif text == "subprocess":
        report("grandchild", subprocess.Popen(["sleep", "600"]).pid)
    report("done", text)
"""


def children(pid):
    """Return whether each child process is running, as opposed to a zombie."""
    pids = [each for file in Path(f"/proc/{pid}/task").glob("*/children") for each in file.read_text().split()]
    return {int(each): is_running(each) for each in pids}


def test_jobs_run_side_by_side_in_processes_that_have_run_the_hooks_and_middleware(project):
    """celery/celery#9894: forked children crashed. These are spawned, so they inherit no state."""
    project.write("""
    state = []

    @app.on_startup
    def connect():
        state.append(os.getpid())

    @app.on_shutdown
    def disconnect():
        report("shutdown", os.getpid())

    @app.middleware
    def around(attempt):
        report("around", os.getpid())
        yield

    @app.queue("jobs")
    def handle(numbers: list[int], message: plait.blocking.Leased, client: plait.blocking.Client):
        report("started", os.getpid(), state)
        wait_for("release")
        message.extend(60)
        client.queue("sums").publish(str(sum(numbers)))
        return {"deliveries": message.deliveries}

    @app.queue("quick")
    async def quick(value):
        report("quick", os.getpid())
    """)
    project.publish([1, 2], [3, 4])
    project.publish("one", queue="quick")
    worker = project.start("--processes=2")
    started = project.events("started", 2)
    pids = {pid for pid, _ in started}
    assert all(state == [pid] for pid, state in started)
    assert (len(pids - {worker.pid}), project.events("quick", 1)) == (2, [worker.pid])
    project.touch("release")
    assert project.client.queue("jobs").request([5]).json() == {"deliveries": 1}
    worker.terminate()
    assert worker.wait(HANG_S) == 0
    assert sorted(each.text for each in project.client.queue("sums").peek()) == ["3", "5", "7"]
    assert set(project.events("around")) == set(project.events("shutdown")) == {*pids, worker.pid}


def test_exceptions_reach_the_dead_letter_whether_or_not_they_can_be_pickled(project):
    """celery/celery#2943, #6185 and #6990: such exceptions ended the worker. #10462: MemoryError blocked it."""
    project.write("""
    class Declined(Exception):
        def __init__(self, text, code):
            super().__init__(text)

    class Doubled(Exception):
        def __init__(self, text):
            super().__init__(f"twice {text}")

    class Fraud(plait.Reject, Declined):
        pass

    @app.on_error
    def on_error(failure):
        report("error", failure.message.text, type(failure.error).__name__, failure.will_retry)

    @app.queue("jobs", max_attempts=2, backoff_s=0.001, pool="processes")
    def handle(text: str, message: plait.blocking.Leased):
        if text == "reject":
            return message.reject(error="by hand")
        raise {
            "plain": KeyError("user"),
            "arguments": Declined("card", 402),
            "nested": OSError(Declined("card", 402)),
            "lock": OSError("locked", threading.Lock()),
            "doubled": Doubled("once"),
            "fraud": Fraud("card", 402),
            "memory": MemoryError(),
            "exit": SystemExit(3),
            "interrupt": KeyboardInterrupt(),
        }[text]
    """)
    expected = {
        "plain": "KeyError: 'user'",
        "arguments": "tasks.Declined: card",
        "nested": "OSError: card",
        "lock": "OSError: [Errno locked]",
        "doubled": "tasks.Doubled: twice once",
        "fraud": "Reject: tasks.Fraud: card",
        "memory": "MemoryError",
        "exit": "SystemExit: 3",
        "interrupt": "KeyboardInterrupt",
        "reject": "by hand",
    }
    project.publish(*expected)
    worker = project.start("--processes=1")
    errors = project.dead_letters(len(expected))
    assert {text: errors[text][: len(start)] for text, start in expected.items()} == expected
    assert ["plain", "KeyError", True] in project.events("error")
    assert [each for each in project.events("error") if each[0] == "fraud"] == [["fraud", "Reject", False]]
    assert ('tasks.py", line' in project.log, "plait/worker" in project.log) == (True, False)
    assert worker.poll() is None


def test_job_leaves_no_closed_client_or_context_variable_to_the_next(project):
    project.write("""
    import contextvars

    language = contextvars.ContextVar("language", default="none")

    @app.queue("jobs", max_attempts=1)
    def handle(text: str, client: plait.blocking.Client):
        with client:
            client.queue("seen").publish(language.get())
        language.set(text)
    """)
    project.publish("de", "fr")
    project.start("--processes=1")
    project.wait_until_empty()
    assert [each.text for each in project.client.queue("seen").peek()] == ["none", "none"]


@pytest.mark.verify
def test_large_payload_passes_and_a_death_is_noticed_although_a_fork_holds_the_pipe(project):
    project.write("""
    @app.queue("jobs", max_attempts=1)
    def handle(value):
        if value == b"die":
            if not os.fork():
                wait_for("never")
            os._exit(3)
        return value[::-1]
    """)
    project.publish("die")
    project.start("--processes=1")
    assert project.dead_letters(1) == {"die": "ProcessFailed: its process exited with code 3"}
    large = os.urandom(900_000)
    assert project.client.queue("jobs").request(large).value == large[::-1]


def test_death_of_a_process_uses_an_attempt_of_its_job_alone(project):
    """celery/celery#1628 acknowledged the job, #2011 hung, and Bogdanp/dramatiq#213 retried it for ever."""
    project.write("""
    @app.queue("jobs", max_attempts=2, backoff_s=0.01)
    def handle(text: str, attempt: plait.Attempt):
        report("started", text, attempt.number)
        if text == "poison":
            os.kill(os.getpid(), signal.SIGKILL)
        wait_for("release")
    """)
    project.publish("healthy", "poison")
    project.start("--processes=2")
    assert project.dead_letters(1) == {"poison": "ProcessFailed: its process was ended by SIGKILL"}
    project.touch("release")
    project.wait_until_empty()
    assert sorted(project.events("started")) == [["healthy", 1], ["poison", 1], ["poison", 2]]


def test_time_limit_kills_the_process_with_its_subprocesses_and_leaves_no_zombie(project):
    """rq/rq#646 left the subprocesses running, and #1193 left zombies. Bogdanp/dramatiq#653 could not stop C."""
    project.write("""
    @app.queue("jobs", max_attempts=1, timeout_s=0.5)
    def handle(text: str):
        if text == "spin":
            report("pids", os.getpid(), subprocess.Popen(["sleep", "600"]).pid)
            sum(range(10**15))
        report("done", text)
    """)
    project.publish("spin", "next")
    worker = project.start("--processes=1")
    assert project.events("done", 1) == ["next"]
    assert project.dead_letters(1) == {"spin": "TimeLimitExceeded: it ran for over 0.5 s"}
    [pids] = project.events("pids")
    until(lambda: not any(map(is_running, pids)))
    assert all(children(worker.pid).values())


@pytest.mark.verify
def test_job_that_holds_the_gil_keeps_its_lease(project):
    project.write("""
    import ctypes

    @app.queue("jobs", lease_ms=1_000, concurrency=2)
    def handle(message: plait.blocking.Leased):
        report("started", message.deliveries)
        ctypes.PyDLL(None).sleep(4)
    """)
    project.start("--processes=2")
    project.wait_for_log("is consuming")
    project.publish("one")
    project.wait_until_empty()
    assert project.events("started") == [1]


@pytest.mark.verify
def test_recycling_by_count_loses_and_repeats_no_job(project):
    """taskiq-python/taskiq#556: jobs were left behind when a child was replaced."""
    project.write(PID)
    project.publish(*map(str, range(12)))
    project.start("--processes=2", "--max-jobs-per-process=2")
    project.wait_until_empty()
    pids = project.events("pid")
    assert sorted(project.events("done"), key=int) == [*map(str, range(12))]
    assert max(map(pids.count, pids)) == 2


@pytest.mark.verify
def test_recycling_by_memory_replaces_only_a_large_process(project):
    """Bogdanp/dramatiq#236: a process kept its peak of memory."""
    project.write(PID)
    project.publish("small", "grow", "small")
    project.start("--processes=1", "--max-process-memory=150MiB")
    first, second, third = project.events("pid", 3)
    assert first == second != third
    until(lambda: not is_running(first))


@pytest.mark.parametrize("leftover", [pytest.param("thread", marks=pytest.mark.verify), "subprocess"])
def test_recycled_process_ends_with_all_that_it_has_started(project, leftover):
    """taskiq-python/taskiq#646: the old child stayed, and blocked its slot. celery/celery#2353: so did its own."""
    project.write(PID)
    project.publish(leftover, "next")
    project.start("--processes=1", "--max-jobs-per-process=1")
    first, _ = project.events("pid", 2)
    until(lambda: not any(map(is_running, [first, *project.events("grandchild")])))


@pytest.mark.verify
def test_handler_can_start_processes(project):
    """celery/celery#1709 and taskiq-python/taskiq#335: "daemonic processes are not allowed to have children"."""
    project.write("""
    import multiprocessing

    @app.queue("jobs", max_attempts=1)
    def handle(numbers: list[int]):
        with multiprocessing.get_context("fork").Pool(2) as pool:
            return pool.map(abs, numbers)
    """)
    project.start("--processes=1")
    assert project.client.queue("jobs").request([-1, 2], timeout_s=HANG_S).json() == [1, 2]


def test_processes_end_with_a_killed_worker(project):
    """celery/celery#3084: the children went on, while other workers repeated their jobs."""
    project.write("""
    @app.queue("jobs")
    def handle(value):
        report("pids", os.getpid(), subprocess.Popen(["sleep", "600"]).pid)
        sum(range(10**15))  # holds the GIL
    """)
    project.publish("one")
    worker = project.start("--processes=1")
    [pids] = project.events("pids", 1)
    worker.kill()
    until(lambda: not any(map(is_running, pids)))


@pytest.mark.verify
def test_handlers_take_turns_in_the_pool(project):
    project.write("""
    app.queue("jobs", concurrency=40)(lambda value: (report("ran", "bulk"), wait_for("release")))
    app.queue("urgent")(lambda value: report("ran", "urgent"))
    """)
    project.publish(*["bulk"] * 40)
    project.start("--processes=1")
    project.events("ran", 1)
    project.publish("one", queue="urgent")
    until(project.client.queue("urgent").pending)
    project.touch("release")
    assert project.events("ran", 41).index("urgent") < 20


def test_job_finishes_when_a_supervisor_signals_every_process(project):
    """celery/celery#2700 and #7324: SIGTERM killed the running jobs."""
    project.write(PID)
    project.publish("wait")
    worker = project.start("--processes=1")
    [pid] = project.events("pid", 1)
    os.kill(pid, signal.SIGTERM)
    os.killpg(worker.pid, signal.SIGTERM)
    project.wait_for_log("waiting for 1 running handlers")
    project.touch("release")
    assert worker.wait(HANG_S) == 0
    assert (project.events("done"), project.client.queue("jobs").backlog().records) == (["wait"], 0)


def test_draining_worker_gives_back_the_jobs_that_wait_for_a_process(project):
    project.write(PID.replace("max_attempts=1", "max_attempts=1, concurrency=3"))
    project.publish("wait", "b", "c")
    worker, jobs = project.start("--processes=1"), project.client.queue("jobs")
    project.events("pid", 1)
    worker.terminate()
    until(lambda: [each.state for each in jobs.peek()] == ["leased", "ready", "ready"])
    project.touch("release")
    assert (worker.wait(HANG_S), project.events("done")) == (0, ["wait"])
    assert [each.attempts for each in jobs.peek()] == [0, 0]


@pytest.mark.verify
def test_drain_timeout_kills_the_process_and_uses_no_attempt(project):
    """Bogdanp/dramatiq#618: a shutdown counted as the job's failure."""
    project.write(PID)
    project.publish("wait")
    worker = project.start("--processes=1", "--drain-timeout=10ms")
    [pid] = project.events("pid", 1)
    worker.terminate()
    assert (worker.wait(HANG_S), is_running(pid)) == (0, False)
    assert [(each.state, each.attempts) for each in project.client.queue("jobs").peek()] == [("ready", 0)]


@pytest.mark.verify
def test_slow_start_of_a_process_counts_toward_no_limit(project):
    """celery/celery#9168: children that took long to start were killed."""
    project.write("""
    @app.on_startup
    def load_model():
        time.sleep(2)

    @app.queue("jobs", timeout_s=1, max_attempts=1)
    def handle(text: str):
        report("done", text)
    """)
    project.publish("a", "b")
    project.start("--processes=1", "--max-jobs-per-process=1")
    assert project.events("done", 2) == ["a", "b"]


@pytest.mark.verify
def test_process_that_cannot_be_replaced_fails_the_health_check_and_costs_no_attempt(project):
    project.write(PID + "\nassert not os.path.exists('broken')")
    project.publish("first")
    project.start("--processes=1", "--max-jobs-per-process=1", "--http=127.0.0.1:0")
    project.events("done", 1)
    project.touch("broken")
    project.publish("second")
    until(lambda: project.get("/healthz")[0] == 503)
    (project.folder / "broken").unlink()
    assert project.events("done", 2) == ["first", "second"]
    assert project.get("/healthz")[0] == 200


@pytest.mark.verify
@pytest.mark.parametrize(
    ("ending", "output"),
    [
        ('if __name__ == "__main__":\n    app.run(processes=1)', "is consuming"),
        ("app.run(processes=1)", 'Call `run` under `if __name__ == "__main__":`'),
        (
            'if __name__ == "__main__":\n    app.queue("late")(lambda value: None)\n    app.run(processes=1)',
            "did not register the worker's handlers",
        ),
    ],
)
def test_script_runs_a_pool_or_is_told_why_not(project, ending, output):
    project.write(PID + ending)
    project.python("tasks.py")
    project.wait_for_log(output)


async def uses_the_client(client: plait.Client): ...


@pytest.mark.parametrize(
    ("pool", "options", "problem"),
    [
        ("processes", {}, "runs in the pool, where it cannot use plait.Client"),
        (None, {"processes": 2}, "No handler would run in a process"),
        (None, {"processes": 0}, "processes must be an integer from 1"),
    ],
)
async def test_unusable_pool_is_refused(client, pool, options, problem):
    app = plait.Worker()
    app.queue("jobs", pool=pool)(uses_the_client)
    with pytest.raises(plait.SettingInvalid, match=problem):
        await app.serve(client, **options)
