"""Chooses a checkpoint and restores it, for the CLI and for a node."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from fnmatch import fnmatchcase

from msgspec import Struct
from msgspec.structs import replace

from plait.archive.errors import BackupInvalid, Damaged, StoreFailed, abridged
from plait.archive.location import check_url
from plait.archive.reader import Archive, archives_in, only_one
from plait.archive.store import Store
from plait.backup_directory.files import Manifest, decode_entries
from plait.backup_protocol.operations import Cluster, DescribeTarget, Target
from plait.backup_protocol.restores import RestoreJob
from plait.restore.restore import PROMOTING, Restore, select, spellings
from plait.restore.sources import ArchivedBackup, Backup, checkpoint_number
from plait.wire.errors import NotFound, OutcomeUnknown, PlaitError, TimedOut, Unavailable

NOT_UPGRADED = "this needs version 0.3 on every node; nothing was done: upgrade them, or use the cluster's version"


class Selection(Struct):
    time_ms: int | None = None
    is_fixed: bool = False
    checkpoint: int | None = None
    only: tuple[str, ...] = ()
    new_name: str | None = None


class Checkpoints:
    """Chooses the cluster in an archive, and its checkpoint."""

    def __init__(self, url: str, key: bytes, choices: Selection) -> None:
        self._store, self._key = Store(check_url(url)), key
        self._choices = choices

    async def archive(self, target: Target | None) -> Archive:
        """A new cluster may already have added its own, empty checkpoints. Only --only prefers those."""
        found = await archives_in(self._store, self._key)
        if target is None:
            return only_one(found)
        begun = [a for a in found if any(checkpoint_number(a.cluster_id, m) is not None for m in target.markers)]
        likely = [each for each in found if (each.cluster_id == target.cluster_id) == bool(self._choices.only)]
        return only_one(begun or likely or found)

    async def open(self, target: Target | None) -> ArchivedBackup:
        """An interrupted restore continues with its checkpoint, unless a number or date names another."""
        archive, choices, begun = await self.archive(target), self._choices, list[str]()
        if target is not None and not choices.is_fixed:
            names = [choices.new_name] if choices.new_name else choices.only
            loading = matching(target.loading, names, target)
            begun = target.markers or [target.loading[each] for each in loading]
        numbers = [n for each in begun if (n := checkpoint_number(archive.cluster_id, each)) and n != PROMOTING]
        if numbers and await archive.has_expired(numbers[0]):
            advice = _after_expiry(loading if choices.only else ())
            raise BackupInvalid(
                f"an interrupted restore needs checkpoint {numbers[0]}, which has expired; {advice}"
            )
        number = next(iter(numbers), None) if choices.checkpoint is None else choices.checkpoint
        checkpoint = await (archive.choose(choices.time_ms) if number is None else archive.checkpoint(number))
        return await ArchivedBackup.open(archive, checkpoint)


async def restore_for_node(cluster: Cluster, url: str, key: bytes, job: RestoreJob) -> None:
    """Do what --only, --as and --at do, and put the outcome into `job`. Raises PlaitError."""
    request, target = job.request, await describe_target(cluster)
    choices = Selection(
        time_ms=request.at_ms, is_fixed=request.at_ms is not None, only=(request.name,), new_name=request.new_name
    )
    restoring = Restore(cluster, target, "", allow_anonymous=False, pause_expiry=True)
    try:
        backup = await Checkpoints(url, key, choices).open(target)
        manifest = await load(restoring, backup, choices)
    except PlaitError as error:
        raise (incomplete(error) if restoring.has_written else error) from None
    job.messages, job.checkpoint_ms = manifest.counts["message"], backup.checkpoint.time_ms
    job.warnings = restoring.warnings + [f"it lacks the latest messages of {each}" for each in manifest.omitted]


async def describe_target(cluster: Cluster) -> Target:
    if not (target := await cluster.run(DescribeTarget(with_entries=True))).is_upgraded:
        raise Unavailable(NOT_UPGRADED)
    return target


async def load(restoring: Restore, backup: Backup, choices: Selection) -> Manifest:
    names = select(backup, choices.only, choices.new_name, restoring.existing)
    try:
        if names:
            return narrowed(backup, await restoring.only(backup, names))
        await restoring.everything(backup)
    except Damaged:
        if not (isinstance(backup, ArchivedBackup) and await backup.has_expired()):
            raise
        target = await restoring.cluster.run(DescribeTarget())
        loading = sorted(target.loading.keys() & names.values())
        first = f"{_after_expiry(loading)}, and " if loading or target.markers else ""
        raise BackupInvalid(
            f"checkpoint {backup.checkpoint.number} expired during the restore; {first}choose a later checkpoint"
        ) from None
    return backup.manifest


def _after_expiry(loading: Sequence[str]) -> str:
    return f"delete {abridged(loading)}, which it was loading" if loading else "start a new cluster"


def narrowed(backup: Backup, names: Collection[str]) -> Manifest:
    sections = [each for each in backup.manifest.partitions if each.name in names]
    counts = Counter(backup.topics[name]["type"] for name in names)
    counts["message"] = sum(each.messages for each in sections)
    omitted = [each for each in backup.manifest.omitted if each.name in names]
    return replace(backup.manifest, counts=counts, partitions=sections, omitted=omitted)


def matching(names: Collection[str], patterns: Sequence[str], target: Target) -> list[str]:
    definitions = decode_entries(target.entries)
    meanings = [each for pattern in patterns for each in spellings(pattern, definitions)]
    return [name for name in names if any(name == each or fnmatchcase(name, each) for each in meanings)]


def incomplete(error: PlaitError) -> PlaitError:
    """Say that the restore stopped. Only a transient error gets the advice to resume; others have their own."""
    if isinstance(error, TimedOut | OutcomeUnknown):
        return Unavailable("the restore is incomplete, because the cluster did not answer; run it again to resume")
    if isinstance(error, NotFound):  # for example, an early consumer left an auto-delete queue
        return NotFound(
            f"the restore is incomplete: {error.message.partition(';')[0]}; a client may have deleted it: "
            "stop the clients, and run the restore again"
        )
    message = f"the restore is incomplete: {error.message}"
    if error.retriable or isinstance(error, StoreFailed):
        message = f"{message.rstrip('.')}; once that is resolved, run it again to resume"
    error.message = message  # type: ignore[misc]  # unlike the other fields, it is a plain attribute
    return error
