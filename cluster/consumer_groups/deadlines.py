"""A deadline heap for timeouts that are usually extended before they expire.

Extending takes constant time: the heap keeps the old entry and requeues it when that entry comes due.
"""

from __future__ import annotations

import heapq
from collections.abc import Hashable
from typing import Generic, TypeVar

K = TypeVar("K", bound=Hashable)


class Deadlines(Generic[K]):
    """One deadline per key, in nanoseconds on the caller's clock."""

    def __init__(self) -> None:
        self._at: dict[K, int] = {}
        self._queued: dict[K, int] = {}  # time of the key's valid heap entry, never after its deadline
        self._queue: list[tuple[int, int, K]] = []
        self._number = 0  # breaks ties in insertion order

    def __contains__(self, key: K) -> bool:
        return key in self._at

    def set(self, key: K, at_ns: int) -> None:
        self._at[key] = at_ns
        if at_ns < self._queued.get(key, at_ns + 1):
            self._enqueue(key, at_ns)

    def drop(self, key: K) -> None:
        self._at.pop(key, None)

    def clear(self) -> None:
        self._at.clear()
        self._queued.clear()
        self._queue.clear()

    def due(self, now_ns: int) -> list[K]:
        """Remove and return the expired keys in deadline order."""
        expired: list[K] = []
        while self._queue and self._queue[0][0] <= now_ns:
            queued_ns, _, key = heapq.heappop(self._queue)
            if self._queued.get(key) != queued_ns:
                continue
            del self._queued[key]
            at_ns = self._at.get(key)
            if at_ns is None:
                continue
            if at_ns == queued_ns:
                del self._at[key]
                expired.append(key)
            else:  # extended: requeue even if already expired, to keep deadline order
                self._enqueue(key, at_ns)
        return expired

    @property
    def next_ns(self) -> int | None:
        """When to call `due` next, or None if the heap is empty. May be early but is never late."""
        return self._queue[0][0] if self._queue else None

    def _enqueue(self, key: K, at_ns: int) -> None:
        self._number += 1
        self._queued[key] = at_ns
        heapq.heappush(self._queue, (at_ns, self._number, key))
