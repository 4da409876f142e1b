"""Numbers in order, each once, in blocks of bounded size: a change of a million moves one block only."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import islice

from node.structures.incremental_free import Remains
from replication.machine.interface import Steps
from replication.machine.snapshot_rows import in_order

BLOCK_NUMBERS_MAX = 512
"""Numbers in one block; a larger one is split in halves."""


class SortedNumbers:
    """A set of whole numbers that knows its smallest one."""

    __slots__ = ("_blocks", "_starts")

    def __init__(self) -> None:
        self._blocks: list[list[int]] = []  # none is empty
        self._starts: list[int] = []  # the first one of each

    @classmethod
    def of(cls, numbers: Iterable[int]) -> Steps[SortedNumbers]:
        """Of numbers in any order, each once; in steps."""
        found = cls()
        ordered = yield from in_order(numbers)
        while block := list(islice(ordered, BLOCK_NUMBERS_MAX // 2)):
            found._blocks.append(block)
            found._starts.append(block[0])
            yield
        return found

    @property
    def first(self) -> int | None:
        """The smallest one."""
        return self._starts[0] if self._starts else None

    def until(self, number: int) -> Iterator[int]:
        """Those up to that one, in order. They must not change meanwhile."""
        for block in self._blocks:
            for each in block:
                if each > number:
                    return
                yield each

    def remains(self) -> list[Remains]:
        """What it consists of, for `discard`; it is not used any more."""
        return [self._blocks, self._starts]

    def add(self, number: int) -> None:
        """Put one in, if it is not there."""
        place = bisect_right(self._starts, number) - 1
        if place < 0:  # it is the smallest one, or the first
            self._blocks[:1] = [[number, *(self._blocks[0] if self._blocks else ())]]
            self._starts[:1] = [number]
            place = 0
        block = self._blocks[place]
        at = bisect_right(block, number)
        if block[at - 1] != number:
            block.insert(at, number)
        if len(block) > BLOCK_NUMBERS_MAX:
            half = len(block) // 2
            self._blocks.insert(place + 1, block[half:])
            self._starts.insert(place + 1, block[half])
            del block[half:]

    def remove(self, low: int, high: int) -> None:
        """Take out those from `low` to `high`, both included."""
        place = max(0, bisect_right(self._starts, low) - 1)
        while place < len(self._starts) and self._starts[place] <= high:
            block = self._blocks[place]
            del block[bisect_left(block, low) : bisect_right(block, high)]
            if block:
                self._starts[place] = block[0]
                place += 1
            else:
                del self._blocks[place], self._starts[place]
