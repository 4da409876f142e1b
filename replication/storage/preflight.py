"""Read-only checks of a data directory before recovery: its storage format, and that no file is missing."""

from __future__ import annotations

from contextlib import closing, suppress

from replication.runtime.environment import Disk
from replication.storage import segments, snapshots, wal
from replication.storage.damage import DirectoryIncomplete, StorageFailed, newer_format
from replication.storage.file_frame import HEADER_BYTES, KEPT_WAL_VERSION
from replication.storage.incarnation import read_incarnation
from replication.storage.manifest import Manifest, read_manifest
from replication.storage.recovery import DAMAGED_SUFFIX, RELINK_SUFFIX, file_numbers
from replication.storage.wal_format import FILE_HEADER_POSITIONS, FILE_MAGIC, FORMAT_VERSION

RECOVERY_MARKER = "recovering"
"""A file that exists while `plait recover` exchanges the directory's old and new files."""


def check_directory(disk: Disk) -> Manifest | None:
    """Return the manifest, or None if there is no current one (blocking).

    Raises StorageFailed for a newer format, a missing snapshot file, or a missing or truncated newest WAL file.
    """
    if RECOVERY_MARKER in disk.list(""):
        raise StorageFailed("`plait recover` was interrupted in this data directory; run it again to finish")
    _check_format(disk, wal.FOLDER, ".wal", FILE_MAGIC)
    _check_format(disk, snapshots.FOLDER, ".snap", snapshots.MAGIC)
    _check_format(disk, segments.FOLDER, ".seg", segments.MAGIC, KEPT_WAL_VERSION)
    manifest = read_manifest(disk)
    newest = max(file_numbers(disk, wal.FOLDER, ".wal"), default=0)
    present = {
        n
        for end in ("", RELINK_SUFFIX, DAMAGED_SUFFIX)
        for n in file_numbers(disk, snapshots.FOLDER, ".snap" + end)
    }
    expected = manifest.wal_number if manifest else 0
    # an operator accepts a loss by deleting both `life` and the manifest
    if incarnation := read_incarnation(disk):
        # Every start begins a WAL file, and snapshot file N is written after WAL file N + 1 is begun.
        expected = max(expected, incarnation, max(present, default=0) + 1)
    if newest < expected:
        raise DirectoryIncomplete(wal.file_name(expected), "is missing")
    if manifest is None or manifest.wal_number < newest:
        return None  # a crash interrupted the rotation, or a version that keeps no manifest has run since
    for number in manifest.snapshots:
        if number not in present:
            raise DirectoryIncomplete(snapshots.file_name(number), "is missing")
    with closing(disk.open(wal.file_name(newest))) as file:
        if file.size() < manifest.wal_size_bytes:
            problem = f"is truncated to {file.size()} of {manifest.wal_size_bytes} bytes"
            raise DirectoryIncomplete(wal.file_name(newest), problem)
    return manifest


def _check_format(disk: Disk, folder: str, suffix: str, magic: bytes, newest: int = FORMAT_VERSION) -> None:
    for name in disk.list(folder):
        if name.endswith(suffix) and (version := _version(disk, f"{folder}/{name}", magic)) > newest:
            raise newer_format(f"{folder}/{name}", version)


def _version(disk: Disk, name: str, magic: bytes) -> int:
    """Return the lowest format version in a file's two headers, so that a bit flip in one does not count.

    The checksum is not verified, because a newer format may lay out the rest of the header differently.
    """
    versions: list[int] = []
    with closing(disk.open(name)) as file:
        for position in FILE_HEADER_POSITIONS if magic == FILE_MAGIC else (0, max(file.size() - HEADER_BYTES, 0)):
            with suppress(OSError):  # recovery reports unreadable sectors
                start = file.pread(len(magic) + 2, position)
                if start.startswith(magic):
                    versions.append(int.from_bytes(start[len(magic) :], "little"))
    return min(versions, default=0)
