"""Passes on a job's progress reports, of which only the latest matters."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

INTERVAL_S = 0.2

CallLater = Callable[[float, Callable[[], None]], None]


class ProgressThrottle:
    """Sends a report at most every INTERVAL_S, and always the last one. Safe in any thread."""

    def __init__(self, send: Callable[[str], None], call_later: CallLater) -> None:
        self._send = send
        self._call_later = call_later
        self._lock = threading.Lock()
        self._unsent: str | None = None
        self._next_s = 0.0
        self._is_closed = False

    def offer(self, report: str) -> None:
        with self._lock:
            is_scheduled = self._unsent is not None
            self._unsent = report
        if not is_scheduled:
            self._call_later(max(0, self._next_s - time.monotonic()), self._flush)

    def close(self) -> None:
        """Send nothing more, once a report that is being sent has been."""
        with self._lock:
            self._is_closed = True

    def _flush(self) -> None:
        with self._lock:
            report, self._unsent = self._unsent, None
            self._next_s = time.monotonic() + INTERVAL_S
            if report is not None and not self._is_closed:
                self._send(report)
