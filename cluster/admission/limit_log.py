"""Counts the limits that refuse or pause work, and remembers the recent ones for `describe` and the node's status.

A limit's name is the `reason` of its LimitReached or Overloaded error. The partition that refuses records the
error. Any other error is recorded by the node that sends it to a client.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import get_args

from cluster.admission.outcomes import Reason
from plait.wire.errors import LimitReached, Overloaded

RECENT_MS = 60_000
"""How long `describe` shows a refusal."""
CAUSE_CHARACTERS = 300
_BACKPRESSURE = frozenset(get_args(Reason))
_NAMES = {
    "asks": "peer_requests",
    "dead-letters": "pending_dead_letters",
    "inspection": "batch_validations",
    "lane": "ordered_publishes",
    "looks": "browse_requests",
    "specials": "delivery_options",
    # These wait for something other than a limit.
    "order": "",
    "placement": "",
    "restore": "",
    "transaction": "",
}
"""The names for reasons that released clients and nodes know by another word."""


def limit_name(error: Exception | None) -> str:
    """Return the name of the limit that caused an error, or an empty string."""
    if not isinstance(error, LimitReached | Overloaded):
        return ""
    reason = error.reason or "other"
    return _NAMES.get(reason, reason)


class LimitCounts(Counter[str]):
    """How often each limit was reached on one node."""

    def __init__(self) -> None:
        super().__init__()
        self.quotas: Counter[tuple[str, str]] = Counter()
        """The same for quotas, by the limit's name and the user or namespace."""

    def count(self, error: Exception | None) -> None:
        if isinstance(error, LimitReached | Overloaded) and not error.counted:
            error.details["counted"] = True
            if name := limit_name(error):
                self[name] += 1
                if "holder" in error.details:
                    self.quotas[name, error.details["holder"]] += 1


class LimitLog:
    """The limits that one partition, or a node outside its partitions, has reached recently."""

    __slots__ = ("_counts", "_now_ns", "_recent")

    def __init__(self, counts: LimitCounts, now_ns: Callable[[], int]) -> None:
        self._counts = counts
        self._now_ns = now_ns
        self._recent: dict[str, tuple[str, int | None]] = {}  # by name: (cause, when), or None during a pause

    def refused(self, error: Exception | None) -> None:
        """Record an error if a limit caused it."""
        if isinstance(error, LimitReached | Overloaded) and (name := limit_name(error)):
            self._counts.count(error)
            self._recent[name] = error.message, self._now_ns()

    def reached(self, name: str, cause: str) -> None:
        """Record a refusal that a gateway reports with an error of its own protocol."""
        self.refused(LimitReached(cause, reason=name))

    def paused(self, name: str, cause: str) -> None:
        """Record that work waits for a limit until `resumed` is called. A pause counts once."""
        if name not in self._recent:
            self._counts[name] += 1
        self._recent[name] = cause, None

    def resumed(self, name: str) -> None:
        self._recent.pop(name, None)

    def recent(self) -> dict[str, str]:
        """Return the cause of each current pause and recent refusal, by the limit's name."""
        since_ns = self._now_ns() - RECENT_MS * 1_000_000
        return {
            name: cause[:CAUSE_CHARACTERS]
            for name, (cause, when_ns) in sorted(self._recent.items())
            if when_ns is None or when_ns > since_ns
        }

    def codes(self) -> list[str]:
        """Return `recent` as codes of node/broker/overview/stuck.py."""
        return [limit_code(name, cause) for name, cause in self.recent().items()]


def limit_code(name: str, cause: str) -> str:
    return f"{'backpressure' if name in _BACKPRESSURE else 'limit_reached'} {name}: {cause[:CAUSE_CHARACTERS]}"
