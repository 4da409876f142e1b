"""`plait backup`: write one full copy to a directory, or add checkpoints to an archive."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from random import Random
from typing import Annotated, Any

from cyclopts import Parameter
from msgspec import to_builtins

from plait import Client
from plait.cli.common.backups import (
    NO_NAMESPACE,
    KeyFile,
    Location,
    checkpoint_row,
    cluster_of,
    interrupted,
    print_checkpoint,
    print_summary,
    run_connected,
    run_offline,
    warn,
)
from plait.cli.common.options import ClusterOptions, Flag, Options, duration_ms
from plait.cli.common.output import emit, print_json, print_table
from plait.cli.common.session import usage_error
from plait.common import exit_codes
from plait.common.plural import plural
from plait.config.paths import expand_home
from plait.tools.backup.archive.archiver import Archiver
from plait.tools.backup.archive.errors import BackupInvalid, Damaged, StoreFailed, abridged
from plait.tools.backup.archive.location import check_url, is_url, read_key
from plait.tools.backup.archive.reader import Archive, archives_in
from plait.tools.backup.archive.relocation import check_destination, copy_archive
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.tools.backup.archive.store import Store
from plait.tools.backup.archive.tasks import for_each
from plait.tools.backup.directory.create import create_backup
from plait.wire.backup.operations import ReportArchive
from plait.wire.errors import NotFound

INTERVAL_MS = 60_000
INTERVAL_MS_MIN = 100
NO_INTERVAL = 0
"""The interval without --follow, which asks for a single checkpoint."""
KEEP_MS = 7 * 86_400_000
NOT_GIVEN = -1
"""The default of --keep. It cannot be None, which means that the user passed "none"."""
DURATION_MS_MAX = 1 << 42
READS_IN_FLIGHT = 32
COLUMNS = ("checkpoint", "time", "messages", "stored_bytes", "uploaded_bytes")
Duration = Annotated[int | None, Parameter(converter=duration_ms, metavar="DURATION", show_default=False)]


def backup(
    directory: Location,
    /,
    *,
    follow: Flag = False,
    interval: Duration = None,
    keep: Duration = NOT_GIVEN,
    key_file: KeyFile = None,
    list_: Annotated[Flag, Parameter(name="--list")] = False,
    forget: Flag = False,
    copy_to: Annotated[str | None, Parameter(metavar="URL")] = None,
    take_over: Flag = False,
    skip_unavailable: Flag = False,
    options: ClusterOptions = ClusterOptions(),  # noqa: B008 - frozen
) -> int:
    """Copy a running cluster to a directory or an archive.

    Parameters
    ----------
    directory
        A new or empty directory, or an archive's file://, s3://, gs:// or az:// URL. The backup contains password
        hashes and secret access keys.
    follow
        Add a checkpoint to the archive at each interval, until interrupted.
    interval
        Time between checkpoints. Default: 1m.
    keep
        Age at which checkpoints are deleted, or none. Default: 7d with --follow, and otherwise none.
    key_file
        Encrypt the archive with the key in this file.
    list_
        Only list the archive's checkpoints. Needs no cluster.
    forget
        Only remove the archive from the cluster's status and alerts.
    copy_to
        Only copy the archive to this URL, or add what an earlier copy lacks. Needs no cluster.
    take_over
        Add a checkpoint although the archive does not end with this cluster's last one. That locks out any other
        cluster with the same id, so never run it on a copy.
    skip_unavailable
        Leave out the messages of partitions whose nodes are down, instead of failing.
    """
    mode_count = [follow, list_, forget, take_over, copy_to is not None].count(True)
    if options.namespace and not (list_ or copy_to):  # --list and --copy-to need no cluster
        return usage_error(NO_NAMESPACE)
    if mode_count > 1:
        return usage_error("pass only one of --follow, --list, --forget, --copy-to and --take-over")
    if interval is not None and not follow:
        return usage_error("--interval needs --follow")
    if not is_url(directory):
        path = Path(expand_home(directory))
        if mode_count > 0 or key_file or keep != NOT_GIVEN:  # these flags need an archive
            return usage_error(f"only an archive has checkpoints and a key; pass a URL: {path.resolve().as_uri()}")
        return _write_directory(options, path, skip_unavailable)
    try:
        interval_ms, keep_ms = _periods(follow, interval, keep)
        url = check_url(directory)
        key = read_key(key_file)
        settings = ArchiveSettings(url, key, interval_ms, keep_ms, skip_unavailable, takes_over=take_over)
        destination = None if copy_to is None else check_url(copy_to)
    except BackupInvalid as error:
        return usage_error(error.message)
    try:
        if list_:
            return run_offline(options, partial(_list, options, settings))
        if destination is not None:
            return run_offline(options, partial(_copy_archives, options, settings, destination))
        return run_connected(options, partial(_forget if forget else _write_checkpoints, options, settings))
    except KeyboardInterrupt:
        return exit_codes.DONE if follow else interrupted(options, "the command was interrupted")


def _periods(follow: bool, interval_ms: int | None, keep_ms: int | None) -> tuple[int, int | None]:
    """Apply the defaults of --interval and --keep. Raises BackupInvalid."""
    if keep_ms == 0:
        raise BackupInvalid("--keep must be more than 0")
    if keep_ms == NOT_GIVEN:
        keep_ms = KEEP_MS if follow else None
    if interval_ms is None:
        interval_ms = INTERVAL_MS if follow else NO_INTERVAL
    elif not INTERVAL_MS_MIN <= interval_ms <= DURATION_MS_MAX:
        raise BackupInvalid(f"--interval must be from {INTERVAL_MS_MIN}ms to 100 years")
    return interval_ms, keep_ms


def _write_directory(options: Options, directory: Path, skip_unavailable: bool) -> int:
    """Write one full backup to a directory, and return the exit code."""
    manifest = None

    async def work(client: Client) -> None:
        nonlocal manifest
        try:
            manifest = await create_backup(cluster_of(client), directory, skip_unavailable=skip_unavailable)
        except OSError as error:
            raise StoreFailed(
                f"cannot write to {directory}: {error.strerror or error}; no backup was kept: "
                "choose a writable directory with enough space"
            ) from error
        print_summary(options, "wrote", manifest)

    try:
        return run_connected(options, work)
    except KeyboardInterrupt:
        if manifest is not None:  # the signal came while the finished backup was being synced
            return exit_codes.DONE
        return interrupted(options, "the backup was interrupted, and no files were kept")


async def _write_checkpoints(options: Options, settings: ArchiveSettings, client: Client) -> None:
    archiver = Archiver(cluster_of(client), Store(settings.url), settings, Random())
    archiver.on_checkpoint = partial(print_checkpoint, options, "wrote")
    archiver.on_problem = warn
    if settings.interval_ms != NO_INTERVAL:
        await archiver.follow()
    else:
        await archiver.write_single()


async def _copy_archives(options: Options, settings: ArchiveSettings, url: str) -> None:
    """Copy the archive of every cluster under the URL.

    A restored topic may still read its old records from the archive of the cluster that it came from.
    """
    sources = await archives_in(Store(settings.url), settings.key)
    # Each archive is in a folder named after its cluster. The user's URL may already end with that folder.
    store = Store(url.removesuffix(f"/{sources[0].cluster_id}"))
    pairs = [(source, Archive(store, source.cluster_id, settings.key)) for source in sources]
    for source, destination in pairs:
        await check_destination(source, destination)
    for source, destination in pairs:
        copied = await copy_archive(source, destination)
        summary = (
            f"copied {plural(copied.objects, 'object')}: {destination.url} "
            f"has all that the original needs for checkpoint {copied.checkpoint}"
        )
        emit(options, to_builtins(copied), summary)


async def _forget(options: Options, settings: ArchiveSettings, client: Client) -> None:
    status = await client.cluster_status()
    if settings.url not in [archive["url"] for archive in status.get("archives", ())]:
        raise NotFound(f"`plait cluster status` shows no archive {settings.url}; nothing was changed")
    await cluster_of(client).run(ReportArchive(settings.url, "forgotten"))
    emit(options, {"forgotten": settings.url}, f"the status no longer shows {settings.url}; nothing was deleted")


async def _list(options: Options, settings: ArchiveSettings) -> None:
    damage: list[str] = []
    archives = await archives_in(Store(settings.url), settings.key)
    rows_by_url = {archive.url: await _rows(archive, damage) for archive in archives}
    if options.json:
        print_json([row for rows in rows_by_url.values() for row in rows])
    else:
        for url, rows in rows_by_url.items():
            print_table(rows, COLUMNS, url)
    if damage:
        raise Damaged(abridged(damage))


async def _rows(archive: Archive, damage: list[str]) -> list[dict[str, Any]]:
    """Return a row for each readable checkpoint, and add the errors of the others to `damage`."""
    rows = {}
    errors = {}

    async def read(number: int) -> None:
        try:
            rows[number] = checkpoint_row(await archive.checkpoint(number))
        except Damaged as error:
            errors[number] = error.finding

    numbers = await archive.numbers()
    # Checkpoints are numbered consecutively. If the listing is 1, 2, 5, also try 3, so that the gap is reported.
    successors = [number + 1 for number in numbers[:-1]]
    await for_each({*numbers, *successors}, read, READS_IN_FLIGHT)
    # A checkpoint that has expired since the listing is missing, but not damaged.
    oldest_kept = await archive.first_number() if errors else 0
    damage += [errors[number] for number in sorted(errors) if number >= oldest_kept]
    return [rows[number] for number in sorted(rows)]
