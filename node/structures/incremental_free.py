"""Forgetting a great deal takes time, too: a million numbers some 50 ms. So it is done in pieces."""

from __future__ import annotations

from collections import deque
from typing import Any

from replication.machine.time_slice import Turns
from replication.runtime.environment import Clock

DISCARD_NUMBERS = 16_384
"""Numbers that `discard` forgets at a time, about 1 ms."""
BLOCK_NUMBERS = 512
"""What a block in a list of blocks counts for."""
NAME_NUMBERS = 16
"""What a name counts for; more numbers than that are forgotten for themselves."""

Remains = list[Any] | dict[str, deque[int]] | deque[int]
"""Numbers; blocks of numbers, BLOCK_NUMBERS each at the most; numbers by name."""


async def discard_all(remains: list[Remains], clock: Clock) -> None:
    """Forget all that lies there, with turns for others."""
    turns = Turns(clock)
    while remains:
        discard(remains)
        await turns.pause()


def discard(remains: list[Remains]) -> None:
    """Forget some of what lies there: about DISCARD_NUMBERS numbers."""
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
            left -= 8  # one by one it takes so much longer
        elif isinstance(last[-1], list):
            last.pop()
            left -= BLOCK_NUMBERS
        else:
            left -= min(len(last), BLOCK_NUMBERS)
            del last[-BLOCK_NUMBERS:]
