"""A compact offset set that takes 16 bytes per range, in memory and in snapshots.

Arrays hold the edges: first, last + 1, first, last + 1, and so on. Each holds a bounded block of whole ranges, so
an update shifts only one block.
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
        self._edges = 0
        self._replace(0, 0, 0, 0, array("q", edges_of(ranges)))

    def __len__(self) -> int:
        """Count the ranges, not the offsets."""
        return self._edges // 2

    def __bool__(self) -> bool:
        return self._edges > 0

    def __iter__(self) -> Iterator[Range]:
        """Iterate over the ranges in order. The set must not change during iteration."""
        return self._ranges_from(0, 0)

    def __contains__(self, offset: int) -> bool:
        return self._edge_after(offset)[1] % 2 == 1

    @property
    def first(self) -> int | None:
        """The lowest offset, or None when the set is empty."""
        return self._blocks[0][0] if self._edges else None

    def add(self, first: int, last: int) -> None:
        """Add a non-empty range."""
        self._assign(first, last, 0)

    def remove(self, ranges: Iterable[Range]) -> None:
        for first, last in ranges if self._edges else ():
            if first <= last:
                self._assign(first, last, 1)

    def overlapping(self, first: int, last: int) -> list[Range]:
        """Return every range that overlaps first..last, including its parts outside those bounds."""
        block, at = self._edge_after(first)
        return list(islice(self._ranges_from(block, at - at % 2), self.count_overlapping(first, last)))

    def count_overlapping(self, first: int, last: int) -> int:
        (low_block, low), (high_block, high) = self._edge_after(first), self._edge_after(last)
        high += sum(map(len, self._blocks[low_block:high_block]))
        return max(0, (high + high % 2 - low + low % 2) // 2)

    def chunk_end(self, first: int, ranges: int) -> int:
        """Return the exclusive end offset of a chunk from `first` that overlaps at most `ranges` ranges."""
        block, at = self._edge_after(first)
        at += 2 * ranges - at % 2
        if at >= self._edges:
            return HIGHEST_OFFSET
        for number in range(block, len(self._blocks)):
            if at < len(self._blocks[number]):
                return self._blocks[number][at]
            at -= len(self._blocks[number])
        return HIGHEST_OFFSET

    def snapshot(self) -> bytes:
        return b"".join(map(pack, self._blocks))

    @classmethod
    def restored(cls, snapshot: bytes) -> PackedRanges:
        found = cls()
        found._replace(0, 0, 0, 0, unpack(snapshot))
        return found

    def _edge_after(self, offset: int) -> tuple[int, int]:
        """Return the block that could hold `offset`, and the index of its first edge above `offset`."""
        block = max(0, bisect_right(self._starts, offset) - 1)
        return block, bisect_right(self._blocks[block], offset)

    def _ranges_from(self, block: int, at: int) -> Iterator[Range]:
        for number in range(block, len(self._blocks)):
            edges = self._blocks[number]
            for opening in range(at, len(edges), 2):
                yield edges[opening], edges[opening + 1] - 1
            at = 0

    def _assign(self, first: int, last: int, parity: int) -> None:
        """Add (`parity` 0) or remove (1) a range. An even index of an edge opens a range."""
        low_block = bisect_right(self._starts, first) - 1
        low = bisect_left(self._blocks[low_block], first)
        high_block, high = self._edge_after(last + 1)
        edges = array("q", (first,) if low % 2 == parity else ())
        if high % 2 == parity:
            edges.append(last + 1)
        self._replace(low_block, low, high_block, high, edges)

    def _replace(self, block: int, low: int, high_block: int, high: int, new: array[int]) -> None:
        """Replace the edges from index `low` of one block up to index `high` of the same or a later one."""
        if not self._edges:
            if not new:
                return
            self._blocks, self._starts = [array("q")], [-1]
        blocks, starts = self._blocks, self._starts
        edges = blocks[block]
        if high_block > block:
            self._edges -= sum(map(len, blocks[block + 1 : high_block + 1]))
            new += blocks[high_block][high:]
            del blocks[block + 1 : high_block + 1], starts[block + 1 : high_block + 1]
            high = len(edges)
        self._edges += len(new) - (high - low)
        edges[low:high] = new
        if len(edges) > BLOCK_EDGES_MAX:
            half = BLOCK_EDGES_MAX // 2
            blocks[block : block + 1] = pieces = [edges[at : at + half] for at in range(0, len(edges), half)]
            starts[block : block + 1] = [piece[0] for piece in pieces]
        elif edges:
            starts[block] = edges[0]
        elif len(blocks) > 1:
            del blocks[block], starts[block]
        starts[0] = -1
