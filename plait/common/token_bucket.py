"""Rate limiting, in integer arithmetic so that results are deterministic."""

from __future__ import annotations

NS_PER_S = 1_000_000_000
BURST_MS = 1_000
"""By default, a full token bucket holds the tokens that accumulate in this time."""


class TokenBucket:
    """A token bucket that allows debt, as in Kafka's KIP-599.

    A publish passes while the level is positive and may make the level negative. A batch larger than the burst
    therefore passes, and delays the next one.
    """

    __slots__ = ("_burst", "_filled_ns", "_level", "rate_per_s")

    def __init__(self, rate_per_s: int, now_ns: int, burst_ms: int = BURST_MS) -> None:
        """With a `burst_ms` of 0, idle time earns no tokens."""
        assert rate_per_s > 0, "rate must be positive"
        self.rate_per_s = rate_per_s
        # invariant: _level <= _burst, both in tokens x 1e9
        self._burst = rate_per_s * burst_ms * NS_PER_S // 1_000
        self._level = self._burst
        self._filled_ns = now_ns

    def set_rate(self, rate_per_s: int, now_ns: int) -> None:
        """Change the rate. A debt still ends when it would have, and a burst still lasts as long."""
        self._fill(now_ns)
        self._level = self._level * rate_per_s // self.rate_per_s
        self._burst = self._burst * rate_per_s // self.rate_per_s
        self.rate_per_s = rate_per_s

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

    def refund(self, tokens: int) -> None:
        self._level = min(self._burst, self._level + tokens * NS_PER_S)

    def _fill(self, now_ns: int) -> None:
        elapsed_ns = now_ns - self._filled_ns
        if elapsed_ns > 0:
            self._filled_ns = now_ns
            self._level = min(self._burst, self._level + elapsed_ns * self.rate_per_s)
