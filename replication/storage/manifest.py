"""The manifest lists the files that a data directory must contain, so that recovery notices a missing one.

    magic | storage format | body size | body (CBOR) | CRC-32C

A file is listed after it is durable and unlisted before it is deleted, so a crash never looks like a loss. The
manifest holds no data: it is overwritten in place, and rebuilt from the directory if it is torn or absent.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import partial
from struct import Struct
from typing import NamedTuple

import cbor2
import trio

from replication.runtime.crc import crc32c
from replication.runtime.environment import DISK_FULL, Disk, Environment
from replication.storage.damage import newer_format
from replication.storage.wal_format import FORMAT_VERSION, align

NAME = "manifest"
MAGIC = b"PLAITMAN"
_HEADER = Struct("<8sII")
_CRC = Struct("<I")


class Manifest(NamedTuple):
    """What was durable when the manifest was written."""

    wal_number: int
    """The newest WAL file. Each WAL file's header names the one before it."""
    wal_size_bytes: int
    """The preallocated size of the newest WAL file."""
    synced_seq: int
    """Sequence number of the last non-empty WAL block that was synced."""
    snapshots: list[int]
    segments: list[int]


class ManifestWriter:
    """Keeps the manifest on disk up to date."""

    def __init__(self, environment: Environment, current: Callable[[], Manifest]) -> None:
        self._environment = environment
        self._current = current
        self._saved: Manifest | None = None
        self._lock = trio.Lock()

    async def save(self) -> None:
        """Write and sync the current manifest if it has changed. Raises OSError."""
        async with self._lock:
            manifest = self._current()
            if manifest != self._saved:
                self._saved = None
                if await self._environment.tasks.offload(NAME, partial(_write, self._environment.disk, manifest)):
                    self._saved = manifest


def read_manifest(disk: Disk) -> Manifest | None:
    """Read the manifest (blocking); None if it is absent or damaged. Raises StorageFailed for a newer format."""
    try:
        with closing(disk.open(NAME)) as file:
            data = file.pread(file.size(), 0)
    except OSError:
        return None
    if len(data) < _HEADER.size:
        return None
    magic, version, size_bytes = _HEADER.unpack_from(data)
    end = _HEADER.size + size_bytes
    if magic != MAGIC or data[end : end + _CRC.size] != _CRC.pack(crc32c(data[:end])):
        return None
    if version > FORMAT_VERSION:
        raise newer_format(NAME, version)
    return Manifest(*cbor2.loads(data[_HEADER.size : end]))


def _write(disk: Disk, manifest: Manifest) -> bool:
    """Write the manifest. If the disk is full, remove the outdated one instead and return False."""
    body = cbor2.dumps(list(manifest))
    data = _HEADER.pack(MAGIC, FORMAT_VERSION, len(body)) + body
    data += _CRC.pack(crc32c(data))
    exists = NAME in disk.list("")
    try:
        with closing(disk.open(NAME) if exists else disk.create(NAME, align(len(data)))) as file:
            file.pwrite([data], 0)
            file.sync()
    except OSError as error:
        if error.errno not in DISK_FULL:
            raise
        if exists:
            disk.unlink(NAME)
            disk.sync_folder("")
        return False
    if not exists:
        disk.sync_folder("")
    return True
