"""Finds the large payloads in a full WAL file, so that a flush can keep the file as a segment.

    header │ WAL blocks, unchanged │ parts │ index points │ directory, twice │ header

The flush gives the file a second name in `segments/`, and appends parts whose entries point to their payloads in
the blocks. Until the flush commits, the file is still a valid WAL file: recovery ignores what follows the blocks,
and uses the second copy of the WAL header.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from contextlib import closing

from msgspec import Struct

from replication.runtime.environment import Disk, File
from replication.storage import wal
from replication.storage.wal_format import (
    BLOCK_HEADER_BYTES,
    ENTRY,
    FIRST_BLOCK,
    SECTOR_BYTES,
    align,
    decode_block_header,
    decode_file_header,
    decode_rows,
    table_of,
)

Positions = dict[tuple[int, int, int, int], int]
"""The file position of each payload, by (group, index, payload length, payload checksum)."""


class KeptWal(Struct):
    """A WAL file that is worth keeping."""

    name: str
    end: int
    """The position of the first sector after the file's blocks."""
    positions: Positions


def find_payloads(disk: Disk, number: int, wanted: Mapping[tuple[int, int], int], percent: int) -> KeptWal | None:
    """Locate payloads in a closed WAL file (blocking). `wanted` has their sizes by (group, index).

    Returns None if they fill less than `percent` of the file's blocks, or if it cannot be read.
    """
    name = wal.file_name(number)
    try:
        with closing(disk.open(wal.file_name(number + 1))) as file:
            successor = decode_file_header(file.pread(SECTOR_BYTES, 0))
        if successor is None or successor.previous_number != number:
            return None
        size_bytes = successor.previous_end
        if sum(wanted.values()) * 100 < size_bytes * percent:
            return None
        with closing(disk.open(name)) as file:
            positions = _scan(file, wanted)
    except OSError:
        return None
    if sum(length for _, _, length, _ in positions) * 100 < size_bytes * percent:
        return None
    return KeptWal(name, align(size_bytes), positions)


def _scan(file: File, wanted: Container[tuple[int, int]]) -> Positions:
    positions: Positions = {}
    # An interrupted flush has replaced the first header. Its segment may still exist, and must not change.
    header = decode_file_header(file.pread(SECTOR_BYTES, 0))
    position = FIRST_BLOCK
    while header is not None:
        block = decode_block_header(file.pread(BLOCK_HEADER_BYTES, position), position, header.seed, position)
        if block is None:
            break
        front_bytes = BLOCK_HEADER_BYTES + block.table_bytes
        table = table_of(memoryview(file.pread(front_bytes, position)), block, header.seed, position)
        if table is None:
            break
        position += front_bytes
        for record_type, _, _, _, group, index, _, _, length, crc, _ in decode_rows(table, block.records):
            if record_type == ENTRY and (group, index) in wanted:
                positions[group, index, length, crc] = position
            position += length
        position = block.end
    return positions
