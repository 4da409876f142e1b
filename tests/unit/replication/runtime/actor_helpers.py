"""What test_actor.py shares with other tests."""

from __future__ import annotations

import trio
import trio.testing

from replication.runtime.environment import Clock


class TrioClock(Clock):
    """The clock of the running loop, which the tests jump."""

    def monotonic_ns(self) -> int:
        return int(trio.current_time() * 1e9)

    def wall_ms(self) -> int:
        return int(trio.current_time() * 1e3)

    async def sleep_until(self, deadline_ns: int) -> None:
        await trio.sleep_until(deadline_ns / 1e9)
