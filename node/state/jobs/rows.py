"""A table of facts about jobs, sorted by offset and packed into arrays. A row takes 27 bytes."""

from __future__ import annotations

import re
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator, Sequence
from enum import IntEnum
from typing import NamedTuple

from node.structures.int_codec import pack, unpack
from node.structures.ranges import Range

COUNT_MAX = (1 << 32) - 1
ATTEMPTS_MAX = (1 << 16) - 1
NO_POINTER = -1
_TYPECODES = "qIBqHI"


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
    __slots__ = ("_columns", "_counts", "_firsts", "_kinds")

    def __init__(self, packed: Sequence[bytes] = (b"",) * len(_TYPECODES)) -> None:
        self._columns: list[array[int]] = [unpack(*column) for column in zip(packed, _TYPECODES, strict=True)]
        self._firsts, self._counts, self._kinds, *_ = self._columns

    def __len__(self) -> int:
        return len(self._firsts)

    def add(self, row: Row) -> None:
        at = bisect_right(self._firsts, row.first)
        for column, value in zip(self._columns, row, strict=True):
            column.insert(at, value)

    def overlaps(self, first: int, last: int) -> bool:
        stop = bisect_right(self._firsts, last)
        return stop > 0 and self._firsts[stop - 1] + self._counts[stop - 1] > first

    def remove(self, first: int, last: int) -> None:
        """Remove the facts about first..last, and keep those about their neighbours."""
        while self.overlaps(first, last):
            at = bisect_right(self._firsts, last) - 1
            row = self._row(at)
            for column in self._columns:
                del column[at]
            end = row.first + row.count
            if row.first < first:
                self.add(row._replace(count=first - row.first))
            if end > last + 1:
                self.add(row._replace(first=last + 1, count=end - last - 1, pointer=row.pointer_of(last + 1)))

    def covering(self, offset: int) -> list[Row]:
        """Return an offset's rows, oldest first. Rows may overlap only if each has a count of 1."""
        stop = bisect_right(self._firsts, offset)
        if not stop or self._firsts[stop - 1] + self._counts[stop - 1] <= offset:
            return []
        start = bisect_left(self._firsts, self._firsts[stop - 1])
        return [self._row(at) for at in range(start, stop)]

    def of_kind(self, kind: Kind) -> list[Row]:
        return [self._row(at) for at, found in enumerate(self._kinds) if found == kind]

    def ranges(self, offset: int = 0, kinds: Collection[int] = tuple(Kind)) -> Iterator[Range]:
        """Yield the sorted offsets, from `offset` on, of the rows of some kinds. Add no row meanwhile."""
        at = max(0, bisect_right(self._firsts, offset) - 1)
        for match in re.compile(b"[%s]" % re.escape(bytes(kinds))).finditer(self._kinds.tobytes(), at):
            first = self._firsts[match.start()]
            last = first + self._counts[match.start()] - 1
            if last >= offset:
                yield max(first, offset), last

    def packed(self) -> list[bytes]:
        return [pack(column) for column in self._columns]

    def _row(self, at: int) -> Row:
        return Row(*(column[at] for column in self._columns))
