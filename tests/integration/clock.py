"""A clock for clusters that run in the test's own event loop.

When a busy machine starves that loop, all nodes miss their heartbeats at once and elect new leaders. This clock
leaves such stalls out, so a test can rely on the leader that it has looked up. It also replaces trio's clock, so
that the deadlines of clients and of the test agree with those of the nodes.
"""

from __future__ import annotations

import trio
import trio._core._run as trio_run

from replication.runtime.real import RealClock

TICK_S = 0.01
STEP_NS_MAX = 25_000_000
"""The most that the clock advances between two ticks: far below an election timeout."""


class LoopClock(RealClock):
    """Real time, except that monotonic time stands still while the event loop is stalled."""

    def __init__(self) -> None:
        self._tick_ns = super().monotonic_ns()
        self._stalled_ns = 0
        self._trio_offset_s = trio.current_time() - self._tick_ns / 1e9

    @classmethod
    def install(cls) -> LoopClock:
        """Use this clock for the rest of the current `trio.run`."""
        runner = trio_run.GLOBAL_RUN_CONTEXT.runner
        if not isinstance(runner.clock, cls):
            runner.clock = cls()
            trio.lowlevel.spawn_system_task(runner.clock._tick)
        return runner.clock

    def monotonic_ns(self) -> int:
        return min(super().monotonic_ns(), self._tick_ns + STEP_NS_MAX) - self._stalled_ns

    def current_time(self) -> float:
        return self.monotonic_ns() / 1e9 + self._trio_offset_s

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()

    async def _tick(self) -> None:
        while True:
            now_ns = super().monotonic_ns()
            self._stalled_ns += max(0, now_ns - self._tick_ns - STEP_NS_MAX)
            self._tick_ns = now_ns
            # Measured from the tick: after a stall right here, the clock would never reach "now + TICK_S".
            await trio.sleep_until((now_ns - self._stalled_ns) / 1e9 + self._trio_offset_s + TICK_S)
