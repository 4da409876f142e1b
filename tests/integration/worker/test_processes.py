"""`plait worker` and the orders example, as real processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import plait.blocking
from plait.cli.main import main
from plait.common.child_process import kill_and_reap
from tests.integration.brokers import ROOT
from tests.integration.clusters import free_port
from tests.integration.worker.project import HANG_S, until

TASKS = """
import os, pathlib, time
import plait

app = plait.Worker()
other = 7

@app.queue("jobs", max_attempts=2, concurrency=3)
def handle(text: str, attempt: plait.Attempt) -> str:
    os.write(1, f"started {text}\\n".encode())
    if text == "poison":
        os._exit(9)
    while text == "wait" and not pathlib.Path("release").exists():
        time.sleep(0.01)
        if attempt.stop_reason == "lease lost":  # or else the worker would not start it again
            break
    return text.upper()
"""


@pytest.fixture
def start(tmp_path):
    """Start `plait` with arguments. Output goes to the file `log`."""
    (tmp_path / "tasks.py").write_text(TASKS)
    processes = []

    def start(*arguments, **variables):
        with (tmp_path / "log").open("ab") as log:
            environment = {**os.environ, "PYTHONPATH": str(ROOT), **variables}
            command = [sys.executable, "-P", "-m", "plait", *arguments]
            processes.append(subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=log, stderr=log))
        return processes[-1]

    yield start
    for process in processes:
        kill_and_reap(process)


@pytest.fixture
def jobs(plait_broker):
    with plait_broker.connect_blocking() as client:
        yield client.queue("jobs")


@pytest.fixture
def start_worker(start, plait_broker):
    arguments = "worker", "tasks:app", "--namespace", plait_broker.namespace
    return lambda *more: start(*arguments, *more, PLAIT_SERVER=plait_broker.address)


def wait_for_log(folder, text, times=1):
    until(lambda: (folder / "log").read_text().count(text) >= times)


def test_sigterm_lets_the_running_handler_finish(start_worker, jobs, tmp_path):
    jobs.publish("wait")
    worker = start_worker()
    wait_for_log(tmp_path, "started wait")
    worker.terminate()
    wait_for_log(tmp_path, "waiting for 1 running handlers")
    jobs.publish("later")
    with jobs.consume() as consumer:  # a draining worker does not hold on to new messages
        assert (next(consumer).text, worker.poll()) == ("later", None)
    (tmp_path / "release").touch()
    assert worker.wait(HANG_S) == 0
    assert [each.text for each in jobs.peek()] == ["later"]


def test_second_signal_exits_at_once(start_worker, jobs, tmp_path):
    jobs.publish("wait")
    worker = start_worker("--drain-timeout", "1h")
    wait_for_log(tmp_path, "started wait")
    worker.send_signal(signal.SIGINT)
    wait_for_log(tmp_path, "Stopping")
    worker.send_signal(signal.SIGINT)
    assert worker.wait(HANG_S) == 130
    assert jobs.backlog().records == 1


@pytest.mark.parametrize("backend", ["asyncio", pytest.param("trio", marks=pytest.mark.verify)])
def test_drain_timeout_ends_a_worker_with_a_stuck_thread(start_worker, jobs, tmp_path, backend):
    jobs.publish("wait")
    worker = start_worker("--drain-timeout", "10ms", "--backend", backend)
    wait_for_log(tmp_path, "started wait")
    worker.terminate()
    assert worker.wait(HANG_S) == 0
    until(lambda: not jobs.backlog().leased)
    assert [each.attempts for each in jobs.peek()] == [0]


@pytest.mark.verify
def test_message_that_crashes_the_process_is_dead_lettered_alone(start_worker, jobs, plait_broker, tmp_path):
    jobs.publish_many(["a", "poison", "b", "c"])
    with plait_broker.connect_blocking() as client:
        dead = client.queue("jobs.dead")
        for _ in range(8):
            worker = start_worker()
            until(lambda: worker.poll() is not None or (dead.backlog().records and not jobs.backlog().records))  # noqa: B023
            if worker.poll() is None:
                break
        [message] = dead.peek()
    assert message.text == "poison"
    assert "crashed the worker" in message.dead_letter_error


@pytest.mark.verify
def test_worker_and_request_survive_broker_outages(start, tmp_path):
    address = f"127.0.0.1:{free_port()}"
    worker = start("worker", "tasks", "--server", address)
    wait_for_log(tmp_path, "Cannot connect; retrying")
    serve = "serve", "--native", address, "--data", "data"
    broker = start(*serve)
    with plait.blocking.connect(address, connect_timeout_s=HANG_S) as client, ThreadPoolExecutor() as threads:
        reply = threads.submit(client.queue("jobs").request, "wait", timeout_s=5 * HANG_S)
        wait_for_log(tmp_path, "started wait")
        for restarts in 1, 2:  # more lost deliveries than `max_attempts` allows
            kill_and_reap(broker)
            if restarts == 1:  # longer than the deadline of both clients
                wait_for_log(tmp_path, "Cannot consume queue jobs")
            broker = start(*serve)
            wait_for_log(tmp_path, "started wait", 1 + restarts)
        (tmp_path / "release").touch()
        assert reply.result().text == "WAIT"
    assert worker.poll() is None


@pytest.mark.parametrize(
    ("target", "code", "problem"),
    [
        ("tasks.py", 2, "expected MODULE:NAME"),
        ("absent.tasks:app", 2, "no module 'absent.tasks'"),
        ("tasks:ap", 2, "has no attribute 'ap'; did you mean tasks:app?"),
        ("tasks:other", 2, "tasks:other is of type int, not plait.Worker"),
        ("broken:app", 1, "No module named 'absent'"),
    ],
)
def test_wrong_target_is_explained(target, code, problem, tmp_path, monkeypatch, capsys):
    (tmp_path / "tasks.py").write_text(TASKS)
    (tmp_path / "broken.py").write_text("import absent")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    assert main(["worker", target]) == code
    sys.modules.pop("tasks", None)
    assert problem in capsys.readouterr().err


def test_log_level_is_applied_or_refused(tmp_path):
    (tmp_path / "tasks.py").write_text(
        "import logging, plait\napp = plait.Worker()\napp.run = lambda *_, **__: logging.debug('visible')\n"
    )
    for level, code, text in ("DEBUG", 0, "visible"), ("loud", 2, "--log-level must be one of"):
        command = [sys.executable, "-m", "plait", "worker", "tasks:app", "--log-level", level]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert (done.returncode, text in done.stderr) == (code, True)
