"""A standby: a restore that loads each new checkpoint's messages, and the remaining state when it is promoted.

The `Follower` loads the checkpoints, and `promote` opens the standby for clients. Until then, its queues and
topics are *loading*, and refuse publishes.

A standby has exactly one restore marker. A promotion adds another, which tells the follower to stop.

The archive may be a copy whose objects arrive in any order. The follower and the promotion therefore check a
checkpoint before they change anything, and use an earlier one if it is incomplete.

A `Survey` compares what the standby holds with a checkpoint. Its *misfits* are the queues and topics that must be
deleted and loaded again. A `Section` is one partition in a backup, and `Target` describes the standby cluster.

Rule: data that was loaded from another archive, or from a checkpoint beyond this archive's last, is deleted only
if the operator names a checkpoint.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

import trio

from plait.tools.backup.archive.archiver import is_final, report
from plait.tools.backup.archive.errors import BackupInvalid, Damaged, abridged
from plait.tools.backup.archive.format import Checkpoint, SavedPart
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.directory.files import Section
from plait.tools.backup.restore.choice import cluster_id_of, newest_first
from plait.tools.backup.restore.loader import Loader, for_each_section
from plait.tools.backup.restore.markers import (
    PROMOTING,
    STANDBY,
    backup_id,
    checkpoint_numbers,
    is_of_cluster,
    put_marker,
)
from plait.tools.backup.restore.record_limit import check_limits
from plait.tools.backup.restore.restore import DEFAULT_REPLICAS, Restore
from plait.tools.backup.restore.sources import ArchivedBackup
from plait.tools.backup.restore.survey import Survey, is_same_history, take_survey
from plait.wire.backup.entries import SettingEntry
from plait.wire.backup.operations import DescribeTarget, ReportArchive, Target, TrimImport
from plait.wire.backup.pages import PAGE_BYTES
from plait.wire.errors import InUse, PlaitError

POLL_S_MIN = 0.25
POLL_S_MAX = 5.0
POLL_S_DEFAULT = 1.0
"""For an archive of one-off backups, which has no interval."""
POLLS_PER_INTERVAL = 4


class Follower:
    """Makes a cluster a standby, and loads each new checkpoint into it."""

    def __init__(self, restore: Restore, archive: Archive, first: int | None = None) -> None:
        """With `first`, it begins with that checkpoint, even if it must discard what the standby holds."""
        self._restore = restore
        self._cluster = restore.cluster
        self._archive = archive
        self._requested_number = first
        """The checkpoint that the operator named. None without one, and once it is loaded."""
        self._marker = ""
        self._interval_ms = 0
        self._loaded_number = 0
        """The last checkpoint that this run has loaded."""
        self._loaded: ArchivedBackup | None = None
        """That checkpoint, unless a failed attempt has changed the standby since."""
        self._problem = ""
        self.on_loaded: Callable[[Checkpoint], None] = lambda checkpoint: None
        self.on_problem: Callable[[str], None] = lambda message: None

    async def run(self) -> None:
        """Return once the cluster is being promoted. Raises a PlaitError that a retry cannot mend."""
        await self.start()
        while True:
            try:
                if not await self.poll():
                    return
                await self._set_problem("")
            except PlaitError as error:
                is_new = error.message != self._problem
                await self._set_problem(error.message)
                if is_final(error):
                    raise
                if is_new:
                    self.on_problem(f"the newest checkpoint was not loaded: {error.message}")
            await trio.sleep(self._poll_s())

    async def start(self) -> None:
        """Check the cluster, and mark it as a standby."""
        restore = self._restore
        backup = await self._open_any()
        self._marker = backup_id(backup.checkpoint.cluster_id, STANDBY)
        self._interval_ms = backup.checkpoint.interval_ms
        restore.check_is_free(backup, self._marker)
        await backup.share_tiers(self._cluster)
        with suppress(Damaged):  # the Redis strings may not have arrived yet; the promotion checks again
            await restore.check_settings(backup)
        if not restore.target.markers:
            await put_marker(self._cluster, self._marker)
        # Other settings wait for the promotion, but this one applies when the queues and topics are created.
        for entry in restore.without_own(backup.definitions):
            if isinstance(entry, SettingEntry) and entry.name == DEFAULT_REPLICAS:
                await Loader(self._cluster, backup, "standby").put_entry(entry)

    async def poll(self) -> bool:
        """Load a newer checkpoint, if there is one. Return whether the cluster is still a standby.

        Raises Damaged if the newest is incomplete, even if an earlier one was loaded in its place.
        """
        number = self._requested_number or await self._archive.last_number(after=self._loaded_number)
        # The order matters: choose the checkpoint first, and then check for a promotion. A promotion may still
        # begin just after this check. But the chosen checkpoint exists by then, so that promotion will find it.
        target = await self._cluster.run(DescribeTarget())
        if target.markers != [self._marker]:
            return False
        if number != 0:  # 0 means that there is no newer checkpoint
            try:
                await self._load(number, target, is_fallback=False)
            except Damaged:
                if self._requested_number is None:
                    await self._load_earlier(number)
                raise
        return True

    async def _open_any(self) -> ArchivedBackup:
        """Open the requested first checkpoint, or else a recent one that is readable."""
        if self._requested_number is not None:
            return await _open(self._archive, self._requested_number)
        # With `sparse`, each step back is twice as long as the one before.
        async for number in newest_first(self._archive, sparse=True):
            with suppress(Damaged):
                return await _open(self._archive, number)
        return await ArchivedBackup.open(self._archive, await self._archive.choose())  # raises, naming the damage

    async def _load_earlier(self, incomplete: int) -> None:
        """Load a checkpoint before the `incomplete` one.

        Waiting may not help: if a bucket's replication lags, whichever checkpoint is the newest may always lack
        objects.
        """
        async for number in newest_first(self._archive, after=self._loaded_number, sparse=True):
            if number >= incomplete:
                continue
            target = await self._cluster.run(DescribeTarget())
            with suppress(Damaged):  # if this one is incomplete too, the loop goes on to an earlier one
                if target.markers == [self._marker]:  # no promotion has begun
                    await self._load(number, target, is_fallback=True)
                return

    async def _load(self, number: int, target: Target, *, is_fallback: bool) -> None:
        """Check a checkpoint, and load what has changed. `is_fallback` says that a newer one is incomplete."""
        backup = await _open(self._archive, number)
        if not is_of_cluster(self._marker, backup.checkpoint.cluster_id):
            raise BackupInvalid(f"{self._archive.url} now holds another cluster; pass the standby's own archive")
        loader = Loader(self._cluster, backup, "standby")
        begun_names = loader.continued(target.loading)  # the names that the standby has begun to load
        previous = self._loaded
        if previous and await is_same_history(self._archive, backup.origin, previous.origin):
            # This process loaded the previous checkpoint, so it need not ask the cluster what it holds.
            survey = Survey()
            for (name, partition), saved in previous.partitions.items():
                if name in begun_names:
                    survey.held[name, partition] = saved.end  # the standby has the messages below this offset
        else:
            previous = None  # there is no checkpoint to compare with
            survey = await take_survey(self._cluster, target, self._archive, backup)
        is_automatic = self._requested_number is None  # the operator has not named this checkpoint
        if is_automatic:
            survey.check_history(self._archive, number)  # raises if the standby holds another archive's data
            # Going back means discarding data: the standby is past this checkpoint, or must reload a topic.
            would_go_back = survey.reached > number or not survey.misfits.isdisjoint(begun_names)
            if is_fallback and would_go_back:
                return  # waiting for the newest is cheaper than going back
            survey.check_not_beyond(self._archive, last=number, number=number)  # raises if it is past `number`
        # Records in tiered storage stay in the archive if the nodes can read them there. With `needs_proof`,
        # a test read must show that.
        await backup.share_tiers(self._cluster, needs_proof=is_automatic)
        await check_limits(backup, target.limits, backup.topics)
        await backup.check_arrived(survey.held, previous)

        topics = list(backup.topics.values())
        sections = loader.sections
        if previous:  # send only what is new or has changed
            topics = [
                topic
                for topic in topics
                if topic.name not in begun_names or topic != previous.topics.get(topic.name)
            ]
            sections = [
                section
                for section in sections
                if section.name not in begun_names or _has_changed(section, previous, backup)
            ]
        self._loaded = None  # if loading fails midway, the standby matches no checkpoint
        assert survey.reached <= number or not is_automatic, "only the operator may take a standby back"
        await loader.drop_others(target.loading, survey.misfits)
        await loader.put_entries("definitions", topics)
        await loader.put_messages(sections)
        await for_each_section(sections, partial(self._trim, backup))

        self._loaded = backup
        self._loaded_number = number
        self._requested_number = None
        self._interval_ms = backup.checkpoint.interval_ms
        if not is_fallback:
            self._problem = ""
        await self._report(backup.checkpoint)
        self.on_loaded(backup.checkpoint)

    async def _trim(self, backup: ArchivedBackup, section: Section) -> None:
        """Let a partition free the messages that the source cluster no longer has."""
        saved = backup.partitions[section.name, section.partition]
        if _has_removed_offsets(saved):
            for operation in await trim_operations(backup, saved, section.name):
                await self._cluster.run(operation)

    async def _set_problem(self, problem: str) -> None:
        """Tell the cluster why loading fails, if that has changed. An empty `problem` means that it works."""
        if problem != self._problem:
            self._problem = problem
            await self._report(loaded=None)

    async def _report(self, loaded: Checkpoint | None) -> None:
        status = ReportArchive(self._archive.url, "standby", self._interval_ms)
        await report(self._cluster, status, self._problem, loaded)

    def _poll_s(self) -> float:
        if not self._interval_ms:
            return POLL_S_DEFAULT
        poll_s = self._interval_ms / 1_000 / POLLS_PER_INTERVAL
        return min(max(poll_s, POLL_S_MIN), POLL_S_MAX)


async def trim_operations(backup: ArchivedBackup, saved: SavedPart, name: str) -> list[TrimImport]:
    """Return the operations that send a partition its archived state, which tells it what it can free."""
    state = await backup.state_of(saved)
    return [
        TrimImport(name, saved.part.partition, backup.origin, len(state), start, state[start : start + PAGE_BYTES])
        for start in range(0, len(state), PAGE_BYTES)
    ]


async def promote(restore: Restore, archive: Archive, number: int | None = None) -> ArchivedBackup:
    """Stop the follower, and finish the restore with checkpoint `number`.

    Without `number`, use the checkpoint that an interrupted promotion chose, or else the newest complete one. If
    no checkpoint can be used, the standby keeps following.
    """
    markers = restore.target.markers
    cluster_id = await cluster_id_of(archive)
    if not markers or not all(is_of_cluster(marker, cluster_id) for marker in markers):
        raise InUse(f"the cluster is not a standby of {archive.url}, or is already promoted; nothing was written")
    begun = checkpoint_numbers(markers, cluster_id)  # the checkpoints that interrupted promotions have chosen
    skipped: dict[int, Damaged] = {}

    async def choose() -> tuple[ArchivedBackup, Survey]:
        if number is not None:
            return await _examine(restore, archive, number, is_named=True)
        skipped.clear()
        return await _find_complete(restore, archive, begun, skipped)

    backup, survey = await choose()
    if not begun:  # stop the follower, now that a usable checkpoint is known
        restore.has_written = True
        await put_marker(restore.cluster, backup_id(cluster_id, PROMOTING))
        restore.target = await restore.cluster.run(DescribeTarget())
        if await archive.last_number(after=backup.checkpoint.number):  # the follower may be loading a later one
            backup, survey = await choose()
    if skipped:
        causes = [f"checkpoint {incomplete} ({damage.finding})" for incomplete, damage in skipped.items()]
        restore.warnings.append(f"used checkpoint {backup.checkpoint.number} in place of {abridged(causes)}")
    elif number is None and await archive.last_number(after=backup.checkpoint.number):
        restore.warnings.append("the archive has later checkpoints; make sure that the old cluster has no clients")
    restore.warnings += backup.unreadable_tiers(survey.tiered)
    await restore.load(backup, survey.misfits)
    return backup


async def _find_complete(
    restore: Restore, archive: Archive, begun: set[int], skipped: dict[int, Damaged]
) -> tuple[ArchivedBackup, Survey]:
    """Try the checkpoint of an interrupted promotion (`begun`), and then the others, the newest first.

    The incomplete ones are added to `skipped`.
    """
    if len(begun) == 1:  # if interrupted promotions chose different checkpoints, none is preferred
        (number,) = begun
        try:
            return await _examine(restore, archive, number, is_named=False)
        except Damaged as damage:
            skipped[number] = damage
    async for number in newest_first(archive):
        try:
            return await _examine(restore, archive, number, is_named=False)
        except Damaged as damage:
            skipped[number] = damage
    findings = list(dict.fromkeys(damage.finding for damage in skipped.values()))
    raise Damaged(
        f"{archive.url} has no recent checkpoint that is complete: {abridged(findings)}",
        "put that back, or choose one with --checkpoint",
    )


async def _examine(
    restore: Restore, archive: Archive, number: int, *, is_named: bool
) -> tuple[ArchivedBackup, Survey]:
    """Verify the parts of a checkpoint that the standby lacks. Raises Damaged if it is incomplete.

    If the operator named the checkpoint (`is_named`), it may replace newer data, or that of another archive.
    """
    backup = await _open(archive, number)
    survey = await take_survey(restore.cluster, restore.target, archive, backup, restore.existing_topics)
    if not is_named:
        survey.check_history(archive, number)
        last = await archive.last_number(after=number) or number  # the archive's last checkpoint
        survey.check_not_beyond(archive, last, number)
    await backup.share_tiers(restore.cluster, needs_proof=not is_named)
    await restore.check_settings(backup)
    await backup.verify(held=survey.held)
    return backup, survey


async def _open(archive: Archive, number: int) -> ArchivedBackup:
    return await ArchivedBackup.open(archive, await archive.checkpoint(number))


def _has_changed(section: Section, before: ArchivedBackup, backup: ArchivedBackup) -> bool:
    """Return whether a partition has gained or lost messages."""
    old = before.partitions.get((section.name, section.partition))
    new = backup.partitions[section.name, section.partition]
    return old is None or (old.count, old.extents, old.tier) != (new.count, new.extents, new.tier)


def _has_removed_offsets(saved: SavedPart) -> bool:
    """Return whether the archived range includes offsets that were consumed, compacted or deleted.

    That range begins in tiered storage (`spans`) if there is any, and otherwise at the first blob of messages.
    """
    if saved.spans:
        return saved.count < saved.end - saved.tier.start
    if saved.extents:
        return saved.count < saved.end - saved.extents[0].first
    return False
