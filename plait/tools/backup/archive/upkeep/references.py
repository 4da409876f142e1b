"""Finds the stored objects that the archive still needs, so that the others can be deleted (`deletion`).

- A checkpoint's index has an entry for each saved partition.
- The *roots* are the checkpoints whose data must stay.
- A pack has the number of the checkpoint that wrote it.
- A span's *list* names its extents. The list is itself a blob, `span.blob`.
- An *offer* has the spans that a partition was asked to adopt, and may still adopt.

A root needs the packs that it names directly, and those that the lists of its spans name.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from itertools import chain

import trio

from plait.tools.backup.archive.errors import DamagedObject
from plait.tools.backup.archive.findings import Findings
from plait.tools.backup.archive.format import SHARED_TIER_SUFFIX, Checkpoint, Index, blobs_of, number_of
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.tiers.span_lists import PackUse, SpanLists
from plait.tools.backup.archive.upkeep.deletion import root_numbers
from plait.wire.backup.tiers import Blob, Span

PACKS_PER_READ = 8
"""How many packs of lists are read together. A step, which is one call of `advance`, does one or more reads."""
STEPS_MAX = 60
"""A newly started archiver must read every list. It sizes its steps to finish in about this many."""


class References:
    """The packs that must be kept, collected in steps by `advance`, which can be repeated after a failure.

    The other members are valid once `advance` has returned True.
    """

    def __init__(
        self, archive: Archive, lists: SpanLists, findings: Findings, oldest: int, latest: Checkpoint, index: Index
    ) -> None:
        self._archive = archive
        self._lists = lists
        self._findings = findings
        self._index = index
        self._unread_roots = [number for number in root_numbers(oldest, latest) if number != latest.number]
        self._direct_blobs: dict[str, set[Blob]] = defaultdict(set)
        """Maps each pack to its blobs that a root names directly, and not through a list."""
        self._unread_lists: list[list[Span]] | None = None
        """The spans whose lists are still to be read, grouped by the lists' pack.

        None until the roots are read.
        """
        self._packs_per_step = PACKS_PER_READ
        self.latest = latest
        self.roots: set[int] = set()
        self.spans: dict[Span, int] = {}
        """Each span, with the lowest offset that a root needs of it."""
        self.needed_bytes: dict[str, int] = {}
        """Each needed pack, with the size that it must at least have."""
        self.live_bytes: Counter[str] = Counter()
        """For each tier pack that several partitions share, the bytes in it that the latest checkpoint needs."""
        self.unread_lists_up_to = 0
        """The number of the newest pack that holds a list which was not read, or 0.

        Such a list may name any pack with that number or a lower one.
        """
        self._add_root(latest, index)

    async def advance(self, until_s: float) -> bool:
        """Do one step, and return whether the references are complete."""
        while self._unread_roots:
            await self._read_root(self._unread_roots[-1])
            self._unread_roots.pop()
        if self._unread_lists is None:
            self._unread_lists = self._find_unread_lists()
            self._packs_per_step = max(PACKS_PER_READ, len(self._unread_lists) // STEPS_MAX)
        reads = math.ceil(self._packs_per_step / PACKS_PER_READ)
        for _ in range(reads):
            next_packs = self._unread_lists[-PACKS_PER_READ:]
            await self._lists.summarize(chain.from_iterable(next_packs))
            del self._unread_lists[-PACKS_PER_READ:]
            if trio.current_time() > until_s:
                break
        if self._unread_lists:
            return False
        self._add_listed_packs()
        self._count_live_bytes()
        return True

    async def blobs_in(self, pack: str) -> list[Blob]:
        """Return the needed blobs of a pack."""
        blobs = list(self._direct_blobs.get(pack, ()))
        spans = [span for span in self.spans if self._use_of(span, pack) is not None]
        for span, extents in (await self._lists.read(spans)).items():
            start = self.spans[span]
            blobs += [extent.blob for extent in extents if extent.blob.pack == pack and extent.end > start]
        return blobs

    def tiered_records_in(self, pack: str) -> list[str]:
        """Say which records the nodes cannot read without a pack."""
        places = []
        for saved in self._index.values():
            end = 0  # the offset after the last record that depends on the pack
            for span in saved.spans:
                use = self._use_of(span, pack)
                if span.blob.pack == pack:  # without its list, the whole span is unreadable
                    end = span.end
                elif use is not None:  # the pack has some of the span's extents
                    end = use.end_offset
            if end > saved.tier.start:
                places.append(f"{saved.part.name}/{saved.part.partition} before offset {end}")
        return places

    def _use_of(self, span: Span, pack: str) -> PackUse | None:
        summary = self._lists.summary(span)
        return summary.packs.get(pack) if summary else None

    async def _read_root(self, number: int) -> None:
        try:
            checkpoint = await self._archive.checkpoint(number)
            self._add_root(checkpoint, await self._archive.index(checkpoint))
        except DamagedObject as error:
            self._findings.add_damage(error)

    def _add_root(self, checkpoint: Checkpoint, index: Index) -> None:
        self.roots.add(checkpoint.number)
        for blob in chain(checkpoint.deltas, blobs_of(index)):
            self._add_blob(blob)
        for saved in index.values():
            if saved.has_tier_copy and saved.tier.spans:
                # The nodes keep this tier in another archive, and this one has a plain copy of its records. So the
                # spans' lists are not read here, and might name any older pack.
                self._note_unread(*saved.tier.spans)
            for span in saved.spans + saved.offered_spans:
                if span.cluster_id == self._archive.cluster_id:  # otherwise it is in another cluster's archive
                    self._add_blob(span.blob)
                    lowest_so_far = self.spans.get(span, saved.tier.start)
                    self.spans[span] = min(lowest_so_far, saved.tier.start)

    def _add_blob(self, blob: Blob) -> None:
        self._direct_blobs[blob.pack].add(blob)
        self._need(blob.pack, blob.end)

    def _need(self, pack: str, end_bytes: int) -> None:
        self.needed_bytes[pack] = max(end_bytes, self.needed_bytes.get(pack, 0))

    def _note_unread(self, *spans: Span) -> None:
        for span in spans:
            self.unread_lists_up_to = max(self.unread_lists_up_to, number_of(span.blob.pack))

    def _find_unread_lists(self) -> list[list[Span]]:
        by_pack = defaultdict(list)
        for span in self.spans:
            if self._lists.summary(span) is None:
                by_pack[span.blob.pack].append(span)
        return list(by_pack.values())

    def _add_listed_packs(self) -> None:
        """Mark the packs that the spans' lists name as needed, unless retention has passed their records."""
        for span, start in self.spans.items():
            summary = self._lists.summary(span)
            if summary is None:
                self._note_unread(span)
                continue
            for pack, use in summary.packs.items():
                if use.end_offset > start:
                    self._need(pack, use.end_bytes)

    def _count_live_bytes(self) -> None:
        """Fill in `live_bytes`, as if the partitions had accepted the spans that were offered to them."""

        def add(pack: str, stored_bytes: int) -> None:
            if pack.endswith(SHARED_TIER_SUFFIX):
                self.live_bytes[pack] += stored_bytes

        for saved in self._index.values():
            tier = saved.tier.accepting(saved.offer) if saved.offer else saved.tier
            for extent in saved.extents:
                if extent.end > tier.end:  # the extents within the tier are counted through their spans, below
                    add(extent.blob.pack, extent.blob.stored_bytes)
            for span in tier.spans:
                add(span.blob.pack, span.blob.stored_bytes)
                summary = self._lists.summary(span)
                if summary is None:
                    continue
                for pack, use in summary.packs.items():
                    if use.end_offset > tier.start:
                        add(pack, use.stored_bytes)
