"""Compares what a standby or an interrupted restore holds with a checkpoint. It changes nothing.

An import's *origin* is the latest checkpoint that it has received data from. Its `export_id` identifies the saved
partition.

An import can move on to a later checkpoint of the same history, unless its snapshot has begun to arrive. A queue
or topic with a partition that cannot reach the wanted checkpoint is a *misfit*: the restore deletes it, and loads
it again.

`target.markers` name the checkpoints whose restore has begun.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from msgspec import Struct

from plait.tools.backup.archive.errors import BackupInvalid, Damaged, abridged
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.tasks import for_each
from plait.tools.backup.restore.loader import SMALL_PARTITIONS_IN_FLIGHT, Loader
from plait.tools.backup.restore.markers import checkpoint_numbers
from plait.tools.backup.restore.sources import ArchivedBackup
from plait.wire.backup.operations import Cluster, DescribeImports, ImportStatus, Origin, Target
from plait.wire.errors import InUse, NotFound


class Survey(Struct):
    misfits: set[str] = set()
    held: dict[tuple[str, int], int] = {}
    """Maps (name, partition) to the offset below which the cluster has the batches. Misfits are left out."""
    tiered: set[str] = set()
    """The topics, except for misfits, whose old records an earlier run has left in the archive."""
    reached: int = 0
    """The highest checkpoint number that the cluster's data is known to have reached."""
    is_other_history: bool = False
    """Whether the cluster's data comes from another history than the wanted checkpoint's."""

    def check_history(self, archive: Archive, number: int) -> None:
        """Raise BackupInvalid if loading checkpoint `number` would replace the data of another archive."""
        if self.is_other_history:
            raise BackupInvalid(
                f"the cluster was loaded from another archive than {archive.url}, or before its --take-over; "
                f"pass that archive's URL, or --checkpoint {number} or a later one to discard what it holds"
            )

    def check_not_beyond(self, archive: Archive, last: int, number: int) -> None:
        """Raise InUse if the cluster has more than checkpoint `last`, as when the archive is an old copy.

        `number` is the checkpoint that the error suggests.
        """
        if self.reached > last:
            raise InUse(
                f"the cluster has loaded parts of checkpoint {self.reached}, which {archive.url} lacks; "
                f"pass a current copy of the archive, or --checkpoint {number} to go back"
            )


async def take_survey(
    cluster: Cluster, target: Target, archive: Archive, backup: ArchivedBackup, opened: Iterable[str] = ()
) -> Survey:
    """Survey the queues and topics that are still loading, and those named in `opened`.

    `opened` has the names that exist in the cluster. An earlier run may have finished some and opened them to
    clients.

    Raises InUse if loading the checkpoint would delete messages that clients have published to this cluster.
    """
    checkpoint = backup.checkpoint
    begun = checkpoint_numbers(target.markers, checkpoint.cluster_id)
    is_resumed = begun == {checkpoint.number}  # all earlier runs were restoring this same checkpoint
    is_newest = await archive.last_number(after=checkpoint.number) == 0  # there is no later checkpoint
    # `target.loading` maps each loading name to its source id. Like a marker, a source id contains a checkpoint
    # number: that of the full backup on which the loaded data builds. The cluster has got at least that far.
    base_numbers = checkpoint_numbers(target.loading.values(), checkpoint.cluster_id)
    survey = Survey(reached=max(base_numbers, default=0))
    imports = await _describe_imports(cluster, sorted({*target.loading, *opened}))
    origins = []
    for statuses in imports.values():
        origins += [status.origin for status in statuses if status.origin]
    if origins:
        latest = max(origins, key=lambda origin: origin.number)
        survey.reached = max(survey.reached, latest.number)
        survey.is_other_history = not await is_same_history(archive, backup.origin, latest)

    # The names that are loading from the same saved topic as the one in this checkpoint.
    continued = Loader(cluster, backup, "cluster").continued(target.loading)
    for name, statuses in imports.items():
        # First judge the queue or topic as a whole. Any one of its partitions can then still make it a misfit.
        if name in target.loading:
            fits = name in continued and len(statuses) <= backup.topics[name].settings["partitions"]
        elif any(status.export_id for status in statuses):
            fits = True  # an earlier run has finished it
        else:
            continue  # a client has created it
        for partition, status in enumerate(statuses):
            if not status.export_id:  # its import has not begun
                continue
            saved = backup.partitions.get((name, partition))
            if saved is None or status.export_id != backup.export_id(saved):  # it imports another partition
                fits = False
            elif status.end > saved.end:  # it has messages from a later checkpoint
                fits = False
                survey.reached = max(survey.reached, checkpoint.number + 1)
            elif not _can_reach(status, backup.origin, is_resumed=is_resumed, is_newest=is_newest):
                fits = False
            else:  # this partition fits
                # `spans` are the ranges of old records that only the archive stores (the partition's tier).
                skips_tiered_records = bool(saved.spans) and status.start > saved.tier.start
                if skips_tiered_records:
                    survey.tiered.add(name)
        if fits and not survey.is_other_history:
            survey.held |= {(name, partition): status.end for partition, status in enumerate(statuses)}
        else:
            survey.misfits.add(name)
    survey.tiered -= survey.misfits
    _check_unused(survey.misfits, imports, checkpoint.number)
    return survey


def _check_unused(misfits: set[str], imports: dict[str, list[ImportStatus]], number: int) -> None:
    """Raise InUse if clients have published to a misfit, because deleting it would lose their messages."""
    used = [name for name in sorted(misfits) if any(status.has_new_messages for status in imports[name])]
    if used:
        raise InUse(
            f"checkpoint {number} would replace {abridged(used)}, where messages have arrived "
            "since the restore began; move them elsewhere, delete that queue or topic, and run the restore again"
        )


def _can_reach(status: ImportStatus, wanted: Origin, *, is_resumed: bool, is_newest: bool) -> bool:
    """Return whether an import from the same history can end in the state of `wanted`.

    It cannot if it has followed a later checkpoint, because it lacks the messages that were consumed in between.
    `is_final` means that its snapshot has begun to arrive.
    """
    # Version 0.3 recorded no origin. Such an import fits if all earlier runs were restoring this checkpoint. It
    # also fits if it can still move on, and the archive has no later checkpoint that it might have followed.
    if status.origin is None:
        return is_resumed or (is_newest and not status.is_final)
    return status.origin.leads_to(wanted, is_final=status.is_final)


async def is_same_history(archive: Archive, wanted: Origin, loaded: Origin) -> bool:
    """Return whether `loaded` can be from the archive of `wanted`, wherever that is stored now."""
    if loaded.archive_id and wanted.archive_id and loaded.archive_id != wanted.archive_id:
        return False
    # Older checkpoints have no id, and two copies with one id can have been continued separately. So also compare
    # the time of the loaded checkpoint, if this archive can still read it.
    with suppress(Damaged):
        return (await archive.checkpoint(loaded.number)).time_ms == loaded.time_ms
    return True


async def _describe_imports(cluster: Cluster, names: Iterable[str]) -> dict[str, list[ImportStatus]]:
    """Return the status of each partition of those queues and topics that still exist."""
    imports = {}

    async def describe(name: str) -> None:
        with suppress(NotFound):
            imports[name] = await cluster.run(DescribeImports(name))

    await for_each(names, describe, SMALL_PARTITIONS_IN_FLIGHT)
    return imports


async def find_origin(cluster: Cluster, names: Iterable[str]) -> Origin | None:
    """Return the origin of the first import of these queues and topics whose snapshot has begun."""
    for name in names:
        for status in await cluster.run(DescribeImports(name)):
            if status.origin and status.is_final:
                return status.origin
    return None
