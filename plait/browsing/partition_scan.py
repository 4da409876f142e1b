"""Scans one partition forward or backward, one window of offsets at a time.

Partitions can only be read forward. A backward scan therefore reads a window that ends where the last one began.
It widens the window over offsets whose messages are gone, and narrows it if one read cannot cover it.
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
    partition: int
    record: Record
    delivery: Any
    """The source's delivery state, or None in a topic."""


class Cost(Struct):
    """The work of a scan, including what it read and could not use."""

    reads: int = 0
    records: int = 0
    size_bytes: int = 0


class _Window(Struct):
    """The outcome of searching a chunk."""

    matches: deque[tuple[Found, int]]
    """In offset order, each with the number of records before it."""
    first: int
    end: int
    """The window is the offsets from `first` to before `end`."""
    first_ms: int = UNREAD
    last_ms: int = UNREAD
    records: int = 0
    decoded_records: int = 0
    decoded_bytes: int = 0


class PartitionScan:
    """Scans the offsets from `low` to before `high`, and moves one of the two towards the other."""

    def __init__(self, partition: int, low: int, high: int, time_ms: int, is_backward: bool, width: int) -> None:
        self.partition = partition
        self.matches: deque[tuple[Found, int]] = deque()
        """Matches not yet taken, in scan order, each with the value of `scanned` before it."""
        self.is_throttled = False
        self._low, self._high = min(low, high), high
        self._time_ms = time_ms
        self._is_backward = is_backward
        self._width = width
        self._offset_bytes = 512
        self._scanned = 0

    @property
    def is_done(self) -> bool:
        return not self.matches and self._low >= self._high

    @property
    def scanned(self) -> int:
        """The messages before `position`. Those read beyond it count on the next page."""
        return self.matches[0][1] if self.matches else self._scanned

    @property
    def position(self) -> Position:
        if self.matches:
            record = self.matches[0][0].record
            return record.offset + self._is_backward, record.timestamp_ms
        return self._high if self._is_backward else self._low, self._time_ms

    @property
    def remaining(self) -> int:
        offset, _ = self.position
        return max(0, offset - self._low if self._is_backward else self._high - offset)

    async def advance(self, source: Source, search: Search, limit: int, cost: Cost) -> None:
        """Scan the next window, and keep at most `limit` of its matches."""
        while not self.is_done:
            first = max(self._low, self._high - self._width) if self._is_backward else self._low
            count = min(self._width, self._high - first)
            max_bytes = min(2 * count * self._offset_bytes, READ_BYTES)
            try:
                chunk = await source.read(self.partition, first, min(count, PEEK_MESSAGES_MAX), max_bytes)
            except OffsetOutOfRange:
                start = (await source.locate(self.partition, "start")).start
                if start <= first:
                    raise
                self._low = start  # retention has overtaken the scan
                continue
            cost.reads += 1
            cost.size_bytes += chunk.size_bytes
            if chunk.next_offset <= first:  # the reader has used up its quota
                self.is_throttled = True
                return
            self._offset_bytes = chunk.size_bytes // (chunk.next_offset - first) + 1
            end = chunk.next_offset
            if end >= self._high or not self._is_backward:
                window = await source.offload(partial(self._search, chunk, first, search, limit))
                cost.records += window.decoded_records
                cost.size_bytes += max(0, window.decoded_bytes - chunk.size_bytes)
                end = window.end
                if end >= self._high or not self._is_backward:
                    self._accept(window, chunk)
                    return
            self._width = max(1, min(end - first, self._high - end))

    def _accept(self, window: _Window, chunk: Chunk) -> None:
        if self._is_backward:
            last = self._scanned + window.records - 1
            self.matches.extend((found, last - before) for found, before in reversed(window.matches))
            self._high, time_ms = window.first, window.first_ms
        else:
            self.matches.extend((found, self._scanned + before) for found, before in window.matches)
            self._low, time_ms = window.end, window.last_ms
        self._scanned += window.records
        if window.records:
            self._time_ms = time_ms
        if window.records <= PEEK_MESSAGES_MAX // 2 and chunk.size_bytes < READ_BYTES // 2:
            self._width = min(self._width * (2 if window.records else 16), max(1, self._high))

    def _search(self, chunk: Chunk, first: int, search: Search, limit: int) -> _Window:
        """Search whole batches, because resuming within one would decompress it again."""
        window = _Window(deque(), first, min(chunk.next_offset, self._high))
        matches, kept_bytes, dropped = window.matches, 0, False
        for batch in chunk.batches:
            is_spent = window.decoded_bytes >= WINDOW_BYTES or window.decoded_records >= WINDOW_RECORDS
            for record, delivery in batch:
                offset, size_bytes = record.offset, size_of(record)
                is_full = not self._is_backward and (len(matches) >= limit or kept_bytes >= READ_BYTES)
                if offset >= self._high or is_full or (is_spent and offset > first):
                    window.end = min(offset, self._high)
                    return _without_dropped(window) if dropped else window
                window.decoded_records += 1
                window.decoded_bytes += size_bytes
                if offset < self._low:
                    continue
                if not window.records:
                    window.first, window.first_ms = min(first, offset), record.timestamp_ms
                if search.matches(record):
                    matches.append((Found(self.partition, record, delivery), window.records))
                    kept_bytes += size_bytes
                    while self._is_backward and len(matches) > (1 if kept_bytes > READ_BYTES else limit):
                        kept_bytes -= size_of(matches.popleft()[0].record)
                        dropped = True
                window.records += 1
                window.last_ms = record.timestamp_ms
        return _without_dropped(window) if dropped else window


def _without_dropped(window: _Window) -> _Window:
    """Begin the window at its first match, so that the next one finds the older matches again."""
    found, skipped = window.matches[0]
    window.first, window.first_ms = found.record.offset, found.record.timestamp_ms
    window.matches = deque((each, before - skipped) for each, before in window.matches)
    window.records -= skipped
    return window
