"""Finds a poison message, one that crashes its consumers, by delivering suspects one at a time.

A suspect is a record whose lease was lost to a crash or a timeout. Isolation is not replicated and has a time
limit, because a consumer may wait for a full batch before it settles anything. Ending it early is safe: a loss of
several leases counts against none of them, and raises the limit for the next attempt.
"""

from __future__ import annotations

from dataclasses import dataclass

from node.delivery.record_state import SUSPICION_MAX

ISOLATION_MS = 2_000
"""How long a consumer that holds a suspect gets no other message; four times longer after each further loss."""


def isolation_ms(suspicion: int) -> int:
    """Return the isolation time for a record that has lost `suspicion` leases in a row."""
    return ISOLATION_MS << 2 * (min(suspicion, SUSPICION_MAX) - 1) if suspicion else 0


@dataclass(slots=True)
class Isolation:
    """Limits what the leader leases to one consumer while a subscription has suspects."""

    retry_ms: int = 0
    """The log time at which to call `limit` again after it returned 0."""
    _until_ms: int = 0
    _draining_since_ms: int | None = None

    def limit(self, now_ms: int, wanted: int, held: int, before: int, suspicion: int) -> int:
        """Return how many of `wanted` records to lease to a consumer that already holds `held` records.

        `before` ordinary records are next in line, followed by a suspect with the given `suspicion`.
        """
        if held and now_ms < self._until_ms:
            self.retry_ms = self._until_ms
            return 0
        since_ms, self._draining_since_ms, self._until_ms = self._draining_since_ms, None, 0
        if before:
            return before
        if not held:
            self._until_ms = now_ms + isolation_ms(suspicion)
            return 1
        since_ms = now_ms if since_ms is None else since_ms
        self.retry_ms = since_ms + isolation_ms(suspicion)
        if now_ms >= self.retry_ms:
            return wanted
        self._draining_since_ms = since_ms
        return 0
