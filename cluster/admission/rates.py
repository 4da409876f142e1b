"""Rate limiting and throughput estimates, in integer arithmetic so that results are deterministic."""

from __future__ import annotations

from replication.runtime.environment import NS_PER_MS

NS_PER_S = 1_000_000_000

BURST_MS = 1_000
"""A full token bucket holds the tokens that accumulate in this time."""
DRAIN_DECAY_NS = NS_PER_S
"""DrainMeter halves its totals once they cover this much time, so that recent commits weigh more."""
DRAIN_WARMUP_NS = 10 * NS_PER_MS
"""How long publishes must have been in flight before DrainMeter estimates commit times."""


class TokenBucket:
    """A token bucket that allows debt, as in Kafka's KIP-599.

    A publish passes while the level is positive and may make the level negative. A batch larger than the burst
    therefore passes, and delays the next one.
    """

    __slots__ = ("_burst", "_filled_ns", "_level", "rate_per_s")

    def __init__(self, rate_per_s: int, now_ns: int) -> None:
        assert rate_per_s > 0, "rate must be positive"
        self.rate_per_s = rate_per_s
        # invariant: _level <= _burst, both in tokens x 1e9
        self._burst = max(rate_per_s * BURST_MS * NS_PER_MS, NS_PER_S)
        self._level = self._burst
        self._filled_ns = now_ns

    def wait_ns(self, now_ns: int) -> int:
        """Return the time until the token balance is positive, which lets the next publish pass."""
        self._fill(now_ns)
        return 0 if self._level > 0 else -self._level // self.rate_per_s + 1

    def available(self, now_ns: int) -> int:
        self._fill(now_ns)
        return max(0, self._level // NS_PER_S)

    def next_token_ns(self, now_ns: int) -> int:
        """Return the time until a whole token is available."""
        self._fill(now_ns)
        return max(0, -((self._level - NS_PER_S) // self.rate_per_s))

    def time_ns(self, tokens: int) -> int:
        """Return the time needed to accumulate `tokens`."""
        return tokens * NS_PER_S // self.rate_per_s

    def take(self, tokens: int, now_ns: int) -> int:
        """Take tokens, overdrawing if needed, and return the nanoseconds until the balance is not negative."""
        self._fill(now_ns)
        self._level -= tokens * NS_PER_S
        return 0 if self._level >= 0 else -(self._level // self.rate_per_s)

    def take_within(self, tokens: int, now_ns: int, debt_ns_max: int) -> int:
        """Like `take`, but forgive the debt that would last longer than `debt_ns_max`."""
        wait_ns = self.take(tokens, now_ns)
        self._level = max(self._level, -debt_ns_max * self.rate_per_s)
        return min(wait_ns, debt_ns_max)

    def _fill(self, now_ns: int) -> None:
        elapsed_ns = now_ns - self._filled_ns
        if elapsed_ns > 0:
            self._filled_ns = now_ns
            self._level = min(self._burst, self._level + elapsed_ns * self.rate_per_s)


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
