"""Rate limits on failed logins.

No limit is per user alone or global, so a client cannot lock out users on other hosts. On its own host, it can
lock out neither another user who has logged in from there before, nor any open connection.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")

USER_BURST = 10
"""Failures allowed at once for one user from one address."""
USER_INTERVAL_MS = 1_000
"""Time after which one more is allowed."""
SOURCE_BURST = 100
"""Failures allowed at once for all users from one address."""
SOURCE_INTERVAL_MS = 100
ENTRIES_MAX = 10_000
"""Size of each table. The least recently updated entry is dropped first."""


class LoginThrottle:
    def __init__(self) -> None:
        self._users: _Buckets[tuple[str, str]] = _Buckets(USER_BURST, USER_INTERVAL_MS)
        self._sources: _Buckets[str] = _Buckets(SOURCE_BURST, SOURCE_INTERVAL_MS)
        self._known: OrderedDict[tuple[str, str], None] = OrderedDict()

    def wait_ms(self, source: str, user: str, now_ms: int) -> int:
        """Return the time until an attempt is allowed, or 0."""
        source_ms = 0 if (source, user) in self._known else self._sources.wait_ms(source, now_ms)
        return max(source_ms, self._users.wait_ms((source, user), now_ms))

    def failed(self, source: str, user: str, now_ms: int) -> None:
        self._users.take((source, user), now_ms)
        self._sources.take(source, now_ms)

    def succeeded(self, source: str, user: str) -> None:
        _remember(self._known, (source, user), None)


class _Buckets(Generic[K]):
    """Token buckets, each stored as the time when it is full again."""

    def __init__(self, burst: int, interval_ms: int) -> None:
        self._tolerance_ms = (burst - 1) * interval_ms
        self._interval_ms = interval_ms
        self._full_at_ms: OrderedDict[K, int] = OrderedDict()

    def wait_ms(self, key: K, now_ms: int) -> int:
        return max(0, self._full_at_ms.get(key, now_ms) - now_ms - self._tolerance_ms)

    def take(self, key: K, now_ms: int) -> None:
        _remember(self._full_at_ms, key, max(now_ms, self._full_at_ms.get(key, now_ms)) + self._interval_ms)


def _remember(table: OrderedDict[K, V], key: K, value: V) -> None:
    table[key] = value
    table.move_to_end(key)
    if len(table) > ENTRIES_MAX:
        table.popitem(last=False)
