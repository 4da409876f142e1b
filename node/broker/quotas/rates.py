"""One user's or namespace's publish or consume rate on one node."""

from __future__ import annotations

import math

from plait.common.token_bucket import NS_PER_S, TokenBucket

DEBT_NS_MAX = 60 * NS_PER_S
"""The longest that past traffic can make a client wait."""
AVERAGE_S = 3
"""The time constant of the reported rate."""


class Rate:
    """Measures bytes per second, and limits them if there is a quota."""

    __slots__ = ("_bucket", "_level", "_level_ns")

    def __init__(self) -> None:
        self._bucket: TokenBucket | None = None
        self._level = 0.0  # the bytes counted, decaying exponentially; as of `_level_ns`
        self._level_ns = 0

    @property
    def limit(self) -> int:
        """Bytes per second, or 0 for no limit."""
        return 0 if self._bucket is None else self._bucket.rate_per_s

    def set_limit(self, limit: int, now_ns: int) -> None:
        if limit != self.limit:
            self._bucket = TokenBucket(limit, now_ns) if limit else None

    def wait_ns(self, now_ns: int) -> int:
        """Return the time until the bytes counted so far are within the limit."""
        return 0 if self._bucket is None else self._bucket.wait_ns(now_ns)

    def add(self, size_bytes: int, now_ns: int) -> int:
        """Count bytes, and return `wait_ns`."""
        self._level = self._decayed(now_ns) + size_bytes
        self._level_ns = now_ns
        if self._bucket is None:
            return 0
        return self._bucket.take_within(size_bytes, now_ns, DEBT_NS_MAX)

    def bytes_per_s(self, now_ns: int) -> int:
        # At a steady rate, the level settles at that rate times the time constant.
        return round(self._decayed(now_ns) / AVERAGE_S)

    def _decayed(self, now_ns: int) -> float:
        """Return the level as of `now_ns`. It falls by a factor of e every AVERAGE_S."""
        return self._level * math.exp(min(0, self._level_ns - now_ns) / (AVERAGE_S * NS_PER_S))
