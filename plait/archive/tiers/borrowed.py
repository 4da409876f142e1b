"""Copies the spans that restored topics use in another cluster's folder, whose archiver may delete them."""

from __future__ import annotations

import trio
from msgspec.structs import replace

from plait.archive.errors import Damaged, StoreFailed
from plait.archive.format import SavedPart
from plait.archive.packs import PACK_BYTES, PackWriter, shared_packs
from plait.archive.reader import Archive
from plait.archive.tiers.merge_plan import split_by_weight
from plait.archive.tiers.span_lists import SpanLists
from plait.backup_protocol.tiers import Extent, Span

OFFER_SPANS_MAX = 64


class BorrowedSpans:
    def __init__(self, archive: Archive, packs: PackWriter, lists: SpanLists) -> None:
        self._archive = archive
        self._packs = packs
        self._lists = lists
        self._failed_at: dict[Span, list[Extent]] = {}
        self._failure = ""

    async def copy(self, parts: list[SavedPart], until_s: float) -> dict[int, list[Span]]:
        """Return copies of some borrowed spans, by Raft group."""
        self._failure = ""
        copies: dict[int, list[Span]] = {}
        for saved in parts:
            spans = copies[saved.part.group] = []
            for span in self._borrowed(saved):
                if trio.current_time() > until_s or len(spans) >= OFFER_SPANS_MAX:
                    break
                try:
                    spans += await self._copy_span(span, saved.tier.start)
                except (Damaged, StoreFailed) as error:
                    cause = f"{error.finding}; put it back" if isinstance(error, Damaged) else error.message
                    self._failure = f"restored records of {saved.part.name!r} were not copied: {cause}"
        return copies

    def problem(self, parts: list[SavedPart]) -> str:
        """Return why the source's folder is still needed, or ""."""
        if self._failure:
            return self._failure
        for saved in parts:
            for span in self._borrowed(saved):
                source = self._archive.of_cluster(span.cluster_id)
                return f"restored records are still being copied from {source.url}; keep it"
        return ""

    def _borrowed(self, saved: SavedPart) -> list[Span]:
        return [span for span in saved.spans if span.cluster_id != self._archive.cluster_id]

    async def _copy_span(self, span: Span, start: int) -> list[Span]:
        source = self._archive.of_cluster(span.cluster_id)
        # What failed before is tried first, or each checkpoint would repeat the copy up to there.
        await source.read_many([extent.blob for extent in self._failed_at.get(span, []) if extent.end > start])
        copies = []
        extents = await source.extents(span, start)
        for some in split_by_weight(extents, lambda extent: extent.blob.size_bytes, PACK_BYTES):
            self._failed_at[span] = some
            blobs = await source.read_many([extent.blob for extent in some])
            for extent, data in zip(some, blobs, strict=True):
                kind = shared_packs(len(data), extent.batches)
                copies.append(replace(extent, blob=await self._packs.add(data, kind)))
        self._failed_at.pop(span, None)
        return await self._lists.write(span.first, copies)
