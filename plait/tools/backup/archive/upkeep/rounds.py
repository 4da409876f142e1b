"""Deletes expired objects from an archive and looks for damage, one step after each checkpoint.

A *round* deletes the expired checkpoints, collects the `References` of those that stay, and then runs a `Sweep`,
which deletes the other packs. Nothing is deleted unless `deletion.may_delete` agrees. Meanwhile the `Scrub` reads
objects to find corrupt ones. A *hold* protects the packs that another copy of the cluster still reads.

Each span has a stored list of the blobs with its records, and `SpanLists` caches those lists. Checkpoints expire
after `settings.keep_ms`, or never if that is None.
"""

from __future__ import annotations

import math
from collections import Counter
from itertools import islice

import trio
from msgspec import Struct

from plait.tools.backup.archive.errors import ReadFailed, StoreFailed, abridged
from plait.tools.backup.archive.findings import Findings
from plait.tools.backup.archive.format import Checkpoint, Index, is_checkpoint_name, is_tier_pack
from plait.tools.backup.archive.holds import Hold, prune_holds
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.tools.backup.archive.tiers.span_lists import SpanLists
from plait.tools.backup.archive.upkeep.deletion import Expiry, Needs, may_delete
from plait.tools.backup.archive.upkeep.expiry import delete_checkpoints, find_expiry
from plait.tools.backup.archive.upkeep.references import References
from plait.tools.backup.archive.upkeep.scrub import Scrub
from plait.tools.backup.archive.upkeep.sweep import Sweep
from plait.wire.backup.operations import Cluster, DescribeTarget
from plait.wire.errors import PlaitError

ROUND_CHECKPOINTS = 60
ROUND_S_MAX = 3_600
ROUNDS_PER_RETENTION = 10
"""With the two constants above, this bounds the time between rounds.

A round is due after ROUND_CHECKPOINTS backup intervals, after ROUND_S_MAX, or after `keep_ms` divided by this,
whichever is shortest.
"""
DAMAGE_SHOWN = 2
READ_ATTEMPTS = 3
"""An object counts as damaged after this many failed reads.

An outage is an unlikely cause, because each read comes right after a checkpoint was stored.
"""
FRESH_HOLD_CHECKPOINTS = 2
"""A hold that has not been renewed for more than this many checkpoints no longer causes a warning."""


class _Round(Struct):
    expiry: Expiry | None
    """Which checkpoints are kept. None if this round deletes no packs, and only looks for damage."""
    no_restore_after: int | None
    """Tiered records may be deleted only once there is a checkpoint above this number.

    The round begins by checking that no restore is running, and notes here which checkpoint is the latest. That
    checkpoint may lack a restore that had just finished, and that brought old tiered records back into use.
    None if a restore was running, or `expiry` is None.
    """
    references: References | None = None
    sweep: Sweep | None = None


class Upkeep:
    def __init__(
        self, cluster: Cluster, archive: Archive, settings: ArchiveSettings, lists: SpanLists, findings: Findings
    ) -> None:
        self._cluster = cluster
        self._archive = archive
        self._settings = settings
        self._lists = lists
        self._findings = findings
        self._scrub = Scrub(archive, findings, settings.interval_ms)
        self._round: _Round | None = None
        self._references: References | None = None
        """The latest references that were collected in full."""
        self._period_s = min(ROUND_CHECKPOINTS * settings.interval_ms / 1_000, ROUND_S_MAX)
        if settings.keep_ms is not None:
            self._period_s = min(self._period_s, settings.keep_ms / 1_000 / ROUNDS_PER_RETENTION)
        self._next_period_s = trio.current_time()
        self._is_round_due = True
        self._round_failure = ""
        self._holds: list[Hold] = []
        self._hold_warning = ""
        self._failed_reads: Counter[str] = Counter()
        self.is_merge_due = False
        """Whether the next checkpoint should merge small blobs of tiered records. Set once every `_period_s`."""
        self.failure = ""
        """Why the last step or round failed."""

    async def advance(self, latest: Checkpoint, index: Index) -> None:
        """Do the next step. Call this only after a confirmed checkpoint: only the archive's writer may delete."""
        self._scrub.add_checkpoint(latest)
        self.is_merge_due = False
        if trio.current_time() >= self._next_period_s:
            self._next_period_s = trio.current_time() + self._period_s
            self._is_round_due = True
            self.is_merge_due = True
        try:
            runs_continuously = self._settings.interval_ms != 0
            if runs_continuously:
                await self._do_step(latest, index)
            elif self._settings.keep_ms is not None:
                await self._do_whole_round(latest, index)
            self.failure = self._round_failure or self._hold_warning
            self._failed_reads.clear()
        except PlaitError as error:
            self.failure = f"old objects were not deleted or checked: {error.message}"
            if isinstance(error, ReadFailed):
                self._count_failed_read(error)
        # Keep only the lists of this checkpoint's spans cached, including spans that are only proposed so far.
        in_use = (saved.spans + saved.offered_spans for saved in index.values())
        self._lists.forget_lists_except({span.blob for spans in in_use for span in spans})

    def describe_damage(self) -> list[str]:
        damage = self._findings.damage
        lines = [self._describe(name) for name in islice(sorted(damage), DAMAGE_SHOWN)]
        if len(damage) > DAMAGE_SHOWN:
            lines.insert(0, f"{len(damage):,} objects are missing or damaged")
        return lines

    def _count_failed_read(self, error: ReadFailed) -> None:
        self._failed_reads[error.object_name] += 1
        if self._failed_reads[error.object_name] >= READ_ATTEMPTS:
            self._findings.damage[error.object_name] = f"cannot be read ({error.cause})"

    def _describe(self, name: str) -> str:
        finding = self._archive.damaged(name, self._findings.damage[name]).finding
        if is_checkpoint_name(name):
            return f"{finding}, so that checkpoint cannot be restored"
        if self._references is None and is_tier_pack(name):  # it is not yet known which records the pack has
            return f"{finding}; put it back, because it may have the only copy of tiered records"
        records = self._references.tiered_records_in(name) if self._references else []
        if records:
            return f"{finding}; put it back, because it has the only copy of records of {abridged(records)}"
        return f"{finding}; what the nodes still have of it is copied again, but earlier checkpoints need it"

    async def _do_step(self, latest: Checkpoint, index: Index) -> None:
        """Continue or begin a round, and scrub, for about a quarter of the checkpoint interval."""
        until_s = trio.current_time() + self._settings.interval_ms / 1_000 / 4
        if self._round is not None and await self._continue(self._round, latest, index, until_s):
            self._round = None
            self._end_round()
        if self._round is None and self._is_round_due:
            self._round = await self._begin_round(latest, until_s)
        if self._references is not None:
            await self._scrub.advance(self._references, until_s)

    async def _do_whole_round(self, latest: Checkpoint, index: Index) -> None:
        """Run a round to its end, for a backup command that writes only one checkpoint.

        This deletes no tiered records, because that takes a second checkpoint. The nodes' archiver deletes them.
        """
        current = await self._begin_round(latest, math.inf)
        assert current is not None, "it has no deadline"
        is_complete = current.expiry is None  # a one-off backup skips a round that would delete no packs
        while not is_complete:
            is_complete = await self._continue(current, latest, index, math.inf)
        self._end_round()

    async def _begin_round(self, latest: Checkpoint, until_s: float) -> _Round | None:
        """Delete the expired checkpoints, and return the new round. Return None if `until_s` came first."""
        oldest_listed = await self._archive.first_number() or latest.number
        expiry = None
        if self._settings.keep_ms is not None:
            expiry = await find_expiry(self._archive, oldest_listed, latest, self._settings.keep_ms)
        if expiry is not None:
            self._findings.oldest_kept = expiry.oldest.number
        elif self._findings.oldest_kept == 0:  # not known yet
            # Later rounds keep this value, so that checkpoints that vanish from the listing count as missing.
            self._findings.oldest_kept = oldest_listed
        try:
            if expiry is not None:
                if not await delete_checkpoints(self._archive, expiry, until_s):
                    return None
                await self._read_holds(expiry)
        except StoreFailed as error:  # the round then only looks for damage
            self._findings.deletion_failure = error.message
            expiry = None

        no_restore_after = None
        if expiry is not None:
            cluster_status = await self._cluster.run(DescribeTarget())
            if not cluster_status.loading:  # no queue or topic is being restored
                no_restore_after = latest.number
        self._is_round_due = False
        return _Round(expiry, no_restore_after)

    async def _read_holds(self, expiry: Expiry) -> None:
        """Load the holds that are in force, delete the others, and warn if another cluster still renews one."""
        self._holds = await prune_holds(self._archive, expiry.oldest.number)
        # A second cluster that still runs renews its hold at each attempt to write. So only a fresh hold causes a
        # warning: one from the last few checkpoints of the current *series*, which began at the latest full copy.
        latest_full_copy = expiry.latest.series
        fresh_from = max(expiry.latest.number - FRESH_HOLD_CHECKPOINTS, latest_full_copy)
        self._hold_warning = ""
        if any(hold.checkpoint >= fresh_from for hold in self._holds):
            self._hold_warning = (
                "another cluster with the same id uses this archive, so its tiered records are not deleted; "
                "one of the two runs on copied disks: stop that one, or remove its --archive"
            )

    def _end_round(self) -> None:
        cause = self._findings.deletion_failure
        self._round_failure = f"old checkpoints were not deleted: {cause}" if cause else ""
        self._findings.deletion_failure = ""

    async def _continue(self, current: _Round, latest: Checkpoint, index: Index, until_s: float) -> bool:
        """Do the next step of a round, and return whether that was its last."""
        if current.references is None:
            oldest = self._findings.oldest_kept
            current.references = References(self._archive, self._lists, self._findings, oldest, latest, index)
        if current.sweep is None:
            if not await current.references.advance(until_s):
                return False
            if self._references is None:  # the tiers have been read for the first time, so merging can begin
                self.is_merge_due = True
            self._references = current.references
            self._lists.forget_summaries_except({span.blob for span in current.references.spans})
            current.sweep = self._new_sweep(current, current.references)
        return await current.sweep.advance(until_s)

    def _new_sweep(self, current: _Round, references: References) -> Sweep:
        needs = Needs(
            latest=references.latest,
            roots=frozenset(references.roots),
            packs=references.needed_bytes,
            unread_lists_up_to=references.unread_lists_up_to,
            no_restore_after=current.no_restore_after,
            held_up_to=max((hold.packs_up_to for hold in self._holds), default=0),
        )

        def is_unneeded(pack: str) -> bool:
            if current.expiry is None or is_checkpoint_name(pack):
                return False
            return may_delete(pack, current.expiry, needs)

        expected_bytes = self._scrub.expected_bytes(references)
        oldest = self._findings.oldest_kept
        assert current.expiry is None or current.expiry.oldest.number == oldest, "it is fixed during a round"
        return Sweep(self._archive, self._findings, references, oldest, expected_bytes, is_unneeded)
