"""Keeps the next messages of a fast handler ready, and leaves those of a slow one to other workers.

Rule: beyond its slots, a handler holds only as many messages as it has just shown to finish within one interval.
If it slows down, it gives them back within two intervals.
"""

from __future__ import annotations

from collections.abc import Callable

from plait.client.queues.consumer import Attachment

INTERVAL_S = 0.05
AHEAD_MAX = 250
"""Also how many more jobs than `concurrency` a crash can repeat."""


class FetchAhead:
    def __init__(self, attachment: Attachment, slots: int, busy_slots: Callable[[], int]) -> None:
        self._attachment = attachment
        self._slots = slots
        self._busy_slots = busy_slots
        self._finished = 0
        """In this interval."""
        self._is_timing = False

    def count_finished(self) -> None:
        self._finished += 1
        if not self._is_timing:
            self._start_interval()

    def _start_interval(self) -> None:
        self._is_timing = True
        self._attachment.connection.timers.call_later(INTERVAL_S, self._end_interval)

    def _end_interval(self) -> None:
        attachment = self._attachment
        # Each slot may finish one job in an interval, however long the jobs are.
        ahead = min(max(0, self._finished - self._slots), AHEAD_MAX)
        has_slowed_down = 2 * ahead <= attachment.prefetch - self._slots
        self._finished = 0
        self._is_timing = False
        if attachment.closed:
            return
        attachment.change_prefetch(self._slots + ahead)
        if has_slowed_down and self._busy_slots() >= self._slots:
            attachment.release_waiting()
        if attachment.prefetch > self._slots or self._busy_slots():
            self._start_interval()
