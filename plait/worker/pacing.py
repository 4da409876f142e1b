"""Keeps postponed messages from starving the others.

A postponed message returns to its place in the queue, ahead of those that were never tried. If enough of them came
back quickly, the handler would do nothing else.
"""

from __future__ import annotations

SHARE_MAX = 0.5
"""Of a handler's time."""


class Pacing:
    def __init__(self, concurrency: int) -> None:
        self._concurrency = concurrency
        self._paid_until_s = 0.0
        """The time by which the calls that were postponed so far are within their share."""

    def delay_s(self, wanted_s: float, now_s: float) -> float:
        return max(wanted_s, self._paid_until_s - now_s)

    def charge(self, began_s: float, slot_time_s: float) -> None:
        self._paid_until_s = max(self._paid_until_s, began_s) + slot_time_s / self._concurrency / SHARE_MAX
