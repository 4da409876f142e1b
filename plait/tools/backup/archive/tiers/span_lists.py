"""Writes and reads the lists of extents in this cluster's spans, and remembers which packs each list names.

Each span has a stored *list* of its extents.
"""

from __future__ import annotations

import sys
from collections import OrderedDict
from collections.abc import Callable, Container, Iterable, Sequence

from msgspec import Struct, msgpack

from plait.tools.backup.archive.errors import DamagedObject
from plait.tools.backup.archive.findings import Findings
from plait.tools.backup.archive.packs import SPAN_LISTS, PackWriter
from plait.tools.backup.archive.reader import Archive, ReadOutcome
from plait.tools.backup.archive.tiers.merge_plan import SPAN_EXTENTS, plan_rewrites
from plait.wire.backup.tiers import Blob, Extent, Span, decode_extents

CACHED_EXTENTS = 32_768
LISTED_BYTES_PER_PACK = 256 << 20
"""How much data the lists in one pack may describe. Losing that pack makes all of it unreadable."""


class PackUse(Struct, gc=False):
    """What one span has in one pack."""

    end_offset: int = 0
    """The offset after the span's last record in the pack."""
    end_bytes: int = 0
    """The pack must be at least this long."""
    stored_bytes: int = 0


class Summary(Struct, gc=False):
    """What the archiver remembers of a span's list, even after it has left the cache."""

    extents: int
    is_fragmented: bool
    """Whether it has small extents that are worth merging."""
    packs: dict[str, PackUse]

    @classmethod
    def of(cls, extents: Sequence[Extent]) -> Summary:
        packs: dict[str, PackUse] = {}
        for extent in extents:
            use = packs.setdefault(sys.intern(extent.blob.pack), PackUse())
            use.end_offset = extent.end
            use.end_bytes = max(use.end_bytes, extent.blob.end)
            use.stored_bytes += extent.blob.stored_bytes
        return cls(len(extents), bool(plan_rewrites(extents)), packs)


class SpanLists:
    """Stores and caches the spans' lists.

    A list never changes, so its summary is made once. The most recently added lists are cached whole.
    """

    def __init__(self, archive: Archive, packs: PackWriter, findings: Findings) -> None:
        self._archive = archive
        self._packs = packs
        self._findings = findings
        self._summaries: dict[Blob, Summary] = {}
        self._cache: OrderedDict[Blob, list[Extent]] = OrderedDict()  # the next to evict first
        self._cached_extents = 0
        self._open_pack = ""
        """The pack that received the last list."""
        self._open_pack_listed_bytes = 0
        """How much data the lists in that pack describe."""

    def cached(self, span: Span) -> list[Extent] | None:
        return self._cache.get(span.blob)

    def summary(self, span: Span) -> Summary | None:
        """Return None until the list has been read or written."""
        if span.blob not in self._summaries and span.blob in self._cache:
            self._summaries[span.blob] = Summary.of(self._cache[span.blob])
        return self._summaries.get(span.blob)

    async def summarize(self, spans: Iterable[Span]) -> None:
        """Read the spans' lists, and keep their summaries. A damaged list gets none."""

        def add(blob: Blob, extents: list[Extent]) -> None:
            self._summaries[blob] = Summary.of(extents)

        await self._download(spans, add)

    async def read(self, spans: Sequence[Span]) -> dict[Span, list[Extent]]:
        """Return each span's extents, from the cache or the store. A span with a damaged list is left out."""
        lists = {span.blob: self._cache[span.blob] for span in spans if span.blob in self._cache}

        def collect(blob: Blob, extents: list[Extent]) -> None:
            lists[blob] = extents

        await self._download([span for span in spans if span.blob not in lists], collect)
        return {span: lists[span.blob] for span in spans if span.blob in lists}

    async def write(self, first: int, extents: list[Extent]) -> list[Span]:
        """Return new spans that cover the offsets from `first` to the end of the extents."""
        spans = []
        for position in range(0, len(extents), SPAN_EXTENTS):
            span = await self._write_span(first, extents[position : position + SPAN_EXTENTS])
            spans.append(span)
            first = span.end
        return spans

    def forget_lists_except(self, kept: Container[Blob]) -> None:
        for blob in [blob for blob in self._cache if blob not in kept]:
            self._cached_extents -= len(self._cache.pop(blob))

    def forget_summaries_except(self, kept: Container[Blob]) -> None:
        self._summaries = {blob: summary for blob, summary in self._summaries.items() if blob in kept}

    async def _write_span(self, first: int, extents: list[Extent]) -> Span:
        span = Span(
            first=first,
            end=extents[-1].end,
            cluster_id=self._archive.cluster_id,
            blob=await self._packs.add(msgpack.encode(extents), SPAN_LISTS),
            stored_ms=max(extent.stored_ms for extent in extents),
            timestamp_ms=max(extent.timestamp_ms for extent in extents),
            stored_bytes=sum(extent.blob.stored_bytes for extent in extents),
            largest_bytes=max(extent.blob.size_bytes for extent in extents),
            last_id=max(extent.last_id for extent in extents),
        )
        self._add_to_cache(span.blob, extents)
        if span.blob.pack != self._open_pack:
            self._open_pack = span.blob.pack
            self._open_pack_listed_bytes = 0
        self._open_pack_listed_bytes += span.stored_bytes
        if self._open_pack_listed_bytes >= LISTED_BYTES_PER_PACK:
            self._packs.close(SPAN_LISTS)
        return span

    async def _download(self, spans: Iterable[Span], on_list: Callable[[Blob, list[Extent]], None]) -> None:
        def on_read(blob: Blob, outcome: ReadOutcome) -> None:
            if isinstance(outcome, DamagedObject):
                self._findings.add_damage(outcome)
                return
            extents = decode_extents(outcome)
            self._add_to_cache(blob, extents)
            on_list(blob, extents)

        await self._archive.read_each([span.blob for span in spans], on_read)

    def _add_to_cache(self, blob: Blob, extents: list[Extent]) -> None:
        if blob in self._cache:
            return
        self._cache[blob] = extents
        self._cached_extents += len(extents)
        while self._cached_extents > CACHED_EXTENTS:
            evicted_blob, evicted = self._cache.popitem(last=False)
            self._cached_extents -= len(evicted)
            if evicted_blob not in self._summaries:  # `summary` must still answer once the list has left the cache
                self._summaries[evicted_blob] = Summary.of(evicted)
