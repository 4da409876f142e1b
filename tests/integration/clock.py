"""A clock for clusters that run in the test's own event loop.

When a busy machine starves that loop, all nodes miss their heartbeats at once and elect new leaders. This clock
leaves such stalls out, so a test can rely on the leader that it has looked up.
"""

from __future__ import annotations

import trio

from replication.real import RealClock

TICK_S = 0.01
STEP_NS_MAX = 25_000_000
"""The most that the clock advances between two ticks: far below an election timeout."""


class LoopClock(RealClock):
    """Real time, except that monotonic time stands still while the event loop is stalled."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._tick_ns = super().monotonic_ns()
        self._stalled_ns = 0
        nursery.start_soon(self._tick)

    def monotonic_ns(self) -> int:
        return min(super().monotonic_ns(), self._tick_ns + STEP_NS_MAX) - self._stalled_ns

    async def _tick(self) -> None:
        while True:
            await trio.sleep(TICK_S)
            now_ns = super().monotonic_ns()
            self._stalled_ns += max(0, now_ns - self._tick_ns - STEP_NS_MAX)
            self._tick_ns = now_ns
