"""Run a broker as a child process for benchmarks and tests, using only its public interfaces."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from plait.child_process import kill_and_reap

START_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 30.0
"""A broker that takes longer to stop is killed."""
POLL_S = 0.001
"""Interval between checks that the broker is ready. Limits the precision of the measured startup time."""


class BrokerFailed(Exception):
    """The broker did not start or stop cleanly. The message includes the end of its log."""


class BrokerProcess:
    """A `plait serve` process that can be restarted on the same data directory."""

    def __init__(
        self, folder: Path, flags: Sequence[str] = (), variables: Mapping[str, str] | None = None, port: int = 0
    ) -> None:
        self.folder = folder
        self.address = ""
        self.http = ""
        """The HTTP address, or "" if there is no HTTP listener."""
        self.node_id = 0
        self.flags = list(flags)
        self.variables = dict(variables or {})
        self._port = port
        """Fixed after the first start, so that clients can reconnect after a restart."""
        self._ready_file = folder / "ready.json"
        self._log = folder / "broker.log"
        self._process: subprocess.Popen[bytes] | None = None
        self._launched_s = 0.0

    @property
    def pid(self) -> int:
        assert self._process is not None, "not started"
        return self._process.pid

    def launch(self) -> None:
        """Start the process without waiting for readiness."""
        self.folder.mkdir(parents=True, exist_ok=True)
        self._ready_file.unlink(missing_ok=True)
        command = [sys.executable, "-m", "plait", "serve", "--native", f"127.0.0.1:{self._port}"]
        command += ["--data", str(self.folder / "data"), "--ready-file", str(self._ready_file), *self.flags]
        with self._log.open("ab") as log, _deferring_interrupts():  # or the process could never be killed
            self._launched_s = time.perf_counter()
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment(self.variables)
            )

    def wait_ready(self) -> float:
        """Wait until the broker is ready and return the seconds since launch. Raises BrokerFailed."""
        assert self._process is not None, "not launched"
        while not self._ready_file.exists():
            if self._process.poll() is not None or time.perf_counter() - self._launched_s > START_TIMEOUT_S:
                self.kill()
                raise BrokerFailed(f"the broker did not start; log:\n{self.log_tail()}")
            time.sleep(POLL_S)
        seconds = time.perf_counter() - self._launched_s
        ready_info = json.loads(self._ready_file.read_bytes())
        self.address, self.http, self.node_id = ready_info["native"], ready_info["http"], ready_info["node_id"]
        self._port = int(self.address.rpartition(":")[2])
        return seconds

    def start(self) -> float:
        """Start the broker and return the seconds until it was ready. Raises BrokerFailed."""
        self.launch()
        return self.wait_ready()

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        """Signal the broker to stop, and wait. Raises BrokerFailed unless it exits cleanly."""
        if self._process is None:
            return
        self._process.send_signal(number)
        try:
            code = self._process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.kill()
            raise BrokerFailed(f"the broker did not stop within {STOP_TIMEOUT_S:g} s; log:\n{self.log_tail()}")
        self._process = None
        if code != 0:
            raise BrokerFailed(f"the broker exited with code {code}; log:\n{self.log_tail()}")

    def kill(self) -> None:
        """Kill the broker with SIGKILL and reap the process."""
        if self._process is not None:
            kill_and_reap(self._process)
            self._process = None

    def log_tail(self) -> str:
        return self._log.read_text(errors="replace")[-4000:] if self._log.exists() else ""

    def __enter__(self) -> BrokerProcess:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.stop()
        else:
            self.kill()


@contextmanager
def _deferring_interrupts() -> Iterator[None]:
    """Run the handlers of SIGINT and SIGTERM after the block. A child would inherit a signal mask."""
    is_main = threading.current_thread() is threading.main_thread()
    numbers = [each for each in (signal.SIGINT, signal.SIGTERM) if is_main and callable(signal.getsignal(each))]
    received: list[int] = []
    handlers = {each: signal.signal(each, lambda number, _: received.append(number)) for each in numbers}
    try:
        yield
    finally:
        for each, handler in handlers.items():
            signal.signal(each, handler)
        for number in received:
            signal.raise_signal(number)


def memory_bytes(pid: int) -> int:
    """Return the resident memory of a process (Linux only)."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    return 0


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def environment(overrides: Mapping[str, str]) -> dict[str, str]:
    """Build a child's environment: the current one without PLAIT_* variables, plus `overrides`.

    Bytecode caching is enabled, as in an installed Plait. Without it, startup takes twice as long.
    """
    dropped = ("PLAIT_", "PYTHONDONTWRITEBYTECODE")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(dropped)}
    root = str(Path(__file__).resolve().parents[3])  # lets the child import an uninstalled checkout
    paths = [root, *filter(None, [kept.get("PYTHONPATH")])]
    return kept | {"PYTHONPATH": os.pathsep.join(paths)} | dict(overrides)
