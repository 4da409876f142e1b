"""Copies what has changed in the cluster to the archive, and builds the index of the next checkpoint.

The source is a cut. The result is:

    checkpoint       one numbered, incremental backup
      index          a `SavedPart` for each Raft group
        state        the blobs with the group's snapshot, one per *chunk*
        extents      the blobs with its messages, each for one range of offsets

Only a topic with tiered storage has a tier, and only such a topic's parts have a `local_retention`.

The record at an offset never changes, so the copier reads only the live offsets that no extent covers. To replace
a damaged or mostly unused pack, it forgets that pack's blobs, and so copies them again.
"""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from plait.tools.backup.archive.codec import digest_of
from plait.tools.backup.archive.cut import batch_pages, state_chunks
from plait.tools.backup.archive.findings import Findings
from plait.tools.backup.archive.format import DEFINITIONS_GROUP, Index, SavedPart, blobs_of, is_tier_pack
from plait.tools.backup.archive.packs import UNTIERED, PackWriter, own_packs, shared_packs
from plait.tools.backup.archive.small_extents import count_batches, small_tail, worth_merging
from plait.tools.backup.archive.tasks import for_each
from plait.wire.backup.operations import RANGES_MAX, Cluster, CountRecords, Cut, Part, StateChunk
from plait.wire.backup.pages import PAGE_BYTES
from plait.wire.backup.tiers import Extent

PARTS_IN_FLIGHT = 4
SPARSE_FACTOR = 6
"""A pack or extent is rewritten once less than a sixth of it is live. So at most one byte is uploaded again for
every five that have died.
"""
SMALL_EXTENTS_MAX = 64
"""A run of this many small extents is copied again in full pages, which bounds the index of a slow partition."""
NO_VERSION = -1

OffsetRange = tuple[int, int]
"""The first offset, and the offset after the last."""


class Copier:
    """Keeps `index` in step with the cluster. After a failure, the next `copy` reuses what was uploaded."""

    def __init__(self, cluster: Cluster, packs: PackWriter, findings: Findings) -> None:
        self._cluster = cluster
        self._packs = packs
        self._findings = findings
        self.index: Index = {}
        self._incomplete: set[int] = set()
        """The groups that lack blobs in `index`, and must be copied even if they have not changed."""

    @property
    def definitions_version(self) -> int:
        """The version of the cluster's definitions that `index` has in full, or NO_VERSION."""
        if DEFINITIONS_GROUP in self._incomplete or DEFINITIONS_GROUP not in self.index:
            return NO_VERSION
        return self.index[DEFINITIONS_GROUP].part.version

    def forget_unwanted_packs(self) -> None:
        """Forget the blobs in damaged and mostly dead packs."""
        live_bytes: Counter[str] = Counter()
        for blob in blobs_of(self.index):
            live_bytes[blob.pack] += blob.stored_bytes
        sizes = {pack: size for pack, size in self._findings.pack_bytes.items() if pack in live_bytes}
        # Keep only the sizes of packs that the index still uses.
        self._findings.pack_bytes = sizes
        unwanted = {pack for pack, size in sizes.items() if live_bytes[pack] * SPARSE_FACTOR < size}
        unwanted |= self._findings.damage.keys() & live_bytes.keys()
        if not unwanted:
            return
        for group, saved in self.index.items():
            if any(blob.pack in unwanted for blob in saved.blobs()):
                state = [blob for blob in saved.state if blob.pack not in unwanted]
                extents = [extent for extent in saved.extents if extent.blob.pack not in unwanted]
                self.index[group] = replace(saved, state=state, extents=extents)
                self._incomplete.add(group)

    async def copy(self, cut: Cut, previous: Index, serves_nodes: bool) -> None:
        """Update `index` to match the cut. An unavailable partition keeps its entry in the `previous` index.

        `serves_nodes` says that the nodes use this archive for tiered storage, so it already has the records that
        they have offloaded. Any other archive gets a copy of those records too.
        """
        parts = cut.parts
        if not serves_nodes:
            # This archive stores a tiered topic like any other topic.
            parts = [replace(part, local_retention=None) for part in parts]
        changed = [part for part in parts if self._has_changed(part, serves_nodes)]
        await for_each(changed, lambda part: self._copy_part(cut, part, serves_nodes), PARTS_IN_FLIGHT)

        self.index = {part.group: self.index[part.group] for part in parts}
        for omitted in cut.omitted:
            if omitted.group in previous:
                self.index[omitted.group] = previous[omitted.group]
        self._incomplete.clear()

    def _has_changed(self, part: Part, serves_nodes: bool) -> bool:
        saved = self.index.get(part.group)
        if saved is None or part.group in self._incomplete:
            return True
        # An archive that the nodes do not use needs its own copy of the tier. If the nodes have started or stopped
        # using this archive since the part was saved, the part must be saved again, without or with that copy.
        needs_tier_copy = not serves_nodes
        has_offloaded_records = bool(saved.tier.spans)
        if has_offloaded_records and saved.has_tier_copy != needs_tier_copy:
            return True
        return not part.has_same_state(saved.part) or part.local_retention != saved.part.local_retention

    async def _copy_part(self, cut: Cut, part: Part, serves_nodes: bool) -> None:
        """Copy a Raft group's new state chunks and messages, and update its entry in the index."""
        saved = self.index.get(part.group) or SavedPart(part, count=0, end=0, state=[], extents=[])
        blobs_by_digest = {blob.digest: blob for blob in saved.state}
        state = []
        async for chunk in state_chunks(self._cluster, cut, part):
            blob = blobs_by_digest.get(digest_of(chunk.data))
            if blob is None:
                blob = await self._packs.add(chunk.data)
            state.append(blob)

        # The loop always runs, so `chunk` is now the last one. Like every chunk, it also has the offsets and the
        # tier of the whole partition.
        start = chunk.start
        if serves_nodes:
            start = max(start, chunk.tier.end)  # this archive already has the tier's records
        extents = await self._reusable(cut, part, chunk, saved.extents, start)
        gaps = _uncovered(extents, start, chunk.end)
        live_counts = await self._count_live(cut, part, chunk, gaps)
        self._incomplete.add(part.group)  # it stays there if copying a gap fails
        try:
            for gap, live_count in zip(gaps, live_counts, strict=True):
                if live_count > 0:
                    await self._copy_range(cut, part, gap, extents)
        finally:  # even after a failure, record what was uploaded, so that the next attempt can reuse it
            extents.sort(key=lambda extent: extent.first)
            self.index[part.group] = replace(saved, state=state, extents=extents)

        # An *offer* is the archive's message to a partition that it may drop certain records, because they are
        # archived. It is valid for one version of the tier, and stays in the index while that version is current.
        offer = saved.offer
        if offer is not None and offer.version != chunk.tier.version:
            offer = None  # the partition has accepted it, or can no longer do so
        self.index[part.group] = SavedPart(
            part, chunk.count, chunk.end, state, extents, chunk.tier, has_tier_copy=not serves_nodes, offer=offer
        )
        self._incomplete.remove(part.group)

    async def _reusable(
        self, cut: Cut, part: Part, chunk: StateChunk, extents: list[Extent], start: int
    ) -> list[Extent]:
        """Return the extents that are still needed, and not worth copying again."""
        extents = [extent for extent in extents if extent.end > start]
        if part.local_retention:  # a tiered topic, whose records must be in packs meant for tiered storage
            extents = [extent for extent in extents if is_tier_pack(extent.blob.pack)]
        small = small_tail(extents)
        if len(small) >= SMALL_EXTENTS_MAX:
            # Forget the small extents, so that their offsets are copied again in full pages.
            kept_count = len(extents) - len(worth_merging(small))
            extents = extents[:kept_count]
        live_counts = await self._count_live(cut, part, chunk, [(extent.first, extent.end) for extent in extents])
        return [
            extent
            for extent, live_count in zip(extents, live_counts, strict=True)
            if live_count * SPARSE_FACTOR >= extent.records
        ]

    async def _copy_range(self, cut: Cut, part: Part, offsets: OffsetRange, extents: list[Extent]) -> None:
        """Copy a range of offsets page by page, and append an extent for each page to `extents`."""
        first, end = offsets
        # A tiered partition with much new data gets packs of its own. Other tiered partitions share packs.
        gets_own_packs = False
        async for page in batch_pages(self._cluster, cut, part, first, end):
            batches = count_batches(page.data)
            if page.end < end and len(page.data) > PAGE_BYTES // 2:
                gets_own_packs = True  # this page is large, and another follows
            if not part.local_retention:
                kind = UNTIERED
            elif gets_own_packs:
                kind = own_packs(part.group)
            else:
                kind = shared_packs(len(page.data), batches)
            blob = await self._packs.add(page.data, kind)
            stored_ms, timestamp_ms, last_id = page.latest
            extents.append(Extent(first, page.end, page.records, blob, stored_ms, timestamp_ms, last_id, batches))
            first = page.end
        self._packs.close(own_packs(part.group))

    async def _count_live(self, cut: Cut, part: Part, chunk: StateChunk, ranges: list[OffsetRange]) -> list[int]:
        """Count the live offsets in each range."""
        has_no_holes = chunk.records == chunk.end - chunk.start  # every offset from `start` on is live
        if has_no_holes:
            return [max(0, end - max(first, chunk.start)) for first, end in ranges]
        counts = []
        for position in range(0, len(ranges), RANGES_MAX):
            batch_counts = await self._cluster.run(
                CountRecords(cut.id, part, ranges[position : position + RANGES_MAX])
            )
            counts += batch_counts
        return counts


def _uncovered(extents: list[Extent], start: int, end: int) -> list[OffsetRange]:
    """Return the ranges from `start` to before `end` that no extent covers."""
    gaps = []
    for extent in extents:
        if start < extent.first:
            gaps.append((start, extent.first))
        start = extent.end
    if start < end:
        gaps.append((start, end))
    return gaps
