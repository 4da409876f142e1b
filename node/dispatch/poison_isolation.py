"""Finds a poison message, one that crashes its consumers, by delivering suspects one at a time.

A suspect is a record whose consumer crashed or timed out. Isolation is not replicated and has a time limit,
because a consumer may wait for a full batch before it acknowledges anything. If a consumer fails while it holds
several records, none of them moves closer to its delivery limit, and each is isolated for longer next time.
"""

from __future__ import annotations

from msgspec import Struct

from node.delivery.record_state import SUSPICION_MAX

ISOLATION_MS = 2_000
"""How long a consumer with a suspected poison message gets no other; quadrupled each time the message fails."""


def isolation_ms(suspicion: int) -> int:
    """Return how long to deliver a record alone after its consumers crashed or timed out `suspicion` times."""
    return ISOLATION_MS << 2 * (min(suspicion, SUSPICION_MAX) - 1) if suspicion else 0


class Isolation(Struct):
    """Limits deliveries to one consumer so that it processes each suspected poison message alone."""

    retry_ms: int = 0
    """The log time at which to call `limit` again after it returned 0."""
    _until_ms: int = 0
    _draining_since_ms: int | None = None

    def limit(self, now_ms: int, wanted: int, held: int, before: int, suspicion: int) -> int:
        """Return how many of `wanted` records to lease to a consumer that already holds `held` records.

        Next in line are `before` ordinary records, then a suspected poison message that failed `suspicion` times.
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
