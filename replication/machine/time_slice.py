"""Time slicing that keeps long computations from blocking the event loop."""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeVar

import trio

from replication.machine.interface import Steps
from replication.runtime.environment import Clock

T = TypeVar("T")

SLICE_NS = 3_000_000
"""How long a computation may run before it yields."""


class TimeSlice:
    """Tracks how long a computation has run since it last yielded."""

    __slots__ = ("_clock", "_since_ns")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since_ns = clock.monotonic_ns()

    async def maybe_yield(self) -> None:
        """Yield to the event loop if the time slice is used up."""
        if self._clock.monotonic_ns() - self._since_ns > SLICE_NS:
            await trio.lowlevel.checkpoint()
            self._since_ns = self._clock.monotonic_ns()

    async def finish(self, work: T | Steps[T]) -> T:
        """Run a generator to its return value, letting other tasks run in between. Return other values as is."""
        while isinstance(work, Generator):
            try:
                next(work)
            except StopIteration as end:
                result: T = end.value
                return result
            await self.maybe_yield()
        return work
