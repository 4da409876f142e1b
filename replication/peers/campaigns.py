"""Limits concurrent elections on a node, since a peer's failure can trigger thousands.

Groups wait for a slot in FIFO order, urgent ones first. Urgent groups may also use a reserve of as many slots
again, so they do not wait for the others to finish. Slots expire if they are not released, so they cannot leak.
"""

from __future__ import annotations

from collections import OrderedDict


class CampaignLimiter:
    """A FIFO semaphore for Raft elections: each running election holds one of a fixed number of slots."""

    def __init__(self, slots: int, hold_ns: int) -> None:
        self._slots = slots
        self._hold_ns = hold_ns
        self._running: dict[int, int] = {}  # group -> slot expiry, in expiry order
        self._queue: OrderedDict[int, None] = OrderedDict()
        self._urgent: OrderedDict[int, None] = OrderedDict()

    @property
    def running(self) -> int:
        return len(self._running)

    @property
    def waiting(self) -> int:
        return len(self._queue) + len(self._urgent)

    def may_start(self, group: int, now_ns: int, urgent: bool = False) -> bool:
        """Take a slot and return True, or queue the group and return False. Idempotent."""
        self._expire(now_ns)
        if group in self._running:
            return True
        if urgent or group in self._urgent:
            self._queue.pop(group, None)
            self._urgent[group] = None
        else:
            self._queue[group] = None
        return self._first() == group and self.next(now_ns) == group

    def release(self, group: int) -> None:
        """Release the group's slot or remove it from the queue."""
        self._running.pop(group, None)
        self._urgent.pop(group, None)
        self._queue.pop(group, None)

    def next(self, now_ns: int) -> int | None:
        """Grant a slot to the first waiting group and return its id, or None if there is no slot or no group."""
        self._expire(now_ns)
        group = self._first()
        if group is not None:
            self.release(group)
            self._running[group] = now_ns + self._hold_ns
        return group

    def next_deadline_ns(self) -> int | None:
        """Return when the next slot expires, or None if no group is waiting for one to expire."""
        return next(iter(self._running.values())) if self.waiting and self._running else None

    def _first(self) -> int | None:
        """Return the group that is next in line, if there is a slot for it."""
        queue, slots = (self._urgent, 2 * self._slots) if self._urgent else (self._queue, self._slots)
        return next(iter(queue), None) if len(self._running) < slots else None

    def _expire(self, now_ns: int) -> None:
        while self._running:
            group, until_ns = next(iter(self._running.items()))
            if until_ns > now_ns:
                break
            del self._running[group]
