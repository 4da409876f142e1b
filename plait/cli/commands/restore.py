"""`plait restore`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated

from cyclopts import Parameter

from plait import Client
from plait.archive.errors import BackupInvalid, StoreFailed, abridged
from plait.archive.location import is_url, read_key
from plait.backup_directory.files import Manifest
from plait.backup_protocol.operations import DescribeTarget
from plait.cli.backup.command import (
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
from plait.cli.common.options import ClusterOptions, Flag, Options, parse_iso_time, parse_past_time
from plait.cli.common.output import emit, print_line, print_table
from plait.cli.common.session import report_error, usage_error
from plait.config import exit_codes
from plait.config.paths import expand_home
from plait.restore import standby
from plait.restore.loader import advance
from plait.restore.record_limit import first_unmet, needed_limits
from plait.restore.restore import Restore, select
from plait.restore.run import Checkpoints, Selection, describe_target, incomplete, load, matching, narrowed
from plait.restore.sources import DirectoryBackup
from plait.wire.errors import NotFound, PlaitError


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

    def selection(self) -> Selection:
        time_ms = None if self.at is None else round(parse_past_time(self.at).timestamp() * 1_000)
        is_fixed = False
        with suppress(ValueError):
            is_fixed = bool(parse_iso_time(self.at or ""))
        return Selection(time_ms, is_fixed, self.checkpoint, self.only, self.new_name)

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
            Checkpoints(directory, read_key(choices.key_file), choices.selection())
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


async def _check(options: Options, source: Checkpoints | DirectoryBackup, only: Sequence[str]) -> None:
    backup = await source.open(None) if isinstance(source, Checkpoints) else source
    await backup.verify(names := select(backup, only, None) or None)
    unmet, manifest = (
        first_unmet(await needed_limits(backup, names)),
        narrowed(backup, names) if names else backup.manifest,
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
    options: Options, source: Checkpoints | DirectoryBackup, choices: Choices, client: Client
) -> None:
    cluster = cluster_of(client)
    target = await describe_target(cluster)
    by_default = isinstance(source, Checkpoints) or bool(choices.only)
    pauses = by_default if choices.pause_expiry is None else choices.pause_expiry
    restoring = Restore(cluster, target, client.user, allow_anonymous=choices.allow_anonymous, pause_expiry=pauses)
    try:
        if isinstance(source, Checkpoints) and choices.follow:
            await standby.follow(
                restoring, await source.archive(target), partial(print_checkpoint, options, "loaded"), warn
            )
            emit(options, {"promoted": True}, "the cluster is no longer a standby")
            return
        if isinstance(source, Checkpoints) and choices.promote:
            manifest = (await standby.promote(restoring, await source.archive(target))).manifest
        else:
            backup = await source.open(target) if isinstance(source, Checkpoints) else source
            manifest = await load(restoring, backup, choices.selection())
    except PlaitError as error:
        raise (incomplete(error) if restoring.has_written else error) from None
    _print_outcome(options, restoring, manifest)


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
    names = matching(target.paused, patterns or ["*"], target)
    if patterns and not names:
        raise NotFound(f"expiry is not paused in {abridged(patterns)}; nothing was changed")
    await advance(cluster, "resumed", names)
    emit(
        options,
        {"resumed": names},
        f"resumed expiry in {abridged(names)}" if names else "no expiry is paused",
    )
