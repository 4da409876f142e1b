"""The archiver's part of tiered storage (docs/decisions/0022-tiered-storage.md).

A checkpoint holds an offer of the extents that are past a partition's local retention. Once it is stored, the
archiver reads them back and commits the offer to the partition, whose replicas then drop the records.
"""

from __future__ import annotations

from contextlib import suppress

import trio
from msgspec import msgpack
from msgspec.structs import replace

from plait.archive.errors import Damaged, StoreFailed
from plait.archive.format import Index, SavedPart, owner_of
from plait.archive.packs import PackWriter
from plait.archive.reader import Archive
from plait.archive.tasks import for_each
from plait.backup_protocol.operations import AcceptOffer, Cluster, Cut, FindUnreadable
from plait.backup_protocol.tiers import Extent, Offer, Span
from plait.wire.errors import NotFound, PlaitError

SPAN_EXTENTS = 256
"""A node downloads a span's list before its records, and a partition's state has about 100 bytes per span."""
OFFER_SPANS_MAX = 64
PARTS_IN_FLIGHT = READS_IN_FLIGHT = 4


class Tiering:
    def __init__(self, cluster: Cluster, archive: Archive, packs: PackWriter, bad_packs: set[str]) -> None:
        self._cluster, self._archive, self._packs, self._bad_packs = cluster, archive, packs, bad_packs
        self._uncopied: dict[Span, Extent] = {}  # where a copy failed
        self.problem = ""
        """Why the last checkpoint left records on the nodes, or in the packs of a restore's source."""

    async def add_offers(self, cut: Cut, index: Index, copy_s: float) -> None:
        """`copy_s` bounds the time for copying restored spans."""
        until_s, self.problem = trio.current_time() + copy_s, ""

        async def add(group: int) -> None:
            saved = index[group]
            for span in (each for each in saved.spans if not self._is_here(each)):
                source = self._archive.of_cluster(span.cluster_id).url
                self.problem = self.problem or f"restored records are still being copied from {source}; keep it"
            if saved.offer is None and not saved.has_tier_copy:
                spans = *await self._copy_restored(saved, until_s), *await self._extend(saved, cut.time_ms)
                index[group] = replace(saved, offer=Offer(saved.tier.version, spans)) if spans else saved

        groups = (e.group for e in cut.parts if index[e.group].part.local_retention or index[e.group].spans)
        await for_each(groups, add, PARTS_IN_FLIGHT)

    async def commit_offers(self, index: Index) -> None:
        """`index` is that of a stored checkpoint. An offer that fails is tried again after the next."""
        offers = [(saved, saved.offer) for saved in index.values() if saved.offer]

        async def commit(saved: SavedPart, offer: Offer) -> None:
            try:
                await self._verify(saved, offer)
            except Damaged as error:
                self.problem, offer = f"{error.finding}, so its records are copied again", replace(offer, spans=())
            try:
                await self._cluster.run(AcceptOffer(saved.part.group, offer))
            except PlaitError as error:
                self.problem = self.problem if isinstance(error, NotFound) else _kept(error.message)

        try:
            for _, offer in offers:
                with suppress(Damaged):
                    await self._archive.read(offer.spans[0].blob)
                    if cause := await self._cluster.run(FindUnreadable(offer.spans[0])):
                        self.problem = _kept(f"{cause}; give every node the same --archive, key and credentials")
                        return
                    break
            await for_each(offers, lambda each: commit(*each), PARTS_IN_FLIGHT)
        except PlaitError as error:
            self.problem = _kept(error.message)

    def lenders(self, index: Index) -> set[int]:
        """Return the groups whose packs a topic uses that was restored within this cluster."""
        spans = ((group, span) for group, saved in index.items() for span in saved.tier.spans)
        return {owner_of(e.blob.pack) for g, e in spans if self._is_here(e) and owner_of(e.blob.pack) != g}

    async def needed(self, index: Index) -> tuple[set[str], list[str]]:
        """Return the packs that tiers and offers may need, and the damage to tiers that a listing shows."""
        packs, damage, sizes = set[str](), list[str](), self._packs.sizes

        async def add(saved: SavedPart, span: Span) -> None:
            extents, found = await self._archive.check_span(saved, span, sizes)
            packs.update([span.blob.pack, *(each.blob.pack for each in extents)])
            if not extents:
                packs.update(name for name in sizes if owner_of(name) == owner_of(span.blob.pack))
            damage.extend(found if found and span in saved.spans else ())

        spans = (
            (e, span) for e in index.values() for span in (*e.tier.spans, *(e.offer.spans if e.offer else ()))
        )
        has_own_packs = any(map(owner_of, sizes))
        here = (each for each in spans if self._is_here(each[1]) and (each[0].spans or has_own_packs))
        await for_each(here, lambda each: add(*each), READS_IN_FLIGHT)
        return packs, damage

    def _is_here(self, span: Span) -> bool:
        return span.cluster_id == self._archive.cluster_id

    def _is_own(self, saved: SavedPart, span: Span) -> bool:
        return self._is_here(span) and owner_of(span.blob.pack) == saved.part.group

    async def _extend(self, saved: SavedPart, now_ms: int) -> list[Span]:
        """Return the spans that add the extents which are due, the first of which may replace the last one."""
        if not (extents := _due(saved, now_ms)):
            return []
        first = saved.tier.end
        if saved.spans and self._is_own(saved, last := saved.spans[-1]):
            with suppress(Damaged):  # `needed` reports it
                if len(listed := await self._archive.extents(last, saved.tier.start)) < SPAN_EXTENTS:
                    first, extents = last.first, listed + extents
        spans = []
        for at in range(0, len(extents), SPAN_EXTENTS)[:OFFER_SPANS_MAX]:
            spans.append(await self._new_span(saved, first, extents[at : at + SPAN_EXTENTS]))
            first = spans[-1].end
        return spans

    async def _copy_restored(self, saved: SavedPart, until_s: float) -> list[Span]:
        """Give a restored partition packs of its own, because the source's archiver may delete the source's."""
        copies: list[Span] = []
        for span in (each for each in saved.spans if not self._is_own(saved, each)):
            if trio.current_time() > until_s or len(copies) == OFFER_SPANS_MAX:
                break
            source, group, extents = self._archive.of_cluster(span.cluster_id), saved.part.group, []
            try:
                if (failed := self._uncopied.get(span)) and failed.end > saved.tier.start:
                    await source.read(failed.blob)  # first, or each checkpoint would repeat the copy up to it
                for each in await source.extents(span, saved.tier.start):
                    self._uncopied[span] = each
                    extents.append(replace(each, blob=await self._packs.add(await source.read(each.blob), group)))
                self._uncopied.pop(span, None)
                copies.append(await self._new_span(saved, span.first, extents))
            except (Damaged, StoreFailed) as error:
                cause = f"{error.finding}; put it back" if isinstance(error, Damaged) else error.message
                self.problem = f"restored records of {saved.part.name!r} were not copied: {cause}"
        return copies

    async def _new_span(self, saved: SavedPart, first: int, extents: list[Extent]) -> Span:
        """Its list gets a pack of its own, which can go when the span is replaced."""
        self._packs.close(saved.part.group)
        blob = await self._packs.add(msgpack.encode(extents), saved.part.group)
        self._packs.close(saved.part.group)
        times = max(each.stored_ms for each in extents), max(each.timestamp_ms for each in extents)
        sizes = sum(each.blob.stored_bytes for each in extents), max(each.blob.size_bytes for each in extents)
        return Span(
            first,
            extents[-1].end,
            self._archive.cluster_id,
            blob,
            *times,
            *sizes,
            max(each.last_id for each in extents),
        )

    async def _verify(self, saved: SavedPart, offer: Offer) -> None:
        async def read(extent: Extent) -> None:
            try:
                await self._archive.read(extent.blob)
            except Damaged:
                self._bad_packs.add(extent.blob.pack)
                raise

        for span in offer.spans:
            start = saved.tier.end if span.end > saved.tier.end else 0
            await for_each(await self._archive.extents(span, start), read, READS_IN_FLIGHT)


def _due(saved: SavedPart, now_ms: int) -> list[Extent]:
    """Return the oldest extents that are past a limit. As with retention, at least the size limit stays."""
    limit_ms, limit_bytes = saved.part.local_retention or (None, None)
    left_bytes = sum(each.blob.size_bytes for each in saved.extents)
    for count, each in enumerate(saved.extents):
        left_bytes -= each.blob.size_bytes
        if not ((limit_ms and each.stored_ms + limit_ms <= now_ms) or (limit_bytes and left_bytes >= limit_bytes)):
            return saved.extents[:count]
    return saved.extents


def _kept(cause: str) -> str:
    return f"records past their local retention stay on the nodes: {cause}"
