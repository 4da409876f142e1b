"""`pytest --workers` reports what a serial run reports, and leaves no process behind."""

import subprocess
import sys

import pytest

from tests.integration.sdk.pytest_plugin_helpers import environment, wait_until_gone

OUTCOMES = """
import pytest

@pytest.mark.parametrize("number", range(20))
def test_passes(number): pass
def test_fails(): assert 1 + 1 == 3
def test_subtest_fails(subtests):
    with subtests.test(): assert False
def test_skips(): pytest.skip()
"""
UNRAISABLE = """
class Cycle:
    def __del__(self): raise ValueError("in the finalizer")

def test_leaves_garbage():
    cycle = Cycle()
    cycle.itself = cycle
"""
CHILD = """
import os, signal, time

def test_forks():
    if not (pid := os.fork()):
        time.sleep(600)
    with open("pid", "w") as file:
        file.write(str(pid))
    {end}
"""


def run(folder, source):
    (folder / "test_it.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "-p", "tests.workers", "--workers", "8", "-q"]
    command += ["-W", "error::pytest.PytestUnraisableExceptionWarning"]
    variables = environment() | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, timeout=120)
    return done.returncode, done.stdout + done.stderr


def test_every_outcome_is_reported(tmp_path):
    code, output = run(tmp_path, OUTCOMES)
    assert code == 1
    assert "2 failed, 21 passed, 1 skipped" in output
    assert "assert (1 + 1) == 3" in output


def test_an_exception_in_the_last_finalizer_fails_the_run(tmp_path):
    code, output = run(tmp_path, UNRAISABLE)
    assert code == 1
    assert "in the finalizer" in output


@pytest.mark.parametrize(
    ("end", "expected"),
    [
        ("os._exit(0)", (1, "FAILED test_it.py::test_forks")),
        ("os.kill(os.getppid(), signal.SIGTERM); time.sleep(600)", (2, "KeyboardInterrupt")),
    ],
    ids=["crash", "SIGTERM"],
)
def test_an_early_end_fails_the_run_and_kills_the_children(tmp_path, end, expected):
    code, output = run(tmp_path, CHILD.format(end=end))
    assert (code, expected[1] in output) == (expected[0], True), output
    wait_until_gone(int((tmp_path / "pid").read_text()))
