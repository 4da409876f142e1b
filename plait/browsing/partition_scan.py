"""Scans one partition forward or backward, one window of offsets at a time.

Partitions can only be read forward. A backward scan therefore reads a window that ends where the last one began.
It widens the window over offsets whose messages are gone, and narrows it if one read cannot cover it.

A "chunk" is what one read returns, and its "window" is the range of offsets that was then searched. The matches
wait in `PartitionScan.matches` until the caller (scan.py) takes them for a page of results.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Any

from msgspec import Struct

from plait.browsing.cursor import UNREAD, Position
from plait.browsing.search import Search
from plait.browsing.source import Chunk, Source, size_of
from plait.wire.batch import Record
from plait.wire.errors import OffsetOutOfRange
from plait.wire.native.requests.browse import PEEK_MESSAGES_MAX

READ_BYTES = 1 << 20
"""Maximum size of a read, and of the matches kept from it. One batch or message may exceed it."""
WINDOW_BYTES = 8 << 20
"""Decompressed bytes after which a window ends with the current batch."""
WINDOW_RECORDS = 20_000
"""Records after which a window ends with the current batch."""


class Found(Struct, frozen=True):
    """A stored message that a scan returns."""

    partition: int
    record: Record
    delivery: Any
    """The source's delivery state, or None in a topic."""


class Match(Struct, frozen=True):
    """A message that matches the search."""

    message: Found
    records_before: int
    """How many records, matching or not, precede it.

    In `_Window.matches`, the count starts at the window's lowest offset. In `PartitionScan.matches`, it starts
    where the scan began, and follows the scan's direction.
    """


class Cost(Struct):
    """The work of a scan, including what it read and could not use."""

    reads: int = 0
    records: int = 0
    size_bytes: int = 0


class _Window(Struct):
    """The outcome of searching the offsets from `first` to before `end`."""

    matches: deque[Match]
    """In offset order, even in a backward scan."""
    first: int
    end: int
    first_ms: int = UNREAD
    last_ms: int = UNREAD
    """The timestamps of the window's first and last records, or UNREAD if it has no record."""
    record_count: int = 0
    """The number of records in the window, matching or not."""
    decoded_records: int = 0
    decoded_bytes: int = 0
    """The work of the search, which includes records that precede the window."""


class PartitionScan:
    """Scans the offsets from `low` to before `high`. Going forward raises `low`, and backward lowers `high`."""

    def __init__(self, partition: int, low: int, high: int, time_ms: int, is_backward: bool, width: int) -> None:
        self.partition = partition
        self.matches: deque[Match] = deque()
        """The matches that the caller has yet to take, in scan order."""
        self.is_throttled = False
        """Whether a read made no progress, because the user has used up its quota."""
        self._low = min(low, high)
        self._high = high
        self._time_ms = time_ms
        """The timestamp of the record that was scanned last, or UNREAD before the first."""
        self._is_backward = is_backward
        self._width = width
        """How many offsets the next read asks for."""
        self._bytes_per_offset = 512
        """An estimate for sizing the next read. Each read updates it."""
        self._scanned = 0

    @property
    def is_done(self) -> bool:
        return not self.matches and self._low >= self._high

    @property
    def scanned(self) -> int:
        """The number of records scanned before `position`. The next page scans and counts the later ones again."""
        return self.matches[0].records_before if self.matches else self._scanned

    @property
    def position(self) -> Position:
        """The (offset, timestamp) at which the next page resumes, so that it finds the untaken matches again.

        The offset becomes the `low` of a forward scan, or the exclusive `high` of a backward one.
        """
        if self.matches:
            record = self.matches[0].message.record
            offset = record.offset + 1 if self._is_backward else record.offset
            return offset, record.timestamp_ms
        offset = self._high if self._is_backward else self._low
        return offset, self._time_ms

    @property
    def remaining(self) -> int:
        """The number of offsets left to scan from `position`."""
        offset, _ = self.position
        if self._is_backward:
            return max(0, offset - self._low)
        return max(0, self._high - offset)

    async def advance(self, source: Source, search: Search, limit: int, cost: Cost) -> None:
        """Scan the next window, keep at most `limit` of its matches, and add the work to `cost`."""
        while not self.is_done:
            first = self._low
            if self._is_backward:  # the window ends at `high`
                first = max(self._low, self._high - self._width)
            count = min(self._width, self._high - first)
            expected_bytes = count * self._bytes_per_offset
            max_bytes = min(2 * expected_bytes, READ_BYTES)  # twice, in case the estimate is low
            try:
                chunk = await source.read(self.partition, first, min(count, PEEK_MESSAGES_MAX), max_bytes)
            except OffsetOutOfRange:
                bounds = await source.locate(self.partition, "start")
                if bounds.start <= first:  # the offset was not deleted, so the error has another cause
                    raise
                self._low = bounds.start  # retention has deleted the offsets that were next
                continue
            cost.reads += 1
            cost.size_bytes += chunk.size_bytes
            if chunk.next_offset <= first:
                self.is_throttled = True
                return
            self._bytes_per_offset = chunk.size_bytes // (chunk.next_offset - first) + 1
            if self._leaves_gap(chunk.next_offset):
                self._narrow(first, chunk.next_offset)
                continue

            window = await source.offload(partial(self._search, chunk, first, search, limit))
            cost.records += window.decoded_records
            cost.size_bytes += max(0, window.decoded_bytes - chunk.size_bytes)  # what decompression added
            if self._leaves_gap(window.end):  # the search stopped at WINDOW_BYTES or WINDOW_RECORDS
                self._narrow(first, window.end)
                continue
            self._accept(window)
            self._widen_if_cheap(window, chunk)
            return

    def _leaves_gap(self, end: int) -> bool:
        """Return whether a window that ends at `end` would make a backward scan skip the offsets up to `high`."""
        return self._is_backward and end < self._high

    def _narrow(self, first: int, end: int) -> None:
        """Choose the width for a retry, after a backward window got only from `first` to `end`."""
        covered = end - first
        missed = self._high - end
        # The retry ends at `high`. It asks for the missed offsets, but for no more than this attempt could cover.
        self._width = max(1, min(covered, missed))

    def _widen_if_cheap(self, window: _Window, chunk: Chunk) -> None:
        """Widen the next window if this one used at most half of a read's limits."""
        if window.record_count <= PEEK_MESSAGES_MAX // 2 and chunk.size_bytes < READ_BYTES // 2:
            factor = 2 if window.record_count else 16  # pass quickly over offsets whose messages are gone
            width_max = max(1, self._high)  # covers every offset from 0 to `high`
            self._width = min(self._width * factor, width_max)

    def _accept(self, window: _Window) -> None:
        """Queue a window's matches in scan order, and move the scan past the window."""
        if self._is_backward:
            for match in reversed(window.matches):
                newer_records = window.record_count - 1 - match.records_before
                self.matches.append(Match(match.message, self._scanned + newer_records))
            self._high = window.first
            time_ms = window.first_ms
        else:
            for match in window.matches:
                self.matches.append(Match(match.message, self._scanned + match.records_before))
            self._low = window.end
            time_ms = window.last_ms
        self._scanned += window.record_count
        if window.record_count:
            self._time_ms = time_ms

    def _search(self, chunk: Chunk, first: int, search: Search, limit: int) -> _Window:
        """Search a chunk that was read from the offset `first`, keeping `limit` matches or about READ_BYTES.

        A forward scan stops when it has that much. A backward scan wants the newest matches, so it continues
        and drops the oldest.
        """
        window = _Window(deque(), first, min(chunk.next_offset, self._high))
        matches = window.matches
        kept_bytes = 0
        has_dropped = False
        for batch in chunk.batches:
            # The budget is checked only between batches, because resuming within one would decompress it again.
            is_over_budget = window.decoded_bytes >= WINDOW_BYTES or window.decoded_records >= WINDOW_RECORDS
            for record, delivery in batch:
                offset = record.offset
                size_bytes = size_of(record)
                has_enough = not self._is_backward and (len(matches) >= limit or kept_bytes >= READ_BYTES)
                must_pause = is_over_budget and offset > first  # a window covers at least one offset
                if offset >= self._high or has_enough or must_pause:
                    window.end = min(offset, self._high)
                    return _without_dropped(window) if has_dropped else window
                window.decoded_records += 1
                window.decoded_bytes += size_bytes
                if offset < self._low:  # outside the scan, and decoded only because its batch overlaps it
                    continue
                if window.record_count == 0:  # this is the window's first record
                    # Going backward, `first` can lie above `low`, in the middle of a batch. The batch's earlier
                    # records are decoded anyway, so the window grows to include them.
                    window.first = min(first, offset)
                    window.first_ms = record.timestamp_ms
                if search.matches(record):
                    matches.append(Match(Found(self.partition, record, delivery), window.record_count))
                    kept_bytes += size_bytes
                    while self._is_backward and _is_too_much(len(matches), kept_bytes, limit):
                        oldest = matches.popleft()
                        kept_bytes -= size_of(oldest.message.record)
                        has_dropped = True
                window.record_count += 1
                window.last_ms = record.timestamp_ms
        return _without_dropped(window) if has_dropped else window


def _is_too_much(count: int, size_bytes: int, limit: int) -> bool:
    """Return whether a window has more matches than it may keep. A single match may exceed READ_BYTES."""
    if size_bytes > READ_BYTES:
        return count > 1
    return count > limit


def _without_dropped(window: _Window) -> _Window:
    """Make a backward scan's window begin at its oldest kept match.

    The next window then ends there, and so finds the older matches again that `_search` has dropped.
    """
    oldest = window.matches[0]
    skipped = oldest.records_before
    window.first = oldest.message.record.offset
    window.first_ms = oldest.message.record.timestamp_ms
    window.matches = deque(Match(match.message, match.records_before - skipped) for match in window.matches)
    window.record_count -= skipped
    return window
