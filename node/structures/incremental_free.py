"""Free large containers in chunks so the event loop is not blocked. A million integers take about 50 ms."""

from __future__ import annotations

from collections import deque
from typing import Any

from replication.machine.time_slice import TimeSlice
from replication.runtime.environment import Clock

CHUNK_INTS = 16_384
"""The number of integers that one `free_chunk` call frees, which takes about 1 ms."""
BLOCK_COST = 512
"""Freeing one nested list counts as freeing this many integers."""
DICT_ITEM_COST = 16
"""Freeing one dict item counts as freeing this many integers. Longer values are freed separately."""

Garbage = list[Any] | dict[str, list[int] | deque[int]] | deque[int]
"""A container to free: integers, blocks of up to BLOCK_COST integers, or integers by name."""


async def free_all(garbage: list[Garbage], clock: Clock) -> None:
    """Free all the containers, yielding to the event loop between time slices."""
    time_slice = TimeSlice(clock)
    while garbage:
        free_chunk(garbage)
        await time_slice.maybe_yield()


def free_chunk(garbage: list[Garbage]) -> None:
    """Free about CHUNK_INTS integers, removing emptied containers from the list."""
    budget = CHUNK_INTS
    while garbage and budget > 0:
        last = garbage[-1]
        if not last:
            garbage.pop()
        elif isinstance(last, dict):
            _, numbers = last.popitem()
            budget -= DICT_ITEM_COST
            if len(numbers) > DICT_ITEM_COST:
                garbage.append(numbers)
        elif isinstance(last, deque):
            last.pop()
            budget -= 8  # popping single items is about eight times slower
        elif isinstance(last[-1], list):
            last.pop()
            budget -= BLOCK_COST
        else:
            budget -= min(len(last), BLOCK_COST)
            del last[-BLOCK_COST:]
