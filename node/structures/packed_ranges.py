"""A compact offset set that takes 16 bytes per range, in memory and in snapshots.

One array holds the edges: first, last + 1, first, last + 1, and so on. An update shifts all later edges, so the
set suits workloads that mostly change it near one end.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence

from node.structures.int_codec import pack, unpack
from node.structures.ranges import Range, edges_of, subtract
from node.structures.run_map import HIGHEST_OFFSET


class PackedRanges:
    """A mutable offset set that is smaller than `RangeSet` but slightly slower to query."""

    __slots__ = ("_edges",)

    def __init__(self, ranges: Iterable[Range] = ()) -> None:
        """Build the set from sorted ranges that neither overlap nor touch."""
        self._edges = array("q", edges_of(ranges))

    def __len__(self) -> int:
        """Count the ranges, not the offsets."""
        return len(self._edges) // 2

    def __bool__(self) -> bool:
        return bool(self._edges)

    def __iter__(self) -> Iterator[Range]:
        """Iterate over the ranges in order. The set must not change during iteration."""
        edges = self._edges
        for at in range(0, len(edges), 2):
            yield edges[at], edges[at + 1] - 1

    def __contains__(self, offset: int) -> bool:
        return bisect_right(self._edges, offset) % 2 == 1

    @property
    def first(self) -> int | None:
        """The lowest offset, or None when the set is empty."""
        return self._edges[0] if self._edges else None

    def add(self, first: int, last: int) -> None:
        """Add a non-empty range."""
        low = bisect_left(self._edges, first)
        high = bisect_right(self._edges, last + 1, low)
        edge = [] if low % 2 else [first]
        self._edges[low:high] = array("q", edge if high % 2 else [*edge, last + 1])

    def remove(self, ranges: Sequence[Range]) -> None:
        """Remove sorted, disjoint ranges in a single array update."""
        if ranges:
            at = bisect_right(self._edges, ranges[0][0])
            at -= at % 2
            touched = self.overlapping(ranges[0][0], ranges[-1][1])
            self._edges[at : at + 2 * len(touched)] = array("q", edges_of(subtract(touched, ranges)))

    def overlapping(self, first: int, last: int) -> list[Range]:
        """Return every range that overlaps first..last, including its parts outside those bounds."""
        edges = self._edges
        low, high = bisect_right(edges, first), bisect_right(edges, last)
        return [(edges[at], edges[at + 1] - 1) for at in range(low - low % 2, high, 2)]

    def count_overlapping(self, first: int, last: int) -> int:
        return count_overlapping_edges(self._edges, first, last)

    def chunk_end(self, first: int, ranges: int) -> int:
        """Return the exclusive end offset of a chunk from `first` that overlaps at most `ranges` ranges."""
        return chunk_end_of(self._edges, first, ranges)

    def snapshot(self) -> bytes:
        return pack(self._edges)

    @classmethod
    def restored(cls, snapshot: bytes) -> PackedRanges:
        found = cls()
        found._edges = unpack(snapshot)
        return found


def count_overlapping_edges(edges: array[int], first: int, last: int) -> int:
    """Count the ranges in `edges`, a flat [start, end + 1, ...] array, that overlap first..last."""
    low, high = bisect_right(edges, first), bisect_right(edges, last)
    return (high + high % 2 - low + low % 2) // 2


def chunk_end_of(edges: array[int], first: int, ranges: int) -> int:
    """Return the exclusive end offset of a chunk from `first` that overlaps at most `ranges` ranges in `edges`."""
    at = bisect_right(edges, first)
    at += 2 * ranges - at % 2
    return edges[at] if at < len(edges) else HIGHEST_OFFSET
