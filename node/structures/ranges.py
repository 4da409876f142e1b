"""Sets of offsets, represented as inclusive (first, last) ranges.

A list of ranges is *normalized* if it is sorted and no two ranges touch or overlap. The functions here take and
return normalized lists unless they say otherwise. `RangeSet` is the mutable form.

The classes store "edges", which are first and last + 1 of each range: 3..5 and 9..9 become [3, 6, 9, 10]. An edge
at an even index opens a range, and one at an odd index closes it. So a bisection that returns an odd index has
landed inside a range.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import overload

from node.structures.incremental_free import Garbage
from replication.storage.ranges import CountingRanges

Range = tuple[int, int]
"""(first offset, last offset), both inclusive."""

BLOCK_EDGES_MAX = 1_024
"""Maximum edges in one block of a `RangeSet`. A larger block is split into blocks of half this size."""


def normalize(ranges: Iterable[Range]) -> list[Range]:
    """Sort arbitrary ranges, merge those that touch or overlap, and drop empty ones."""
    result: list[Range] = []
    for first, last in sorted(ranges):
        if first > last:
            continue
        if result:
            previous_first, previous_last = result[-1]
            if first <= previous_last + 1:
                if last > previous_last:
                    result[-1] = (previous_first, last)
                continue
        result.append((first, last))
    return result


def extend(ranges: list[Range], first: int, last: int) -> None:
    """Append a range that lies after all of `ranges`, merging it with the last one if they touch."""
    if ranges:
        previous_first, previous_last = ranges[-1]
        if previous_last + 1 == first:
            ranges[-1] = (previous_first, last)
            return
    ranges.append((first, last))


def count(ranges: Iterable[Range]) -> int:
    """Count the offsets in disjoint, inclusive ranges."""
    return sum(last - first + 1 for first, last in ranges)


def intersect(left: Sequence[Range], right: Sequence[Range]) -> list[Range]:
    result: list[Range] = []
    i = 0
    j = 0
    while i < len(left) and j < len(right):
        left_first, left_last = left[i]
        right_first, right_last = right[j]
        first = max(left_first, right_first)
        last = min(left_last, right_last)
        if first <= last:
            result.append((first, last))
        if left_last < right_last:
            i += 1
        else:
            j += 1
    return result


def subtract(left: Sequence[Range], right: Sequence[Range]) -> list[Range]:
    """Return the offsets that are in `left` but not in `right`."""
    result: list[Range] = []
    passed = 0  # the number of ranges of `right` that end before the current range of `left`
    for first, last in left:
        while passed < len(right):
            _, cut_last = right[passed]
            if cut_last >= first:
                break
            passed += 1
        # Cut out each range of `right` that overlaps. `first` advances to the start of what remains.
        index = passed
        while index < len(right):
            cut_first, cut_last = right[index]
            if cut_first > last:
                break
            if first < cut_first:
                result.append((first, cut_first - 1))
            first = cut_last + 1
            index += 1
        if first <= last:
            result.append((first, last))
    return result


def edges_of(ranges: Iterable[Range]) -> list[int]:
    """Flatten ranges into their edges: first and last + 1 of each."""
    return [edge for first, last in ranges for edge in (first, last + 1)]


def count_between(edges: array[int], first: int, stop: int) -> int:
    """Count the offsets from `first` to the exclusive `stop` in the ranges [first, last + 1, ...] of `edges`."""
    low = bisect_right(edges, first)
    high = bisect_right(edges, stop)
    # The count is the sum of the closing edges minus that of the opening edges. An odd index is inside a range.
    if low % 2:  # `first` opens the first range, and edges[low] closes it
        opening_sum = first + sum(edges[low + 1 : high : 2])
        closing_sum = sum(edges[low:high:2])
    else:  # edges[low] opens the first range
        opening_sum = sum(edges[low:high:2])
        closing_sum = sum(edges[low + 1 : high : 2])
    if high % 2:  # `stop` closes the last range
        closing_sum += stop
    return closing_sum - opening_sum


class Ranges(CountingRanges):
    """An immutable sequence of sorted, disjoint ranges, stored as one flat array [first, last + 1, ...]."""

    __slots__ = ("_edges",)

    def __init__(self, edges: array[int]) -> None:
        self._edges = edges

    @property
    def edges(self) -> array[int]:
        return self._edges

    def __len__(self) -> int:
        return len(self._edges) // 2

    def __iter__(self) -> Iterator[Range]:
        edges = iter(self._edges)  # zipping an iterator with itself takes its items in pairs
        return ((first, stop - 1) for first, stop in zip(edges, edges, strict=True))

    def count_within(self, first: int, last: int) -> int:
        return count_between(self._edges, first, last + 1)

    @overload
    def __getitem__(self, at: int) -> Range: ...

    @overload
    def __getitem__(self, at: slice) -> Sequence[Range]: ...

    def __getitem__(self, at: int | slice) -> Range | Sequence[Range]:
        if isinstance(at, slice):
            return [self[index] for index in range(*at.indices(len(self)))]
        if at < 0:
            at += len(self)
        if at < 0:
            raise IndexError(at)
        return self._edges[2 * at], self._edges[2 * at + 1] - 1


# Empty sets share these, because most sets of most partitions are empty.
NO_BLOCKS = [array("q")]
NO_STARTS = [-1]


class RangeSet:
    """A mutable set of offsets that takes about 16 bytes per range.

    The set stores sorted edges [first, last + 1, ...]. An even index opens a range and an odd index closes it, so
    an update takes two bisections and one slice assignment. The edges are split into bounded blocks of whole
    ranges, so an update shifts only one block.
    """

    __slots__ = ("_blocks", "_count", "_starts")

    def __init__(self, ranges: Iterable[Range] = ()) -> None:
        # A block may be empty only if it is the only block.
        self._blocks = NO_BLOCKS
        self._starts = NO_STARTS  # the first edge of each block, but -1 (below every offset) for block 0
        self._count = 0
        for first, last in ranges:
            self.add(first, last)

    def __len__(self) -> int:
        """Count the ranges, not the offsets."""
        return sum(map(len, self._blocks)) // 2

    def __bool__(self) -> bool:
        return self._count > 0

    def __contains__(self, offset: int) -> bool:
        edges = self._blocks[bisect_right(self._starts, offset) - 1]
        return bisect_right(edges, offset) % 2 == 1

    def __iter__(self) -> Iterator[Range]:
        """Iterate over the ranges in order. The set must not change during iteration."""
        for edges in self._blocks:
            for index in range(0, len(edges), 2):
                yield edges[index], edges[index + 1] - 1

    def __eq__(self, other: object) -> bool:
        return isinstance(other, RangeSet) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]  # mutable, so unhashable

    def __repr__(self) -> str:
        return f"RangeSet({list(self)})"

    @property
    def count(self) -> int:
        """The number of offsets in the set."""
        return self._count

    @property
    def first(self) -> int | None:
        """The lowest offset, or None when the set is empty."""
        return self._blocks[0][0] if self._count else None

    @property
    def last(self) -> int | None:
        """The highest offset, or None when the set is empty."""
        return self._blocks[-1][-1] - 1 if self._count else None

    def add(self, first: int, last: int) -> int:
        """Add a range, and return the number of new offsets."""
        if first > last:
            return 0
        if not self._count:
            self._blocks = [array("q", (first, last + 1))]
            self._starts = [-1]
            self._count = last - first + 1
            return self._count
        block = self._merge_blocks_touching(first, last + 1)
        edges = self._blocks[block]
        low = bisect_left(edges, first)
        high = bisect_right(edges, last + 1, low)
        added = last - first + 1 - _covered(edges, low, high, first, last)
        # Delete the edges within the range. Each end needs a new one, unless it joins an existing range.
        starts_in_gap = low % 2 == 0
        ends_in_gap = high % 2 == 0
        new_edges = array("q", (first,) if starts_in_gap else ())
        if ends_in_gap:
            new_edges.append(last + 1)
        edges[low:high] = new_edges
        self._count += added
        self._changed(block)
        return added

    def append(self, first: int, last: int) -> int:
        """Like `add`, but faster for a range that follows all others after a gap."""
        edges = self._blocks[-1]
        # Fall back to `add` if the set is empty, if there is no gap before the range, or if the block is full.
        if not self._count or first <= edges[-1] or len(edges) >= BLOCK_EDGES_MAX:
            return self.add(first, last)
        edges.append(first)
        edges.append(last + 1)
        self._count += last - first + 1
        return last - first + 1

    def remove_below(self, offset: int) -> int:
        """Like `remove(0, offset - 1)`, but faster."""
        count_before = self._count
        while self._count:
            edges = self._blocks[0]
            if edges[0] >= offset:
                break
            index = bisect_right(edges, offset)
            if index % 2:  # `offset` is inside a range, so move that range's opening edge up to it
                index -= 1
                self._count -= offset - edges[index]
                edges[index] = offset
            self._count -= sum(edges[1:index:2]) - sum(edges[0:index:2])  # closing edges minus opening edges
            del edges[:index]
            if not edges:
                self._changed(0)
        return count_before - self._count

    def remove(self, first: int, last: int) -> int:
        """Remove a range, and return the number of offsets removed."""
        if first > last or not self._count:
            return 0
        block = self._merge_blocks_touching(first, last + 1)
        edges = self._blocks[block]
        low = bisect_left(edges, first)
        high = bisect_right(edges, last + 1, low)
        removed = _covered(edges, low, high, first, last)
        if removed:
            # Delete the edges within the range. Each end that cuts through an existing range needs a new one.
            starts_in_range = low % 2 == 1
            ends_in_range = high % 2 == 1
            new_edges = array("q", (first,) if starts_in_range else ())
            if ends_in_range:
                new_edges.append(last + 1)
            edges[low:high] = new_edges
            self._count -= removed
            self._changed(block)
        return removed

    def _merge_blocks_touching(self, first: int, stop: int) -> int:
        """Return the index of the block with all ranges that touch [first, stop), merging blocks if needed."""
        starts = self._starts
        block = bisect_right(starts, first) - 1
        if block + 1 < len(starts) and starts[block + 1] <= stop:
            end = bisect_right(starts, stop)
            merged = array("q", b"".join(self._blocks[block:end]))  # concatenates the arrays as raw bytes
            self._blocks[block:end] = [merged]
            del starts[block + 1 : end]
        return block

    def _changed(self, block: int) -> None:
        """After a block of ranges has changed, delete it if empty, split it if too large, or update its start."""
        edges = self._blocks[block]
        if not self._count:
            self.clear()
        elif not edges:
            del self._blocks[block], self._starts[block]
            self._starts[0] = -1
        elif len(edges) > BLOCK_EDGES_MAX:
            half = BLOCK_EDGES_MAX // 2
            pieces = [edges[start : start + half] for start in range(0, len(edges), half)]
            self._blocks[block : block + 1] = pieces
            self._starts[block + 1 : block + 1] = [piece[0] for piece in pieces[1:]]
        elif block > 0:  # the start of block 0 stays -1
            self._starts[block] = edges[0]

    def frozen(self) -> Ranges:
        """Return an immutable copy."""
        edges = array("q")
        for block in self._blocks:
            edges += block
        return Ranges(edges)

    def take_garbage(self) -> list[Garbage]:
        """Hand over the internal containers for incremental freeing. The set is unusable afterwards."""
        return [self._blocks, self._starts] if self._count else []

    def clear(self) -> None:
        self._blocks = NO_BLOCKS
        self._starts = NO_STARTS
        self._count = 0

    def fill(self, ranges: Iterable[Range]) -> None:
        """Replace the contents with sorted ranges that neither overlap nor touch."""
        edges = edges_of(ranges)
        self._blocks = [array("q", edges)]
        self._starts = [-1]
        self._count = sum(edges[1::2]) - sum(edges[::2])
        self._changed(0)

    def covers(self, first: int, last: int) -> bool:
        """Return whether every offset of first..last is in the set."""
        edges = self._blocks[bisect_right(self._starts, first) - 1]
        index = bisect_right(edges, first)
        return index % 2 == 1 and last < edges[index]

    def ranges_from(self, offset: int) -> Iterator[Range]:
        """Iterate over the ranges, clipped to start at `offset`. The set must not change during iteration."""
        block = bisect_right(self._starts, offset) - 1
        edges = self._blocks[block]
        index = bisect_right(edges, offset)
        if index % 2:  # `offset` is inside a range
            yield offset, edges[index] - 1
            index += 1
        for number in range(block, len(self._blocks)):
            edges = self._blocks[number]
            for opening in range(index, len(edges), 2):
                yield edges[opening], edges[opening + 1] - 1
            index = 0

    def within(self, first: int, last: int) -> list[Range]:
        """Return the parts of first..last that are in the set."""
        result: list[Range] = []
        for low, high in self.ranges_from(first):
            if low > last:
                break
            result.append((low, min(high, last)))
        return result

    def missing(self, first: int, last: int) -> list[Range]:
        """Return the parts of first..last that are not in the set."""
        return subtract([(first, last)], self.within(first, last)) if first <= last else []

    def take(self, limit: int, ranges_max: int) -> list[Range]:
        """Remove and return up to `limit` of the lowest offsets, in at most `ranges_max` ranges."""
        taken: list[Range] = []
        while limit > 0 and len(taken) < ranges_max and self._count:
            edges = self._blocks[0]
            index = 0
            index_limit = min(len(edges), 2 * (ranges_max - len(taken)))
            while limit > 0 and index < index_limit:
                first = edges[index]
                stop = edges[index + 1]
                if stop - first > limit:  # take only the beginning of this range
                    stop = first + limit
                    edges[index] = stop
                else:
                    index += 2
                taken.append((first, stop - 1))
                limit -= stop - first
                self._count -= stop - first
            del edges[:index]
            self._changed(0)
        return taken


def _covered(edges: array[int], low: int, high: int, first: int, last: int) -> int:
    """Count the set's offsets in first..last, given the range boundaries edges[low:high] that lie within it."""
    if low == high:  # no edge lies within it, so it is wholly inside a range (odd index) or wholly outside
        return last - first + 1 if low % 2 else 0
    covered = 0
    range_start = first
    for index in range(low, high):
        if index % 2:  # a closing edge
            covered += edges[index] - range_start
        else:
            range_start = edges[index]
    if high % 2:  # the last range is still open at `last`
        covered += last + 1 - range_start
    return covered
