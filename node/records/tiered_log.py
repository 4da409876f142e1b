"""A topic partition's log as readers see it: its oldest records may be only in the archive, an object store.

The archive stores batches in blobs called extents. A span is a sequence of extents, and has a blob of its own, its
listing. The partition's state knows only the spans, which together form its `tier`. So a read needs two downloads:
the listing, then the extent. Offsets from `tier.end` on are in the local log.

Readers have no identity here. This module guesses from the offsets whether one is moving from extent to extent,
and tells the cache what to keep and what to read ahead. A `Source` names a blob to download. A download's `items`
are None until it has succeeded.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Protocol

from msgspec import Struct

from node.records.archive_cache import BLOB_BYTES, LONG_HOLD_MS, SHORT_HOLD_MS, ArchiveCache
from node.records.archive_downloads import Download, Source
from plait.wire.backup.pages import PAGE_BYTES
from plait.wire.backup.tiers import Extent, Span, Tier
from replication.machine.interface import Entry
from replication.storage.log import GroupLog

AHEAD_EXTENTS = 16
AHEAD_MS = 10_000
"""Only what a reader will reach within this time is read ahead, so that the cache still has it then."""
REQUEST_EXTENTS = 5
"""A sequential reader downloads this many at once, because a request costs more CPU time than one extent."""
_END = attrgetter("end")

_Seen = dict[Source, Download]
"""The downloads that one read has used. The read keeps them, because the cache may evict one between its arrival
and the moment at which the read resumes.
"""


class HasTier(Protocol):
    tier: Tier


class FixedTier(Struct):
    tier: Tier


class _Place(Struct, frozen=True):
    """An extent among the others of its span."""

    span: Span
    extents: list[Extent]
    index: int


class TieredLog:
    """Reads like `GroupLog`. Asking for an archived offset starts its download."""

    __slots__ = ("_cache", "_log", "_state")

    def __init__(self, log: GroupLog, state: HasTier, cache: ArchiveCache) -> None:
        self._log = log
        self._state = state
        self._cache = cache

    @property
    def truncation_count(self) -> int:
        return self._log.truncation_count

    def cached_from_offset(self, offset: int, max_bytes: int) -> list[Entry] | None:
        if offset >= self._state.tier.end:
            return self._log.cached_from_offset(offset, max_bytes)
        archived = self._find(offset, max_bytes, seen={})
        if isinstance(archived, Download) or not archived:
            return None
        return archived

    def read_nowait(self, offset: int, max_bytes: int) -> list[Entry] | None:
        if offset >= self._state.tier.end:
            return self._log.read_nowait(offset, max_bytes)
        return self.cached_from_offset(offset, max_bytes)

    async def read_from_offset(self, offset: int, max_bytes: int) -> list[Entry]:
        """Read entries from the archive or the local log.

        Raises Unavailable if a download fails, or the local log's errors.
        """
        seen: _Seen = {}
        while True:
            archived = self._find(offset, max_bytes, seen)
            if isinstance(archived, Download):
                await self._cache.downloader.wait(archived)
                continue
            if archived:
                return archived
            offset = max(offset, self._state.tier.end)
            entries = await self._log.read_from_offset(offset, max_bytes)
            if offset >= self._state.tier.end:  # otherwise the records were archived during the read, so retry
                return entries

    def first_missing(self, first: int, last: int, on_arrival: Callable[[], object]) -> tuple[int, str] | None:
        """Return (the first offset of first..last that awaits a download, its error or ""), or None if none does.

        `on_arrival` is called when that download ends. The cache keeps the records before that offset, which the
        caller is about to lease and then read.
        """
        seen: _Seen = {}
        missing = None
        while first <= last and first < self._state.tier.end:
            archived = self._find(first, PAGE_BYTES, seen)
            if isinstance(archived, Download):
                archived.waiters[on_arrival] = None
                missing = first, self._cache.downloader.problem(archived)
                break
            if not archived:
                break
            first = _end_of(archived[-1])
        for download in seen.values():
            if download.items is not None:
                self._cache.hold(download, SHORT_HOLD_MS)
        return missing

    def uncached_bytes(self, offset: int) -> int:
        """Estimate how much a read at this offset would add to the cache. This starts no download."""
        span = self._span_at(offset)
        if span is None:
            return 0
        listing = self._cache.peek(Source(span.cluster_id, span))
        if listing is None or listing.items is None:
            # Two blobs are needed: the listing, and an extent whose size is not known yet. BLOB_BYTES is the
            # overhead that the cache counts for each.
            return span.blob.size_bytes + PAGE_BYTES + 2 * BLOB_BYTES
        place = self._place(span, listing.items, offset)
        source = self._source(place, place.index)
        download = self._cache.peek(source)
        if download is None or download.cause:  # not started, or failed
            return source.contents.blob.size_bytes + BLOB_BYTES
        return 0

    async def skip(self, offset: int, is_wanted: Callable[[Span | Extent], bool]) -> int:
        """Return the first offset from `offset` on that is in a wanted extent, or else in the local log."""
        tier = self._state.tier
        for span in tier.spans:
            if span.end > offset and is_wanted(span):
                listing = self._cache.get(Source(span.cluster_id, span))
                extents: list[Extent] = await self._cache.downloader.wait(listing)
                for extent in extents:
                    if extent.end > offset and is_wanted(extent):
                        return max(offset, extent.first)
        return max(offset, tier.end)

    def _find(self, offset: int, max_bytes: int, seen: _Seen) -> list[Entry] | Download:
        """Return archived entries, the download that they wait for, or [] if none is at or after the offset."""
        while span := self._span_at(offset):
            listing = self._get(Source(span.cluster_id, span), seen)
            if listing.items is None:
                return listing
            place = self._place(span, listing.items, offset)
            download = self._open_extent(place, offset, seen)
            if download.items is None:
                self._cache.hold(listing, SHORT_HOLD_MS)
                return download

            entries, hold_ms = _take(download.items, offset, max_bytes)
            is_last_extent = place.index == len(place.extents) - 1
            self._cache.hold(download, hold_ms)
            # The reader needs the listing until it has finished the span's last extent.
            self._cache.hold(listing, hold_ms if is_last_extent else LONG_HOLD_MS)
            if entries:
                return entries
            offset = place.extents[place.index].end  # the rest of the extent was deleted before archiving
        return []

    def _open_extent(self, place: _Place, offset: int, seen: _Seen) -> Download:
        """Return an extent's download. If the reader has just reached it, also read ahead."""
        source = self._source(place, place.index)
        cached = self._cache.peek(source)
        if cached is not None and cached.first_read_ns is not None:  # read before, so start no read-ahead
            if offset == source.contents.first:  # a reader has finished the previous extent
                self._leave(place, place.index - 1)
            return self._get(source, seen)

        upcoming = self._leave_neighbour(place)
        download = self._get(source, seen, upcoming[: REQUEST_EXTENTS - 1])
        if download.items is not None:
            # Ask for each upcoming extent. If it is not cached, its request also fetches the next few. Stop early
            # enough that the last request still ends within AHEAD_EXTENTS.
            request_starts = upcoming[: AHEAD_EXTENTS - REQUEST_EXTENTS + 1]
            for number, later in enumerate(request_starts):
                self._cache.read_ahead(later, upcoming[number + 1 : number + REQUEST_EXTENTS])
        return download

    def _leave_neighbour(self, place: _Place) -> list[Source]:
        """Release the neighbouring extent that the reader came from, if any, and return the extents to read ahead.

        A reader that came from the previous extent is moving forward, and one from the next extent backward. The
        faster it finished that neighbour, the further ahead this reads.
        """
        forward = range(place.index + 1, len(place.extents))
        backward = range(place.index - 1, -1, -1)
        for neighbour, direction in ((place.index - 1, forward), (place.index + 1, backward)):
            spent_ms = self._leave(place, neighbour)
            if spent_ms is not None:
                count = min(AHEAD_EXTENTS, int(AHEAD_MS / max(spent_ms, 1)))
                sources = [self._source(place, index) for index in direction[:count]]
                return [source for source in sources if source.contents.end > self._state.tier.start]
        return []

    def _leave(self, place: _Place, index: int) -> float | None:
        """Release an extent. Return the milliseconds since its first read, or None if it is uncached or unread."""
        if 0 <= index < len(place.extents):
            return self._cache.leave(self._source(place, index))
        return None

    def _get(self, source: Source, seen: _Seen, following: Sequence[Source] = ()) -> Download:
        if source not in seen:
            seen[source] = self._cache.get(source, following)
        return seen[source]

    def _span_at(self, offset: int) -> Span | None:
        spans = self._state.tier.spans
        index = bisect_right(spans, offset, key=_END)
        return spans[index] if index < len(spans) else None

    def _place(self, span: Span, extents: list[Extent], offset: int) -> _Place:
        index = bisect_right(extents, max(offset, self._state.tier.start), key=_END)
        return _Place(span, extents, index)

    def _source(self, place: _Place, index: int) -> Source:
        # Batches below `restored_end` come from a restore, so their download resets their Kafka leader epochs.
        return Source(place.span.cluster_id, place.extents[index], self._state.tier.restored_end)


RecordLog = GroupLog | TieredLog


def _take(entries: list[Entry], offset: int, max_bytes: int) -> tuple[list[Entry], int]:
    """Return an extent's entries from `offset` on, and how many milliseconds the cache should keep the extent.

    It takes entries until they reach `max_bytes`, so the last one may exceed that limit.
    """
    first = bisect_right(entries, offset, key=_end_of)
    end = first
    size_bytes = 0
    while end < len(entries) and (size_bytes < max_bytes or end == first):
        size_bytes += len(entries[end].payload)
        end += 1
    if end < len(entries):  # the reader will come back for the rest
        hold_ms = LONG_HOLD_MS
    elif size_bytes <= max_bytes:  # the reader has finished the extent
        hold_ms = 0
    elif end - first > 1:  # a Kafka fetch drops the entry that exceeds its limit, and asks for it again
        hold_ms = LONG_HOLD_MS
    else:  # the reader may take this entry a few records at a time
        hold_ms = SHORT_HOLD_MS
    return entries[first:end], hold_ms


def _end_of(entry: Entry) -> int:
    return entry.base_offset + entry.record_count
