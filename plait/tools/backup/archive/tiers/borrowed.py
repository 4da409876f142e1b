"""Copies the tiered records of restored topics into this cluster's own folder of the archive.

A restore leaves those records in the source cluster's folder. They are only *borrowed*, because that cluster's
archiver may delete them.

- A span has a stored *list* of its *extents*.
- A `SavedPart` is what a backup has recorded about one partition, including its spans.
"""

from __future__ import annotations

import trio
from msgspec.structs import replace

from plait.tools.backup.archive.errors import Damaged, StoreFailed
from plait.tools.backup.archive.format import SavedPart
from plait.tools.backup.archive.packs import PACK_BYTES, PackWriter, shared_packs
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.tiers.merge_plan import split_by_weight
from plait.tools.backup.archive.tiers.span_lists import SpanLists
from plait.wire.backup.tiers import Extent, Span

OFFER_SPANS_MAX = 64
"""A call of `copy` moves on to the next partition once it has made this many spans."""


class BorrowedSpans:
    def __init__(self, archive: Archive, packs: PackWriter, lists: SpanLists) -> None:
        self._archive = archive
        self._packs = packs
        self._lists = lists
        self._failed_at: dict[Span, list[Extent]] = {}
        """For each span whose copy has not finished, the extents that were being copied last."""
        self._failure = ""

    async def copy(self, parts: list[SavedPart], until_s: float) -> dict[int, list[Span]]:
        """Copy borrowed spans until the time `until_s`, and return the copies by Raft group."""
        self._failure = ""
        copies: dict[int, list[Span]] = {}
        for saved in parts:
            spans: list[Span] = []
            copies[saved.part.group] = spans
            for span in self._borrowed(saved):
                if trio.current_time() > until_s or len(spans) >= OFFER_SPANS_MAX:
                    break
                try:
                    spans.extend(await self._copy_span(span, saved.tier.start))
                except (Damaged, StoreFailed) as error:
                    cause = f"{error.finding}; put it back" if isinstance(error, Damaged) else error.message
                    self._failure = f"restored records of {saved.part.name!r} were not copied: {cause}"
        return copies

    def problem(self, parts: list[SavedPart]) -> str:
        """Return why the source's folder is still needed, or ""."""
        if self._failure:
            return self._failure
        for saved in parts:
            borrowed = self._borrowed(saved)
            if borrowed:
                source = self._archive.of_cluster(borrowed[0].cluster_id)
                return f"restored records are still being copied from {source.url}; keep it"
        return ""

    def _borrowed(self, saved: SavedPart) -> list[Span]:
        return [span for span in saved.spans if span.cluster_id != self._archive.cluster_id]

    async def _copy_span(self, span: Span, start: int) -> list[Span]:
        """Copy a span's extents from the offset `start` on, and return the spans that replace it."""
        source = self._archive.of_cluster(span.cluster_id)
        # If the extents that failed last time are still unreadable, fail now, before uploading the others again.
        await source.read_many([extent.blob for extent in self._failed_at.get(span, []) if extent.end > start])
        copies = []
        extents = await source.extents(span, start)
        for batch in split_by_weight(extents, lambda extent: extent.blob.size_bytes, PACK_BYTES):
            self._failed_at[span] = batch  # stays set only if the copy raises
            blobs = await source.read_many([extent.blob for extent in batch])
            for extent, data in zip(batch, blobs, strict=True):
                pack_kind = shared_packs(len(data), extent.batches)  # small and large extents are packed apart
                copies.append(replace(extent, blob=await self._packs.add(data, pack_kind)))
        self._failed_at.pop(span, None)
        return await self._lists.write(span.first, copies)
