"""A compact offset set that takes 16 bytes per range, in memory and in snapshots.

The set stores the *edges* of its ranges: 3..5 and 9..9 become [3, 6, 9, 10]. The edges are split into *blocks*,
which are arrays of bounded size with whole ranges, so an update shifts only one block.

An edge at an even index opens a range, and one at an odd index closes it. So an offset is in the set exactly if
the first edge above it has an odd index.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import islice

from node.structures.int_codec import pack, unpack
from node.structures.ranges import BLOCK_EDGES_MAX, NO_BLOCKS, NO_STARTS, Range, edges_of
from node.structures.run_map import HIGHEST_OFFSET


class PackedRanges:
    """A mutable offset set that counts and finds whole ranges."""

    __slots__ = ("_blocks", "_edges", "_starts")

    def __init__(self, ranges: Iterable[Range] = ()) -> None:
        """Build the set from sorted ranges that neither overlap nor touch."""
        self._blocks = NO_BLOCKS  # a block may be empty only if it is the only one
        self._starts = NO_STARTS  # the first edge of each block, but -1 for block 0
        self._edges = 0  # a count: the total length of all blocks
        self._replace(block=0, low=0, high_block=0, high=0, new=array("q", edges_of(ranges)))

    def __len__(self) -> int:
        """Count the ranges, not the offsets."""
        return self._edges // 2

    def __bool__(self) -> bool:
        return self._edges > 0

    def __iter__(self) -> Iterator[Range]:
        """Iterate over the ranges in order. The set must not change during iteration."""
        return self._ranges_from(0, 0)

    def __contains__(self, offset: int) -> bool:
        _, index = self._edge_after(offset)
        return index % 2 == 1

    @property
    def first(self) -> int | None:
        """The lowest offset, or None when the set is empty."""
        return self._blocks[0][0] if self._edges else None

    def add(self, first: int, last: int) -> None:
        """Add a non-empty range."""
        self._assign(first, last, is_member=True)

    def remove(self, ranges: Iterable[Range]) -> None:
        if not self._edges:
            return
        for first, last in ranges:
            if first <= last:
                self._assign(first, last, is_member=False)

    def overlapping(self, first: int, last: int) -> list[Range]:
        """Return every range that overlaps first..last, including its parts outside those bounds."""
        block, index = self._edge_after(first)
        opening = index - index % 2  # if `first` is inside a range, go back to that range's opening edge
        return list(islice(self._ranges_from(block, opening), self.count_overlapping(first, last)))

    def count_overlapping(self, first: int, last: int) -> int:
        low_block, low = self._edge_after(first)
        high_block, high = self._edge_after(last)
        high += sum(map(len, self._blocks[low_block:high_block]))  # now both count from the start of `low_block`
        closed_before_first = low // 2
        opened_up_to_last = (high + 1) // 2
        return max(0, opened_up_to_last - closed_before_first)

    def chunk_end(self, first: int, ranges: int) -> int:
        """Return the exclusive end offset of a chunk from `first` that overlaps at most `ranges` ranges."""
        block, index = self._edge_after(first)
        opening = index - index % 2  # as in `overlapping`
        # The chunk ends where the first range beyond the limit opens. `index` counts from the start of `block`.
        index = opening + 2 * ranges
        if index >= self._edges:  # a shortcut for the loop below
            return HIGHEST_OFFSET
        for number in range(block, len(self._blocks)):
            if index < len(self._blocks[number]):
                return self._blocks[number][index]
            index -= len(self._blocks[number])
        return HIGHEST_OFFSET

    def snapshot(self) -> bytes:
        return b"".join(map(pack, self._blocks))

    @classmethod
    def restored(cls, snapshot: bytes) -> PackedRanges:
        restored = cls()
        restored._replace(block=0, low=0, high_block=0, high=0, new=unpack(snapshot))
        return restored

    def _edge_after(self, offset: int) -> tuple[int, int]:
        """Return the block that could hold `offset`, and the index of its first edge above `offset`."""
        block = max(0, bisect_right(self._starts, offset) - 1)
        return block, bisect_right(self._blocks[block], offset)

    def _ranges_from(self, block: int, index: int) -> Iterator[Range]:
        for number in range(block, len(self._blocks)):
            edges = self._blocks[number]
            for opening in range(index, len(edges), 2):
                yield edges[opening], edges[opening + 1] - 1
            index = 0

    def _assign(self, first: int, last: int, *, is_member: bool) -> None:
        """Add a range to the set, or remove it."""
        low_block = bisect_right(self._starts, first) - 1
        low = bisect_left(self._blocks[low_block], first)
        high_block, high = self._edge_after(last + 1)
        # The edges from `first` to `last + 1` are deleted. An edge marks a change of membership, so each end of
        # the range then needs a new one if the offset just outside it differs from `is_member`. For example,
        # adding 5..7 to the edges [3, 6] deletes the 6. Offset 4 is in the set and 8 is not, which gives [3, 8].
        is_member_before = low % 2 == 1
        is_member_after = high % 2 == 1
        edges = array("q")
        if is_member_before != is_member:
            edges.append(first)
        if is_member_after != is_member:
            edges.append(last + 1)
        self._replace(low_block, low, high_block, high, edges)

    def _replace(self, block: int, low: int, high_block: int, high: int, new: array[int]) -> None:
        """Replace the edges from index `low` of `block` to before index `high` of `high_block` with `new`."""
        if not self._edges:  # empty sets share NO_BLOCKS, which must not be changed
            if not new:
                return
            self._blocks = [array("q")]
            self._starts = [-1]
        blocks = self._blocks
        starts = self._starts
        edges = blocks[block]
        if high_block > block:  # merge the rest of `high_block` into `block`, and drop the blocks between
            self._edges -= sum(map(len, blocks[block + 1 : high_block + 1]))
            new += blocks[high_block][high:]
            del blocks[block + 1 : high_block + 1], starts[block + 1 : high_block + 1]
            high = len(edges)
        self._edges += len(new) - (high - low)
        edges[low:high] = new
        if len(edges) > BLOCK_EDGES_MAX:
            half = BLOCK_EDGES_MAX // 2
            pieces = [edges[start : start + half] for start in range(0, len(edges), half)]
            blocks[block : block + 1] = pieces
            starts[block : block + 1] = [piece[0] for piece in pieces]
        elif edges:
            starts[block] = edges[0]
        elif len(blocks) > 1:
            del blocks[block], starts[block]
        starts[0] = -1  # the lines above may have overwritten or deleted it
