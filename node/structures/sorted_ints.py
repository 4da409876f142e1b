"""A sorted set of integers, split into bounded blocks so that an update shifts only one block."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import islice

from node.structures.incremental_free import Remains
from replication.machine.interface import Steps
from replication.machine.snapshot_rows import in_order

BLOCK_NUMBERS_MAX = 512
"""Maximum integers in one block. A larger block is split in half."""


class SortedNumbers:
    """A sorted integer set with constant-time access to its minimum."""

    __slots__ = ("_blocks", "_starts")

    def __init__(self) -> None:
        self._blocks: list[list[int]] = []  # no block is empty
        self._starts: list[int] = []  # the first integer of each block

    @classmethod
    def of(cls, numbers: Iterable[int]) -> Steps[SortedNumbers]:
        """Build a set in steps from distinct integers in any order."""
        found = cls()
        ordered = yield from in_order(numbers)
        while block := list(islice(ordered, BLOCK_NUMBERS_MAX // 2)):
            found._blocks.append(block)
            found._starts.append(block[0])
            yield
        return found

    @property
    def first(self) -> int | None:
        """The smallest integer, or None if the set is empty."""
        return self._starts[0] if self._starts else None

    def until(self, number: int) -> Iterator[int]:
        """Iterate in order up to and including `number`. The set must not change during iteration."""
        for block in self._blocks:
            for each in block:
                if each > number:
                    return
                yield each

    def remains(self) -> list[Remains]:
        """Hand over the internal containers for incremental freeing. The set is unusable afterwards."""
        return [self._blocks, self._starts]

    def add(self, number: int) -> None:
        place = bisect_right(self._starts, number) - 1
        if place < 0:  # a new minimum, or the set is empty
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
        """Remove the integers from `low` to `high`, inclusive."""
        place = max(0, bisect_right(self._starts, low) - 1)
        while place < len(self._starts) and self._starts[place] <= high:
            block = self._blocks[place]
            del block[bisect_left(block, low) : bisect_right(block, high)]
            if block:
                self._starts[place] = block[0]
                place += 1
            else:
                del self._blocks[place], self._starts[place]
