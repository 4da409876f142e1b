"""A broker process that can be killed and started again."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import anyio

from plait.child_process import kill_and_reap
from tests.integration.clusters import free_port

ROOT = Path(__file__).resolve().parents[3]
READY_LIMIT_S = 20.0
"""Timeout for the broker to start."""


class Broker:
    """A broker process that can be killed and started again on the same address and data."""

    def __init__(self, folder: Path) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        self._folder = folder
        self._ready = folder / "ready.json"
        self._process: subprocess.Popen[bytes] | None = None

    async def start(self) -> None:
        process = self._process = self._spawn()
        with anyio.fail_after(READY_LIMIT_S):
            while not self._ready.exists():
                assert process.poll() is None, (self._folder / "log").read_text()
                await anyio.sleep(0.005)
        assert json.loads(self._ready.read_text())["native"] == self.address

    def _spawn(self) -> subprocess.Popen[bytes]:
        self._ready.unlink(missing_ok=True)
        options = [
            "--native",
            self.address,
            "--data",
            str(self._folder / "data"),
            "--ready-file",
            str(self._ready),
        ]
        return subprocess.Popen(
            [sys.executable, "-m", "plait", "serve", *options],
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stderr=(self._folder / "log").open("ab"),
        )

    def kill(self) -> None:
        if self._process is not None:
            kill_and_reap(self._process)

    async def restart(self, how: signal.Signals) -> None:
        """End it with that signal, and start it again."""
        assert self._process is not None
        self._process.send_signal(how)
        await anyio.to_thread.run_sync(self._process.wait)
        await self.start()
