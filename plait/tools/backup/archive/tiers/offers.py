"""Prepares the tiered partitions' offers before a checkpoint, and commits them after it.

A *borrowed* span is one that a restored topic still reads from the source cluster's folder.

A checkpoint's index maps each Raft group to a `SavedPart`, which says where that group's data is stored.

A partition drops its records when it accepts an offer. So an offer is committed only after:

1. a stored and confirmed checkpoint has it, which protects its packs from deletion;
2. its new blobs were read back from the store;
3. every reachable node has read one of those blobs from its own archive.
"""

from __future__ import annotations

import trio
from msgspec.structs import replace

from plait.tools.backup.archive.errors import DamagedObject
from plait.tools.backup.archive.findings import Findings
from plait.tools.backup.archive.format import Index, SavedPart, number_of
from plait.tools.backup.archive.packs import PackWriter
from plait.tools.backup.archive.reader import Archive, ReadOutcome
from plait.tools.backup.archive.tasks import for_each
from plait.tools.backup.archive.tiers.borrowed import BorrowedSpans
from plait.tools.backup.archive.tiers.merge_plan import SPAN_EXTENTS
from plait.tools.backup.archive.tiers.merger import Merger
from plait.tools.backup.archive.tiers.span_lists import SpanLists
from plait.wire.backup.operations import AcceptOffer, Cluster, Cut, FindUnreadable
from plait.wire.backup.tiers import Blob, Extent, Offer, Span, decode_extents
from plait.wire.errors import NotFound, PlaitError

APPEND_EXTENTS = 16
"""New extents are added to the last span while it has fewer than this.

The limit is low because each addition writes the span's whole list again.
"""
OFFER_EXTENTS_MAX = 64 * SPAN_EXTENTS
COMMITS_IN_FLIGHT = 16


class Offers:
    def __init__(
        self, cluster: Cluster, archive: Archive, packs: PackWriter, lists: SpanLists, findings: Findings
    ) -> None:
        self._cluster = cluster
        self._archive = archive
        self._lists = lists
        self._findings = findings
        self._borrowed = BorrowedSpans(archive, packs, lists)
        self._merger = Merger(archive, packs, lists, findings)
        self.problem = ""
        """Why the last checkpoint left records on the nodes, or in the packs of a restore's source."""

    async def prepare(self, cut: Cut, index: Index, merges: bool, spare_s: float) -> None:
        """Add an offer to each part of the index that needs one and has none.

        About `spare_s` seconds go to copying borrowed spans and, if `merges` is set, to merging small extents.
        """
        until_s = trio.current_time() + spare_s
        in_cut = (index[part.group] for part in cut.parts)
        tiered = [saved for saved in in_cut if saved.part.local_retention or saved.spans]
        without_offer = [saved for saved in tiered if saved.offer is None]

        copies = await self._borrowed.copy(without_offer, until_s)
        self.problem = self._borrowed.problem(tiered)
        merged: dict[int, list[Span]] = {}
        if merges or self._merger.has_backlog:
            merged = await self._merger.merge(without_offer, until_s)

        for saved in without_offer:
            group = saved.part.group
            spans = copies.get(group, []) + merged.get(group, [])
            # A copied or merged span may already replace the last span, which must not be replaced twice.
            spans += await self._extend(saved, cut.time_ms, may_replace_last=not spans)
            if spans:
                offer = Offer(saved.tier.version, tuple(spans))
                assert not saved.tier.accepting(offer).has_gap(), "the partition would never accept this"
                index[group] = replace(saved, offer=offer)

    async def commit(self, index: Index) -> None:
        """Verify the offers in a confirmed checkpoint's index, and send them to their partitions.

        An offer that fails is tried again after the next checkpoint.
        """
        offers = {group: saved.offer for group, saved in index.items() if saved.offer}
        if not offers:
            return
        try:
            lists = await self._read_lists(offers)
            cause = await self._find_unreadable(lists)
            if cause:
                self.problem = _not_offloaded(f"{cause}; give every node the same --archive, key and credentials")
                return
            damage = await self._verify(index, lists)
        except PlaitError as error:
            self.problem = _not_offloaded(error.message)
            return
        for group, damaged in damage.items():
            self._findings.add_damage(damaged)
            self.problem = f"{damaged.finding}, so its records are copied again"
            # Withdraw the damaged offer by sending an empty one instead. An offer is valid for only one version of
            # the tier. Accepting the empty one raises the version, so the damaged one can never be accepted.
            offers[group] = replace(offers[group], spans=())
        await for_each(offers, lambda group: self._send(group, offers[group]), COMMITS_IN_FLIGHT)

    async def _extend(self, saved: SavedPart, now_ms: int, may_replace_last: bool) -> list[Span]:
        """Return spans for the extents that are due to leave the nodes.

        With `may_replace_last`, a short last span is replaced by one that has the new extents too.
        """
        extents = _due(saved, now_ms)[:OFFER_EXTENTS_MAX]
        if not extents:
            return []
        first_offset = saved.tier.end
        if may_replace_last and saved.spans:
            last_span = saved.spans[-1]
            last_extents = self._lists.cached(last_span)
            if last_extents is not None and len(last_extents) < APPEND_EXTENTS:
                # To replace the last span, the new one must begin at the same offset. It still leaves out the
                # extents that retention has deleted since.
                first_offset = last_span.first
                retained = [extent for extent in last_extents if extent.end > saved.tier.start]
                extents = retained + extents
        return await self._lists.write(first_offset, extents)

    async def _read_lists(self, offers: dict[int, Offer]) -> dict[Span, ReadOutcome]:
        """Read the offered spans' lists from the store, and not from the cache."""
        spans = [span for offer in offers.values() for span in offer.spans]
        outcomes = await self._archive.try_read_many(span.blob for span in spans)
        return {span: outcomes[span.blob] for span in spans}

    async def _find_unreadable(self, lists: dict[Span, ReadOutcome]) -> str:
        """Ask the nodes to read the newest intact list. Return why one of them cannot, or ""."""
        intact = [span for span, outcome in lists.items() if not isinstance(outcome, DamagedObject)]
        if not intact:
            return ""
        # Use the newest list, because a node that reads an outdated copy of the archive would lack it. A newer
        # pack has a name that sorts later.
        newest = max(intact, key=lambda span: span.blob.pack)
        return await self._cluster.run(FindUnreadable(newest))

    async def _verify(self, index: Index, lists: dict[Span, ReadOutcome]) -> dict[int, DamagedObject]:
        """Read the extents that the offers add or replace. Return the damage by Raft group."""
        damage = {}
        group_by_blob: dict[Blob, int] = {}
        for group, saved in index.items():
            for span in saved.offered_spans:
                outcome = lists[span]
                if isinstance(outcome, DamagedObject):
                    damage[group] = outcome
                    continue
                for extent in decode_extents(outcome):
                    is_added = extent.end > saved.tier.end
                    # A pack has the number of the checkpoint that wrote it. So equal numbers mean that the extent
                    # was written together with this list.
                    is_rewritten = number_of(extent.blob.pack) == number_of(span.blob.pack)
                    if is_added or is_rewritten:
                        group_by_blob[extent.blob] = group
        for blob, damaged in (await self._archive.verify(group_by_blob)).items():
            damage[group_by_blob[blob]] = damaged
        return damage

    async def _send(self, group: int, offer: Offer) -> None:
        try:
            await self._cluster.run(AcceptOffer(group, offer))
        except NotFound:
            pass  # the topic was deleted
        except PlaitError as error:
            self.problem = _not_offloaded(error.message)


def _due(saved: SavedPart, now_ms: int) -> list[Extent]:
    """Return the oldest extents, as far as they are past the local retention by age or by size.

    An extent is past the size limit only if the newer extents alone reach that limit.
    """
    if saved.part.local_retention is None:
        return []
    limit_ms, limit_bytes = saved.part.local_retention  # None or 0 means no such limit
    newer_bytes = sum(extent.blob.size_bytes for extent in saved.extents)
    due = []
    for extent in saved.extents:
        newer_bytes -= extent.blob.size_bytes
        is_past_age = limit_ms and extent.stored_ms + limit_ms <= now_ms
        is_past_size = limit_bytes and newer_bytes >= limit_bytes
        if not (is_past_age or is_past_size):
            break
        due.append(extent)
    return due


def _not_offloaded(cause: str) -> str:
    return f"records past their local retention stay on the nodes: {cause}"
