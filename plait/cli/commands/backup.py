"""`plait backup` and `plait restore`."""

from __future__ import annotations

import signal
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from plait import Client
from plait.cli.backup.create import create_backup
from plait.cli.backup.directory import BackupInvalid, Manifest, abridged, verify
from plait.cli.backup.record_limit import first_unmet, needed_limits
from plait.cli.backup.restore import Restore
from plait.cli.common.options import ClusterOptions, Flag, Options
from plait.cli.common.output import print_json, print_line
from plait.cli.common.session import report_error, usage_error, with_client
from plait.config import exit_codes
from plait.config.paths import expand_home
from plait.wire.errors import NotFound, OutcomeUnknown, PlaitError, TimedOut, Unavailable
from plait.wire.plural import plural

COUNTED = {
    "message": "message",
    "queue": "queue",
    "topic": "topic",
    "subscription": "shared subscription",
    "offsets": "committed offset",
    "exchange": "exchange",
    "binding": "binding",
    "string": "string",
    "namespace": "namespace",
    "user": "user",
}
"""The words for the counts that a summary shows."""
NO_NAMESPACE = "a backup covers all namespaces; omit --namespace and unset PLAIT_NAMESPACE"


class WriteFailed(PlaitError):
    code = "io_error"


def backup(
    directory: Path,
    /,
    *,
    skip_unavailable: Flag = False,
    options: ClusterOptions = ClusterOptions(),  # noqa: B008 - frozen
) -> int:
    """Copy a running cluster to a directory.

    Parameters
    ----------
    directory
        A new or empty directory. The backup contains password hashes and secret access keys.
    skip_unavailable
        Leave out the messages of partitions whose nodes are down, instead of failing.
    """
    directory = Path(expand_home(str(directory)))
    if options.namespace:
        return usage_error(NO_NAMESPACE)
    manifest = None

    async def work(client: Client) -> None:
        nonlocal manifest
        try:
            manifest = await create_backup(client._connection, directory, skip_unavailable=skip_unavailable)
        except OSError as error:
            raise WriteFailed(
                f"cannot write to {directory}: {error.strerror or error}; no backup was kept: "
                "choose a writable directory with enough space"
            ) from error
        _report(options, "wrote", manifest)

    try:
        return _run(options, work)
    except KeyboardInterrupt:
        if manifest is not None:  # the signal came while the finished backup was being synced
            return exit_codes.DONE
        return _interrupted(options, "the backup was interrupted, and no files were kept")


def restore(
    directory: Path,
    /,
    *,
    check: Flag = False,
    allow_anonymous: Flag = False,
    options: ClusterOptions = ClusterOptions(),  # noqa: B008 - frozen
) -> int:
    """Load a backup into an empty cluster.

    Parameters
    ----------
    directory
        A directory that `plait backup` wrote.
    check
        Only verify the backup. Needs no cluster.
    allow_anonymous
        Restore the backup of a cluster that required logins into one that does not.
    """
    directory = Path(expand_home(str(directory)))
    if options.namespace and not check:
        return usage_error(NO_NAMESPACE)
    try:
        manifest = verify(directory)
        needed = needed_limits(directory, manifest)
    except BackupInvalid as error:
        return report_error(options, exit_codes.FAILED, error.code, error.message)
    except OSError as error:
        return report_error(options, exit_codes.FAILED, "io_error", f"cannot read the backup: {error}")
    if check:
        unmet = first_unmet(needed)
        _report(options, "verified", manifest, needs=unmet.flag if unmet else None)
        if unmet and not options.json:
            print_line(f"the new cluster needs {unmet.flag} or more, because {unmet.cause}")
        return exit_codes.DONE
    restoring = Restore(directory, manifest, needed, allow_anonymous=allow_anonymous)

    async def work(client: Client) -> None:
        try:
            await restoring.run(client)
        except* PlaitError as group:
            error = next(each for each in exit_codes.leaf_exceptions(group) if isinstance(each, PlaitError))
            raise (_incomplete(error) if restoring.has_written else error) from None
        kept = [f"{each['type']} {each['name']}" for each in restoring.kept]
        verb = "resumed and restored" if restoring.resumed else "restored"
        _report(options, verb, manifest, resumed=restoring.resumed, kept=kept)
        if kept and not options.json:
            print_line(f"kept the cluster's own {', '.join(kept)}")
        if manifest.counts.get("message") and not options.json:
            print_line(
                "messages keep their original times, so any that are past their TTL or retention expire now"
            )

    try:
        return _run(options, work)
    except KeyboardInterrupt:
        return _interrupted(options, "the restore was interrupted; run it again to resume")


def _run(options: Options, work: Callable[[Client], Awaitable[None]]) -> int:
    """Like `with_client`, but SIGTERM and SIGHUP also interrupt `work`, unless they are ignored, as by nohup."""

    async def explained(client: Client) -> None:
        try:
            await work(client)
        except TimedOut as error:  # its advice is for SDK users
            raise Unavailable(
                "the cluster did not answer; bring back the nodes that `plait cluster status` shows as down"
            ) from error

    others = [getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name)]
    return with_client(
        options, explained, [signal.SIGINT, *(each for each in others if signal.getsignal(each) != signal.SIG_IGN)]
    )


def _interrupted(options: Options, message: str) -> int:
    with suppress(OSError):  # after SIGHUP, the terminal is gone
        report_error(options, exit_codes.INTERRUPTED, "interrupted", message)
    return exit_codes.INTERRUPTED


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
    if error.retriable:
        message = f"{message.rstrip('.')}; once that is resolved, run it again to resume"
    error.message = message  # type: ignore[misc]  # unlike the other fields, it is a plain attribute
    return error


def _report(options: Options, verb: str, manifest: Manifest, **fields: object) -> None:
    if options.json:
        print_json({**msgspec.to_builtins(manifest), "partitions": len(manifest.partitions), **fields})
        return
    counts = [(manifest.counts.get(key, 0), word) for key, word in COUNTED.items()]
    listing = ", ".join(plural(count, word) for count, word in counts if count)
    print_line(f"{verb} backup {manifest.id} of {manifest.started}: {listing or 'the cluster was empty'}")
    if manifest.omitted:
        print_line(f"the backup lacks the messages of {abridged(manifest.omitted)}")
