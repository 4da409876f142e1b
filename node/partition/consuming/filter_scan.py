"""Applies a shared subscription's filter to a topic's records, slightly ahead of its consumers.

For an ordered subscription, the same scan reads the records' keys (node/delivery/key_order.py).

The leader scans while consumers are attached, and proposes commands that *settle* the non-matching records, which
marks them as done. The remaining records can then be delivered. The scan's position, `filtered_until`, is
replicated, so a new leader resumes there.

The subscription's window stores a limited number of offset ranges.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, NamedTuple

from node.delivery.inflight_window import LARGE_WINDOW_MAX, WINDOW_RANGES_MAX, InflightWindow
from node.records.entries import batch_of
from node.records.filtering import Scan, unmatched_ranges
from node.records.key_runs import KeyRuns
from node.records.tiered_log import RecordLog
from node.state.subscriptions import NO_FILTER, TopicSubscription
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
KEYED_RECORDS_MAX = 1_000_000
"""While all records that it has read wait behind others of their key, the scan goes on up to this many.

FILTER_AHEAD_RECORDS replaces it while the node is short of memory.
"""
KEY_LIMIT = "keyed_messages"
"""The name of that limit in `describe`."""
KEYED_RUN_RECORDS_MAX = 5_000
"""Maximum records in one command with keys, because a message group tracks each record."""
FILTER_RETRY_MS = 1_000
"""Delay before a filter scan retries after an error."""
_FIRST = itemgetter(0)
_LAST = itemgetter(1)


class _Scanned(NamedTuple):
    end: int
    unmatched: list[Range]
    keys: list[list[int]] | None


def is_at_key_limit(window: InflightWindow, *, has_spare_memory: bool) -> bool:
    return window.attributes.records >= (KEYED_RECORDS_MAX if has_spare_memory else FILTER_AHEAD_RECORDS)


class FilterScanner:
    """Scans ahead of a subscription's consumers, and marks records that fail its filter to be skipped."""

    def __init__(
        self,
        name: str,
        subscribed: TopicSubscription,
        matcher: Matcher | None,
        log: RecordLog,
        tasks: Tasks,
        clock: Clock,
        end: Callable[[], int],
        submit: Callable[[list[Any]], Promise[Any]],
        next_kept: Callable[[int], int] = lambda offset: offset,
        allows_large_window: Callable[[], bool] = lambda: False,
    ) -> None:
        """`end` returns the last stable offset. `submit` replicates the last arguments of `apply_filter`.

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
        if self._is_obsolete():
            return True
        # Settling a record extends the window past it. So the scanned records beyond the window's end all match.
        matches_beyond_window = window.filtered_until - window.end
        awaiting_delivery = window.ready.count + matches_beyond_window
        if awaiting_delivery >= FILTER_AHEAD_RECORDS and shared.fair is None:
            return False
        if shared.rules.ordered and shared.fair is None:
            has_enough = window.ready.count > 0 and window.attributes.records >= FILTER_AHEAD_RECORDS
            if has_enough:
                return False
        if is_at_key_limit(window, has_spare_memory=self._allows_large_window()):
            return False
        # Scattered matches each take a range of the in-flight window. They may fill only half of it.
        ranges_max = window_max // 2
        # Only the ranges below `filtered_until` count. The count of all ranges is quicker to get, so try it first.
        return window.range_count < ranges_max or window.filtered_range_count < ranges_max

    def _is_obsolete(self) -> bool:
        """Return whether the subscription has no filter, and is no longer ordered."""
        return self._matcher is None and not self._subscribed.shared.rules.ordered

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
        if self._is_obsolete():
            await self._submit([first, NO_FILTER, []]).wait()
            return
        scanned = await self._scan(first, self._end())
        while first < scanned.end and self._has_work():
            until = _part_end(scanned, first)
            ranges = _within(scanned.unmatched, first, until)
            keys = [] if scanned.keys is None else [_within(scanned.keys, first, until)]
            is_applied = await self._submit([first, until, ranges, *keys]).wait()
            if not is_applied:
                return  # a seek, a trim or a redrive moved the subscription
            first = until

    async def _scan(self, first: int, end: int) -> _Scanned:
        window = self._subscribed.shared.window
        keys = KeyRuns(self._matcher, first) if self._subscribed.shared.rules.ordered else None
        test = keys or self._matcher
        assert test is not None, "an obsolete scan reads nothing"
        if keys is not None and (unsettled := min(end, window.first_unsettled(first))) > first:
            return _Scanned(unsettled, [], [])  # a scan that starts again passes over what is done
        entries = self._log.cached_from_offset(first, FILTER_SCAN_BYTES)
        if entries is None:
            entries = await self._log.read_from_offset(first, FILTER_SCAN_BYTES)
        offset = first
        unmatched: list[Range] = []
        scan = Scan(self._clock, self._tasks)
        for entry in entries:
            if entry.base_offset + entry.record_count > end:
                break  # uncommitted, or beyond the start of an open transaction
            for low, high in await unmatched_ranges(batch_of(entry.payload), test, scan):
                # Without a filter, only an undecodable batch has no matches. Its delivery drops and counts it.
                if high >= first and self._matcher is not None:
                    extend(unmatched, max(low, first), high)
            offset = entry.base_offset + entry.record_count
        if offset <= first:  # nothing was read, but compaction may have removed the last records
            offset = min(self._next_kept(first), end)
        if offset <= first:
            raise StorageDamaged(f"{self._name} has no record at offset {first} on disk")
        return _Scanned(offset, unmatched, None if keys is None else keys.runs)


def _part_end(scanned: _Scanned, first: int) -> int:
    """Return where the command that starts at `first` ends, so that it has a bounded amount of work."""
    end = min(scanned.end, first + KEYED_RUN_RECORDS_MAX) if scanned.keys else scanned.end
    for runs in (scanned.unmatched, scanned.keys or ()):
        beyond = bisect_left(runs, first, key=_LAST) + FILTER_RANGES_MAX
        if beyond < len(runs):
            end = min(end, runs[beyond][0])
    return end


def _within(runs: Sequence[Sequence[int]], first: int, end: int) -> list[list[int]]:
    """Return the parts in [first, end) of sorted runs, each of which begins with its first and last offset."""
    overlapping = runs[bisect_left(runs, first, key=_LAST) : bisect_left(runs, end, key=_FIRST)]
    return [[max(low, first), min(high, end - 1), *rest] for low, high, *rest in overlapping]
