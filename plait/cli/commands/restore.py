"""`plait restore`: load a backup directory, or a checkpoint of an archive (an incremental backup at a URL)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Annotated

from cyclopts import Parameter

from plait import Client
from plait.cli.common.backups import (
    NO_NAMESPACE,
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
from plait.cli.common.options import ClusterOptions, Flag, Options, parse_age_ms
from plait.cli.common.output import emit, print_line, print_table
from plait.cli.common.session import report_error, usage_error
from plait.common import exit_codes
from plait.config.paths import expand_home
from plait.tools.backup.archive.errors import BackupInvalid, StoreFailed, abridged
from plait.tools.backup.archive.location import check_url, is_url, read_key
from plait.tools.backup.archive.reader import archives_in, only_one
from plait.tools.backup.archive.store import Store
from plait.tools.backup.directory.files import Manifest, decode_entries
from plait.tools.backup.restore import standby
from plait.tools.backup.restore.choice import When, choose_archive, choose_checkpoint
from plait.tools.backup.restore.loader import advance
from plait.tools.backup.restore.names import matching, select
from plait.tools.backup.restore.record_limit import first_unmet, needed_limits
from plait.tools.backup.restore.restore import Restore
from plait.tools.backup.restore.run import (
    Selection,
    describe_target,
    explaining_failure,
    local_time_ms,
    narrowed,
    restore_backup,
    restore_checkpoint,
)
from plait.tools.backup.restore.sources import ArchivedBackup, Backup, DirectoryBackup
from plait.wire.backup.operations import DescribeTarget
from plait.wire.backup.restores import TIME_MS_MAX
from plait.wire.errors import NotFound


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
    into: Annotated[str | None, Parameter(metavar="QUEUE")] = None
    """Add its messages to this live queue, to undo a purge."""
    follow: Flag = False
    """Make the cluster a standby, and load each new checkpoint until it is promoted."""
    promote: Flag = False
    """Load the last complete checkpoint into a standby, and open it for clients."""
    pause_expiry: bool | None = None
    """Keep messages that are past their TTL or retention. This is the default."""
    resume_expiry: Flag = False
    """Only resume the expiry that restores have paused: all, or that of --only. Takes no backup."""
    key_file: KeyFile = None
    """The key of an encrypted archive."""
    allow_anonymous: Flag = False
    """Restore the backup of a cluster that required logins into one that does not."""

    def conflict(self, location: str) -> str:
        """Return why the flags cannot be combined, or ""."""
        selects_checkpoint = self.at is not None or self.checkpoint is not None
        is_standby = self.follow or self.promote
        modes = [self.check, self.follow, self.promote, self.resume_expiry]
        needs_location = not self.resume_expiry
        has_location = bool(location)
        if has_location != needs_location:
            return "pass a backup's directory or an archive's URL, or only --resume-expiry"
        if modes.count(True) > 1:
            return "pass only one of --check, --follow and --promote"
        if self.at is not None and self.checkpoint is not None:
            return "pass only one of --at and --checkpoint"
        if self.new_name is not None and not self.only:
            return "--as needs --only"
        if self.into is not None and (not self.into or len(self.only) != 1):
            return "--into needs a queue's name, and one --only"
        if self.into is not None and (self.new_name is not None or self.pause_expiry or any(modes)):
            return "--into adds messages to a live queue; combine it only with --only, and --at or --checkpoint"
        if is_standby and (self.only or self.at is not None):
            return "a standby loads whole checkpoints; omit --at and --only, or name one with --checkpoint"
        if (selects_checkpoint or is_standby) and not is_url(location):
            return "only an archive has checkpoints; pass its URL, such as file:///DIRECTORY"
        return ""

    def when(self) -> When:
        """Return which checkpoint --at or --checkpoint asks for. Raises ValueError for an invalid --at."""
        if self.at is None:
            return When(number=self.checkpoint)
        try:
            moment = datetime.fromisoformat(self.at)
        except ValueError:
            return When(age_ms=min(parse_age_ms(self.at), TIME_MS_MAX))
        if moment.tzinfo is not None:
            return When(time_ms=_to_ms(moment))
        # A time without a zone is taken as UTC. `local_time_ms` is the same text read as local time, so that the
        # restore can refuse if the operator may have meant that.
        return When(time_ms=_to_ms(moment.replace(tzinfo=UTC)), local_time_ms=_to_ms(moment))


def _to_ms(moment: datetime) -> int:
    return min(max(0, round(moment.timestamp() * 1_000)), TIME_MS_MAX)


@dataclass(frozen=True)
class _Archived:
    """An archive's store, and the checkpoint that the operator asks for."""

    store: Store
    key: bytes
    when: When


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
    if options.namespace and not choices.check:
        return usage_error(NO_NAMESPACE)
    problem = choices.conflict(directory)
    if problem:
        return usage_error(problem)
    if choices.resume_expiry:
        return run_connected(options, partial(_resume_expiry, options, choices.only))
    try:
        source = _open_source(directory, choices)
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
        if choices.follow:  # Ctrl-C is a normal way to stop following
            return exit_codes.DONE
        return interrupted(options, "the restore was interrupted; run it again to resume")


def _open_source(location: str, choices: Choices) -> _Archived | DirectoryBackup:
    if not is_url(location):
        return DirectoryBackup(Path(expand_home(location)))
    when = choices.when()
    return _Archived(Store(check_url(location)), read_key(choices.key_file), when)


async def _check(options: Options, source: _Archived | DirectoryBackup, only: Sequence[str]) -> None:
    warnings: list[str] = []
    if isinstance(source, _Archived):
        archive = only_one(await archives_in(source.store, source.key))
        checkpoint = await choose_checkpoint(archive, source.when, local_time_ms(), warnings)
        backup: Backup = await ArchivedBackup.open(archive, checkpoint)
    else:
        backup = source
    # Without --only, nothing is selected, and `names` is None: the whole backup is checked.
    names = select(backup, only, new_name=None) or None
    await backup.verify(names)
    # The backup may need a higher record size limit than a new cluster has by default.
    unmet_limit = first_unmet(await needed_limits(backup, names))

    manifest = backup.manifest
    counts = {}
    if names:
        manifest = narrowed(backup, names)
        counts = dict.fromkeys(names, 0)
        for section in manifest.partitions:
            counts[section.name] += section.messages
    print_summary(
        options,
        "verified",
        manifest,
        needs=unmet_limit.flag if unmet_limit else None,
        only=counts,
        warnings=warnings,
    )
    for warning in warnings:
        warn(warning)
    if counts and not options.json:
        print_table([{"name": name, "messages": count} for name, count in counts.items()], ("name", "messages"))
    if unmet_limit and not options.json:
        print_line(f"the new cluster needs {unmet_limit.flag} or more, because {unmet_limit.cause}")


async def _restore(
    options: Options, source: _Archived | DirectoryBackup, choices: Choices, client: Client
) -> None:
    cluster = cluster_of(client)
    target = await describe_target(cluster)
    pause_expiry = choices.pause_expiry is not False
    run = Restore(cluster, target, client.user, allow_anonymous=choices.allow_anonymous, pause_expiry=pause_expiry)
    selection = Selection(choices.only, choices.new_name, choices.into)
    with explaining_failure(run):
        if isinstance(source, DirectoryBackup):
            _print_outcome(options, run, await restore_backup(run, source, selection))
            return
        archives = await archives_in(source.store, source.key)
        archive = await choose_archive(archives, target, prefers_own=bool(choices.only))
        if choices.follow:
            follower = standby.Follower(run, archive, choices.checkpoint)
            follower.on_loaded = partial(print_checkpoint, options, "loaded")
            follower.on_problem = warn
            await follower.run()
            emit(options, {"promoted": True}, "the cluster is no longer a standby")
        elif choices.promote:
            backup = await standby.promote(run, archive, choices.checkpoint)
            _print_outcome(options, run, backup.manifest)
        else:
            _, manifest = await restore_checkpoint(run, archive, selection, source.when)
            _print_outcome(options, run, manifest)


def _print_outcome(options: Options, run: Restore, manifest: Manifest) -> None:
    verb = "resumed and restored" if run.resumed else "restored"
    print_summary(
        options,
        verb,
        manifest,
        resumed=run.resumed,
        kept=run.kept,
        expiry_paused=run.paused,
        warnings=run.warnings,
    )
    for warning in run.warnings:
        warn(warning)
    if options.json:
        return
    if run.kept:  # the users and settings that the cluster already had, with other values than the backup's
        print_line(f"kept the cluster's own {', '.join(run.kept)}")
    if run.paused:
        print_line(f"nothing expires in {abridged(run.paused)} until you run: plait restore --resume-expiry")
    elif manifest.counts.get("message") and not run.pauses_expiry:
        print_line("messages keep their original times, so any that are past their TTL or retention expire now")


async def _resume_expiry(options: Options, patterns: tuple[str, ...], client: Client) -> None:
    cluster = cluster_of(client)
    target = await cluster.run(DescribeTarget(with_entries=bool(patterns)))
    names = matching(target.paused, patterns or ["*"], decode_entries(target.entries))
    if patterns and not names:
        raise NotFound(f"expiry is not paused in {abridged(patterns)}; nothing was changed")
    await advance(cluster, step="resumed", names=names)
    emit(
        options,
        {"resumed": names},
        f"resumed expiry in {abridged(names)}" if names else "no expiry is paused",
    )
