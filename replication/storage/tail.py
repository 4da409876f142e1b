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

NOT_PLACED = 0
"""File number of a chunk that has not been assigned to a WAL file."""


class Chunk:
    """Consecutive entries in one WAL file."""

    __slots__ = ("ends", "entries", "first_index", "memberships", "number", "size_bytes", "spots")

    def __init__(self, number: int, first_index: int) -> None:
        self.number = number
        self.first_index = first_index
        self.entries: list[Entry] = []
        self.ends = array("q")  # last offset of each entry that has records
        self.spots = array("Q")  # positions of those entries in `entries`
        self.memberships: list[int] = []  # log indexes of membership entries
        self.size_bytes = 0

    @property
    def last_index(self) -> int:
        return self.first_index + len(self.entries) - 1

    def append(self, entries: Sequence[Entry]) -> None:
        spot = len(self.entries)
        size_bytes = 0
        for entry in entries:
            size_bytes += len(entry.payload)
            if entry.span:
                self.ends.append(entry.mark + entry.span - 1)
                self.spots.append(spot)
            elif entry.kind == KIND_MEMBERSHIP:
                self.memberships.append(entry.index)
            spot += 1
        self.entries.extend(entries)
        self.size_bytes += size_bytes

    def cut(self, keep: int) -> list[Entry]:
        """Keep the first `keep` entries, and remove and return the rest."""
        gone = self.entries[keep:]
        del self.entries[keep:]
        spanned = bisect_left(self.spots, keep)
        del self.ends[spanned:]
        del self.spots[spanned:]
        self.memberships = [index for index in self.memberships if index < self.first_index + keep]
        self.size_bytes -= sum(len(entry.payload) for entry in gone)
        return gone


class Tail:
    """The unflushed entries of one group, in chunks from oldest to newest."""

    __slots__ = ("chunks", "placed_index")

    def __init__(self) -> None:
        self.chunks: list[Chunk] = []
        self.placed_index = 0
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
            chunks.append(Chunk(NOT_PLACED, entries[0].index))
        chunks[-1].append(entries)

    def restore(self, number: int, entries: Sequence[Entry]) -> None:
        """Append consecutive entries recovered from WAL file `number`."""
        chunks = self.chunks
        if not chunks or chunks[-1].number != number or chunks[-1].last_index + 1 != entries[0].index:
            chunks.append(Chunk(number, entries[0].index))
        chunks[-1].append(entries)
        self.placed_index = entries[-1].index

    def placed(self, number: int, last_index: int) -> None:
        """Assign the unassigned entries up to `last_index` to WAL file `number`."""
        if last_index <= self.placed_index or not self.chunks:
            return
        last = self.chunks[-1]
        if last.number == NOT_PLACED:
            last.number = number
        elif last.number != number:
            keep = max(self.placed_index - last.first_index + 1, 0)
            rest = Chunk(number, last.first_index + keep)
            rest.append(last.cut(keep))
            if not last.entries:
                self.chunks.pop()
            self.chunks.append(rest)
        self.placed_index = last_index

    def truncate_after(self, index: int) -> None:
        while self.chunks and self.chunks[-1].last_index > index:
            keep = index - self.chunks[-1].first_index + 1
            if keep > 0:
                self.chunks[-1].cut(keep)
            else:
                self.chunks.pop()
        self.placed_index = min(self.placed_index, index)

    def replaced(self, index: int) -> None:
        """Drop all entries because a snapshot at `index` has replaced them."""
        self.chunks = []
        self.placed_index = index

    def captured(self, through: int) -> list[Entry]:
        """Return a new list of the entries in WAL files up to `through`."""
        found: list[Entry] = []
        for chunk in self.chunks:
            if chunk.number == NOT_PLACED or chunk.number > through:
                break
            found += chunk.entries[: max(self.placed_index - chunk.first_index + 1, 0)]
        return found

    def first_behind(self, through: int) -> int | None:
        """Return the first index that is unassigned or in a WAL file after `through`, or None."""
        for chunk in self.chunks:
            if chunk.number == NOT_PLACED or chunk.number > through:
                return chunk.first_index
            if chunk is self.chunks[-1] and chunk.last_index > self.placed_index:
                return max(chunk.first_index, self.placed_index + 1)
        return None

    def release(self, through: int) -> None:
        """Drop the entries in WAL files up to `through`, which have been flushed."""
        chunks = self.chunks
        while chunks and NOT_PLACED != chunks[0].number <= through:
            first = chunks.pop(0)
            if self.placed_index < first.last_index:  # the last chunk still has unassigned entries
                keep = max(self.placed_index - first.first_index + 1, 0)
                rest = Chunk(NOT_PLACED, first.first_index + keep)
                rest.append(first.cut(keep))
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
        found: list[Entry] = []
        for chunk in self.chunks:
            if chunk.last_index < first_index:
                continue
            if chunk.first_index > first_index:
                break
            for at in range(first_index - chunk.first_index, len(chunk.entries)):
                entry = chunk.entries[at]
                found.append(entry)
                max_bytes -= len(entry.payload)
                if max_bytes <= 0:
                    return found
            first_index = chunk.last_index + 1
        return found or None

    def first_mark(self) -> int | None:
        """Return the first record offset in memory, or None if there are no records."""
        for chunk in self.chunks:
            if chunk.spots:
                return chunk.entries[chunk.spots[0]].mark
        return None

    def from_mark(self, mark: int, max_bytes: int) -> list[Entry]:
        """Return about `max_bytes` of entries with records at or after `offset`."""
        found: list[Entry] = []
        for chunk in self.chunks:
            if not chunk.ends or chunk.ends[-1] < mark:
                continue
            entries, spots = chunk.entries, chunk.spots
            for at in range(bisect_left(chunk.ends, mark), len(spots)):
                entry = entries[spots[at]]
                found.append(entry)
                max_bytes -= len(entry.payload)
                if max_bytes <= 0:
                    return found
        return found
