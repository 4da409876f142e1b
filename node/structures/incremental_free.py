"""Free large containers in chunks so the event loop is not blocked. A million integers take about 50 ms."""

from __future__ import annotations

from collections import deque
from typing import Any

from replication.machine.time_slice import Turns
from replication.runtime.environment import Clock

DISCARD_NUMBERS = 16_384
"""The number of integers that one `free_chunk` call frees, which takes about 1 ms."""
BLOCK_NUMBERS = 512
"""The cost, in integers, of freeing one block of a list of blocks."""
NAME_NUMBERS = 16
"""The cost, in integers, of freeing one dict item. Longer values are freed separately."""

Remains = list[Any] | dict[str, deque[int]] | deque[int]
"""A container to free: integers, blocks of up to BLOCK_COST integers, or integers by name."""


async def discard_all(remains: list[Remains], clock: Clock) -> None:
    """Free all the containers, yielding to the event loop between time slices."""
    turns = Turns(clock)
    while remains:
        discard(remains)
        await turns.pause()


def discard(remains: list[Remains]) -> None:
    """Free about CHUNK_INTS integers, removing emptied containers from the list."""
    left = DISCARD_NUMBERS
    while remains and left > 0:
        last = remains[-1]
        if not last:
            remains.pop()
        elif isinstance(last, dict):
            _, numbers = last.popitem()
            left -= NAME_NUMBERS
            if len(numbers) > NAME_NUMBERS:
                remains.append(numbers)
        elif isinstance(last, deque):
            last.pop()
            left -= 8  # popping single items is about eight times slower
        elif isinstance(last[-1], list):
            last.pop()
            left -= BLOCK_NUMBERS
        else:
            left -= min(len(last), BLOCK_NUMBERS)
            del last[-BLOCK_NUMBERS:]
