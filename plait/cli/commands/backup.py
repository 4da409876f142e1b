"""`plait backup` and `plait restore`."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import asdict

from plait import Client
from plait.cli.backup.create import create_backup
from plait.cli.backup.directory import BackupInvalid, Manifest, verify
from plait.cli.backup.restore import Restore
from plait.cli.common.options import Flag, Options
from plait.cli.common.output import print_json, print_line
from plait.cli.common.session import report_error, usage_error, with_client
from plait.config import exit_codes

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


def backup(directory: Path, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Copy a running cluster to a directory.

    Parameters
    ----------
    directory
        A new or empty directory. The backup contains password hashes and secret access keys.
    """
    if options.namespace:
        return usage_error(NO_NAMESPACE)

    async def work(client: Client) -> None:
        _report(options, "wrote", await create_backup(client._connection, directory))

    return with_client(options, work)


def restore(
    directory: Path,
    /,
    *,
    check: Flag = False,
    allow_anonymous: Flag = False,
    options: Options = Options(),  # noqa: B008 - frozen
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
    if options.namespace and not check:
        return usage_error(NO_NAMESPACE)
    try:
        manifest = verify(directory)
    except BackupInvalid as error:
        return report_error(options, exit_codes.FAILED, error.code, error.message)
    except OSError as error:
        return report_error(options, exit_codes.FAILED, "io_error", f"cannot read the backup: {error}")
    if check:
        _report(options, "verified", manifest)
        return exit_codes.DONE
    restoring = Restore(directory, manifest, allow_anonymous=allow_anonymous)

    async def work(client: Client) -> None:
        await restoring.run(client)
        kept = [f"{each['type']} {each['name']}" for each in restoring.kept]
        verb = "resumed and restored" if restoring.resumed else "restored"
        _report(options, verb, manifest, resumed=restoring.resumed, kept=kept)
        if kept and not options.json:
            print_line(f"kept the cluster's own {', '.join(kept)}")

    code = exit_codes.INTERRUPTED
    try:
        code = with_client(options, work)
    finally:
        if code != exit_codes.DONE and restoring.has_written and not options.json:
            exit_codes.print_error("the restore is incomplete; keep clients away, and run it again to resume")
    return code


def _report(options: Options, verb: str, manifest: Manifest, **fields: object) -> None:
    if options.json:
        print_json({**asdict(manifest), "partitions": len(manifest.partitions), **fields})
        return
    counts = [(manifest.counts.get(key, 0), word) for key, word in COUNTED.items()]
    listing = ", ".join(f"{count:,} {word}{'s' * (count != 1)}" for count, word in counts if count)
    print_line(f"{verb} backup {manifest.id} of {manifest.started}: {listing or 'the cluster was empty'}")
