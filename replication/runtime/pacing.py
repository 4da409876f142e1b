"""Lets all large requests of a node share one time slice per round of the event loop.

With a slice for each request, a round would grow with the number of clients, until peers miss the heartbeats.

A *round* is one pass of the event loop over all ready tasks. Large requests may work only while a slice is open.

Background work, for which no client waits, is paced by a `DutyCycle` instead.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterable, Sequence
from heapq import merge
from typing import Any, TypeVar

import trio

from replication.runtime.environment import Clock

T = TypeVar("T")

SLICE_NS = 2_000_000
BUSY_SLICE_NS = 20_000_000
"""A slice lasts as long as the other work that ran before it, but at least SLICE_NS and at most this."""
ITEMS_PER_CHECK = 64
"""Items between two looks at the clock. A request with fewer never waits."""
LONG_STEP_ITEMS = 2_048
"""Items between two calls of `enter_slice`, in loops for which a `Pacer` is too slow."""
AWAKE_MAX = 32
"""Most waiting requests that check for an open slice in each round. Further ones sleep on a semaphore."""
BACKGROUND_WORK_NS = 500_000
"""How long background work runs on the event loop before it pauses. This is less than the smallest disk budget."""


class _SharedSlice:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._until_ns = 0
        self._places = trio.Semaphore(AWAKE_MAX)
        self._awake: list[trio.lowlevel.Task] = []  # oldest first

    async def enter(self) -> None:
        """Wait until a slice is open. Only the request that has waited longest opens the next one."""
        if self._is_open():
            return
        task = trio.lowlevel.current_task()
        async with self._places:
            self._awake.append(task)
            try:
                while not self._is_open():
                    if self._awake[0] is task:
                        await self._open_in_next_round()
                        return
                    await trio.lowlevel.checkpoint()
            finally:
                self._awake.remove(task)

    def _is_open(self) -> bool:
        return self._clock.monotonic_ns() < self._until_ns

    async def _open_in_next_round(self) -> None:
        """Let all other tasks run once, and then open a slice about as long as they took."""
        paused_ns = self._clock.monotonic_ns()
        await trio.lowlevel.checkpoint()
        now_ns = self._clock.monotonic_ns()
        others_ns = now_ns - paused_ns
        slice_ns = min(max(SLICE_NS, others_ns), BUSY_SLICE_NS)
        self._until_ns = now_ns + slice_ns


_SLICES = trio.lowlevel.RunVar[dict[Clock, _SharedSlice]]("slices")
"""Each node's slice. The key is the node's clock, because tests run several nodes in one event loop."""


def _slice_of(clock: Clock) -> _SharedSlice:
    slices = _SLICES.get({})
    if clock not in slices:
        slices[clock] = _SharedSlice(clock)
        _SLICES.set(slices)
    return slices[clock]


async def enter_slice(clock: Clock) -> None:
    """Wait until the node's shared slice is open."""
    await _slice_of(clock).enter()


class Pacer:
    """Counts the work of one request, in items of some microseconds each."""

    __slots__ = ("_clock", "_items", "_items_per_round")

    def __init__(self, clock: Clock, items_per_round: int = 0) -> None:
        """With `items_per_round`, the work yields after that many items, instead of using up the slice.

        That is for a scan of a whole backlog, which would otherwise lengthen every round until it ends.
        """
        self._clock = clock
        self._items = 0
        self._items_per_round = items_per_round

    async def admit(self, items: int = 1) -> None:
        """Wait until the request may work on `items` more."""
        self._items += items
        if self._items >= (self._items_per_round or ITEMS_PER_CHECK):
            self._items = 0
            if self._items_per_round:
                await trio.lowlevel.checkpoint()
            else:
                await enter_slice(self._clock)

    async def each(self, items: Iterable[T], cost: int = 1) -> AsyncIterator[T]:
        """Iterate over `items`, which no other task may change. Each counts as `cost` items."""
        for item in items:
            yield item
            await self.admit(cost)

    async def finish(self, steps: Generator[None, None, T]) -> T:
        """Run a generator to its return value, taking a turn before each step."""
        while True:
            await enter_slice(self._clock)
            try:
                next(steps)
            except StopIteration as end:
                result: T = end.value
                return result


def paced(clock: Clock, items: Iterable[T], cost: int = 1) -> AsyncIterator[T]:
    """`Pacer.each`, for a loop that is not nested in another."""
    return Pacer(clock).each(items, cost)


async def paced_sorted(
    clock: Clock, items: Sequence[T], key: Callable[[T], Any], reverse: bool = False
) -> list[T]:
    """Like `sorted`, for `items` that no other task may change."""
    if len(items) <= LONG_STEP_ITEMS:
        return sorted(items, key=key, reverse=reverse)
    parts = []
    async for start in paced(clock, range(0, len(items), LONG_STEP_ITEMS), cost=LONG_STEP_ITEMS):
        part = items[start : start + LONG_STEP_ITEMS]
        parts.append(sorted(part, key=key, reverse=reverse))
    merged = merge(*parts, key=key, reverse=reverse)
    return [item async for item in paced(clock, merged)]


class DutyCycle:
    """Keeps background work within a percentage of the time, by sleeping in proportion to each step."""

    def __init__(self, clock: Clock, work_percent: Callable[[], int]) -> None:
        self._clock = clock
        self._work_percent = work_percent
        self._began_ns = clock.monotonic_ns()

    async def run(self, step: Awaitable[T]) -> T:
        """Await one step, such as a call in a thread, and then pause."""
        self._began_ns = self._clock.monotonic_ns()
        result = await step
        await self._pause()
        return result

    async def finish(self, steps: Generator[None, None, T]) -> T:
        """Run a generator to its return value. Short steps add up until a pause is due, also across calls."""
        while True:
            try:
                next(steps)
            except StopIteration as end:
                result: T = end.value
                return result
            if self._clock.monotonic_ns() - self._began_ns > BACKGROUND_WORK_NS:
                await self._pause()

    async def _pause(self) -> None:
        now_ns = self._clock.monotonic_ns()
        percent = self._work_percent()
        await self._clock.sleep_until(now_ns + (now_ns - self._began_ns) * (100 - percent) // percent)
        self._began_ns = self._clock.monotonic_ns()
