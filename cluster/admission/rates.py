"""Throughput estimates, in integer arithmetic so that results are deterministic."""

from __future__ import annotations

from plait.common.token_bucket import NS_PER_S
from replication.runtime.environment import NS_PER_MS

DRAIN_DECAY_NS = NS_PER_S
"""DrainMeter halves its totals once they cover this much time, so that recent commits weigh more."""
DRAIN_WARMUP_NS = 10 * NS_PER_MS
"""How long publishes must have been in flight before DrainMeter estimates commit times."""


class DrainMeter:
    """Measures commit throughput over the periods in which publishes are in flight."""

    __slots__ = ("_busy", "_busy_ns", "_drained_bytes", "_updated_ns")

    def __init__(self) -> None:
        self._busy = False
        self._busy_ns = 0
        self._drained_bytes = 0
        self._updated_ns = 0

    def admitted(self, now_ns: int) -> None:
        """Start timing when a publish goes in flight, unless others already are."""
        if not self._busy:
            self._busy = True
            self._updated_ns = now_ns

    def drained(self, size_bytes: int, now_ns: int, *, busy: bool) -> None:
        """Record committed bytes. `busy` says whether other publishes are still in flight."""
        self._busy_ns += now_ns - self._updated_ns
        self._drained_bytes += size_bytes
        self._updated_ns = now_ns
        self._busy = busy
        if self._busy_ns > DRAIN_DECAY_NS:
            self._busy_ns //= 2
            self._drained_bytes //= 2

    def estimate_ns(self, size_bytes: int, now_ns: int) -> int:
        """Estimate the time to commit `size_bytes`. Return 0 until there is enough history."""
        # Include the current stall, or a stopped disk would still appear fast.
        busy_ns = self._busy_ns + (now_ns - self._updated_ns if self._busy else 0)
        if busy_ns < DRAIN_WARMUP_NS or self._drained_bytes == 0:
            return 0
        return size_bytes * busy_ns // self._drained_bytes
