"""Snapshot files, each holding the state and metadata of many Raft groups.

    header │ state of group 7 │ state of group 9 │ ... │ directory, twice │ header

The *directory* is the file's table of contents. A group's *row* in it holds its term and vote, state location,
last entry, truncations and damage. Writing file N commits the flush of all write-ahead log (WAL) files up to N.

A group's newest row is the current one. A file with few current rows is deleted after they are copied to the next
file. A deleted group keeps a tombstone row while any file has its data. Group ids are never reused, and data is
never deleted just because its metadata is missing.

A flush may leave a large snapshot and its row in an older file (`storage.snapshot_schedule`), although the group's
log has grown. Every later directory then ends with a copy of that row, updated with the log's last index, term and
offset. The header's row count leaves out these copies, so older versions of Plait ignore them. Those versions find
the log's end in the segments, and cannot tell how far the log reached if a segment is lost.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import cache, partial
from struct import Struct

import msgspec
from msgspec.structs import replace

from replication.runtime.crc import crc32c
from replication.runtime.environment import Buffer, Environment, File
from replication.storage.damage import INDEX_UNKNOWN, Damage
from replication.storage.file_frame import CONTENT_START, UnreadableDirectory, read_directory, write_directory
from replication.storage.wal_format import HardState

FOLDER = "snapshots"
MAGIC = b"PLAITSNP"
CARRY_BYTES_MAX = 4 << 20
"""Maximum bytes that one flush copies from old snapshot files."""
CARRY_BELOW_BYTES = 64 * 1024
"""An old snapshot file is merged into the next one if less than this much of its data is still current."""
CARRY_BELOW_PERCENT = 25
"""An old snapshot file is merged into the next one if less than this share of it is still current."""
AHEAD_STATE_BYTES_MAX = 16 << 10
"""Largest state that is read ahead, together with the other small states in its file."""
AHEAD_BYTES_MAX = 64 << 20
"""Maximum total size of the states that are read ahead."""
AHEAD_CHUNK_BYTES = 256 << 10
READ_TRIES = 2
"""Attempts to read a snapshot state before its group is marked as damaged."""

# Flags of a row, and of a damage record in it.
DELETED = 1
HAS_STATE = 2
HAS_EXTENSION = 4
DAMAGE_LOST = 1
DAMAGE_HIDDEN = 2

_ROW = Struct("<QIQQQQqQQIII")  # see `encode_row`
_OLD_CUT = Struct("<QQ")  # a TruncatedRange of the old format, without `last`
_EXTENSION = Struct("<QQIII")  # last index and term; counts of truncations, damages and repaired segments
_CUT = Struct("<QQQ")  # a TruncatedRange
_NUMBER = Struct("<Q")
_DAMAGE = Struct("<QQQQQIII")


class TruncatedRange(msgspec.Struct, frozen=True):
    """The log entries after `index`, up to and including `last`, which were truncated.

    Stale copies of them may remain in the segments that were made from the WAL files up to number `through`.
    """

    through: int
    index: int
    last: int = INDEX_UNKNOWN


class SnapshotRow(msgspec.Struct):
    """One group's metadata in a snapshot file."""

    group: int
    hard_state: HardState
    deleted: bool = False
    has_state: bool = False
    """Whether the group has a snapshot. `index` and `term` are those of the last entry that it covers."""
    index: int = 0
    term: int = 0
    last_offset: int = 0
    last_index: int = 0
    """The log's last index as of the flush, or 0 if unknown."""
    last_term: int = 0
    truncated_ranges: tuple[TruncatedRange, ...] = ()
    damages: tuple[Damage, ...] = ()
    """Known damage, stored so that it survives restarts."""
    repaired: tuple[int, ...] = ()
    """Unreadable segment files whose data a snapshot install has restored for this group."""
    state_position: int = 0
    state_bytes: int = 0
    state_crc: int = 0
    number: int = 0
    """Number of the snapshot file."""
    extended: bool = False
    """Whether later flushes have moved the end of the log, so that each new file must repeat it."""

    def extend(self, later: SnapshotRow) -> None:
        """Take the end of the log from a later row for the same snapshot."""
        self.last_index = later.last_index
        self.last_term = later.last_term
        self.last_offset = later.last_offset
        self.extended = True

    @property
    def size_bytes(self) -> int:
        """Approximate size on disk, including the state."""
        # A damage record's size is doubled to allow for its file name and reason.
        lists_bytes = len(self.truncated_ranges) * _CUT.size + len(self.damages) * 2 * _DAMAGE.size
        lists_bytes += len(self.repaired) * _NUMBER.size
        return self.state_bytes + 2 * (_ROW.size + _EXTENSION.size + lists_bytes)  # the directory is stored twice


class SnapshotFiles:
    def __init__(self, environment: Environment) -> None:
        self._disk = environment.disk
        self._tasks = environment.tasks
        self.files: dict[int, dict[int, SnapshotRow]] = {}
        """Each Raft group's snapshot metadata, by file number and group id."""
        self.newest: dict[int, SnapshotRow] = {}  # each group's current row
        self.sizes: dict[int, int] = {}  # each file's size in bytes
        self.unreadable: dict[int, None] = {}
        """Numbers of the snapshot files whose table of contents is damaged. They are not deleted."""
        self.retired: Sequence[int] = ()
        """Files that the last flush made obsolete. They may still be on disk."""
        self._unread: set[int] = set()  # files from before the start, whose small states were not read ahead yet
        self._ahead: dict[int, tuple[SnapshotRow, bytes]] = {}  # each group's read-ahead state, until it is used
        self._ahead_bytes = 0  # the total that was ever read ahead

    @property
    def flushed_through(self) -> int:
        """Write-ahead log files up to this number are not needed any more."""
        return max(self.files, default=0)

    def load(self, number: int) -> None:
        """Load a file's table of contents (blocking). Call in ascending file order. Raises OSError."""
        file = self._disk.open(file_name(number))
        try:
            header, directory = read_directory(file, MAGIC)
            size_bytes = file.size()
        except UnreadableDirectory:
            self._add_rows(number, rows=[], size_bytes=0)  # its number still records how much WAL was flushed
            self.unreadable[number] = None
            return
        finally:
            file.close()
        rows = decode_rows(directory, header.rows, number)
        self._add_rows(number, rows[: header.rows], size_bytes)
        self._unread.add(number)
        # The remaining rows are copies that only give a log's new end. Apply each to the row that it is a copy of.
        for later in rows[header.rows :]:
            row = self.newest.get(later.group)
            if row is not None and (row.index, row.hard_state) == (later.index, later.hard_state):
                row.extend(later)

    async def read(self, row: SnapshotRow) -> bytes | None:
        """Read a group's state in a thread. Return None if it is damaged.

        The first read from a file also fetches its other small states, because a starting node needs them all.
        """
        if row.number in self._unread:
            self._unread.remove(row.number)
            await self._read_ahead(row.number)
        ahead = self._ahead.pop(row.group, None)
        if ahead is not None:
            ahead_row, state = ahead
            if ahead_row is row:  # otherwise the state belongs to another snapshot of the group
                return state
        return await self._tasks.offload("segments", partial(self.read_state, row))

    async def _read_ahead(self, number: int) -> None:
        rows: list[SnapshotRow] = []
        for row in self.files.get(number, {}).values():
            is_small = 0 < row.state_bytes <= AHEAD_STATE_BYTES_MAX
            if is_small and self.newest.get(row.group) is row and self._ahead_bytes < AHEAD_BYTES_MAX:
                self._ahead_bytes += row.state_bytes
                rows.append(row)
        if len(rows) > 1:
            self._ahead |= await self._tasks.offload("segments", partial(self._read_states, number, rows))

    def _read_states(self, number: int, rows: list[SnapshotRow]) -> dict[int, tuple[SnapshotRow, bytes]]:
        """Read the states of rows in file order (blocking). `read_state` deals with those that fail here."""
        states = {}
        chunk_start = 0
        chunk = b""
        with suppress(OSError), closing(self._disk.open(file_name(number))) as file:
            for row in rows:
                if row.state_position + row.state_bytes > chunk_start + len(chunk):
                    chunk_start = row.state_position
                    chunk = file.pread(AHEAD_CHUNK_BYTES, row.state_position)
                in_chunk = row.state_position - chunk_start
                state = chunk[in_chunk : in_chunk + row.state_bytes]
                if len(state) == row.state_bytes and crc32c(state) == row.state_crc:
                    states[row.group] = row, state
        return states

    def plan_carry_over(self, in_segments: Callable[[], set[int]]) -> tuple[list[SnapshotRow], list[int]]:
        """Return the group snapshots to copy into the next file, and the old files that can then be deleted.

        `in_segments` returns the groups that have entries in segment files. A deleted group's tombstone is copied
        only if the group may still have data: such entries, or an older row.
        """
        rows: list[SnapshotRow] = []
        files: list[int] = []
        groups_with_data = cache(lambda: in_segments() | self._with_older_rows())  # slow, and rarely needed

        def must_keep(row: SnapshotRow) -> bool:
            if not row.deleted:
                return True
            # The row is a tombstone. Any unreadable file may hold data of the deleted group too.
            return bool(self.unreadable) or row.group in groups_with_data()

        # Copy nothing while a file is unreadable. It may have a newer row, which the copy would seem to replace.
        budget_bytes = 0 if self.unreadable else CARRY_BYTES_MAX
        for number, file_rows in self.files.items():
            if number in self.unreadable:
                continue
            current = [row for row in file_rows.values() if self.newest[row.group] is row]
            carry_below_bytes = max(CARRY_BELOW_BYTES, self.sizes[number] * CARRY_BELOW_PERCENT / 100)
            # A first check without the tombstones, which often avoids the slow `must_keep`.
            if sum(row.size_bytes for row in current if not row.deleted) >= carry_below_bytes:
                continue
            current = [row for row in current if must_keep(row)]
            size_bytes = sum(row.size_bytes for row in current)
            if size_bytes <= budget_bytes and size_bytes < carry_below_bytes:
                budget_bytes -= size_bytes
                rows += current
                files.append(number)
        return rows, files

    def _with_older_rows(self) -> set[int]:
        """Return the groups that have a superseded row in some file."""
        groups: set[int] = set()
        for rows in self.files.values():
            groups.update(group for group, row in rows.items() if self.newest[group] is not row)
        return groups

    def write(
        self, number: int, salt: int, rows: Sequence[tuple[SnapshotRow, Buffer]], ends: Sequence[SnapshotRow] = ()
    ) -> list[SnapshotRow]:
        """Durably write file `number` and return the rows with their locations (blocking). Raises OSError.

        `ends` has the end of the log for groups whose rows stay in older files.
        """
        name = f"{FOLDER}/{number:012d}.tmp"
        file = self._disk.create(name)
        try:
            written = _write(file, number, salt, rows, ends)
            file.sync()
        except OSError:
            self._disk.unlink(name)
            raise
        finally:
            file.close()
        try:
            self._disk.rename(name, file_name(number))
            self._disk.sync_folder(FOLDER)
        except OSError as error:  # the flush may have committed, so it must not be rolled back or retried
            raise OSError(errno.EIO, f"the rename of {name} may not be durable: {error}")
        return written

    def register(self, number: int, rows: list[SnapshotRow]) -> None:
        self._add_rows(number, rows, sum(row.size_bytes for row in rows))

    def retire(self, numbers: Sequence[int]) -> None:
        """Mark files for deletion. Newer files must have replaced all their rows, except unneeded tombstones."""
        for number in numbers:
            for row in self.files[number].values():
                is_current = self.newest.get(row.group) is row
                assert row.deleted or not is_current, f"file {number} has the current row of group {row.group}"
        self.retired = numbers

    def unregister(self, numbers: Sequence[int]) -> None:
        """Drop the metadata of removed files."""
        for number in numbers:
            for row in self.files.pop(number).values():
                if self.newest.get(row.group) is row:
                    del self.newest[row.group]
            del self.sizes[number]

    def unlink(self, numbers: Sequence[int]) -> None:
        """Remove files (blocking). Raises OSError."""
        for number in numbers:
            self._disk.unlink(file_name(number))
        self._disk.sync_folder(FOLDER)

    def _add_rows(self, number: int, rows: list[SnapshotRow], size_bytes: int) -> None:
        self.files[number] = {row.group: row for row in rows}
        self.newest.update(self.files[number])
        self.sizes[number] = size_bytes

    def read_state(self, row: SnapshotRow) -> bytes | None:
        """Read a group's state (blocking). Return None if it is corrupt or the read fails repeatedly."""
        for _ in range(READ_TRIES):
            try:
                state = self._read_state(row, 0, row.state_bytes)
            except OSError:
                continue
            return state if len(state) == row.state_bytes and crc32c(state) == row.state_crc else None
        return None

    async def read_chunk(self, row: SnapshotRow, position: int, size_bytes: int) -> bytes | None:
        """Read a chunk of a group's state without verifying it. Return None on a disk error."""
        size_bytes = max(min(size_bytes, row.state_bytes - position), 0)
        try:
            return await self._tasks.offload("segments", partial(self._read_state, row, position, size_bytes))
        except OSError:
            return None

    def _read_state(self, row: SnapshotRow, position: int, size_bytes: int) -> bytes:
        if not size_bytes:
            return b""  # without a read: an empty state's position belongs to other data, which may be unreadable
        with closing(self._disk.open(file_name(row.number))) as file:
            return file.pread(size_bytes, row.state_position + position)


def _write(
    file: File, number: int, salt: int, rows: Sequence[tuple[SnapshotRow, Buffer]], ends: Sequence[SnapshotRow]
) -> list[SnapshotRow]:
    written: list[SnapshotRow] = []
    states: list[Buffer] = []
    position = CONTENT_START
    for row, state in rows:
        size_bytes = len(state)
        moved = replace(row, number=number, state_position=position, extended=False)
        moved.state_bytes = size_bytes
        moved.state_crc = crc32c(state)
        written.append(moved)
        if size_bytes:
            states.append(state)
            position += size_bytes
    if states:
        file.pwrite(states, CONTENT_START)
    directory = b"".join(map(encode_row, (*written, *ends)))
    write_directory(file, MAGIC, number, salt, position, len(written), directory)
    return written


def encode_row(row: SnapshotRow) -> bytes:
    fixed = _ROW.pack(
        row.group,
        (DELETED if row.deleted else 0) | (HAS_STATE if row.has_state else 0) | HAS_EXTENSION,
        row.hard_state.term,
        row.hard_state.vote,
        row.index,
        row.term,
        row.last_offset,
        row.state_position,
        row.state_bytes,
        row.state_crc,
        0,  # the old format's number of truncations, which are now in the extension
        0,  # the size of the old format's damage text
    )
    counts = len(row.truncated_ranges), len(row.damages), len(row.repaired)
    extension = _EXTENSION.pack(row.last_index, row.last_term, *counts)
    cuts = (_CUT.pack(cut.through, cut.index, cut.last) for cut in row.truncated_ranges)
    repaired = map(_NUMBER.pack, row.repaired)
    return b"".join((fixed, extension, *cuts, *map(_encode_damage, row.damages), *repaired))


def _encode_damage(damage: Damage) -> bytes:
    flags = (DAMAGE_LOST if damage.lost else 0) | (DAMAGE_HIDDEN if damage.hidden else 0)
    file = damage.file.encode()
    reason = damage.reason.encode()
    index_range = damage.first_index, damage.last_index
    return (
        _DAMAGE.pack(*index_range, damage.position, damage.term, damage.segment, flags, len(file), len(reason))
        + file
        + reason
    )


def decode_rows(directory: memoryview, count: int, number: int) -> list[SnapshotRow]:
    """Decode the `count` rows of a snapshot file's table of contents, and the copies that follow them."""
    rows: list[SnapshotRow] = []
    at = 0
    while len(rows) < count or at < len(directory):
        row, at = _decode_row(directory, at, number)
        rows.append(row)
    return rows


def _decode_row(directory: memoryview, at: int, number: int) -> tuple[SnapshotRow, int]:
    """Decode one row and return it with the position of the next."""
    group, flags, term, vote, index, snapshot_term, offset, position, size, crc, old_cuts, old_damage_bytes = (
        _ROW.unpack_from(directory, at)
    )
    row = SnapshotRow(
        group,
        HardState(term, vote),
        bool(flags & DELETED),
        bool(flags & HAS_STATE),
        index,
        snapshot_term,
        offset,
        state_position=position,
        state_bytes=size,
        state_crc=crc,
        number=number,
    )
    at += _ROW.size
    # In the old format, the truncations and one damage text follow. The current format has an extension instead.
    row.truncated_ranges = tuple(
        TruncatedRange(*_OLD_CUT.unpack_from(directory, at + n * _OLD_CUT.size)) for n in range(old_cuts)
    )
    at += old_cuts * _OLD_CUT.size
    if old_damage_bytes:
        reason = bytes(directory[at : at + old_damage_bytes]).decode()
        row.damages = (Damage(file_name(number), 0, reason),)
        at += old_damage_bytes
    if flags & HAS_EXTENSION:
        at = _decode_extension(row, directory, at)
    return row, at


def _decode_extension(row: SnapshotRow, directory: memoryview, at: int) -> int:
    """Decode a row's extension fields and return the position of the next row."""
    row.last_index, row.last_term, cut_count, damage_count, repaired_count = _EXTENSION.unpack_from(directory, at)
    at += _EXTENSION.size
    row.truncated_ranges = tuple(
        TruncatedRange(*_CUT.unpack_from(directory, at + n * _CUT.size)) for n in range(cut_count)
    )
    at += cut_count * _CUT.size
    decoded: list[Damage] = []
    for _ in range(damage_count):
        first, last, position, term, segment, flags, file_bytes, reason_bytes = _DAMAGE.unpack_from(directory, at)
        at += _DAMAGE.size
        texts = bytes(directory[at : at + file_bytes + reason_bytes])
        at += len(texts)
        file = texts[:file_bytes].decode()
        reason = texts[file_bytes:].decode()
        lost = bool(flags & DAMAGE_LOST)
        hidden = bool(flags & DAMAGE_HIDDEN)
        decoded.append(Damage(file, position, reason, first, last, lost, hidden, term, segment))
    row.damages = tuple(decoded)
    segment_numbers = []
    for _ in range(repaired_count):
        (segment,) = _NUMBER.unpack_from(directory, at)
        at += _NUMBER.size
        segment_numbers.append(segment)
    row.repaired = tuple(segment_numbers)
    return at


def file_name(number: int) -> str:
    return f"{FOLDER}/{number:012d}.snap"
