"""What test_pytest_plugin.py shares with other tests."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from importlib.metadata import entry_points
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
PLUGIN = "plait" if entry_points(group="pytest11", name="plait") else "plait.pytest_plugin"
GONE_LIMIT_S = 60
"""Timeout for the broker to exit after its tests."""
CRASH = """
import os, signal

def test_crashes(plait_broker_process, plait_broker):
    with plait_broker.connect_blocking() as client:
        client.queue("orders").publish(b"one")
    with open("pid", "w") as file:
        file.write(str(plait_broker_process.process.pid))
    {end}
"""


def run_pytest(folder: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run a project that has no plugin but Plait's."""
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", PLUGIN, str(folder)],
        cwd=folder,
        env={**environment(), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables},
        capture_output=True,
        text=True,
        timeout=120,
    )


def environment() -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": str(ROOT)}


def wait_until_gone(pid: int) -> None:
    """Wait for an orphaned process to exit."""
    deadline_s = time.monotonic() + GONE_LIMIT_S
    command = ["ps", "-o", "stat=", "-p", str(pid)]
    while subprocess.run(command, capture_output=True).stdout.strip()[:1] not in (b"", b"Z"):  # Z: not yet reaped
        assert time.monotonic() < deadline_s, f"the broker {pid} is still there"
        time.sleep(0.02)
