"""Parses a WAL file and distinguishes torn writes from corruption. Does no I/O.

A bad block is corrupt if a later block, or the next file's header, shows that it was synced. Such a block is
reported as damage and never truncated or silently skipped. If the rest of the file has no such evidence, the block
is a torn, unacknowledged write and the log ends there.

A bad final block is ambiguous and treated as torn. Seal blocks limit this window to `seal_after_ms` after the last
commit.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct, field

from replication.machine.interface import Entry, Range
from replication.runtime.crc import crc32c
from replication.storage.wal_format import (
    BLOCK_HEADER_BYTES,
    DELETE,
    ECHO_DELETED,
    ENTRY,
    FIRST_BLOCK,
    SECTOR_BYTES,
    BlockHeader,
    ControlRecord,
    Echo,
    FileHeader,
    Row,
    decode_block_header,
    decode_echo,
    decode_rows,
    salvage_rows,
    table_of,
)


class BadPayload(Struct):
    """An entry with an intact header and a corrupt payload."""

    group: int
    index: int
    term: int
    last_offset: int
    """The last offset that the entry covers."""
    position: int


class Block(Struct):
    position: int
    seq: int
    items: list[tuple[int, list[Entry]] | ControlRecord | BadPayload]
    """(group, entries) pairs, control records and corrupt entries, in write order."""
    echo: Echo
    """Ids of the Raft groups that wrote to the preceding blocks, repeated here in case those are lost."""
    lost_records: int = 0
    """Number of corrupt records, whose groups are unknown."""

    @property
    def bad_payloads(self) -> list[BadPayload]:
        return [item for item in self.items if isinstance(item, BadPayload)]

    @property
    def intact(self) -> bool:
        return not self.lost_records and not self.bad_payloads

    def groups(self) -> tuple[int, ...]:
        """Return the distinct group ids in this block, in order."""
        return tuple(dict.fromkeys(item[0] if isinstance(item, tuple) else item.group for item in self.items))

    def echo_groups(self) -> tuple[int, ...] | None:
        """Return this block's group ids with deleted groups flagged, or None if some are unknown."""
        if self.lost_records:
            return None
        removed = {item.group for item in self.items if isinstance(item, ControlRecord) and item.type == DELETE}
        return tuple(group | ECHO_DELETED if group in removed else group for group in self.groups())


class Hole(Struct):
    """A range of synced WAL blocks that are missing or unreadable."""

    position: int
    first_seq: int
    last_seq: int


class Scan(Struct):
    items: list[Block | Hole] = field(default_factory=list)
    end: int = FIRST_BLOCK
    """Position at which the log ends in this file."""
    last_seq: int = 0
    """Sequence number of the last block so far."""
    torn: bool = False
    """Whether a torn write follows `end`."""


def scan_file(
    data: memoryview, header: FileHeader, successor: FileHeader | None, unreadable: Sequence[Range] = ()
) -> Scan:
    """Scan all blocks of a WAL file.

    `successor` is the next file's header, which records how much of this file was synced. `unreadable` lists the
    byte ranges that failed to read. They are zeros in `data` and are never treated as torn writes.
    """
    return _Scanner(data, header, successor, unreadable).run()


class _Scanner:
    def __init__(
        self, data: memoryview, header: FileHeader, successor: FileHeader | None, unreadable: Sequence[Range]
    ) -> None:
        self._data = data
        self._seed = header.seed
        self._successor = successor
        self._unreadable = unreadable
        self._limit = successor.previous_end if successor is not None else len(data)
        self._scan = Scan(last_seq=header.previous_seq)

    def run(self) -> Scan:
        scan = self._scan
        while scan.end < self._limit and self._step():
            pass
        if self._successor is not None:
            if scan.last_seq < self._successor.previous_seq:
                self._hole(self._successor.previous_seq, self._limit)
            scan.end = self._limit
        return scan

    def _step(self) -> bool:
        """Scan the next block. Return False at the end of the log."""
        scan = self._scan
        position, expected = scan.end, scan.last_seq + 1
        header = self._header(position)
        if header is None or header.seq < expected:
            return self._skip(position, expected)
        if header.seq > expected:
            self._hole(header.seq - 1, position)
        block = self._block(header)
        if not block.intact and not self._was_synced(header):
            if self._is_unreadable(position, header.end):
                return self._lose_rest(expected)
            scan.torn = True
            return False
        scan.items.append(block)
        scan.end, scan.last_seq = min(header.end, self._limit), header.seq
        return True

    def _skip(self, position: int, expected: int) -> bool:
        """Handle a missing block. Return True if a later block lets the scan continue."""
        later = self._find(position + SECTOR_BYTES, expected)
        if later is not None:
            self._hole(later.seq - 1, later.position)
            return True
        if self._successor is not None:
            return False
        if self._is_unreadable(position, position + SECTOR_BYTES):
            return self._lose_rest(expected)
        self._scan.torn = any(self._data[position : position + SECTOR_BYTES])
        return False

    def _hole(self, last_seq: int, end: int) -> None:
        scan = self._scan
        if last_seq > scan.last_seq:
            scan.items.append(Hole(scan.end, scan.last_seq + 1, last_seq))
        scan.end, scan.last_seq = end, max(last_seq, scan.last_seq)

    def _lose_rest(self, expected: int) -> bool:
        """Report the rest of the file as lost, because unreadable blocks may have been synced."""
        end = len(self._data)
        self._hole(expected + (end - self._scan.end) // SECTOR_BYTES, end)
        return False

    def _was_synced(self, header: BlockHeader) -> bool:
        if self._successor is not None and header.seq <= self._successor.previous_seq:
            return True
        return self._find(header.position + SECTOR_BYTES, header.seq) is not None

    def _find(self, position: int, seq: int) -> BlockHeader | None:
        """Find the first later block that proves block `seq` was synced."""
        while position < self._limit:
            header = self._header(position)
            if header is not None and header.seq > seq and header.durable_seq >= seq:
                return header
            position += SECTOR_BYTES
        return None

    def _header(self, position: int) -> BlockHeader | None:
        return decode_block_header(self._data, position, self._seed)

    def _is_unreadable(self, first: int, end: int) -> bool:
        return any(low < end and high >= first for low, high in self._unreadable)

    def _block(self, header: BlockHeader) -> Block:
        table = table_of(self._data, header, self._seed)
        echo: Echo
        rows: Sequence[Row | None]
        if table is not None:
            echo, rows, lost = decode_echo(table, header), decode_rows(table, header.records), 0
        else:
            echo, rows = (), salvage_rows(self._data, header)
            lost = rows.count(None)
        block = Block(header.position, header.seq, [], echo)
        start = header.position + BLOCK_HEADER_BYTES + header.table_bytes
        _read_payloads(self._data, start, start + header.payload_bytes, rows, lost, block)
        if table is None and not block.lost_records:
            block.lost_records = 1  # only the echo or the table checksum is corrupt, which still counts as damage
        return block


def _read_payloads(
    data: memoryview, position: int, end: int, rows: Sequence[Row | None], lost: int, block: Block
) -> None:
    """Verify a block's payloads and add them to `block.items`, as far as their positions are known."""
    items, run, of_group = block.items, list[Entry](), -1
    block.lost_records = lost
    for at, row in enumerate(rows):
        if row is None:
            if lost > 1:  # the positions of later payloads are unknown
                _bad_rest(rows[at:], position, block)
                return
            position += end - position - sum(later[8] for later in rows[at:] if later is not None)
            of_group = -1
            continue
        record_type, kind, _, record_count, group, index, term, offset, length, payload_crc, _ = row
        if record_type != ENTRY:
            items.append(ControlRecord(record_type, group, index, term, offset))
            of_group = -1
            continue
        payload = data[position : position + length]
        if crc32c(payload) != payload_crc or len(payload) != length:
            items.append(BadPayload(group, index, term, offset + max(record_count - 1, 0), position))
            of_group = -1
        else:
            if group != of_group:
                run, of_group = [], group
                items.append((group, run))
            run.append(Entry(index, term, kind, offset, record_count, payload))
        position += length


def _bad_rest(rows: Sequence[Row | None], position: int, block: Block) -> None:
    for row in rows:
        if row is not None and row[0] == ENTRY:
            block.items.append(BadPayload(row[4], row[5], row[6], row[7] + max(row[3] - 1, 0), position))
        elif row is not None:
            block.items.append(ControlRecord(row[0], row[4], row[5], row[6], row[7]))
