"""Finds records by timestamp, scanning the log forward from the sparse time index.

Old records may be in the archive (an object store). Its offset ranges are "spans", which consist of "extents".
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import trio

from node.records.decompress import decode_in_thread, decode_inline
from node.records.entries import batch_of, read_envelope
from node.records.tiered_log import RecordLog, TieredLog
from node.state.machine import PartitionState
from plait.wire.backup.tiers import Extent, Span
from plait.wire.batch import iterate, read_header
from plait.wire.errors import BatchInvalid
from replication.machine.interface import Entry, Range
from replication.runtime.environment import Buffer, Tasks
from replication.storage.ranges import overlaps

SCAN_BYTES = 1 << 20
"""Bytes read per step of a search."""


class Match(NamedTuple):
    offset: int
    timestamp_ms: int
    leader_epoch: int


Pick = Callable[[Iterator[Match]], Match | None]


class TimestampSearch:
    """Searches the records below an exclusive `end` offset. Its methods raise the log's read errors."""

    def __init__(self, state: PartitionState, log: RecordLog, tasks: Tasks) -> None:
        self._state = state
        self._log = log
        self._tasks = tasks

    async def first_at(self, timestamp_ms: int, end: int) -> Match | None:
        """Find the first record at or after a timestamp."""
        offset = self._state.time_index.before_timestamp(timestamp_ms)
        while entries := await self._read(offset, end, lambda span: span.timestamp_ms >= timestamp_ms):
            for entry in entries:
                if match := await self._search(entry, timestamp_ms, _first):
                    return match
            offset = entries[-1].base_offset + entries[-1].record_count
        return None

    async def first_stored_at(self, log_time_ms: int, end: int) -> Match | None:
        """Find the first batch that was stored at or after a log time, whatever its timestamps."""
        # Skip the records that were stored earlier, by reusing the index's query for retention: ask where a
        # retention of 1 ms would trim the log at `log_time_ms`. Every record before that point is too old.
        offset = self._state.time_index.trim_point(log_time_ms, retention_ms=1, retention_bytes=None)
        while entries := await self._read(offset, end, lambda span: span.stored_ms >= log_time_ms):
            for entry in entries:
                if not entry.payload:  # compacted away
                    continue
                stored_ms = read_envelope(entry.payload).log_time_ms
                if stored_ms >= log_time_ms:
                    return Match(entry.base_offset, stored_ms, entry.term)
            offset = entries[-1].base_offset + entries[-1].record_count
        return None

    async def latest(self, end: int) -> Match | None:
        """Find the first record with the highest timestamp."""
        best = await self.first_at(self._state.time_index.max_timestamp_ms, end)
        if best is not None:
            return best
        # The record with the index's highest timestamp has been removed, so scan the whole log.
        offset = 0
        # Skip the archived spans whose highest timestamp is below `floor_ms`, a lower bound on the result. A span
        # that has lost no records gives such a bound, since the record with its highest timestamp still exists.
        # The first span may have lost records to retention, and any span to compaction.
        intact_spans = () if self._state.compaction else self._state.tier.spans[1:]
        floor_ms = max((span.timestamp_ms for span in intact_spans if span.end <= end), default=-1)
        while entries := await self._read(offset, end, lambda span: span.timestamp_ms >= floor_ms):
            for entry in reversed(entries):  # usually the last batch wins, and the others need no decoding
                at_least_ms = -1 if best is None else best.timestamp_ms
                match = await self._search(entry, at_least_ms, _latest)
                best = _latest(each for each in (match, best) if each is not None)
            offset = entries[-1].base_offset + entries[-1].record_count
        return best

    async def _read(self, offset: int, end: int, is_wanted: Callable[[Span | Extent], bool]) -> list[Entry]:
        """Read the next batches from `offset`, skipping the parts of the archive that `is_wanted` rules out."""
        await trio.lowlevel.checkpoint()
        offset = max(offset, self._state.start_offset)
        if isinstance(self._log, TieredLog):
            offset = await self._log.skip(offset, is_wanted)
        if offset >= end:
            return []
        entries = self._log.cached_from_offset(offset, SCAN_BYTES)
        if entries is None:
            entries = await self._log.read_from_offset(offset, SCAN_BYTES)
        return [entry for entry in entries if entry.base_offset + entry.record_count <= end]

    async def _search(self, entry: Entry, timestamp_ms: int, pick: Pick) -> Match | None:
        """Pick one of an entry's retained records that are at or after a timestamp.

        There may be none even if the header's maximum timestamp is high enough, because that may be wrong in a
        compressed batch.
        """
        if not entry.payload:  # compacted away
            return None
        batch = batch_of(entry.payload)
        header = read_header(batch)
        first = max(entry.base_offset, self._state.start_offset)
        last = entry.base_offset + entry.record_count - 1
        if header.max_timestamp_ms < timestamp_ms or first > last:
            return None
        kept = self._state.compaction.kept(first, last)

        def work(max_bytes: int) -> tuple[Match | None]:
            return (pick(_rising_matches(batch, timestamp_ms, kept, max_bytes)),)

        found = decode_inline(work, header.count)  # None if the batch is too large for that, or damaged
        try:
            (match,) = await decode_in_thread(self._tasks, work) if found is None else found
        except BatchInvalid:
            # The batch was stored without being decoded. Trust its header, and leave the error to its consumers.
            return Match(first, header.max_timestamp_ms, header.leader_epoch)
        return match


def _rising_matches(batch: Buffer, timestamp_ms: int, kept: Sequence[Range], max_bytes: int) -> Iterator[Match]:
    """Yield the first record at or after a timestamp, and each that is later than all before it.

    Raises BatchInvalid if the batch is malformed or decompresses beyond `max_bytes`.
    """
    header = read_header(batch)
    at_least_ms = timestamp_ms
    for record in iterate(batch, max_bytes, since_ms=timestamp_ms):
        if record.timestamp_ms >= at_least_ms:
            # A malformed record may claim an offset outside its batch.
            offset = min(max(record.offset, header.base_offset), header.last_offset)
            if overlaps(kept, offset, offset):
                yield Match(offset, record.timestamp_ms, header.leader_epoch)
                at_least_ms = record.timestamp_ms + 1


def _first(matches: Iterator[Match]) -> Match | None:
    return next(matches, None)


def _latest(matches: Iterator[Match]) -> Match | None:
    return max(matches, key=_recency, default=None)


def _recency(match: Match) -> tuple[int, int]:
    """Rank matches by timestamp. Among equal ones, the lowest offset ranks highest."""
    return match.timestamp_ms, -match.offset
