"""Applies a shared subscription's filter to a topic's records, slightly ahead of its consumers.

The leader scans while consumers are attached, and proposes commands that *settle* the non-matching records, which
marks them as done. The remaining records can then be delivered. The scan's position, `filtered_until`, is
replicated, so a new leader resumes there.

The subscription's window stores a limited number of offset ranges.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from node.delivery.inflight_window import LARGE_WINDOW_MAX, WINDOW_RANGES_MAX
from node.records.entries import batch_of
from node.records.filtering import Scan, unmatched_ranges
from node.records.tiered_log import RecordLog
from node.state.subscriptions import TopicSubscription
from node.structures.ranges import Range, extend
from plait.wire.errors import PlaitError, StorageDamaged
from plait.wire.filters import Matcher
from replication.runtime.environment import Clock, Tasks
from replication.runtime.promise import Promise

FILTER_SCAN_BYTES = 1 << 20
"""Log bytes that a filter scan reads per step, unless one batch alone is larger."""
FILTER_RANGES_MAX = 500
"""Maximum record ranges in one filter command."""
FILTER_AHEAD_RECORDS = 10_000
"""A filter scan pauses once this many matching records wait for delivery.

A fair subscription has no such limit, because its tenants take turns with records from the whole backlog.
"""
FILTER_RETRY_MS = 1_000
"""Delay before a filter scan retries after an error."""


class FilterScanner:
    """Scans ahead of a subscription's consumers, and marks records that fail its filter to be skipped."""

    def __init__(
        self,
        name: str,
        subscribed: TopicSubscription,
        matcher: Matcher,
        log: RecordLog,
        tasks: Tasks,
        clock: Clock,
        end: Callable[[], int],
        submit: Callable[[list[Any]], Promise[Any]],
        next_kept: Callable[[int], int] = lambda offset: offset,
        allows_large_window: Callable[[], bool] = lambda: False,
    ) -> None:
        """`end` returns the last stable offset. `submit` replicates [start, end, non-matching ranges].

        `next_kept` returns the first offset, at or after a given one, that compaction has not removed.
        """
        self._name = name
        self._subscribed = subscribed
        self._matcher = matcher
        self._log = log
        self._tasks = tasks
        self._clock = clock
        self._end = end
        self._submit = submit
        self._next_kept = next_kept
        self._allows_large_window = allows_large_window
        self._active = False
        self._running = False

    def poll(self, active: bool) -> None:
        """Start scanning if there is work. `active` means that this replica leads and consumers are attached."""
        self._active = active
        if not self._running and self._has_work():
            self._running = True
            self._tasks.spawn(f"{self._name}/filter", self._run)

    def _has_work(self) -> bool:
        shared = self._subscribed.shared
        window = shared.window
        window_max = LARGE_WINDOW_MAX if self._allows_large_window() else WINDOW_RANGES_MAX
        if not self._active or window.filtered_until >= self._end():
            return False
        # Settling a record extends the window past it. So the scanned records beyond the window's end all match.
        matches_beyond_window = window.filtered_until - window.end
        awaiting_delivery = window.ready.count + matches_beyond_window
        if awaiting_delivery >= FILTER_AHEAD_RECORDS and shared.fair is None:
            return False
        # Scattered matches each take a range of the in-flight window. They may fill only half of it.
        ranges_max = window_max // 2
        # Only the ranges below `filtered_until` count. The count of all ranges is quicker to get, so try it first.
        return window.range_count < ranges_max or window.filtered_range_count < ranges_max

    async def _run(self) -> None:
        try:
            while self._has_work():
                try:
                    await self._step(self._subscribed.filtered_until)
                except PlaitError:  # the read failed, or leadership was lost and the scan is about to stop
                    await self._clock.sleep_ms(FILTER_RETRY_MS)
        finally:
            self._running = False

    async def _step(self, first: int) -> None:
        """Scan one chunk starting at `first` and commit the result. Raises PlaitError."""
        scan_end, unmatched = await self._scan(first, self._end())
        # Commit the result in parts, because one command takes only FILTER_RANGES_MAX ranges.
        while first < scan_end and self._has_work():
            part = unmatched[:FILTER_RANGES_MAX]
            unmatched = unmatched[FILTER_RANGES_MAX:]
            until = scan_end
            if unmatched:  # another command follows
                _, last_unmatched = part[-1]
                until = last_unmatched + 1
            ranges = [[low, high] for low, high in part]
            is_applied = await self._submit([first, until, ranges]).wait()
            if not is_applied:
                return  # a seek or trim moved the subscription
            first = until

    async def _scan(self, first: int, end: int) -> tuple[int, list[Range]]:
        """Return the offset after the scanned records, and the ranges that do not match the filter."""
        entries = self._log.cached_from_offset(first, FILTER_SCAN_BYTES)
        if entries is None:
            entries = await self._log.read_from_offset(first, FILTER_SCAN_BYTES)
        offset = first
        unmatched: list[Range] = []
        scan = Scan(self._clock, self._tasks)
        for entry in entries:
            if entry.base_offset + entry.record_count > end:
                break  # uncommitted, or beyond the start of an open transaction
            for low, high in await unmatched_ranges(batch_of(entry.payload), self._matcher, scan):
                if high >= first:
                    extend(unmatched, max(low, first), high)
            offset = entry.base_offset + entry.record_count
        if offset <= first:  # nothing was read, but compaction may have removed the last records
            offset = min(self._next_kept(first), end)
        if offset <= first:
            raise StorageDamaged(f"{self._name} has no record at offset {first} on disk")
        return offset, unmatched
