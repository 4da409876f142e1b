"""Offline recovery of a data directory: lock it, write the new files beside the old ones, and exchange them.

    write recovery.tmp/ ─> create the marker ─> move each old file to before-recovery-N/, and the new one in

The marker is a file that says that the exchange has begun. Until it exists, the old files are untouched. While it
exists, the broker refuses to start, and another run finishes the exchange.

A recovery builds a one-node cluster from the directories of surviving nodes. It deletes none of the old files:
here, `archive` is the directory before-recovery-N/ that keeps them. With --shards, a host runs several nodes, and
all but the first have their directory under shards/.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path

import trio

from node.recovery.rebuild import Recovery, Survivor
from plait.common import exit_codes
from plait.config.data_directory import SHARDS_FOLDER
from plait.config.paths import expand_home
from plait.wire.errors import PlaitError
from plait.wire.recovery import Outcome, RecoveryFailed, Report
from replication.machine.interface import NewerVersion
from replication.runtime.real import RealDisk, real_environment
from replication.storage.damage import StorageFailed
from replication.storage.preflight import RECOVERY_MARKER
from replication.storage.store import LOCK
from server.shards.count import IDENTITY_FILES, shard_folder, stored_shards

STAGING = "recovery.tmp"
ARCHIVE = "before-recovery-{}"
EXCHANGED = (*IDENTITY_FILES, "manifest", "life", "wal", "snapshots", "segments", SHARDS_FOLDER)
"""The files and folders of a data directory that a recovery replaces."""
_DATA_ROOT = ""
"""The data directory itself, as a path for `RealDisk`, whose paths are relative to it."""
SPARE_BYTES = 64 << 20
"""Free space required in addition to the messages, for snapshots and the first WAL files."""


Progress = Callable[[int], AbstractContextManager[Callable[[int], None]]]
"""Takes the bytes to copy, and provides a function to call with each number of bytes copied."""


def recover(
    data: Path,
    merged: Sequence[Path],
    dry_run: bool,
    confirm: Callable[[Report], bool],
    progress: Progress,
    *,
    check_peers: bool,
) -> Outcome:
    """Plan a recovery, pass the plan to `confirm`, and carry it out if that agrees. Raises RecoveryFailed.

    The new cluster is written to `data`. `merged` are the data directories of the other surviving hosts.
    """

    hosts = [Path(expand_home(str(folder))) for folder in (data, *merged)]
    data = hosts[0]
    for number, folder in enumerate(hosts):
        if folder.resolve() in (earlier.resolve() for earlier in hosts[:number]):
            raise RecoveryFailed(f"{folder} was given twice; --merge takes the directories of other survivors")
        # A shard's directory is HOST/shards/N, where HOST is a data directory and so has a WAL.
        is_shard = folder.resolve().parent.name == SHARDS_FOLDER and (folder.resolve().parents[1] / "wal").exists()
        if is_shard:
            raise RecoveryFailed(f"{folder} belongs to one shard; pass the host's directory, which includes it")
    try:
        with ExitStack() as locks:
            shards = _shard_folders(hosts)
            disk = _lock(data, locks)
            for folder in (*hosts[1:], *shards):
                _lock(folder, locks)
            archive = _interrupted_archive(data)
            if archive is not None:
                if dry_run:
                    raise RecoveryFailed(f"a recovery of {data} was interrupted; finish it without --dry-run")
                _exchange(disk, archive)
                return Outcome(archive=data / archive)
            return trio.run(_recover, disk, hosts, shards, dry_run, confirm, progress, check_peers)
    except (OSError, PlaitError, StorageFailed, NewerVersion, BaseExceptionGroup) as error:
        cause = next(exit_codes.leaf_exceptions(error))  # trio wraps an error in a group, so unwrap it
        if isinstance(cause, OSError | PlaitError | StorageFailed | NewerVersion):
            raise RecoveryFailed(f"cannot recover {data}: {cause}") from None
        raise cause from None


def _shard_folders(hosts: Sequence[Path]) -> list[Path]:
    """Return the directories of the hosts' further shards that hold data."""
    folders = []
    for host in hosts:
        folders += [Path(shard_folder(str(host), number)) for number in stored_shards(str(host))]
    return [folder for folder in folders if (folder / "wal").exists()]


def _lock(folder: Path, locks: ExitStack) -> RealDisk:

    present = [folder / name for name in (*EXCHANGED, STAGING) if (folder / name).exists()]
    if not present:
        raise RecoveryFailed(f"{folder} is not a Plait data directory; pass the --data of `plait serve`")
    disk = RealDisk(str(folder))
    try:
        disk.lock(LOCK)
    except BlockingIOError:
        raise RecoveryFailed(f"{folder} is in use; stop its broker first") from None
    locks.callback(disk.unlock, LOCK)
    return disk


async def _recover(
    disk: RealDisk,
    hosts: Sequence[Path],
    shards: Sequence[Path],
    dry_run: bool,
    confirm: Callable[[Report], bool],
    progress: Progress,
    check_peers: bool,
) -> Outcome:

    data = hosts[0]
    async with trio.open_nursery() as nursery:
        environments = [real_environment(str(folder), nursery) for folder in (*hosts, *shards)]
        survivors = [Survivor.read(environment) for environment in environments]
        recovery = Recovery(survivors[: len(hosts)], survivors[len(hosts) :])
        report = await recovery.plan(environments[0])
        outcome = Outcome(report, needed=bool(report.removed_nodes or report.damage or report.warnings))
        is_confirmed = False
        if outcome.needed:
            if check_peers:
                report.running_nodes = await recovery.running_nodes(environments[0])
            if not dry_run:
                _check_stopped(report.running_nodes)
                _check_writable(disk, report.size_bytes + SPARE_BYTES)
            is_confirmed = confirm(report)  # also in a dry run, so that the caller sees the plan
        if is_confirmed and not dry_run:
            shutil.rmtree(data / STAGING, ignore_errors=True)
            try:
                with progress(report.size_bytes) as on_copied:
                    await recovery.write(real_environment(str(data / STAGING), nursery), on_copied)
                if (data / SHARDS_FOLDER).exists():
                    # The new node has the shards' data. An empty replacement makes `_exchange` move them away.
                    (data / STAGING / SHARDS_FOLDER).mkdir()
            except BaseException:
                shutil.rmtree(data / STAGING, ignore_errors=True)
                raise
            archive = _commit(disk)
            _exchange(disk, archive)
            outcome = Outcome(report, archive=data / archive)
        for survivor in survivors:
            await survivor.store.close()
        nursery.cancel_scope.cancel()
    return outcome


def _check_stopped(running_nodes: Sequence[str]) -> None:
    if running_nodes:
        raise RecoveryFailed(
            f"{'; '.join(running_nodes)}. Nothing was changed, because running members may hold newer writes. "
            "If a majority can run, start or replace this node instead. Otherwise stop them, and add their "
            "directories with --merge. If they are not members of this cluster, pass --skip-peer-check"
        )


def _check_writable(disk: RealDisk, needed_bytes: int) -> None:
    """Raise RecoveryFailed if the new files would not fit, or if root would own them in place of the broker."""
    root = Path(disk.root)
    existing = [root / name for name in EXCHANGED if (root / name).exists()]
    sample = existing[-1] if existing else root  # any of the broker's own files tells which user it runs as
    owner = sample.stat().st_uid
    if os.geteuid() == 0 and owner != 0:
        raise RecoveryFailed(f"the broker could not open files that root creates; run this as user {owner}")
    # An earlier attempt's staging files are deleted first, so they count as free space.
    staging_bytes = sum(file.stat().st_size for file in (root / STAGING).rglob("*"))
    free_bytes = disk.free_bytes() + staging_bytes
    if free_bytes < needed_bytes:
        raise RecoveryFailed(
            f"the recovery needs {needed_bytes:,} free bytes in {root}, but there are {free_bytes:,}; "
            "free some space, or copy the directory to a larger disk"
        )


def _commit(disk: RealDisk) -> str:
    """Create the marker, which names a new directory for the old files. Return that name."""

    number = 1
    while Path(disk.root, ARCHIVE.format(number)).exists():
        number += 1
    archive = ARCHIVE.format(number)
    marker = f"{STAGING}/{RECOVERY_MARKER}"
    file = disk.create(marker)
    try:
        file.pwrite([archive.encode()], 0)
        file.sync()
    finally:
        file.close()
    disk.sync_folder(STAGING)
    disk.sync_folder(_DATA_ROOT)
    disk.rename(marker, RECOVERY_MARKER)
    return archive


def _interrupted_archive(data: Path) -> str | None:
    """Return the directory for the old files if an exchange has begun."""

    marker = data / RECOVERY_MARKER
    return marker.read_text() if marker.exists() else None


def _exchange(disk: RealDisk, archive: str) -> None:
    """Replace the old files with the new ones. This can be repeated after a crash at any point."""

    root = Path(disk.root)
    disk.make_folder(archive)
    disk.sync_folder(_DATA_ROOT)
    for name in EXCHANGED:
        if not (root / STAGING / name).exists():  # it has no replacement, or was exchanged before a crash
            continue
        if (root / name).exists():
            disk.rename(name, f"{archive}/{name}")
            disk.sync_folder(archive)
            disk.sync_folder(_DATA_ROOT)
        disk.rename(f"{STAGING}/{name}", name)
        disk.sync_folder(_DATA_ROOT)
        disk.sync_folder(STAGING)
    shutil.rmtree(root / STAGING, ignore_errors=True)
    disk.unlink(RECOVERY_MARKER)
    disk.sync_folder(_DATA_ROOT)
