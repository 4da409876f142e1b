"""`plait restore`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import Annotated

from cyclopts import Parameter
from msgspec.structs import replace

from plait import Client
from plait.archive.errors import BackupInvalid, Damaged, StoreFailed, abridged
from plait.archive.location import check_url, is_url, read_key
from plait.archive.reader import Archive, archives_in, only_one
from plait.archive.store import Store
from plait.backup_protocol.operations import Cluster, DescribeTarget, Target
from plait.backup_protocol.restores import RestoreJob
from plait.cli.backup import standby
from plait.cli.backup.command import (
    NO_NAMESPACE,
    NOT_UPGRADED,
    KeyFile,
    Location,
    cluster_of,
    interrupted,
    print_checkpoint,
    print_summary,
    run_connected,
    run_offline,
    warn,
)
from plait.cli.backup.directory import Manifest, decode_entries
from plait.cli.backup.loader import advance
from plait.cli.backup.record_limit import first_unmet, needed_limits
from plait.cli.backup.restore import PROMOTING, Restore, select, spellings
from plait.cli.backup.sources import ArchivedBackup, Backup, DirectoryBackup, checkpoint_number
from plait.cli.common.options import ClusterOptions, Flag, Options, parse_iso_time, parse_past_time
from plait.cli.common.output import emit, print_line, print_table
from plait.cli.common.session import report_error, usage_error
from plait.config import exit_codes
from plait.config.paths import expand_home
from plait.wire.errors import NotFound, OutcomeUnknown, PlaitError, TimedOut, Unavailable


@Parameter(name="*")
@dataclass(frozen=True, kw_only=True)
class Choices:
    check: Flag = False
    """Only verify the backup. Needs no cluster."""
    at: Annotated[str | None, Parameter(metavar="TIME")] = None
    """Use the archive's last checkpoint up to a time, such as 2026-01-31T12:00:00Z, or an age, such as 15m."""
    checkpoint: Annotated[int | None, Parameter(metavar="N")] = None
    """Use the checkpoint with this number."""
    only: Annotated[tuple[str, ...], Parameter(negative="", show_default=False, metavar="NAME")] = ()
    """Bring back this queue or topic, into a running cluster. Can be repeated, or be a pattern such as shop.*."""
    new_name: Annotated[str | None, Parameter(name="--as", metavar="NAME")] = None
    """Give it another name."""
    follow: Flag = False
    """Make the cluster a standby, and load each new checkpoint until it is promoted."""
    promote: Flag = False
    """Load the last checkpoint into a standby, and open it for clients."""
    pause_expiry: bool | None = None
    """Keep messages that are past their TTL or retention. The default, except for a whole backup directory."""
    resume_expiry: Flag = False
    """Only resume the expiry that restores have paused: all, or that of --only. Takes no backup."""
    key_file: KeyFile = None
    """The key of an encrypted archive."""
    allow_anonymous: Flag = False
    """Restore the backup of a cluster that required logins into one that does not."""

    def conflict(self, location: str) -> str:
        chooses, is_standby = self.at is not None or self.checkpoint is not None, self.follow or self.promote
        rules = {
            "pass a backup's directory or an archive's URL, or only --resume-expiry": bool(location)
            == self.resume_expiry,
            "pass only one of --check, --follow and --promote": self.check
            + self.follow
            + self.promote
            + self.resume_expiry
            > 1,
            "pass only one of --at and --checkpoint": self.at is not None and self.checkpoint is not None,
            "--as needs --only": self.new_name is not None and not self.only,
            "a standby loads all of the last checkpoint; omit --at, --checkpoint and --only": is_standby
            and (chooses or self.only),
            "only an archive has checkpoints; pass its URL, such as file:///DIRECTORY": (chooses or is_standby)
            and not is_url(location),
        }
        return next((message for message, is_broken in rules.items() if is_broken), "")


def restore(
    directory: Location = "",
    /,
    *,
    choices: Choices = Choices(),
    options: ClusterOptions = ClusterOptions(),  # noqa: B008 - frozen
) -> int:
    """Load a backup into an empty cluster, or bring back a queue or topic.

    Parameters
    ----------
    directory
        The directory or URL that `plait backup` wrote to.
    """
    if problem := NO_NAMESPACE if options.namespace and not choices.check else choices.conflict(directory):
        return usage_error(problem)
    if choices.resume_expiry:
        return run_connected(options, partial(_resume_expiry, options, choices.only))
    try:
        source = (
            _Checkpoints(directory, read_key(choices.key_file), choices)
            if is_url(directory)
            else DirectoryBackup(Path(expand_home(directory)))
        )
    except ValueError as error:
        return usage_error(f"--at: {error}")
    except (BackupInvalid, StoreFailed) as error:
        return report_error(options, exit_codes.FAILED, error.code, error.message)
    except OSError as error:
        return report_error(options, exit_codes.FAILED, "io_error", f"cannot read the backup: {error}")
    if choices.check:
        return run_offline(options, partial(_check, options, source, choices.only))
    try:
        return run_connected(options, partial(_restore, options, source, choices))
    except KeyboardInterrupt:
        if choices.follow:
            return exit_codes.DONE
        return interrupted(options, "the restore was interrupted; run it again to resume")


class _Checkpoints:
    """Chooses the cluster in an archive, and its checkpoint."""

    def __init__(self, url: str, key: bytes, choices: Choices) -> None:
        self._time_ms = None if choices.at is None else round(parse_past_time(choices.at).timestamp() * 1_000)
        self._store, self._key = Store(check_url(url)), key
        self._choices = choices
        self._is_fixed = False
        with suppress(ValueError):
            self._is_fixed = bool(parse_iso_time(choices.at or ""))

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
        if target is not None and not self._is_fixed:
            names = [choices.new_name] if choices.new_name else choices.only
            loading = _matching(target.loading, names, target)
            begun = target.markers or [target.loading[each] for each in loading]
        numbers = [n for each in begun if (n := checkpoint_number(archive.cluster_id, each)) and n != PROMOTING]
        if numbers and await archive.has_expired(numbers[0]):
            advice = _after_expiry(loading if choices.only else ())
            raise BackupInvalid(
                f"an interrupted restore needs checkpoint {numbers[0]}, which has expired; {advice}"
            )
        number = next(iter(numbers), None) if choices.checkpoint is None else choices.checkpoint
        checkpoint = await (archive.choose(self._time_ms) if number is None else archive.checkpoint(number))
        return await ArchivedBackup.open(archive, checkpoint)


async def _check(options: Options, source: _Checkpoints | DirectoryBackup, only: Sequence[str]) -> None:
    backup = await source.open(None) if isinstance(source, _Checkpoints) else source
    await backup.verify(names := select(backup, only, None) or None)
    unmet, manifest = (
        first_unmet(await needed_limits(backup, names)),
        _narrowed(backup, names) if names else backup.manifest,
    )
    counts = Counter(dict.fromkeys(names or (), 0))
    for each in manifest.partitions if names else ():
        counts[each.name] += each.messages
    print_summary(options, "verified", manifest, needs=unmet.flag if unmet else None, only=counts)
    if counts and not options.json:
        print_table([{"name": name, "messages": count} for name, count in counts.items()], ("name", "messages"))
    if unmet and not options.json:
        print_line(f"the new cluster needs {unmet.flag} or more, because {unmet.cause}")


async def _restore(
    options: Options, source: _Checkpoints | DirectoryBackup, choices: Choices, client: Client
) -> None:
    cluster = cluster_of(client)
    target = await _target(cluster)
    by_default = isinstance(source, _Checkpoints) or bool(choices.only)
    pauses = by_default if choices.pause_expiry is None else choices.pause_expiry
    restoring = Restore(cluster, target, client.user, allow_anonymous=choices.allow_anonymous, pause_expiry=pauses)
    try:
        if isinstance(source, _Checkpoints) and choices.follow:
            await standby.follow(
                restoring, await source.archive(target), partial(print_checkpoint, options, "loaded"), warn
            )
            emit(options, {"promoted": True}, "the cluster is no longer a standby")
            return
        if isinstance(source, _Checkpoints) and choices.promote:
            manifest = (await standby.promote(restoring, await source.archive(target))).manifest
        else:
            backup = await source.open(target) if isinstance(source, _Checkpoints) else source
            manifest = await _load(restoring, backup, choices)
    except PlaitError as error:
        raise (_incomplete(error) if restoring.has_written else error) from None
    _print_outcome(options, restoring, manifest)


async def restore_for_node(cluster: Cluster, url: str, key: bytes, job: RestoreJob) -> None:
    """Do what --only, --as and --at do, and put the outcome into `job`. Raises PlaitError."""
    request, target = job.request, await _target(cluster)
    at = None if request.at_ms is None else datetime.fromtimestamp(request.at_ms / 1_000, UTC).isoformat()
    choices = Choices(at=at, only=(request.name,), new_name=request.new_name)
    restoring = Restore(cluster, target, "", allow_anonymous=False, pause_expiry=True)
    try:
        backup = await _Checkpoints(url, key, choices).open(target)
        manifest = await _load(restoring, backup, choices)
    except PlaitError as error:
        raise (_incomplete(error) if restoring.has_written else error) from None
    job.messages, job.checkpoint_ms = manifest.counts["message"], backup.checkpoint.time_ms
    job.warnings = restoring.warnings + [f"it lacks the latest messages of {each}" for each in manifest.omitted]


async def _target(cluster: Cluster) -> Target:
    if not (target := await cluster.run(DescribeTarget(with_entries=True))).is_upgraded:
        raise Unavailable(NOT_UPGRADED)
    return target


async def _load(restoring: Restore, backup: Backup, choices: Choices) -> Manifest:
    names = select(backup, choices.only, choices.new_name, restoring.existing)
    try:
        if names:
            return _narrowed(backup, await restoring.only(backup, names))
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


def _narrowed(backup: Backup, names: Collection[str]) -> Manifest:
    sections = [each for each in backup.manifest.partitions if each.name in names]
    counts = Counter(backup.topics[name]["type"] for name in names)
    counts["message"] = sum(each.messages for each in sections)
    omitted = [each for each in backup.manifest.omitted if each.name in names]
    return replace(backup.manifest, counts=counts, partitions=sections, omitted=omitted)


def _print_outcome(options: Options, done: Restore, manifest: Manifest) -> None:
    verb = "resumed and restored" if done.resumed else "restored"
    print_summary(options, verb, manifest, resumed=done.resumed, kept=done.kept, expiry_paused=done.paused)
    for each in done.warnings:
        warn(each)
    if options.json:
        return
    if done.kept:
        print_line(f"kept the cluster's own {', '.join(done.kept)}")
    if done.paused:
        print_line(f"nothing expires in {abridged(done.paused)} until you run: plait restore --resume-expiry")
    elif manifest.counts.get("message"):
        print_line("messages keep their original times, so any that are past their TTL or retention expire now")


async def _resume_expiry(options: Options, patterns: tuple[str, ...], client: Client) -> None:
    cluster = cluster_of(client)
    target = await cluster.run(DescribeTarget(with_entries=bool(patterns)))
    names = _matching(target.paused, patterns or ["*"], target)
    if patterns and not names:
        raise NotFound(f"expiry is not paused in {abridged(patterns)}; nothing was changed")
    await advance(cluster, "resumed", names)
    emit(
        options,
        {"resumed": names},
        f"resumed expiry in {abridged(names)}" if names else "no expiry is paused",
    )


def _matching(names: Collection[str], patterns: Sequence[str], target: Target) -> list[str]:
    definitions = decode_entries(target.entries)
    meanings = [each for pattern in patterns for each in spellings(pattern, definitions)]
    return [name for name in names if any(name == each or fnmatchcase(name, each) for each in meanings)]


def _incomplete(error: PlaitError) -> PlaitError:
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
