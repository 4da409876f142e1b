"""What one node sends to replicas that are being added: no more in a second than it is told.

piece ──at_ns──> its time, behind that of the piece before ──> sent        (a follower in service asks nobody)

A replica that is being added lacks everything, and nobody waits for it; a follower that lags is waited for. So the
first kind shares one rate, and the second has none. The rate is asked for with each piece, and may change; what
does not fit into it waits, and nothing is given up.
"""

from __future__ import annotations

from collections.abc import Callable

from replication.runtime.environment import Clock

NS_PER_S = 1_000_000_000

Key = tuple[int, ...]
"""Who sends: one piece of each may wait at a time."""


class Rate:
    """Promises each piece a time, one behind the other, so that the rate is kept over any stretch. Pure."""

    def __init__(self, bytes_per_s: Callable[[], int | None]) -> None:
        """`bytes_per_s`: as it is now; None: no limit."""
        self._bytes_per_s = bytes_per_s
        self._free_ns = 0
        """When everything that was promised a time is sent."""

    def piece_bytes(self, most_bytes: int) -> int:
        """How large a piece should be: what a second allows, or as much as it may be."""
        rate = self._bytes_per_s()
        return most_bytes if rate is None else min(most_bytes, rate)

    def wait_ns(self, now_ns: int) -> int:
        """How long a piece would wait that came now."""
        return max(0, self._free_ns - now_ns) if self._bytes_per_s() is not None else 0

    def at_ns(self, size_bytes: int, now_ns: int) -> int:
        """When a piece of that size may be sent. It takes its time, whether it is sent or not."""
        rate = self._bytes_per_s()
        if rate is None:
            self._free_ns = now_ns
            return now_ns
        at_ns = max(self._free_ns, now_ns)
        self._free_ns = at_ns + size_bytes * NS_PER_S // rate
        return at_ns

    def give_back(self, size_bytes: int) -> None:
        """A piece was so much smaller than it was thought to be."""
        rate = self._bytes_per_s()
        if rate is not None:
            self._free_ns -= size_bytes * NS_PER_S // rate


class Pacing:
    """The rate of one node, and a clock to keep it by."""

    def __init__(self, clock: Clock, bytes_per_s: Callable[[], int | None] = lambda: None) -> None:
        self.rate = Rate(bytes_per_s)
        self._clock = clock
        self._waiting: dict[Key, None] = {}
        self.sent_bytes = 0
        """All that was paced."""

    async def turn(self, key: Key, size_bytes: int) -> bool:
        """Return when a piece may be sent; False: one of that key waits already, and this one is not to be."""
        if key in self._waiting:
            return False
        self._waiting[key] = None
        try:
            await self._clock.sleep_until(self.rate.at_ns(size_bytes, self._clock.monotonic_ns()))
        finally:
            del self._waiting[key]
        self.sent_bytes += size_bytes
        return True
