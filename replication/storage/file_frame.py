"""File layout shared by segments and snapshots, with two copies of the header and directory.

    header │ content ... │ directory │ padding to the next sector │ directory │ header

The copies are in different sectors and written separately, so one bad sector or one lost or misdirected write
cannot destroy both.
"""

from __future__ import annotations

from struct import Struct

import msgspec

from replication.runtime.crc import crc32c
from replication.runtime.environment import File
from replication.storage.wal_format import FORMAT_VERSION, align

_HEADER = Struct("<8sIIQQQQQI")
_CRC = Struct("<I")
_SEED = Struct("<QQ")
HEADER_BYTES = _HEADER.size + _CRC.size
CONTENT_START = HEADER_BYTES
KEPT_WAL_VERSION = 2
"""The format version of a segment that was a WAL file. Older releases refuse it before they change anything."""


class UnreadableDirectory(Exception):
    """Both copies of a segment or snapshot file's table of contents are damaged."""


class DirectoryHeader(msgspec.Struct, frozen=True):
    """Identifies a segment or snapshot file and locates its directory (table of contents)."""

    magic: bytes
    rows: int
    number: int
    salt: int
    first_position: int
    second_position: int
    size_bytes: int
    crc: int
    version: int

    @property
    def seed(self) -> int:
        """The per-file checksum seed, which makes data from any other file fail verification."""
        return seed_of(self.salt, self.number)


def seed_of(salt: int, number: int) -> int:
    return crc32c(_SEED.pack(salt, number))


def write_directory(
    file: File,
    magic: bytes,
    number: int,
    salt: int,
    content_end: int,
    rows: int,
    directory: bytes,
    *,
    was_wal: bool = False,
) -> DirectoryHeader:
    """Write both copies of the directory and header (blocking, not synced). Raises OSError."""
    second = align(content_end + len(directory))
    crc = crc32c(directory, seed_of(salt, number))
    version = KEPT_WAL_VERSION if was_wal else FORMAT_VERSION
    header = DirectoryHeader(magic, rows, number, salt, content_end, second, len(directory), crc, version)
    encoded = _encode(header)
    file.pwrite([directory], content_end)
    file.pwrite([directory, encoded], second)
    file.pwrite([encoded], 0)
    return header


def read_directory(file: File, magic: bytes) -> tuple[DirectoryHeader, memoryview]:
    """Read an intact copy of the header and directory (blocking). Raises UnreadableDirectory."""
    for at in (0, max(file.size() - HEADER_BYTES, 0)):
        header = _decode(_read(file, HEADER_BYTES, at), magic)
        if header is None:
            continue
        for position in (header.first_position, header.second_position):
            directory = _read(file, header.size_bytes, position)
            if len(directory) == header.size_bytes and crc32c(directory, header.seed) == header.crc:
                return header, memoryview(directory)
    raise UnreadableDirectory("both copies of the header or directory are damaged")


def _read(file: File, size_bytes: int, position: int) -> bytes:
    try:
        return file.pread(size_bytes, position)
    except OSError:  # treat a read error like corruption and use the other copy
        return b""


def _encode(header: DirectoryHeader) -> bytes:
    body = _HEADER.pack(
        header.magic,
        header.version,
        header.rows,
        header.number,
        header.salt,
        header.first_position,
        header.second_position,
        header.size_bytes,
        header.crc,
    )
    return body + _CRC.pack(crc32c(body))


def _decode(data: bytes, magic: bytes) -> DirectoryHeader | None:
    if len(data) < HEADER_BYTES or crc32c(data[: _HEADER.size]) != _CRC.unpack_from(data, _HEADER.size)[0]:
        return None
    found, version, rows, number, salt, first, second, size_bytes, crc = _HEADER.unpack_from(data)
    if found != magic or not FORMAT_VERSION <= version <= KEPT_WAL_VERSION:
        return None
    return DirectoryHeader(magic, rows, number, salt, first, second, size_bytes, crc, version)
