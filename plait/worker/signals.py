"""SIGTERM and Ctrl-C in a worker's processes, and the exit that must follow them."""

from __future__ import annotations

import atexit
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from plait.worker.logs import logger

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
EXIT_MARGIN_S = 2.0
"""How long the worker gets to requeue its messages and disconnect, after its time limits have passed.

The exit functions get as long again.
"""
THREADS_EXIT_S = 0.5
"""How long the application's idle threads get to end when the interpreter exits."""

_previous: dict[signal.Signals, Any] = {}
"""The handlers that this process had before."""
_forking = threading.local()


@contextmanager
def handling_stop_signals(on_signal: Callable[[int], None]) -> Iterator[None]:
    """Use plain signal handlers, which run even if an async handler blocks the event loop.

    A forked process gets the previous handlers back, so that it can be terminated. Outside the main thread, this
    does nothing.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    for number in STOP_SIGNALS:
        _previous[number] = signal.signal(number, lambda number, _: on_signal(number))
    try:
        yield
    finally:
        _restore_handlers()


def _restore_handlers() -> None:
    while _previous:
        signal.signal(*_previous.popitem())


def _before_fork() -> None:
    """Hold back a signal that would reach the new process before it has its handlers."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS if _previous else ())


def _after_fork() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _after_fork_in_child() -> None:
    _restore_handlers()
    _after_fork()


if sys.platform != "win32":
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)


class ExitWatchdog:
    """Ends the process after a stop signal, although threads or coroutines of the application go on."""

    def __init__(self, limit_s: float, has_reloader: bool) -> None:
        """`limit_s` is how long the worker may take to stop."""
        self._limit_s = limit_s
        self._reloader_pid = os.getppid() if has_reloader else None
        self._exit_code = 0
        self._is_signalled = False
        self._reason: str | None = None
        self._has_decided = threading.Event()
        self._has_returned = threading.Event()
        self._interpreter_exits = threading.Event()

    @contextmanager
    def watching(self, stop: Callable[[], None]) -> Iterator[None]:
        """Call `stop` at the first signal, and exit at once at the second."""

        def on_signal(number: int) -> None:
            if self._is_signalled and self._reloader_pid is None:  # a reloader repeats the terminal's Ctrl-C
                os._exit(128 + number)
            self._is_signalled = True
            stop()

        for target in (self._watch, self._exit_soon):  # no thread can start once the interpreter exits
            threading.Thread(target=target, name="plait exit watchdog", daemon=True).start()
        try:
            with handling_stop_signals(on_signal):
                yield
        except BaseException:
            self._exit_code = 1
            raise
        finally:
            if self._is_signalled:
                # Python joins the threads before it runs `atexit`. This runs earlier still.
                threading._register_atexit(self._interpreter_exits.set)  # type: ignore[attr-defined]  # private
            self._has_returned.set()

    def _watch(self) -> None:
        self._reason = self._wait_for_reason()
        self._has_decided.set()
        if self._reason:
            logger.warning("Exiting, although %s", self._reason)
            atexit._run_exitfuncs()  # they flush logs, traces and error reports
            for stream in (sys.stdout, sys.stderr):
                with suppress(OSError, ValueError):
                    stream.flush()
            os._exit(self._exit_code)

    def _exit_soon(self) -> None:
        """An exit function may hang too."""
        self._has_decided.wait()
        if self._reason:
            time.sleep(EXIT_MARGIN_S)
            os._exit(self._exit_code)

    def _wait_for_reason(self) -> str | None:
        """Return what keeps the process from ending, if anything does."""
        while not self._is_signalled:  # a signal handler cannot safely set an event
            if self._has_returned.wait(0.1) and not self._is_signalled:
                return None
            if self._reloader_pid not in (None, os.getppid()):
                os.kill(os.getpid(), signal.SIGTERM)
        if not self._has_returned.wait(self._limit_s + EXIT_MARGIN_S):
            return "a handler or a thread has not ended"
        self._interpreter_exits.wait()
        time.sleep(THREADS_EXIT_S)
        main = threading.main_thread()
        names = [each.name for each in threading.enumerate() if not each.daemon and each is not main]
        return f"these threads still run: {', '.join(names)}" if names else None
