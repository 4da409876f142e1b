"""A sorted set of integers, split into bounded blocks so that an update shifts only one block."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any

from node.structures.incremental_free import Garbage
from replication.machine.interface import Steps
from replication.machine.snapshot_rows import sorted_in_steps

BLOCK_NUMBERS_MAX = 512
"""Maximum integers in one block. A larger block is split in half."""


_EMPTY: list[Any] = []
"""Shared by the sets that never had a number, to save memory. It is replaced, and never modified."""


class SortedInts:
    """A sorted integer set with constant-time access to its minimum."""

    __slots__ = ("_blocks", "_starts")

    def __init__(self) -> None:
        self._blocks: list[list[int]] = _EMPTY  # no block is empty
        self._starts: list[int] = _EMPTY  # the first integer of each block

    @classmethod
    def build(cls, numbers: Iterable[int]) -> Steps[SortedInts]:
        """Build a set from distinct integers, yielding between chunks so the event loop is not blocked."""
        result = cls()
        blocks: list[list[int]] = []
        ordered = yield from sorted_in_steps(numbers)
        while block := list(islice(ordered, BLOCK_NUMBERS_MAX // 2)):
            blocks.append(block)
            yield
        if blocks:
            result._blocks = blocks
            result._starts = [block[0] for block in blocks]
        return result

    @classmethod
    def of(cls, numbers: list[int]) -> SortedInts:
        """Like `build`, in one step, which is quick if they are mostly sorted. Sorts `numbers` in place."""
        numbers.sort()
        half = BLOCK_NUMBERS_MAX // 2
        result = cls()
        result._blocks = [numbers[start : start + half] for start in range(0, len(numbers), half)]
        result._starts = numbers[::half]
        return result

    def __iter__(self) -> Iterator[int]:
        return chain.from_iterable(self._blocks)

    @property
    def first(self) -> int | None:
        """The smallest integer, or None if the set is empty."""
        return self._starts[0] if self._starts else None

    def up_to(self, number: int) -> Iterator[int]:
        """Iterate in order up to and including `number`. The set must not change during iteration."""
        for block in self._blocks:
            for member in block:
                if member > number:
                    return
                yield member

    @property
    def last(self) -> int | None:
        """The largest integer, or None if the set is empty."""
        return self._blocks[-1][-1] if self._blocks else None

    def between(self, low: int, high: int) -> Iterator[int]:
        """Iterate in order from `low` to `high`, inclusive. The set must not change during iteration."""
        first_block = max(0, bisect_right(self._starts, low) - 1)
        for block in islice(self._blocks, first_block, None):
            yield from block[bisect_left(block, low) : bisect_right(block, high)]
            if block[-1] >= high:
                return

    def take_garbage(self) -> list[Garbage]:
        """Hand over the internal containers for incremental freeing. The set is unusable afterwards."""
        return [self._blocks, self._starts] if self._blocks else []

    def add(self, number: int) -> None:
        if not self._blocks:
            self._blocks = [[number]]
            self._starts = [number]
            return
        index = bisect_right(self._starts, number) - 1
        if index < 0:  # a new minimum
            self._blocks[0] = [number, *self._blocks[0]]
            self._starts[0] = number
            index = 0
        block = self._blocks[index]
        position = bisect_right(block, number)
        # `position` is at least 1, because the block starts at or below `number`.
        is_present = block[position - 1] == number  # also true for a new minimum, which was added above
        if not is_present:
            block.insert(position, number)
        if len(block) > BLOCK_NUMBERS_MAX:
            half = len(block) // 2
            self._blocks.insert(index + 1, block[half:])
            self._starts.insert(index + 1, block[half])
            del block[half:]

    def remove(self, low: int, high: int) -> None:
        """Remove the integers from `low` to `high`, inclusive."""
        index = max(0, bisect_right(self._starts, low) - 1)
        while index < len(self._starts) and self._starts[index] <= high:
            block = self._blocks[index]
            del block[bisect_left(block, low) : bisect_right(block, high)]
            if block:
                self._starts[index] = block[0]
                index += 1
            else:
                del self._blocks[index], self._starts[index]
