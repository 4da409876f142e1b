"""Bandwidth limit for catch-up traffic to replicas that are being added.

New replicas need all data but do not delay commits, so they share one rate limit per node. Existing followers are
never throttled. The limit can change at any time, and excess traffic is delayed, not dropped.
"""

from __future__ import annotations

from collections.abc import Callable

from replication.runtime.environment import Clock

NS_PER_S = 1_000_000_000

Key = tuple[int, ...]
"""Identifies the destination of throttled data, such as (group, replica). Each may have one chunk waiting."""


class RateLimiter:
    """Assigns send times to chunks so that the byte rate stays within the limit."""

    def __init__(self, bytes_per_s: Callable[[], int | None]) -> None:
        """Create the limiter. `bytes_per_s` returns the current limit, or None for unlimited."""
        self._bytes_per_s = bytes_per_s
        self._free_ns = 0
        """The earliest time at which the rate limit allows another chunk to be sent."""

    def chunk_bytes(self, max_bytes: int) -> int:
        """Return the chunk size to use: one second's worth of bytes, at most `max_bytes`."""
        rate = self._bytes_per_s()
        return max_bytes if rate is None else min(max_bytes, rate)

    def wait_ns(self, now_ns: int) -> int:
        """Return how long a new chunk would have to wait."""
        return max(0, self._free_ns - now_ns) if self._bytes_per_s() is not None else 0

    def reserve(self, size_bytes: int, now_ns: int) -> int:
        """Reserve bandwidth for a chunk and return its send time. The reservation counts even if unused."""
        rate = self._bytes_per_s()
        if rate is None:
            self._free_ns = now_ns
            return now_ns
        at_ns = max(self._free_ns, now_ns)
        self._free_ns = at_ns + size_bytes * NS_PER_S // rate
        return at_ns

    def refund(self, size_bytes: int) -> None:
        """Release the unused bytes of a reservation."""
        rate = self._bytes_per_s()
        if rate is not None:
            self._free_ns -= size_bytes * NS_PER_S // rate


class Throttle:
    """Delays a node's catch-up traffic according to its rate limit."""

    def __init__(self, clock: Clock, bytes_per_s: Callable[[], int | None] = lambda: None) -> None:
        self.rate = RateLimiter(bytes_per_s)
        self._clock = clock
        self._waiting: dict[Key, None] = {}
        self.sent_bytes = 0
        """Total bytes that passed through `acquire`."""

    async def acquire(self, key: Key, size_bytes: int) -> bool:
        """Wait until a chunk may be sent. Return False immediately if `key` already has a chunk waiting."""
        if key in self._waiting:
            return False
        self._waiting[key] = None
        try:
            await self._clock.sleep_until(self.rate.reserve(size_bytes, self._clock.monotonic_ns()))
        finally:
            del self._waiting[key]
        self.sent_bytes += size_bytes
        return True
