"""`--reload`: runs this process's command line again when a Python file below the current directory changes."""

from __future__ import annotations

import os
import subprocess
import sys
import threading

from plait.wire.errors import SettingInvalid
from plait.worker.signals import handling_stop_signals

_VARIABLE = "_PLAIT_RELOADED"


def is_reloaded() -> bool:
    """Return whether `restart_on_change` has started this process."""
    return _VARIABLE in os.environ


def restart_on_change() -> None:
    """Return after SIGTERM or Ctrl-C. Each worker drains before the next starts. Raises SettingInvalid."""
    try:
        from watchfiles import PythonFilter, watch
    except ImportError:
        raise SettingInvalid("--reload needs the package watchfiles. Run: pip install watchfiles") from None
    stopping = threading.Event()
    worker: subprocess.Popen[bytes] | None = None

    def on_signal(_: int) -> None:
        if worker is not None:
            end = worker.kill if stopping.is_set() else worker.terminate
            end()
        stopping.set()

    with handling_stop_signals(on_signal):
        # The first, empty result comes once the files are watched, so that no change is missed.
        for changes in watch(
            ".", watch_filter=PythonFilter(), stop_event=stopping, yield_on_timeout=True, rust_timeout=100
        ):
            if changes and worker is not None:
                _, path = min(changes)
                print(f"{path!r} has changed; restarting the worker", file=sys.stderr)
                worker.terminate()
                worker.wait()
                worker = None
            if worker is None and not stopping.is_set():
                command = [sys.executable, *sys.orig_argv[1:]]
                worker = subprocess.Popen(command, env=os.environ | {_VARIABLE: "1"})
        if worker is not None:
            worker.wait()
