"""A queue's consumers and idle time, replicated in its first partition.

Only queues with auto-delete, idle expiry or an exclusive consumer track this. Log order settles the race between
expiry and a new consumer: an earlier attach keeps the queue alive, and a later one is refused.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

ATTACHED = 0
QUEUE_EXPIRED = 1
"""The queue is about to be deleted."""
HAS_OTHERS = 2
"""Exclusive access was refused because the queue has other consumers."""
HAS_EXCLUSIVE = 3
"""Another consumer has exclusive access."""


class QueueUsage:
    """The usage of one queue. Only commands change it, and all times are log times."""

    __slots__ = ("consumed", "consumers", "counted_ms", "exclusive", "expired", "last_detached", "unused_ms")

    def __init__(self) -> None:
        self.consumers: dict[str, None] = {}
        self.exclusive = ""
        """The id of the exclusive consumer, if any."""
        self.consumed = False
        """Whether the queue has ever had a consumer."""
        self.unused_ms = 0
        """How long the queue has been available but unused. 0 while it is in use."""
        self.counted_ms = 0
        """The log time up to which `unused_ms` is counted."""
        self.expired = False
        """Whether the queue must be deleted. This is never reset."""
        self.last_detached = ""
        """The consumer that detached last. Not replicated."""

    def attach(self, log_time_ms: int, consumer: str, exclusive: bool) -> int:
        """Attach a consumer, idempotently. Return ATTACHED or the code of the refusal."""
        if self.expired:
            return QUEUE_EXPIRED
        if self.exclusive not in ("", consumer):
            return HAS_EXCLUSIVE
        if exclusive and any(other != consumer for other in self.consumers):
            return HAS_OTHERS
        self.consumers[consumer] = None
        self.consumed = True
        if exclusive:
            self.exclusive = consumer
        self.touch(log_time_ms)
        return ATTACHED

    def detach(self, log_time_ms: int, consumer: str) -> None:
        if consumer in self.consumers:
            del self.consumers[consumer]
            self.last_detached = consumer
            if consumer == self.exclusive:
                self.exclusive = ""
            self.touch(log_time_ms)

    def touch(self, log_time_ms: int) -> bool:
        """Reset the idle time. Return False if the queue has already expired."""
        if not self.expired:
            self.unused_ms, self.counted_ms = 0, log_time_ms
        return not self.expired

    def count_idle(self, log_time_ms: int, served_ms: int, limit_ms: int) -> bool:
        """Add elapsed idle time, and return whether the queue has expired by reaching `limit_ms`.

        The queue has been continuously available since `served_ms`. Earlier time is not added.
        """
        if not self.consumers and not self.expired:
            self.unused_ms += max(0, log_time_ms - max(served_ms, self.counted_ms))
            self.counted_ms = log_time_ms
            self.expired = self.unused_ms >= limit_ms
        return self.expired

    def snapshot(self) -> list[Any]:
        """Encode the state for a snapshot. The list is empty if usage was never tracked."""
        if not self.counted_ms:
            return []
        return [
            sorted(self.consumers),
            self.exclusive,
            self.consumed,
            self.unused_ms,
            self.counted_ms,
            self.expired,
        ]

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> QueueUsage:
        usage = cls()
        if snapshot:
            consumers, usage.exclusive, usage.consumed, usage.unused_ms, usage.counted_ms, usage.expired = snapshot
            usage.consumers = dict.fromkeys(consumers)
        return usage
