"""A topic partition's log as readers see it: its oldest records may be only in the archive."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from functools import partial
from itertools import takewhile
from operator import attrgetter
from typing import Protocol

from msgspec import Struct, msgpack

from node.records.archive_cache import ArchiveCache, Download
from node.records.entries import KIND_BATCH, batch_of
from plait.backup_protocol.pages import PAGE_BYTES
from plait.backup_protocol.tiers import Blob, Extent, Span, Tier, decode_extents
from plait.wire.batch.header import assign
from replication.machine.interface import Entry
from replication.storage.log import GroupLog

AHEAD_EXTENTS = 12
REQUEST_EXTENTS = 5
"""A sequential reader downloads this many at once, because a request costs more CPU time than one extent."""
_END = attrgetter("end")


class _Batch(Struct, array_like=True, gc=False):
    """A `PageBatch` whose payload is not copied."""

    base_offset: int
    record_count: int
    payload: memoryview


_decode_batches = msgpack.Decoder(list[_Batch]).decode


class HasTier(Protocol):
    tier: Tier


class TieredLog:
    """Reads like `GroupLog`. Asking for an archived offset starts its download."""

    __slots__ = ("_cache", "_log", "_state")

    def __init__(self, log: GroupLog, state: HasTier, cache: ArchiveCache) -> None:
        self._log, self._state, self._cache = log, state, cache

    @property
    def truncation_count(self) -> int:
        return self._log.truncation_count

    def cached_from_offset(self, offset: int, max_bytes: int) -> list[Entry] | None:
        if offset >= self._state.tier.end:
            return self._log.cached_from_offset(offset, max_bytes)
        found = self._find(offset, max_bytes)
        return None if isinstance(found, Download) else found or None

    def read_nowait(self, offset: int, max_bytes: int) -> list[Entry] | None:
        is_local = offset >= self._state.tier.end
        return (self._log.read_nowait if is_local else self.cached_from_offset)(offset, max_bytes)

    async def read_from_offset(self, offset: int, max_bytes: int) -> list[Entry]:
        """Raises Unavailable if a download fails, and what the log raises."""
        arrived: dict[Blob, Download] = {}  # other downloads may evict them before this task runs
        while True:
            if isinstance(found := self._find(offset, max_bytes, arrived), Download):
                await self._cache.wait(found)
                continue
            offset = max(offset, self._state.tier.end)
            entries = found or await self._log.read_from_offset(offset, max_bytes)
            if found or offset >= self._state.tier.end:  # or the records were dropped during the read
                return entries

    def first_missing(self, first: int, last: int, on_arrival: Callable[[], object]) -> tuple[int, str] | None:
        """Return the first offset of a range that must still be downloaded, and any problem with that."""
        used: dict[Blob, Download] = {}
        while first <= last and first < self._state.tier.end and (found := self._find(first, PAGE_BYTES, used)):
            while used:
                self._cache.hold(used.popitem()[1])
            if isinstance(found, Download):
                found.waiters[on_arrival] = None
                return first, self._cache.problem(found)
            first = _end_of(found[-1])
        return None

    async def skip(self, offset: int, is_wanted: Callable[[Span | Extent], bool]) -> int:
        """Return the offset after the archived records that a search by time need not download."""
        tier = self._state.tier
        for span in (each for each in tier.spans if each.end > offset and is_wanted(each)):
            extents: list[Extent] = await self._cache.wait(self._cache.get(span.cluster_id, span, decode_extents))
            for extent in (each for each in extents if each.end > offset and is_wanted(each)):
                return max(offset, extent.first)
        return max(offset, tier.end)

    def _find(
        self, offset: int, max_bytes: int, arrived: dict[Blob, Download] | None = None
    ) -> list[Entry] | Download:
        """Return archived entries, the download that they wait for, or [] if none is at or after the offset."""
        tier, cache, known = self._state.tier, self._cache, {} if arrived is None else arrived
        while (number := bisect_right(tier.spans, offset, key=_END)) < len(tier.spans):
            span, decode = tier.spans[number], partial(_entries, tier.restored_end)
            listed = known[span.blob] = known.get(span.blob) or cache.get(span.cluster_id, span, decode_extents)
            if (extents := listed.items) is None:
                return listed
            cache.mark_read(listed)
            blob = extents[at := bisect_right(extents, max(offset, tier.start), key=_END)].blob
            later = extents[at + 1 : at + REQUEST_EXTENTS] if at and extents[at - 1].blob in cache else ()
            download = known[blob] = known.get(blob) or cache.get(span.cluster_id, extents[at], decode, later)
            if (entries := download.items) is None:
                return download
            if not download.is_read:
                cache.mark_read(download)
                for each in takewhile(lambda _: cache.may_read_ahead, self._next_extents(extents, at)):
                    cache.get(span.cluster_id, extents[each], decode, extents[each + 1 : each + REQUEST_EXTENTS])
            first = end = bisect_right(entries, offset, key=_end_of)
            while end < len(entries) and (max_bytes > 0 or end == first):
                max_bytes, end = max_bytes - len(entries[end].payload), end + 1
            if end > first:
                return entries[first:end]
            offset = extents[at].end  # its last records were deleted before it was copied
        return []

    def _next_extents(self, extents: list[Extent], at: int) -> Sequence[int]:
        """Return the indexes that a reader needs next, if it came from a neighbouring extent."""
        if at and self._cache.leave(extents[at - 1].blob):
            return range(at + 1, len(extents))[:AHEAD_EXTENTS]
        if at + 1 < len(extents) and self._cache.leave(extents[at + 1].blob):
            return [n for n in reversed(range(at)[-AHEAD_EXTENTS:]) if extents[n].end > self._state.tier.start]
        return []


RecordLog = GroupLog | TieredLog


def _end_of(entry: Entry) -> int:
    return entry.base_offset + entry.record_count


def _entries(restored_end: int, data: bytes) -> list[Entry]:
    """Each has a negative index, which only identifies it."""
    batches = _decode_batches(data)
    for each in (each for each in batches if each.base_offset < restored_end):
        # Kafka consumers ignore metadata with a lower leader epoch than that of a batch they have read.
        assign(batch_of(payload := bytearray(each.payload)), each.base_offset, 0)
        each.payload = memoryview(bytes(payload))
    return [
        Entry(~each.base_offset, 0, KIND_BATCH, each.base_offset, each.record_count, each.payload)
        for each in batches
    ]
