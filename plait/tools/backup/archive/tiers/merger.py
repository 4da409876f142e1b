"""Defragments archived records: merges small pieces, and empties sparse (mostly unused) objects.

The nodes no longer have these records, so the merger downloads them. It works on many partitions at once, because
they share packs: one request then serves them all. It deletes nothing. The old packs go when the last checkpoint
that needs them has expired.

Each span of a tier has a stored *list* of its extents.

The merger runs while a checkpoint is being written. A *rewrite* is a run of extents that become one new extent.
"""

from __future__ import annotations

from itertools import groupby

import trio
from msgspec import Struct

from plait.tools.backup.archive.errors import DamagedObject, StoreFailed
from plait.tools.backup.archive.findings import Findings
from plait.tools.backup.archive.format import SavedPart
from plait.tools.backup.archive.packs import PackWriter, shared_packs
from plait.tools.backup.archive.reader import Archive, ReadOutcome
from plait.tools.backup.archive.small_extents import count_batches, join_batches
from plait.tools.backup.archive.tiers.merge_plan import SPAN_EXTENTS, Rewrite, plan_rewrites, split_by_weight
from plait.tools.backup.archive.tiers.span_lists import CACHED_EXTENTS, SpanLists
from plait.wire.backup.pages import PAGE_BATCHES
from plait.wire.backup.tiers import Blob, Extent, Span

SHORT_SPAN_EXTENTS = SPAN_EXTENTS // 2
"""Neighbouring spans with fewer extents are joined."""
WINDOW_EXTENTS = 4 * SPAN_EXTENTS
"""The most extents in a `_Window`."""
DOWNLOAD_BYTES = 16 << 20
DOWNLOAD_PACKS = 1_024
"""This and `DOWNLOAD_BYTES` bound the downloads between two checks of the deadline."""


class _Window(Struct):
    """Consecutive spans of one partition that are replaced together."""

    saved: SavedPart
    spans: list[Span]
    extents: list[Extent] = []
    rewrites: list[Rewrite] = []


class Merger:
    def __init__(self, archive: Archive, packs: PackWriter, lists: SpanLists, findings: Findings) -> None:
        self._archive = archive
        self._packs = packs
        self._lists = lists
        self._findings = findings
        self.has_backlog = False
        """Whether the last `merge` ended early."""

    async def merge(self, parts: list[SavedPart], until_s: float) -> dict[int, list[Span]]:
        """Return replacements for some spans, by Raft group. Spans whose lists were never read are skipped."""
        replacements: dict[int, list[Span]] = {}
        windows = [window for saved in parts for window in self._windows(saved)]
        # Large windows go first. New small ones keep appearing, and could use up the time of every checkpoint.
        large = []
        small = []
        for window in windows:
            if self._count_extents(window.spans) >= SPAN_EXTENTS:
                large.append(window)
            else:
                small.append(window)
        # The lists of the windows that are planned together must fit in the cache.
        plan_groups = split_by_weight(
            large + small, lambda window: self._count_extents(window.spans), CACHED_EXTENTS
        )
        self.has_backlog = True  # stays set after either early return
        try:
            for plan_group in plan_groups:
                for download_group in _download_groups(await self._plan(plan_group)):
                    # The deadline applies only after the first group, so that every call makes progress.
                    if replacements and trio.current_time() > until_s:
                        return replacements
                    await self._merge_windows(download_group, replacements)
        except StoreFailed:  # the checkpoint goes on; if the failure lasts, its own writes will fail too
            return replacements
        self.has_backlog = False
        return replacements

    def _windows(self, saved: SavedPart) -> list[_Window]:
        """Group a partition's spans that may be worth replacing into windows of bounded size."""
        windows = []
        for are_candidates, run in groupby(saved.spans, self._is_candidate):
            if not are_candidates:
                continue
            for spans in split_by_weight(run, lambda span: self._count_extents([span]), WINDOW_EXTENTS):
                if len(spans) > 1 or self._needs_rewrite(spans[0]):
                    windows.append(_Window(saved, spans))
        return windows

    def _is_candidate(self, span: Span) -> bool:
        """Return whether a span is short or needs a rewrite, and its list of extents is available."""
        summary = self._lists.summary(span)
        if summary is None:
            return False
        # `span.blob` holds the list. If its pack is damaged, only a cached copy of the list can be used.
        if span.blob.pack in self._findings.damage and self._lists.cached(span) is None:
            return False
        return summary.extents < SHORT_SPAN_EXTENTS or self._needs_rewrite(span)

    def _needs_rewrite(self, span: Span) -> bool:
        """Return whether a span is worth replacing even if it cannot be joined with a neighbour."""
        summary = self._lists.summary(span)
        assert summary is not None
        uses_sparse_pack = not self._findings.sparse_tier_packs.isdisjoint(summary.packs)
        return summary.is_fragmented or uses_sparse_pack or self._must_move_list(span)

    def _must_move_list(self, span: Span) -> bool:
        """Return whether the span's list of extents is itself stored in a sparse or damaged pack."""
        return span.blob.pack in self._findings.sparse_tier_packs or span.blob.pack in self._findings.damage

    def _count_extents(self, spans: list[Span]) -> int:
        return sum(summary.extents for summary in map(self._lists.summary, spans) if summary is not None)

    async def _plan(self, windows: list[_Window]) -> list[_Window]:
        """Return the windows in which there is something to gain, with their extents and rewrites."""
        lists = await self._lists.read([span for window in windows for span in window.spans])
        planned = []
        for window in windows:
            if not all(span in lists for span in window.spans):
                continue
            start = window.saved.tier.start  # retention has deleted the records before this offset
            extents = [extent for span in window.spans for extent in lists[span] if extent.end > start]
            rewrites = plan_rewrites(extents, self._findings.sparse_tier_packs, self._findings.damage)
            fits_in_fewer_spans = len(extents) <= (len(window.spans) - 1) * SPAN_EXTENTS
            if rewrites or fits_in_fewer_spans or any(map(self._must_move_list, window.spans)):
                planned.append(_Window(window.saved, window.spans, extents, rewrites))
        return planned

    async def _merge_windows(self, windows: list[_Window], replacements: dict[int, list[Span]]) -> None:
        """Carry out the windows' rewrites, and add their new spans to `replacements`, by Raft group."""

        def job_bytes(job: tuple[_Window, Rewrite]) -> int:
            _, rewrite = job
            return _size_bytes(rewrite)

        all_jobs = [(window, rewrite) for window in windows for rewrite in window.rewrites]
        for jobs in split_by_weight(all_jobs, job_bytes, DOWNLOAD_BYTES):
            data = await self._download([extent.blob for _, rewrite in jobs for extent in rewrite])
            for window, rewrite in jobs:
                if all(extent.blob in data for extent in rewrite):  # skip a rewrite with a damaged extent
                    position = window.extents.index(rewrite[0])
                    window.extents[position : position + len(rewrite)] = await self._rewrite(rewrite, data)
        for window in windows:
            spans = await self._lists.write(window.spans[0].first, window.extents)
            assert spans[-1].end == window.spans[-1].end
            replacements.setdefault(window.saved.part.group, []).extend(spans)

    async def _download(self, blobs: list[Blob]) -> dict[Blob, bytes]:
        """Return the data of the intact blobs, and record the damage of the others."""
        data = {}

        def on_read(blob: Blob, outcome: ReadOutcome) -> None:
            if isinstance(outcome, DamagedObject):
                self._findings.add_damage(outcome)
            else:
                data[blob] = outcome

        await self._archive.read_each(blobs, on_read)
        return data

    async def _rewrite(self, rewrite: Rewrite, data: dict[Blob, bytes]) -> list[Extent]:
        """Join the extents into one, or into several if they have more batches than a restore sends at once."""
        merged = []
        for extents in split_by_weight(rewrite, lambda extent: count_batches(data[extent.blob]), PAGE_BATCHES):
            joined = join_batches(data[extent.blob] for extent in extents)
            batches = count_batches(joined)
            pack_kind = shared_packs(len(joined), batches)  # small and large extents go into separate packs
            merged.append(
                Extent(
                    first=extents[0].first,
                    end=extents[-1].end,
                    records=sum(extent.records for extent in extents),
                    blob=await self._packs.add(joined, pack_kind),
                    stored_ms=max(extent.stored_ms for extent in extents),
                    timestamp_ms=max(extent.timestamp_ms for extent in extents),
                    last_id=max(extent.last_id for extent in extents),
                    batches=batches,
                )
            )
        return merged


def _download_groups(windows: list[_Window]) -> list[list[_Window]]:
    """Group windows so that a group downloads about DOWNLOAD_BYTES, from about DOWNLOAD_PACKS packs at most."""
    groups: list[list[_Window]] = []
    size_bytes = 0
    packs: set[str] = set()
    for window in windows:
        window_bytes = sum(map(_size_bytes, window.rewrites))
        if not groups or size_bytes + window_bytes > DOWNLOAD_BYTES or len(packs) >= DOWNLOAD_PACKS:
            groups.append([])
            size_bytes = 0
            packs = set()
        groups[-1].append(window)
        size_bytes += window_bytes
        packs.update(extent.blob.pack for rewrite in window.rewrites for extent in rewrite)
    return groups


def _size_bytes(rewrite: Rewrite) -> int:
    return sum(extent.blob.size_bytes for extent in rewrite)
