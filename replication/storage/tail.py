"""The in-memory tail of a group's log: all entries not yet flushed from the WAL.

Each chunk holds consecutive entries from one WAL file. An entry is assigned to a file when the WAL writer takes
it, not when it is appended. Unassigned entries wait at the end of the last chunk and are split off if they go to a
different file.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Sequence

from replication.machine.interface import KIND_MEMBERSHIP, Entry

UNASSIGNED = 0
"""File number of a chunk that has not been assigned to a WAL file."""


class Chunk:
    """Consecutive entries in one WAL file."""

    __slots__ = ("entries", "first_index", "last_offsets", "memberships", "number", "positions", "size_bytes")

    def __init__(self, number: int, first_index: int) -> None:
        self.number = number
        self.first_index = first_index
        self.entries: list[Entry] = []
        self.last_offsets = array("q")  # last offset of each entry that has records
        self.positions = array("Q")  # positions of those entries in `entries`
        self.memberships: list[int] = []  # log indexes of membership entries
        self.size_bytes = 0

    @property
    def last_index(self) -> int:
        return self.first_index + len(self.entries) - 1

    def append(self, entries: Sequence[Entry]) -> None:
        position = len(self.entries)
        size_bytes = 0
        for entry in entries:
            size_bytes += len(entry.payload)
            if entry.record_count:
                self.last_offsets.append(entry.base_offset + entry.record_count - 1)
                self.positions.append(position)
            elif entry.kind == KIND_MEMBERSHIP:
                self.memberships.append(entry.index)
            position += 1
        self.entries.extend(entries)
        self.size_bytes += size_bytes

    def split(self, keep: int) -> list[Entry]:
        """Keep the first `keep` entries, and remove and return the rest."""
        removed = self.entries[keep:]
        del self.entries[keep:]
        kept = bisect_left(self.positions, keep)
        del self.last_offsets[kept:]
        del self.positions[kept:]
        self.memberships = [index for index in self.memberships if index < self.first_index + keep]
        self.size_bytes -= sum(len(entry.payload) for entry in removed)
        return removed


class Tail:
    """The unflushed entries of one group, in chunks from oldest to newest."""

    __slots__ = ("assigned_index", "chunks")

    def __init__(self) -> None:
        self.chunks: list[Chunk] = []
        self.assigned_index = 0
        """The last index assigned to a WAL file. All later entries are in the last chunk."""

    @property
    def size_bytes(self) -> int:
        """Payload bytes in memory."""
        return sum(chunk.size_bytes for chunk in self.chunks)

    @property
    def entries(self) -> int:
        """Number of entries in memory."""
        return sum(len(chunk.entries) for chunk in self.chunks)

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries that are not assigned to a WAL file yet."""
        chunks = self.chunks
        if not chunks or chunks[-1].last_index + 1 != entries[0].index:
            chunks.append(Chunk(UNASSIGNED, entries[0].index))
        chunks[-1].append(entries)

    def restore(self, number: int, entries: Sequence[Entry]) -> None:
        """Append consecutive entries recovered from WAL file `number`."""
        chunks = self.chunks
        if not chunks or chunks[-1].number != number or chunks[-1].last_index + 1 != entries[0].index:
            chunks.append(Chunk(number, entries[0].index))
        chunks[-1].append(entries)
        self.assigned_index = entries[-1].index

    def assign_file(self, number: int, last_index: int) -> None:
        """Assign the unassigned entries up to `last_index` to WAL file `number`."""
        if last_index <= self.assigned_index or not self.chunks:
            return
        last = self.chunks[-1]
        if last.number == UNASSIGNED:
            last.number = number
        elif last.number != number:
            keep = max(self.assigned_index - last.first_index + 1, 0)
            rest = Chunk(number, last.first_index + keep)
            rest.append(last.split(keep))
            if not last.entries:
                self.chunks.pop()
            self.chunks.append(rest)
        self.assigned_index = last_index

    def truncate_after(self, index: int) -> None:
        while self.chunks and self.chunks[-1].last_index > index:
            keep = index - self.chunks[-1].first_index + 1
            if keep > 0:
                self.chunks[-1].split(keep)
            else:
                self.chunks.pop()
        self.assigned_index = min(self.assigned_index, index)

    def reset(self, index: int) -> None:
        """Drop all entries because a snapshot at `index` has replaced them."""
        self.chunks = []
        self.assigned_index = index

    def entries_through(self, through: int) -> list[Entry]:
        """Return a new list of the entries in WAL files up to `through`."""
        result: list[Entry] = []
        for chunk in self.chunks:
            if chunk.number == UNASSIGNED or chunk.number > through:
                break
            result += chunk.entries[: max(self.assigned_index - chunk.first_index + 1, 0)]
        return result

    def first_index_after(self, through: int) -> int | None:
        """Return the first log index not written to a WAL file numbered up to `through`, or None."""
        for chunk in self.chunks:
            if chunk.number == UNASSIGNED or chunk.number > through:
                return chunk.first_index
            if chunk is self.chunks[-1] and chunk.last_index > self.assigned_index:
                return max(chunk.first_index, self.assigned_index + 1)
        return None

    def release(self, through: int) -> None:
        """Drop the entries in WAL files up to `through`, which have been flushed."""
        chunks = self.chunks
        while chunks and UNASSIGNED != chunks[0].number <= through:
            first = chunks.pop(0)
            if self.assigned_index < first.last_index:  # the last chunk still has unassigned entries
                keep = max(self.assigned_index - first.first_index + 1, 0)
                rest = Chunk(UNASSIGNED, first.first_index + keep)
                rest.append(first.split(keep))
                chunks.insert(0, rest)
                break

    def find(self, index: int) -> Entry | None:
        """Return the entry at `index`, or None if it is not in memory."""
        for chunk in reversed(self.chunks):
            if index >= chunk.first_index:
                return chunk.entries[index - chunk.first_index] if index <= chunk.last_index else None
        return None

    def memberships(self, first_index: int) -> list[Entry]:
        """Return the membership entries at or after `first_index`."""
        return [
            chunk.entries[index - chunk.first_index]
            for chunk in self.chunks
            for index in chunk.memberships
            if index >= first_index
        ]

    def from_index(self, first_index: int, max_bytes: int) -> list[Entry] | None:
        """Return about `max_bytes` of consecutive entries from `first_index`, or None if not in memory."""
        result: list[Entry] = []
        for chunk in self.chunks:
            if chunk.last_index < first_index:
                continue
            if chunk.first_index > first_index:
                break
            for at in range(first_index - chunk.first_index, len(chunk.entries)):
                entry = chunk.entries[at]
                result.append(entry)
                max_bytes -= len(entry.payload)
                if max_bytes <= 0:
                    return result
            first_index = chunk.last_index + 1
        return result or None

    def first_offset(self) -> int | None:
        """Return the first record offset in memory, or None if there are no records."""
        for chunk in self.chunks:
            if chunk.positions:
                return chunk.entries[chunk.positions[0]].base_offset
        return None

    def from_offset(self, offset: int, max_bytes: int) -> list[Entry]:
        """Return about `max_bytes` of entries with records at or after `offset`."""
        result: list[Entry] = []
        for chunk in self.chunks:
            if not chunk.last_offsets or chunk.last_offsets[-1] < offset:
                continue
            entries, positions = chunk.entries, chunk.positions
            for at in range(bisect_left(chunk.last_offsets, offset), len(positions)):
                entry = entries[positions[at]]
                result.append(entry)
                max_bytes -= len(entry.payload)
                if max_bytes <= 0:
                    return result
        return result
