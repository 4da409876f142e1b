"""Write-ahead log (WAL) file format. All numbers are little-endian.

    file   = header sector | header copy | block | block | ... | zeros
    block  = header | record table | group ids of previous blocks ("echo") | payloads | padding to the next sector

A block is one group commit. Blocks are sector-aligned, so a write never touches synced data. Header and table
checksums are seeded from the file's random salt, so stale disk contents cannot pass as a block.

Each fixed-size record has its own checksum and one for its payload. A corrupt payload can therefore be traced to
its group and index, and a corrupt record does not affect the others. If a whole block is lost, the next block's
echo names its groups. `durable_seq` is the last block synced before this one was written, which distinguishes torn
writes from corruption.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from struct import Struct

import msgspec

from replication.machine.interface import Entry
from replication.runtime.crc import crc32c
from replication.runtime.environment import Buffer

SECTOR_BYTES = 4096
"""Block alignment, which keeps writes out of sectors that hold synced data."""
FORMAT_VERSION = 1
FILE_MAGIC = b"PLAITWAL"
FILE_HEADER_POSITIONS = (0, SECTOR_BYTES)
"""Positions of the two copies of the file header."""
FIRST_BLOCK = 2 * SECTOR_BYTES
"""Position of a file's first block."""
BLOCK_MAGIC = b"PBLK"
FLAG_SEAL = 1
"""Marks an empty block whose only purpose is to record that all earlier blocks are synced."""
ECHO_BLOCKS = 2
"""Each block lists the Raft groups of this many earlier blocks, so recovery knows whom a lost block affects."""
ECHO_GROUPS_MAX = 4096
"""Maximum number of group ids that a block repeats from earlier blocks. More are recorded as unknown."""
ECHO_UNKNOWN = 0xFFFF_FFFF
ECHO_DELETED = 1 << 63
"""Bit set on a group id repeated from an earlier block if that block deleted the group."""
_ECHO_NEXT_BLOCK = (1 << 64) - 1

ENTRY = 1
HARD_STATE = 2
TRUNCATE = 3
CREATE = 4
DELETE = 5
DAMAGE = 6
TOUCH = 7  # no-op that includes the group in this file's flush
POINTER = 8  # in a segment file, an entry whose header is followed by the position of its payload

Echo = tuple[tuple[int, ...] | None, ...]
"""Group ids of each previous block, newest first. None stands for a block whose groups are unknown."""

_FILE_HEADER = Struct("<8sHHIQQQQQ")
_BLOCK_HEADER = Struct("<4sHHQQQIIII")
_RECORD = Struct("<BBHIQQQqII")
_CRC = Struct("<I")
_GROUP = Struct("<Q")
_SEED = Struct("<QQ")
_RECORD_WITH_CRC = Struct("<BBHIQQQqIII")
BLOCK_HEADER_BYTES = _BLOCK_HEADER.size + _CRC.size
RECORD_BYTES = _RECORD_WITH_CRC.size
ECHO_GROUP_BYTES = _GROUP.size
_ZEROS = bytes(SECTOR_BYTES)


class HardState(msgspec.Struct, frozen=True):
    """A Raft replica's persistent term and vote. `vote` is 0 if the replica has not voted in this term."""

    term: int = 0
    vote: int = 0


class FileHeader(msgspec.Struct, frozen=True):
    """Identifies a WAL file and links it to the previous one."""

    number: int
    salt: int
    previous_number: int
    """Number of the previous WAL file, or 0 if there is none."""
    previous_seq: int
    """Sequence number of the last block before this file."""
    previous_end: int
    """End position of the log in the previous file. Any later bytes are ignored."""

    @property
    def seed(self) -> int:
        return crc32c(_SEED.pack(self.salt, self.number))


class BlockHeader(msgspec.Struct):
    flags: int
    seq: int
    durable_seq: int
    position: int
    records: int
    echo: int
    """Length of the list of group ids repeated from earlier blocks, or ECHO_UNKNOWN."""
    payload_bytes: int
    table_crc: int

    @property
    def table_bytes(self) -> int:
        """Size of the block's record headers plus the group ids repeated from earlier blocks."""
        return self.records * RECORD_BYTES + (0 if self.echo == ECHO_UNKNOWN else self.echo * ECHO_GROUP_BYTES)

    @property
    def end(self) -> int:
        """Position of the next block."""
        return align(self.position + BLOCK_HEADER_BYTES + self.table_bytes + self.payload_bytes)


class ControlRecord(msgspec.Struct):
    """A WAL record other than a log entry. The meaning of its fields depends on `type`."""

    type: int
    group: int
    index: int
    """The vote (HARD_STATE), the last index kept (TRUNCATE) or the first damaged index (DAMAGE)."""
    term: int
    """The term (HARD_STATE) or the last damaged index (DAMAGE)."""
    segment: int = 0
    """Number of the damaged segment file, or 0 if the damage is elsewhere."""


def align(size_bytes: int) -> int:
    return (size_bytes + SECTOR_BYTES - 1) & -SECTOR_BYTES


def encode_file_header(header: FileHeader) -> bytes:
    """Encode a file header, padded to one sector."""
    body = _FILE_HEADER.pack(
        FILE_MAGIC,
        FORMAT_VERSION,
        0,
        0,
        header.number,
        header.salt,
        header.previous_number,
        header.previous_seq,
        header.previous_end,
    )
    return (body + _CRC.pack(crc32c(body))).ljust(SECTOR_BYTES, b"\0")


def decode_file_header(data: Buffer) -> FileHeader | None:
    """Decode an intact copy of the file header, or return None if both copies are damaged."""
    for at in FILE_HEADER_POSITIONS:
        end = at + _FILE_HEADER.size
        if len(data) < end + _CRC.size:
            return None
        body = memoryview(data)[at:end]
        if crc32c(body) != _CRC.unpack_from(data, end)[0]:
            continue
        magic, version, _, _, number, salt, previous, seq, previous_end = _FILE_HEADER.unpack(body)
        if magic == FILE_MAGIC and version == FORMAT_VERSION:
            return FileHeader(number, salt, previous, seq, previous_end)
    return None


def encode_entries(group: int, entries: Iterable[Entry], table: list[bytes], payloads: list[Buffer]) -> int:
    """Append the encoded entries to `table` and `payloads`, and return the total payload size."""
    size_bytes = 0
    pack = _RECORD.pack
    pack_crc = _CRC.pack
    for entry in entries:
        payload = entry.payload
        length = len(payload)
        row = pack(
            ENTRY,
            entry.kind,
            0,
            entry.record_count,
            group,
            entry.index,
            entry.term,
            entry.base_offset,
            length,
            crc32c(payload),
        )
        table.append(row)
        table.append(pack_crc(crc32c(row)))
        if length:
            payloads.append(payload)
            size_bytes += length
    return size_bytes


def encode_entry(record_type: int, group: int, entry: Entry, payload_crc: int, seed: int) -> bytes:
    """Encode the header of an ENTRY or POINTER in a segment file."""
    row = _RECORD.pack(
        record_type,
        entry.kind,
        0,
        entry.record_count,
        group,
        entry.index,
        entry.term,
        entry.base_offset,
        len(entry.payload),
        payload_crc,
    )
    return row + _CRC.pack(crc32c(row, seed))


EntryRow = tuple[int, int, int, int, int, int, int, int, int]
"""(type, kind, record count, group, index, term, base offset, payload length, payload checksum)."""


def decode_entry(data: memoryview, at: int, seed: int) -> EntryRow | None:
    """Decode an entry header from a segment file, or return None if it is corrupt or incomplete."""
    if len(data) - at < RECORD_BYTES:
        return None
    record_type, kind, _, record_count, group, index, term, base_offset, length, payload_crc, crc = (
        _RECORD_WITH_CRC.unpack_from(data, at)
    )
    if crc32c(data[at : at + _RECORD.size], seed) != crc or record_type not in (ENTRY, POINTER):
        return None
    return record_type, kind, record_count, group, index, term, base_offset, length, payload_crc


def encode_control_record(record_type: int, group: int, index: int = 0, term: int = 0, segment: int = 0) -> bytes:
    """Encode a WAL record without a payload. ControlRecord describes the fields."""
    row = _RECORD.pack(record_type, 0, 0, 0, group, index, term, segment, 0, 0)
    return row + _CRC.pack(crc32c(row))


def encode_echo(blocks: Echo) -> tuple[int, bytes]:
    """Encode the group ids of previous blocks and return (count, bytes)."""
    numbers: list[int] = []
    for groups in blocks:
        if groups is None or len(numbers) + len(groups) > ECHO_GROUPS_MAX:
            break
        numbers += (*groups, _ECHO_NEXT_BLOCK)
    if blocks and not numbers:
        return ECHO_UNKNOWN, b""
    return len(numbers), b"".join(map(_GROUP.pack, numbers))


def encode_block(
    header: BlockHeader, seed: int, table: Sequence[bytes], echo: bytes, payloads: Sequence[Buffer]
) -> list[Buffer]:
    """Encode a block as a list of buffers, without copying payloads. Sets `header.table_crc`."""
    rows = b"".join((*table, echo))
    header.table_crc = crc32c(rows, seed)
    body = _BLOCK_HEADER.pack(
        BLOCK_MAGIC,
        FORMAT_VERSION,
        header.flags,
        header.seq,
        header.durable_seq,
        header.position,
        header.records,
        header.echo,
        header.payload_bytes,
        header.table_crc,
    )
    front = body + _CRC.pack(crc32c(body, seed)) + rows
    padding = -(header.position + len(front) + header.payload_bytes) % SECTOR_BYTES
    return [front, *payloads, _ZEROS[:padding]] if padding else [front, *payloads]


def decode_block_header(data: Buffer, position: int, seed: int, data_position: int = 0) -> BlockHeader | None:
    """Decode the block header at `position`, or return None. `data` was read from `data_position`."""
    start = position - data_position
    end = start + _BLOCK_HEADER.size
    if data[start : start + 4] != BLOCK_MAGIC or len(data) < end + _CRC.size:
        return None
    view = memoryview(data)[start:end]
    if crc32c(view, seed) != _CRC.unpack_from(data, end)[0]:
        return None
    _, version, flags, seq, durable, stored_position, records, echo, size_bytes, table_crc = _BLOCK_HEADER.unpack(
        view
    )
    if version != FORMAT_VERSION or stored_position != position:
        return None
    return BlockHeader(flags, seq, durable, stored_position, records, echo, size_bytes, table_crc)


def table_of(data: memoryview, header: BlockHeader, seed: int, data_position: int = 0) -> memoryview | None:
    """Return a block's record headers and list of earlier blocks' groups, or None if their checksum fails."""
    start = header.position - data_position + BLOCK_HEADER_BYTES
    table = data[start : start + header.table_bytes]
    if len(table) != header.table_bytes or crc32c(table, seed) != header.table_crc:
        return None
    return table


def decode_echo(table: memoryview, header: BlockHeader) -> Echo:
    """Return the ids of the Raft groups that wrote to the preceding blocks, as listed in this block."""
    blocks: list[tuple[int, ...]] = []
    groups: list[int] = []
    if header.echo != ECHO_UNKNOWN:
        for (number,) in _GROUP.iter_unpack(table[header.records * RECORD_BYTES :]):
            if number == _ECHO_NEXT_BLOCK:
                blocks.append(tuple(groups))
                groups = []
            else:
                groups.append(number)
    return tuple(blocks)


Row = tuple[int, int, int, int, int, int, int, int, int, int, int]
"""(type, kind, flags, record count, group, index, term, base offset, payload length, payload CRC, record CRC)."""


def decode_rows(table: memoryview, count: int) -> list[Row]:
    """Decode a block's first `count` record headers without verifying their checksums."""
    return list(_RECORD_WITH_CRC.iter_unpack(table[: count * RECORD_BYTES]))


def salvage_rows(data: memoryview, header: BlockHeader) -> list[Row | None]:
    """Decode the record headers of a damaged block one by one, with None for each corrupt one."""
    found: list[Row | None] = []
    start = header.position + BLOCK_HEADER_BYTES
    for at in range(start, start + header.records * RECORD_BYTES, RECORD_BYTES):
        row = data[at : at + RECORD_BYTES]
        whole = len(row) == RECORD_BYTES and crc32c(row[: _RECORD.size]) == _CRC.unpack_from(row, _RECORD.size)[0]
        found.append(_RECORD_WITH_CRC.unpack(row) if whole else None)
    return found
