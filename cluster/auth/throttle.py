"""Rate limits on failed logins.

Every limit is per source address, so a client cannot lock out users at other addresses. A user who has logged in
from an address before is also exempt from the limit that all users there share. Open connections are not affected.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Generic, NamedTuple, TypeVar

K = TypeVar("K")
V = TypeVar("V")

USER_BURST = 10
"""Failures allowed at once for one user from one address."""
USER_INTERVAL_MS = 1_000
"""Time after which one more is allowed."""
SOURCE_BURST = 100
"""Failures allowed at once for all users from one address."""
SOURCE_INTERVAL_MS = 100
CHANGED_BURST = 1_000
"""Replaces both limits after a password change, for an address that had logged in with the previous password.
Programs there that still retry the old password must not lock out those with the new one.
"""
CHANGED_INTERVAL_MS = 10
CHANGED_FOR_MS = 3_600_000
"""How long that higher limit applies."""
ENTRIES_MAX = 10_000
"""Size of each table. The least recently updated entry is dropped first."""


class _KnownLogin(NamedTuple):
    credential: object
    """The user's credential when it was last looked at."""
    changed_until_ms: int
    """Until when CHANGED_BURST applies."""


class LoginThrottle:
    def __init__(self, credential_of: Callable[[str], object] = lambda user: None) -> None:
        self._credential_of = credential_of
        self._changed: _Buckets[tuple[str, str]] = _Buckets(CHANGED_BURST, CHANGED_INTERVAL_MS)
        self._users: _Buckets[tuple[str, str]] = _Buckets(USER_BURST, USER_INTERVAL_MS)
        self._sources: _Buckets[str] = _Buckets(SOURCE_BURST, SOURCE_INTERVAL_MS)
        self._known: OrderedDict[tuple[str, str], _KnownLogin] = OrderedDict()
        """Each (source address, user) that has logged in."""

    def wait_ms(self, source: str, user: str, now_ms: int) -> int:
        """Return the time until an attempt is allowed, or 0."""
        if self._is_changed(source, user, now_ms):
            return self._changed.wait_ms((source, user), now_ms)
        source_ms = 0 if (source, user) in self._known else self._sources.wait_ms(source, now_ms)
        return max(source_ms, self._users.wait_ms((source, user), now_ms))

    def failed(self, source: str, user: str, now_ms: int) -> None:
        if self._is_changed(source, user, now_ms):
            self._changed.take((source, user), now_ms)
            return
        self._users.take((source, user), now_ms)
        self._sources.take(source, now_ms)

    def succeeded(self, source: str, user: str) -> None:
        known = self._known.get((source, user))
        if known is None:  # an existing entry is only marked as recent, so that it keeps its `changed_until_ms`
            known = _KnownLogin(self._credential_of(user), changed_until_ms=0)
        _remember(self._known, (source, user), known)

    def _is_changed(self, source: str, user: str, now_ms: int) -> bool:
        """Return whether the user has logged in from this address, and its password has changed recently.

        This is also where a change is noticed: the first call that sees a new credential starts CHANGED_FOR_MS.
        """
        known = self._known.get((source, user))
        if known is None:
            return False
        credential = self._credential_of(user)
        if known.credential != credential:
            known = _KnownLogin(credential, now_ms + CHANGED_FOR_MS)
            self._known[source, user] = known
        return now_ms < known.changed_until_ms


class _Buckets(Generic[K]):
    """Token buckets, each stored as the time when it is full again."""

    def __init__(self, burst: int, interval_ms: int) -> None:
        # A bucket still has a token if it will be full again within this time.
        self._tolerance_ms = (burst - 1) * interval_ms
        self._interval_ms = interval_ms
        self._full_at_ms: OrderedDict[K, int] = OrderedDict()

    def wait_ms(self, key: K, now_ms: int) -> int:
        return max(0, self._full_at_ms.get(key, now_ms) - now_ms - self._tolerance_ms)

    def take(self, key: K, now_ms: int) -> None:
        full_at_ms = max(now_ms, self._full_at_ms.get(key, now_ms))
        _remember(self._full_at_ms, key, full_at_ms + self._interval_ms)


def _remember(table: OrderedDict[K, V], key: K, value: V) -> None:
    table[key] = value
    table.move_to_end(key)
    if len(table) > ENTRIES_MAX:
        table.popitem(last=False)
