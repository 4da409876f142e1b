"""The entry points of a restore, for the CLI and for a node. They raise PlaitError.

A *marker* is a restore marker.

`restore.target` describes the cluster that is written to. A restored partition's *origin* records the checkpoint
that it was loaded from.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from msgspec import Struct
from msgspec.structs import replace

from plait.common.times import format_time
from plait.tools.backup.archive.errors import BackupInvalid, Damaged, StoreFailed, abridged
from plait.tools.backup.archive.format import Checkpoint
from plait.tools.backup.archive.reader import Archive, archives_in
from plait.tools.backup.archive.store import Store
from plait.tools.backup.directory.files import Manifest
from plait.tools.backup.restore.choice import (
    CLOCK_ERROR_MS_MAX,
    LATEST,
    When,
    choose_archive,
    choose_checkpoint,
    cluster_id_of,
    is_long_before,
)
from plait.tools.backup.restore.markers import checkpoint_numbers
from plait.tools.backup.restore.merge import Merge
from plait.tools.backup.restore.names import matching, select
from plait.tools.backup.restore.restore import Restore
from plait.tools.backup.restore.sources import ArchivedBackup, Backup
from plait.tools.backup.restore.survey import find_origin, take_survey
from plait.wire.backup.operations import Cluster, DescribeTarget, Target
from plait.wire.backup.restores import RestoreJob
from plait.wire.errors import FEATURE_LEVEL, InUse, NotFound, OutcomeUnknown, PlaitError, TimedOut, Unavailable


class Selection(Struct, frozen=True):
    """What to restore. The default is the whole cluster."""

    only: tuple[str, ...] = ()
    """--only: the names or patterns of the queues and topics."""
    new_name: str | None = None
    """--as: the name for the restored copy."""
    into: str | None = None
    """--into: a live queue that gets the messages, by way of a temporary staging queue."""


class _Interrupted(Struct, frozen=True):
    """What earlier runs have left unfinished of a selection."""

    numbers: list[int]
    """The numbers of the checkpoints that those runs were loading."""
    names: list[str]
    request: str
    """How they chose the checkpoint (`When.label`), or "" if that was not recorded."""


async def describe_target(cluster: Cluster) -> Target:
    return await cluster.run(DescribeTarget(with_entries=True))


async def restore_backup(restore: Restore, backup: Backup, selection: Selection) -> Manifest:
    """Return the manifest of what was restored."""
    if selection.into:
        (name,) = selection.only
        saved_name = await Merge(restore, name, selection.into).run(backup)
        return narrowed(backup, [saved_name])
    if selection.only:
        names = select(backup, selection.only, selection.new_name, restore.existing)
        return narrowed(backup, await restore.only(backup, names))
    await restore.everything(backup)
    return backup.manifest


async def restore_checkpoint(
    restore: Restore, archive: Archive, selection: Selection, when: When
) -> tuple[Checkpoint, Manifest]:
    """Choose a checkpoint and restore it, or continue an interrupted restore."""
    interrupted = await _find_interrupted(restore, archive, selection)
    if interrupted.numbers:
        checkpoint = await _choose_again(restore, archive, selection, when, interrupted)
    else:
        checkpoint = await _choose(restore, archive, when)
    backup = await ArchivedBackup.open(archive, checkpoint, when.label)
    try:
        if interrupted.numbers and not selection.only:
            await _continue_cluster(restore, archive, backup, when)
            return checkpoint, backup.manifest
        return checkpoint, await restore_backup(restore, backup, selection)
    except Damaged:  # objects also go missing when the archiver deletes an expired checkpoint
        if not await backup.has_expired():
            raise
        restore.target = await restore.cluster.run(DescribeTarget())
        advice = _how_to_change(selection, _unfinished(restore, selection))
        raise BackupInvalid(f"checkpoint {checkpoint.number} expired during the restore; {advice}") from None


async def _choose(restore: Restore, archive: Archive, when: When) -> Checkpoint:
    """Choose a checkpoint, and warn if archiving has stopped or this machine's clock is off.

    "Now" is by the cluster's clock, which is likelier than this machine's to match the archive's times.
    """
    local_ms = local_time_ms()
    now_ms = restore.target.time_ms
    checkpoint = await choose_checkpoint(archive, when, now_ms, restore.warnings)
    if when == LATEST:
        is_own_archive = checkpoint.cluster_id == restore.target.cluster_id
        is_continuous = checkpoint.interval_ms != 0  # a one-off backup has no interval
        if is_own_archive and is_continuous and is_long_before(checkpoint, now_ms):
            restore.warnings.append(
                f"archiving has stopped: the last checkpoint is of {format_time(checkpoint.time_ms)}"
            )
    elif when.number is None and abs(now_ms - local_ms) > CLOCK_ERROR_MS_MAX:  # chosen by time or age
        restore.warnings.append(
            f"this machine's clock shows {format_time(local_ms)}, "
            f"and the cluster's, which was used, {format_time(now_ms)}"
        )
    return checkpoint


def local_time_ms() -> int:
    return time.time_ns() // 1_000_000


async def restore_for_node(cluster: Cluster, url: str, key: bytes, job: RestoreJob) -> None:
    """Carry out a request of the HTTP API, and put the outcome into `job`. `key` decrypts the archive at `url`."""
    request = job.request
    if request.into_existing:
        selection = Selection((request.name,), into=request.new_name)
    else:
        selection = Selection((request.name,), new_name=request.new_name)
    when = When(number=request.checkpoint or None, time_ms=request.at_ms)
    restore = Restore(cluster, await describe_target(cluster), user="", allow_anonymous=False, pause_expiry=True)
    archive = await choose_archive(await archives_in(Store(url), key), restore.target, prefers_own=True)
    with explaining_failure(restore):
        checkpoint, manifest = await restore_checkpoint(restore, archive, selection, when)
    job.messages = manifest.counts["message"]
    job.checkpoint_ms = checkpoint.time_ms
    job.warnings = restore.warnings + [
        f"it lacks the latest messages of {omitted}" for omitted in manifest.omitted
    ]


def narrowed(backup: Backup, names: Collection[str]) -> Manifest:
    """Return the manifest of some queues and topics."""
    sections = [section for section in backup.manifest.partitions if section.name in names]
    counts = Counter(backup.topics[name].type for name in names)
    counts["message"] = sum(section.messages for section in sections)
    omitted = [partition for partition in backup.manifest.omitted if partition.name in names]
    return replace(backup.manifest, counts=counts, partitions=sections, omitted=omitted)


@contextmanager
def explaining_failure(restore: Restore) -> Iterator[None]:
    """Make an error after the first write say that the restore is incomplete."""
    try:
        yield
    except PlaitError as error:
        if restore.has_written:
            raise _incomplete(error) from None
        raise


def _unfinished(restore: Restore, selection: Selection) -> list[str]:
    """Return the selection's queues and topics that a restore has created and not finished."""
    target = restore.target
    if selection.into:
        staging = Merge(restore, selection.only[0], selection.into).staging
        # The staging queue's expiry stays paused until all its messages have moved.
        return [staging] if staging in target.loading or staging in target.paused else []
    if selection.new_name:
        return matching(target.loading, [selection.new_name], restore.existing)
    return matching(target.loading, selection.only or ["*"], restore.existing)


async def _find_interrupted(restore: Restore, archive: Archive, selection: Selection) -> _Interrupted:
    """Find out from the markers and the loading topics which checkpoints earlier runs were restoring."""
    target = restore.target
    names = _unfinished(restore, selection)
    if not selection.only:  # a restore of the whole cluster leaves markers
        backup_ids = target.markers
    elif target.markers:  # --only will be refused, because a restore of the whole cluster is unfinished
        backup_ids = []
    else:  # --only leaves no marker, but `loading` maps each name to a text that begins with its backup's id
        backup_ids = [target.loading[name] for name in names if name in target.loading]
    numbers = checkpoint_numbers(backup_ids, await cluster_id_of(archive)) if backup_ids else set()
    origin = None
    # Partitions record their origin. With --into, look for one even if `numbers` is empty: a staging queue that
    # has finished loading is no longer in `loading`.
    if numbers or selection.into:
        origin = await find_origin(restore.cluster, names)
    if origin and origin.number:  # the number is 0 for a backup directory
        numbers.add(origin.number)
    return _Interrupted(sorted(numbers), names, origin.request if origin else "")


async def _choose_again(
    restore: Restore, archive: Archive, selection: Selection, when: When, interrupted: _Interrupted
) -> Checkpoint:
    """Choose the checkpoint with which to continue an interrupted restore.

    If the same command is repeated, an age or "the latest" means the checkpoint that its first run chose. Only the
    restore of a whole cluster may change to another checkpoint, and only by number or time.
    """
    number = interrupted.numbers[0]
    advice = _how_to_change(selection, interrupted.names)
    # A fixed `when` is a number or a time, which means the same checkpoint in every run.
    first_request = interrupted.request or LATEST.label
    is_repeated = not when.is_fixed and when.label == first_request
    if is_repeated and len(interrupted.numbers) == 1:
        if await archive.has_expired(number):
            raise BackupInvalid(f"an interrupted restore needs checkpoint {number}, which has expired; {advice}")
        has_later_checkpoint = await archive.last_number(after=number) != 0
        if has_later_checkpoint:
            restore.warnings.append(
                f"continued with checkpoint {number}, which the interrupted restore had chosen"
            )
        return await archive.checkpoint(number)
    checkpoint = await _choose(restore, archive, when)
    may_change = when.is_fixed and not selection.only
    if checkpoint.number not in interrupted.numbers and not may_change:
        raise InUse(
            f"an interrupted restore was loading checkpoint {abridged(interrupted.numbers)}, "
            f"and this one asks for {checkpoint.number}; nothing was written: "
            f"continue with --checkpoint {number}, or {advice}"
        )
    return checkpoint


async def _continue_cluster(restore: Restore, archive: Archive, backup: ArchivedBackup, when: When) -> None:
    """Finish the restore of a whole cluster, with the same checkpoint or another.

    The survey finds what the cluster already has (`held`), and which queues and topics cannot be continued with
    this checkpoint, and are loaded again (`misfits`).
    """
    survey = await take_survey(restore.cluster, restore.target, archive, backup, restore.existing_topics)
    if when.number is None:  # only an explicit number may replace what came from another archive
        survey.check_history(archive, backup.checkpoint.number)
    # Records in tiered storage stay in the archive, and are not loaded, if the nodes can read them there.
    await backup.share_tiers(restore.cluster)
    await restore.check_settings(backup)
    # Skip verification only if an earlier run has verified this same checkpoint, and nothing is loaded again.
    if survey.misfits or backup.manifest.id not in restore.target.markers:
        await backup.verify(held=survey.held)
    restore.warnings += backup.unreadable_tiers(survey.tiered)
    await restore.load(backup, survey.misfits)


def _how_to_change(selection: Selection, unfinished: list[str]) -> str:
    if selection.only and unfinished:
        return f"delete {abridged(unfinished)}, which it was loading, and choose another checkpoint"
    return "choose another with --checkpoint"


def _incomplete(error: PlaitError) -> PlaitError:
    """Reword an error to say that the restore is incomplete. If it is transient, add the advice to resume."""
    if error.reason == FEATURE_LEVEL:  # the cluster refuses even the first write
        return Unavailable(f"the restore was refused: {error.message}, and then run it again")
    if isinstance(error, TimedOut | OutcomeUnknown):
        return Unavailable("the restore is incomplete, because the cluster did not answer; run it again to resume")
    if isinstance(error, NotFound):  # for example, an early consumer left an auto-delete queue
        cause, _, _ = error.message.partition(";")  # drops the error's own advice
        return NotFound(
            f"the restore is incomplete: {cause}; a client may have deleted it: "
            "stop the clients, and run the restore again"
        )
    message = f"the restore is incomplete: {error.message}"
    if error.retriable or isinstance(error, StoreFailed):
        message = f"{message.rstrip('.')}; once that is resolved, run it again to resume"
    error.message = message  # type: ignore[misc]  # unlike the other fields, it is a plain attribute
    return error
