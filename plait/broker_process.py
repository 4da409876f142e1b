"""Runs `plait serve` as a child process, for benchmarks, the pytest plugin and tests."""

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
from typing import Any, Self

from plait.common.child_process import kill_and_reap
from plait.common.ports import reserved_port
from plait.wire.addresses import split_address

START_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 30.0
"""A broker that takes longer to stop is killed."""
POLL_S = 0.001
"""Interval between checks that the broker is ready. Limits the precision of the measured startup time."""
PLAIT = (sys.executable, "-m", "plait")


class BrokerFailed(RuntimeError):
    """The broker did not start or stop cleanly, or logged a traceback. The message includes the end of its log."""


class BrokerProcess:
    """A `plait serve` process that can be restarted on the same data directory."""

    process: subprocess.Popen[bytes]
    """The latest process. Set by `launch`."""

    def __init__(
        self,
        folder: Path,
        flags: Sequence[str] = (),
        variables: Mapping[str, str] | None = None,
        port: int = 0,
        program: Sequence[str] = PLAIT,
    ) -> None:
        """`flags` override the defaults. `program` is the command that precedes `serve`."""
        self.folder = folder
        self.log = folder / "broker.log"
        self.ready_file = folder / "ready.json"
        self.flags = list(flags)
        self.variables = dict(variables or {})
        self.program = program
        self.ready: dict[str, Any] = {}
        """The content of the ready file, from which the next three fields come."""
        self.address = ""
        self.http = ""  # stays empty if there is no HTTP listener
        self.node_id = 0
        self._port = port or reserved_port(self)
        """It is kept, so that clients can reconnect after a restart."""
        self._is_port_picked = port == 0
        self._launched_s = 0.0
        self._has_ended = True
        """True before the first launch, and after `stop` or `kill`. A crash alone does not set it."""

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def is_running(self) -> bool:
        return not self._has_ended and self.process.poll() is None

    def launch(self, *flags: str, start_new_session: bool = False, process_group: int | None = None) -> None:
        """Start the process without waiting for readiness. `flags` are added for this start."""
        self.folder.mkdir(parents=True, exist_ok=True)
        self.ready_file.unlink(missing_ok=True)
        command = [*self.program, "serve", "--native", f"127.0.0.1:{self._port}"]
        if self._is_port_picked:
            command += ["--http", "127.0.0.1:0"]  # the default, `_port` + 2, may be in use
        command += ["--data", str(self.folder / "data"), "--ready-file", str(self.ready_file), *self.flags, *flags]
        # An interrupt before `self.process` is set would leave a broker that nothing kills.
        with self.log.open("ab") as log, _deferring_interrupts():
            self._launched_s = time.perf_counter()
            self.process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment(self.variables),
                start_new_session=start_new_session,
                process_group=process_group,
            )
            self._has_ended = False

    def wait_ready(self, timeout_s: float = START_TIMEOUT_S, advice: str = "") -> float:
        """Return the seconds from launch until the broker is ready.

        Raises BrokerFailed. After a timeout, its message includes `advice`.
        """
        deadline_s = time.perf_counter() + timeout_s
        while not self.ready_file.exists():
            code = self.process.poll()
            if code is not None or time.perf_counter() > deadline_s:
                self.kill()
                cause = f"within {timeout_s:g} s{advice}" if code is None else f"(code {code})"
                raise BrokerFailed(f"the broker did not start {cause}; log:\n{self.log_tail()}")
            time.sleep(POLL_S)
        seconds = time.perf_counter() - self._launched_s
        self.ready = json.loads(self.ready_file.read_bytes())
        self.address = self.ready["native"]
        self.http = self.ready["http"]
        self.node_id = self.ready["node_id"]
        _, self._port = split_address(self.address)
        return seconds

    def start(self) -> float:
        """Start the broker and return the seconds until it was ready. Raises BrokerFailed."""
        self.launch()
        return self.wait_ready()

    def stop(self, stop_signal: signal.Signals = signal.SIGTERM) -> None:
        """Signal the broker to stop, and wait. Raises BrokerFailed unless it exits cleanly."""
        if not self._has_ended:
            self.process.send_signal(stop_signal)
            try:
                code = self.process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                raise BrokerFailed(f"the broker did not stop within {STOP_TIMEOUT_S:g} s; log:\n{self.log_tail()}")
            finally:
                self.kill()
            if code != 0:
                raise BrokerFailed(f"the broker exited with code {code}; log:\n{self.log_tail()}")
        self.check_log()

    def kill(self) -> None:
        """Kill the broker with SIGKILL and reap the process."""
        if not self._has_ended:
            kill_and_reap(self.process)
            self._has_ended = True

    def check_log(self) -> None:
        """Raise BrokerFailed if any run has logged a traceback."""
        log = self.log.read_text(errors="replace") if self.log.exists() else ""
        at = log.find("Traceback")
        if at >= 0:
            excerpt = log[max(0, at - 500) : at + 8000]  # includes the lines that led up to it
            raise BrokerFailed(f"the broker logged a traceback:\n{excerpt}")

    def log_tail(self) -> str:
        return self.log.read_text(errors="replace")[-4000:] if self.log.exists() else ""

    def __enter__(self) -> Self:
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
    """Postpone the handlers of SIGINT and SIGTERM until after the block.

    Blocking the signals would not do, because a child process inherits the signal mask.
    """
    received: list[int] = []
    original_handlers = {}
    if threading.current_thread() is threading.main_thread():  # only that thread may set handlers
        for deferred in (signal.SIGINT, signal.SIGTERM):
            if callable(signal.getsignal(deferred)):  # a Python handler, not SIG_DFL or SIG_IGN
                original_handlers[deferred] = signal.signal(deferred, lambda number, _: received.append(number))
    try:
        yield
    finally:
        for deferred, handler in original_handlers.items():
            signal.signal(deferred, handler)
        for number in received:
            signal.raise_signal(number)


def environment(overrides: Mapping[str, str]) -> dict[str, str]:
    """Build a child's environment: the current one without PLAIT_* variables, plus `overrides`.

    Bytecode caching is enabled, as in an installed Plait. Without it, startup takes twice as long.
    """
    dropped = ("PLAIT_", "PYTHONDONTWRITEBYTECODE")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(dropped)}
    root = str(Path(__file__).resolve().parents[1])  # lets the child import an uninstalled checkout
    paths = [root]
    if kept.get("PYTHONPATH"):
        paths.append(kept["PYTHONPATH"])
    return kept | {"PYTHONPATH": os.pathsep.join(paths)} | dict(overrides)
