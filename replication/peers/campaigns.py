"""Limits concurrent elections on a node, since a peer's failure can trigger thousands.

Groups wait for a slot in FIFO order. Slots expire if they are not released, so they cannot leak.
"""

from __future__ import annotations


class CampaignLimiter:
    """A FIFO semaphore for Raft elections: each running election holds one of a fixed number of slots."""

    def __init__(self, slots: int, hold_ns: int) -> None:
        self._slots = slots
        self._hold_ns = hold_ns
        self._running: dict[int, int] = {}  # group -> slot expiry, in expiry order
        self._queue: dict[int, None] = {}

    @property
    def running(self) -> int:
        return len(self._running)

    @property
    def waiting(self) -> int:
        return len(self._queue)

    def may_start(self, group: int, now_ns: int) -> bool:
        """Take a slot and return True, or queue the group and return False. Idempotent."""
        self._expire(now_ns)
        if group in self._running:
            return True
        if len(self._running) < self._slots and (not self._queue or next(iter(self._queue)) == group):
            self._queue.pop(group, None)
            self._running[group] = now_ns + self._hold_ns
            return True
        self._queue[group] = None
        return False

    def release(self, group: int) -> None:
        """Release the group's slot or remove it from the queue."""
        self._running.pop(group, None)
        self._queue.pop(group, None)

    def next(self, now_ns: int) -> int | None:
        """Grant a slot to the first waiting group and return its id, or None if there is no slot or no group."""
        self._expire(now_ns)
        if not self._queue or len(self._running) >= self._slots:
            return None
        group = next(iter(self._queue))
        del self._queue[group]
        self._running[group] = now_ns + self._hold_ns
        return group

    def next_deadline_ns(self) -> int | None:
        """Return when the next slot expires, or None if no group is waiting for one to expire."""
        return next(iter(self._running.values())) if self._queue and self._running else None

    def _expire(self, now_ns: int) -> None:
        while self._running:
            group, until_ns = next(iter(self._running.items()))
            if until_ns > now_ns:
                break
            del self._running[group]
