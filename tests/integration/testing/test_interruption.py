"""An interrupted or killed pytest leaves no directory and no process behind."""

import os
import subprocess
import sys
from signal import SIGINT, SIGKILL, SIGTERM

import pytest

from tests.integration.amqp.broker import wait_until
from tests.integration.sdk.pytest_plugin_helpers import PLUGIN, environment, wait_until_gone
from tests.sampling import sampled

WAITING = """
import pathlib, signal, time
import pytest

signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it

@pytest.fixture
def queue(plait_broker):
    with plait_broker.connect_blocking() as client:
        yield client.queue("orders")
        client.queue("orders").publish("the broker still serves, without faults")

def wait():
    pathlib.Path("running").touch()
    time.sleep(120)

def test_broker(plait_broker, queue):
    plait_broker.inject("refuse", "orders")
    plait_broker.inject("refuse", "not-yet-created")
    wait()

def test_cluster(plait_cluster):
    plait_cluster.nodes[0].process.process.send_signal(signal.SIGSTOP)
    plait_cluster.nodes[1].kill()
    wait()
"""
STAGES = {"starting": "plait-tests-*/**/broker.log", "running": "running"}
CASES = [
    f"{fixture} {stage} {how}"
    for fixture in ("broker", "cluster")
    for stage in STAGES
    for how in ("ctrl-c", "term", "kill", "kill-group")
]
SIGNALS = {
    "ctrl-c": (os.killpg, SIGINT),
    "term": (os.killpg, SIGTERM),
    "kill": (os.kill, SIGKILL),
    "kill-group": (os.killpg, SIGKILL),
}


def processes(folder):
    """Return the processes whose command names the folder, and their children."""
    rows = subprocess.check_output(["ps", "-Aww", "-o", "pid=,ppid=,args="], text=True).splitlines()
    named = {row.split()[0] for row in rows if str(folder) in row}
    return [int(row.split()[0]) for row in rows if named & set(row.split()[:2])]


@pytest.mark.parametrize("case", sampled(CASES, ["broker running ctrl-c", "cluster starting kill-group"]))
def test_nothing_is_left(tmp_path, case):
    fixture, stage, how = case.split()
    (tmp_path / "test_it.py").write_text(WAITING)
    (other := tmp_path / "plait-tests-of-another-run").mkdir()
    with subprocess.Popen(
        [sys.executable, "-m", "pytest", "-p", PLUGIN, f"test_it.py::test_{fixture}"],
        cwd=tmp_path,
        env=environment() | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TMPDIR": str(tmp_path)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as run:
        try:
            wait_until(lambda: any(tmp_path.glob(STAGES[stage])), 60)
            started = processes(tmp_path)
            assert started
            send, number = SIGNALS[how]
            send(run.pid, number)
            output = run.communicate(timeout=60)[0]
        finally:
            run.kill()
    if number == SIGINT:
        assert run.returncode == pytest.ExitCode.INTERRUPTED, output
        assert "! KeyboardInterrupt !" in output
        assert not [word for word in ("Traceback", "Error", "Failed", "Warning") if word in output], output
    for pid in started + processes(tmp_path):
        wait_until_gone(pid)
    assert [*tmp_path.glob("plait-tests-*")] == [other]
