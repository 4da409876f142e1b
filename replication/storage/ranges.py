"""Operations on sorted, disjoint, inclusive integer ranges."""

from __future__ import annotations

from abc import abstractmethod
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence

from replication.machine.interface import Range


class CountingRanges(Sequence[Range]):
    """Ranges that count their integers without a loop over each range, for logs that have millions."""

    __slots__ = ()

    @abstractmethod
    def count_within(self, first: int, last: int) -> int:
        """Count the integers that lie in [first, last]."""


def overlaps(ranges: Sequence[Range], first: int, last: int) -> bool:
    at = bisect_right(ranges, last, key=lambda item: item[0]) - 1
    return at >= 0 and ranges[at][1] >= first


def count_within(ranges: Sequence[Range], first: int, last: int) -> int:
    """Count the integers in `ranges` that lie in [first, last]."""
    if isinstance(ranges, CountingRanges):
        return ranges.count_within(first, last)
    count = 0
    for at in range(bisect_left(ranges, first, key=lambda item: item[1]), len(ranges)):
        low, high = ranges[at]
        if low > last:
            break
        count += min(high, last) - max(low, first) + 1
    return count


def without(ranges: Iterable[Range], first: int, last: int) -> list[Range]:
    """Return the ranges with [first, last] removed."""
    remaining: list[Range] = []
    for low, high in ranges:
        if high < first or low > last:
            remaining.append((low, high))
            continue
        if low < first:
            remaining.append((low, first - 1))
        if high > last:
            remaining.append((last + 1, high))
    return remaining


def within(ranges: Iterable[Range], first: int, last: int) -> list[Range]:
    """Return the intersection of the ranges with [first, last]."""
    return [(max(low, first), min(high, last)) for low, high in ranges if low <= last and high >= first]


def range_of(ranges: Sequence[Range], number: int) -> Range | None:
    at = bisect_right(ranges, number, key=lambda item: item[0]) - 1
    return ranges[at] if at >= 0 and ranges[at][1] >= number else None
