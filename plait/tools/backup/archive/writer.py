"""Writes one checkpoint after another.

For each checkpoint, the writer:

1. Takes a cut.
2. Checks that the archive is this cluster's (`History`).
3. Copies what has changed (`Copier`), as blobs in packs.
4. Stores the checkpoint with its *index*, which says which blobs hold each Raft group. The index is stored as a
   list of *deltas*: a whole index, and then its changes.
5. Lets tiered partitions drop the records that are now archived (`Offers`). It does so only if the nodes use this
   archive for tiered storage (`History.serves_nodes`). The packs with such records are *tier packs*.

A *series* is a full copy and the checkpoints that build on it. An `interval_ms` of 0 means a one-off backup.

`History.last` is the last readable checkpoint. It is also the *parent* of the next one, unless a damaged one lies
in between.

The *upkeep* runs between checkpoints. It deletes expired objects, and *scrubs* the others: checks their contents.
"""

from __future__ import annotations

import math
from itertools import chain, islice
from random import Random

import trio
from msgspec import Struct, msgpack

from plait.tools.backup.archive.copier import Copier
from plait.tools.backup.archive.cut import open_cut
from plait.tools.backup.archive.errors import BackupInvalid, Damaged
from plait.tools.backup.archive.findings import Findings
from plait.tools.backup.archive.format import Checkpoint, Delta, Index, blobs_of, is_tier_pack
from plait.tools.backup.archive.history import History
from plait.tools.backup.archive.packs import PackWriter
from plait.tools.backup.archive.reader import LOOKUP_PAGES, Archive, size_problems
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.tools.backup.archive.tiers.offers import Offers
from plait.tools.backup.archive.tiers.span_lists import SpanLists
from plait.tools.backup.archive.timeline import last_readable
from plait.tools.backup.archive.upkeep.deletion import adds_old_spans, unproven_ms
from plait.version import __version__
from plait.wire.backup.operations import Cluster, Cut
from plait.wire.backup.tiers import Blob

DELTAS_MAX = 100
PAUSE_INTERVALS_MAX = 5
"""The most intervals of an archiver's downtime that count toward the age of checkpoints.

Otherwise an archiver that was stopped for longer than `keep_ms` would delete all history on its return.
"""
SAVED_DAMAGE_MAX = 100
"""How many damaged objects a checkpoint names, so that a restart does not end their alert."""


class _Prepared(Struct):
    """A checkpoint whose packs are stored.

    A retry must send the same bytes, because the attempt that seemed to fail may have stored them.
    """

    checkpoint: Checkpoint
    encoded: bytes
    cut_s: float
    """When its cut had been taken, by the monotonic clock."""


class Writer:
    """Writes the checkpoints of one archive. After a failure, the next `write` reuses what was uploaded."""

    def __init__(
        self, cluster: Cluster, archive: Archive, settings: ArchiveSettings, history: History, packs: PackWriter
    ) -> None:
        self._cluster = cluster
        self._archive = archive
        self._settings = settings
        self._history = history
        self._packs = packs
        self.findings = Findings()
        """What is known about the stored objects, such as their sizes and damage. The upkeep adds to it too."""
        self.lists = SpanLists(archive, packs, self.findings)
        self._copier = Copier(cluster, packs, self.findings)
        self._offers = Offers(cluster, archive, packs, self.lists, self.findings)
        self._base: Checkpoint | None = None
        """The checkpoint whose blobs the next one reuses. Without one, the next begins a series."""
        self.index: Index = {}
        """The index of `_base`."""
        self._prepared: _Prepared | None = None
        self._last_cut_s: float | None = None
        self.warnings: list[str] = []

    @classmethod
    async def open(cls, cluster: Cluster, archive: Archive, settings: ArchiveSettings, random: Random) -> Writer:
        """Read the last checkpoint, and write nothing. Raises BackupInvalid for a wrong key."""
        last_number = await archive.last_number()
        last = await last_readable(archive, last_number) if last_number else None
        history = History(cluster, archive, settings, random, last_number, last)
        writer = cls(cluster, archive, settings, history, PackWriter(archive, random, last_number + 1))
        if last_number and not settings.takes_over:  # with --take-over, nothing that is stored is built on
            await writer._continue_from(last_number)
        return writer

    async def write(self, merges_tiers: bool) -> Checkpoint:
        """Store the next checkpoint. With `merges_tiers`, also merge small blobs of tiered records.

        Raises PlaitError. After Fenced, WrongHistory or Damaged, the writer is unusable.
        """
        if self._prepared is None:
            self._prepared = await self._prepare(merges_tiers)
        checkpoint = self._prepared.checkpoint
        await self._history.append(checkpoint, self._prepared.encoded, len(self.findings.damage))

        self._last_cut_s = self._prepared.cut_s
        self._prepared = None
        self._base = checkpoint
        self.index = dict(self._copier.index)
        self._packs.begin_next_checkpoint()
        for pack in checkpoint.packs:
            if not is_tier_pack(pack.name):
                self.findings.pack_bytes[pack.name] = pack.size_bytes
        if self._history.serves_nodes:
            assert self._history.last is checkpoint, "nodes drop records only for a confirmed checkpoint"
            await self._offers.commit(self.index)
        if self._offers.problem:
            self.warnings.append(self._offers.problem)
        return checkpoint

    async def _continue_from(self, number: int) -> None:
        """Load checkpoint `number` as the base of the next one, or begin a series if it is damaged."""
        parent = self._history.parent
        if parent is None:
            self._begin_series(f"checkpoint {number} in {self._archive.url} is damaged")
            return
        self.findings.scrubbed = parent.scrubbed
        # Inherit the list of damaged objects, unless both this run and the last are one-off backups. Those never
        # recheck the list, so a chain of them would report a repaired object for ever.
        if self._settings.interval_ms or parent.interval_ms:
            self.findings.damage = dict(parent.damage)
        try:
            self.index = await self._archive.index(parent)
        except Damaged as error:
            self._begin_series(error.finding)
            return
        self._base = parent
        self._copier.index = dict(self.index)
        await self._look_up_packs([*parent.deltas, *blobs_of(self.index)])

    async def _look_up_packs(self, blobs: list[Blob]) -> None:
        """Record the packs' sizes, by which the copier finds mostly unused ones. Note missing packs as damage."""
        # A continuous archiver lists only a few pages here, because its upkeep checks the other packs later.
        pages_max = LOOKUP_PAGES if self._settings.interval_ms else math.inf
        sizes = await self._archive.pack_sizes((blob.pack for blob in blobs), pages_max)
        for pack, size_bytes in sizes.items():
            if size_bytes is not None and not is_tier_pack(pack):
                self.findings.pack_bytes[pack] = size_bytes
        self.findings.damage.update(size_problems(blobs, sizes))

    def _begin_series(self, cause: str) -> None:
        self.warnings.append(f"{cause}, so everything was copied again")
        self._base = None
        self.index = {}
        self._copier.index = {}

    async def _prepare(self, merges_tiers: bool) -> _Prepared:
        await self._history.check_place()  # the URL must still lead to the last checkpoint
        await self._packs.flush()
        self._copier.forget_unwanted_packs()
        cut, cut_s = await self._copy_cut()
        if self._history.serves_nodes:
            interval_s = self._settings.interval_ms / 1_000
            # Optional work on the tiers may take half an interval. A one-off backup has no deadline.
            spare_s = interval_s / 2 if interval_s else math.inf
            await self._offers.prepare(cut, self._copier.index, merges_tiers, spare_s)
        await self._packs.flush()
        checkpoint = self._describe(cut, cut_s, await self._store_index())
        return _Prepared(checkpoint, self._archive.codec.encode_checkpoint(checkpoint), cut_s)

    async def _copy_cut(self) -> tuple[Cut, float]:
        """Take a cut and copy it. Return the cut, and when it was taken.

        If the last checkpoint turns out not to be reusable, this takes another cut and makes a full copy. That
        happens at most once, because `may_reuse_parent` is always true after `admit` has run.
        """
        while True:
            known_version = self._copier.definitions_version
            async with open_cut(self._cluster, self._settings.skip_unavailable, known_version) as cut:
                cut_s = trio.current_time()
                if cut.cluster_id != self._archive.cluster_id:
                    raise BackupInvalid(
                        f"the address now leads to cluster {cut.cluster_id}; start the backup again"
                    )
                may_reuse = self._history.may_reuse_parent(cut)
                await self._history.admit(cut, self.index)  # raises if the cut may not continue this archive
                if self._history.take_over_warning:
                    self.warnings.append(self._history.take_over_warning)
                if may_reuse:
                    await self._copier.copy(cut, self.index, self._history.serves_nodes)
                    self._warn_of_empty_place(cut)
                    return cut, cut_s
                self._begin_series("the cluster has no record of the last checkpoint")

    def _warn_of_empty_place(self, cut: Cut) -> None:
        """Warn if this is the first checkpoint at a URL to which the cluster has written before.

        The operator may have replaced the disk, but it may also just not be mounted.
        """
        has_earlier_checkpoints = self._packs.number > 1  # the number of the checkpoint that is being written
        if has_earlier_checkpoints or self._settings.takes_over:
            return
        url = self._settings.url
        if any(report.url == url and report.checkpoint != 0 for report in cut.archives.reports):
            self.warnings.append(
                f"{url} no longer has its checkpoints, so a new archive was begun; check the mount"
            )

    async def _store_index(self) -> list[Blob]:
        """Upload the change of the index in a pack of its own. Return all deltas of the new index."""
        deltas = list(self._base.deltas) if self._base else []
        delta = Delta.between(self.index, self._copier.index)
        is_damaged = any(blob.pack in self.findings.damage for blob in deltas)
        if not (is_damaged or delta.changed or delta.removed):  # the stored index is intact and still right
            return deltas
        # The first delta is a whole index. Store a whole one again once the later changes outweigh it.
        changes_outweigh_index = (
            bool(deltas) and sum(blob.size_bytes for blob in deltas[1:]) > deltas[0].size_bytes
        )
        if is_damaged or changes_outweigh_index or len(deltas) >= DELTAS_MAX:
            deltas = []
            delta = Delta.between({}, self._copier.index)
        deltas.append(await self._packs.add(msgpack.encode(delta)))
        await self._packs.flush()
        return deltas

    def _describe(self, cut: Cut, cut_s: float, deltas: list[Blob]) -> Checkpoint:
        index = self._copier.index
        number = self._packs.number
        last = self._history.last
        claim = self._history.claim  # the ids that the cluster has registered for this checkpoint
        assert claim is not None, "the cut was admitted"

        # `rewinds` lists the checkpoints at which the clock went back, for searches by time.
        rewinds = self._still_kept(last.rewinds) if last else []
        if last and cut.time_ms < last.time_ms:
            rewinds.append(number)
        # `anchors` lists the checkpoints that use tiered records which their predecessor did not, as after the
        # restore of a deleted topic. The upkeep must not delete those records (upkeep/deletion.py).
        anchors = self._still_kept(last.anchors) if last else []
        if adds_old_spans(self.index, index, cut.cluster_id):
            anchors.append(number)
        stored_bytes = sum(blob.stored_bytes for blob in chain(deltas, blobs_of(index)))
        stored_bytes += sum(span.stored_bytes for saved in index.values() for span in saved.spans)

        return Checkpoint(
            number=number,
            time_ms=cut.time_ms,
            cluster_id=cut.cluster_id,
            plait_version=__version__,
            series=self._base.series if self._base else number,
            reported=cut.checkpoints,  # the cluster's own count, by which a later rollback of its disks shows
            interval_ms=self._settings.interval_ms,
            pause_ms=round(cut.pause_ms, 1),
            messages=sum(saved.count for saved in index.values() if saved.part.kind == "messages"),
            stored_bytes=stored_bytes,
            uploaded_bytes=sum(pack.size_bytes for pack in self._packs.uploaded),
            omitted=cut.omitted,
            deltas=deltas,
            archive_id=claim.archive_id,
            id=claim.checkpoint_id,
            parent_id=last.id if last else "",
            # By how much the wall clock has moved, in total, without proof that so much time has really passed.
            # That time does not count toward the age at which checkpoints expire.
            unproven_ms=unproven_ms(last, cut.time_ms, self._proven_elapsed_ms(cut, cut_s)) if last else 0,
            rewinds=rewinds,
            anchors=anchors,
            packs=list(self._packs.uploaded),
            damage=dict(islice(self.findings.damage.items(), SAVED_DAMAGE_MAX)),
            scrubbed=self.findings.scrubbed,
        )

    def _proven_elapsed_ms(self, cut: Cut, cut_s: float) -> int:
        """Return how much of the time since the last checkpoint may count toward expiry.

        The wall clock may jump, so this uses the process's monotonic clock. A process's first checkpoint has no
        earlier reading, and relies on `cut.steady_ms`: how long the node's clock has run without a jump.
        """
        if self._last_cut_s is not None:
            return round((cut_s - self._last_cut_s) * 1_000)
        if self._settings.interval_ms:
            return min(cut.steady_ms, PAUSE_INTERVALS_MAX * self._settings.interval_ms)
        return cut.steady_ms

    def _still_kept(self, numbers: list[int]) -> list[int]:
        return [number for number in numbers if number > self.findings.oldest_kept]
