"""A table of facts about jobs, sorted by offset and packed into arrays.

Each column has the narrowest integers that hold its values, and offsets count from those of the first row that was
added. So a row usually takes 9 bytes.
"""

from __future__ import annotations

import re
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator, Sequence
from enum import IntEnum
from typing import Any, NamedTuple

from node.structures.int_codec import pack, unpack
from node.structures.ranges import Range

NO_POINTER = -1
_WIDER = {"b": "h", "h": "i", "i": "q"}


class Kind(IntEnum):
    """What a row says about its jobs. The numbers are stored on disk."""

    DONE = 1
    """The pointer is the offset of the result, if there is one."""
    REJECTED = 2
    EXHAUSTED = 3
    OVERFLOWED = 4
    EXPIRED = 5
    TOO_OLD = 6
    CANCELLED = 7
    PURGED = 8
    MOVED = 9
    ABORTED = 10
    DUPLICATE = 11
    """The pointer is the offset of the job that had the unique key, if that was the cause."""
    ATTEMPT_FAILED = 12
    """Not an ending. The pointer is the offset of the error."""
    CONTINUED = 13
    """Not an ending. The pointer is the offset of a copy, which a redrive or a retry has made."""


class Row(NamedTuple):
    """A fact about consecutive jobs. Their pointers are consecutive too."""

    first: int
    count: int  # type: ignore[assignment]  # hides `tuple.count`
    kind: int
    pointer: int
    attempts: int
    elapsed_ms: int
    """Since the start of the table's generation."""

    def pointer_of(self, offset: int) -> int:
        return NO_POINTER if self.pointer == NO_POINTER else self.pointer + offset - self.first


class Rows:
    __slots__ = ("_base_first", "_base_pointer", "_columns", "end", "start")

    def __init__(self, base_first: int = 0, base_pointer: int = 0, columns: Sequence[array[int]] = ()) -> None:
        self._base_first = base_first
        self._base_pointer = base_pointer
        self._columns = list(columns) or [array("b") for _ in Row._fields]
        self.start = 0
        self.end = 0
        """The rows lie from `start` to before this offset. So a search can pass over most tables."""
        self._find_bounds()

    def __len__(self) -> int:
        return len(self._columns[0])

    def add(self, row: Row) -> None:
        columns = self._columns
        first, count, kind, pointer, attempts, elapsed_ms = row
        if not columns[0]:
            self._base_first = first
            self._base_pointer = pointer
            self.start = first
        self.start = min(self.start, first)
        self.end = max(self.end, first + count)
        values = first - self._base_first, count, kind, pointer - self._base_pointer, attempts, elapsed_ms
        at = bisect_right(columns[0], values[0])
        for number, value in enumerate(values):
            while True:
                try:
                    columns[number].insert(at, value)
                    break
                except OverflowError:
                    columns[number] = array(_WIDER[columns[number].typecode], columns[number])

    def overlaps(self, first: int, last: int) -> bool:
        stop = self._count_through(last)
        return stop > 0 and self._base_first + self._columns[0][stop - 1] + self._columns[1][stop - 1] > first

    def remove(self, first: int, last: int) -> None:
        """Remove the facts about first..last, and keep those about their neighbours."""
        while self.overlaps(first, last):
            at = self._count_through(last) - 1
            row = self._row(at)
            for column in self._columns:
                del column[at]
            end = row.first + row.count
            if row.first < first:
                self.add(row._replace(count=first - row.first))
            if end > last + 1:
                self.add(row._replace(first=last + 1, count=end - last - 1, pointer=row.pointer_of(last + 1)))
        self._find_bounds()

    def covering(self, offset: int) -> list[Row]:
        """Return an offset's rows, oldest first. Rows may overlap only if each has a count of 1."""
        if not self.overlaps(offset, offset):
            return []
        firsts = self._columns[0]
        stop = self._count_through(offset)
        return [self._row(at) for at in range(bisect_left(firsts, firsts[stop - 1]), stop)]

    def of_kind(self, kind: Kind) -> list[Row]:
        _, _, kinds, *_ = self._columns
        return [self._row(at) for at, found in enumerate(kinds) if found == kind]

    def ranges(self, offset: int = 0, wanted: Collection[int] = tuple(Kind)) -> Iterator[Range]:
        """Yield the sorted offsets, from `offset` on, of the rows of some kinds. Add no row meanwhile."""
        firsts, counts, kinds, *_ = self._columns
        at = max(0, self._count_through(offset) - 1)
        for match in re.compile(b"[%s]" % re.escape(bytes(wanted))).finditer(kinds.tobytes(), at):
            first = self._base_first + firsts[match.start()]
            last = first + counts[match.start()] - 1
            if last >= offset:
                yield max(first, offset), last

    def copy(self) -> Rows:
        """The copy has no spare room, unlike an array that has grown."""
        return Rows(self._base_first, self._base_pointer, [column[:] for column in self._columns])

    def snapshot(self) -> list[Any]:
        typecodes = "".join(column.typecode for column in self._columns)
        return [self._base_first, self._base_pointer, typecodes, *map(pack, self._columns)]

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> Rows:
        base_first, base_pointer, typecodes, *packed = snapshot
        return cls(base_first, base_pointer, [unpack(*column) for column in zip(packed, typecodes, strict=True)])

    def _find_bounds(self) -> None:
        if len(self):
            last = self._row(len(self) - 1)
            self.start = self._row(0).first
            self.end = last.first + last.count
        else:
            self.start = 0
            self.end = 0

    def _count_through(self, offset: int) -> int:
        return bisect_right(self._columns[0], offset - self._base_first)

    def _row(self, at: int) -> Row:
        first, count, kind, pointer, attempts, elapsed_ms = (column[at] for column in self._columns)
        return Row(self._base_first + first, count, kind, self._base_pointer + pointer, attempts, elapsed_ms)
