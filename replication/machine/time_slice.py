"""Work that takes long lets others have their turns."""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeVar

import trio

from replication.machine.interface import Steps
from replication.runtime.environment import Clock

T = TypeVar("T")

SLICE_NS = 3_000_000
"""Time after which it does so."""


class Turns:
    """Of one piece of work."""

    __slots__ = ("_clock", "_since_ns")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since_ns = clock.monotonic_ns()

    async def pause(self) -> None:
        """A moment at which others may have theirs; they do if it is time."""
        if self._clock.monotonic_ns() - self._since_ns > SLICE_NS:
            await trio.lowlevel.checkpoint()
            self._since_ns = self._clock.monotonic_ns()

    async def finish(self, work: T | Steps[T]) -> T:
        """What work in steps comes to; or what is there already."""
        while isinstance(work, Generator):
            try:
                next(work)
            except StopIteration as end:
                found: T = end.value
                return found
            await self.pause()
        return work
