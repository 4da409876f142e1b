"""Postpones messages in the client, for a cluster below feature level 11, which can release them only at once.

The consumer extends the messages' leases over the delay, and then releases them. Meanwhile they count against the
prefetch.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from plait.client.messages.leases import LeasedRange, LeaseTracker
from plait.client.runtime.timers import Timers

STEP_MS = 3_600_000
"""The longest single extension, which is well below the broker's limit. A longer delay takes several."""
SPARE_MS = 60_000
"""How much longer than the delay the lease lasts, so that the release arrives before its end."""

_Held = tuple[int, tuple[LeasedRange, ...]]
"""A partition, and ranges in it."""


class PostponedMessages:
    """The messages that one consumer holds only to delay them. For the tracker, they are settled."""

    def __init__(self, tracker: LeaseTracker, timers: Timers) -> None:
        self._tracker = tracker
        self._timers = timers
        self._held: dict[_Held, None] = {}

    def hold(self, partition: int, ranges: Sequence[LeasedRange], delay_ms: int) -> int:
        """Release the records after `delay_ms`. Return the span, in ms, by which to extend their leases now."""
        held = partition, tuple(ranges)
        step_ms = min(delay_ms, STEP_MS)
        self._held[held] = None
        self._timers.call_later(step_ms / 1000, partial(self._on_timer, held, delay_ms - step_ms))
        return step_ms + SPARE_MS

    def release_all(self) -> None:
        """End the delays early. The end of the consumer would otherwise count as a failed delivery."""
        for held in list(self._held):
            self._on_timer(held, left_ms=0)

    def forget(self) -> None:
        self._held.clear()

    def _on_timer(self, held: _Held, left_ms: int) -> None:
        if held in self._held:
            del self._held[held]
            partition, ranges = held
            self._tracker.settle_ranges(partition, ranges, "release", left_ms)
