"""Paces one connection's lookups of jobs, so that gathering thousands of results holds up no other client."""

from __future__ import annotations

import anyio

LOOKUPS_MAX = 128


class Lookups:
    def __init__(self) -> None:
        self.turns = anyio.Semaphore(LOOKUPS_MAX, fast_acquire=True)
        """A lookup that the broker answers at once takes one of these."""
        self.waiting = 0
        """How many lookups wait in the broker for their job to end. They take no turn, since that may be hours."""

    @property
    def is_busy(self) -> bool:
        return self.waiting >= LOOKUPS_MAX
