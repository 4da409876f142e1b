"""A queue's consumers and idle time, replicated in its first partition.

Only queues with auto-delete, idle expiry or an exclusive consumer track this. Log order settles the race between
expiry and a new consumer: an earlier attach keeps the queue alive, and a later one is refused.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

TAKEN = 0
"""The consumer was attached."""
IS_OVER = 1
"""The queue is about to be deleted."""
HAS_OTHERS = 2
"""Exclusive access was refused because the queue has other consumers."""
HAS_ONE = 3
"""Another consumer has exclusive access."""


class Usage:
    """The usage of one queue. Only commands change it, and all times are log times."""

    __slots__ = ("consumed", "consumers", "counted_ms", "exclusive", "left", "over", "unused_ms")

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
        self.over = False
        """Whether the queue must be deleted. This is never reset."""
        self.left = ""
        """The consumer that detached last. Not replicated."""

    def attend(self, stamp_ms: int, consumer: str, exclusive: bool) -> int:
        """Attach a consumer, idempotently. Return ATTACHED or the code of the refusal."""
        if self.over:
            return IS_OVER
        if self.exclusive not in ("", consumer):
            return HAS_ONE
        if exclusive and any(other != consumer for other in self.consumers):
            return HAS_OTHERS
        self.consumers[consumer] = None
        self.consumed = True
        if exclusive:
            self.exclusive = consumer
        self.touch(stamp_ms)
        return TAKEN

    def leave(self, stamp_ms: int, consumer: str) -> None:
        """Detach a consumer, if it is attached."""
        if consumer in self.consumers:
            del self.consumers[consumer]
            self.left = consumer
            if consumer == self.exclusive:
                self.exclusive = ""
            self.touch(stamp_ms)

    def touch(self, stamp_ms: int) -> bool:
        """Reset the idle time. Return False if the queue has already expired."""
        if not self.over:
            self.unused_ms, self.counted_ms = 0, stamp_ms
        return not self.over

    def count(self, stamp_ms: int, served_ms: int, limit_ms: int) -> bool:
        """Add elapsed idle time, and return whether the queue has expired by reaching `limit_ms`.

        The queue has been continuously available since `served_ms`. Earlier time is not added.
        """
        if not self.consumers and not self.over:
            self.unused_ms += max(0, stamp_ms - max(served_ms, self.counted_ms))
            self.counted_ms = stamp_ms
            self.over = self.unused_ms >= limit_ms
        return self.over

    def snapshot(self) -> list[Any]:
        """Encode the state canonically. The list is empty if usage was never tracked."""
        if not self.counted_ms:
            return []
        return [
            sorted(self.consumers),
            self.exclusive,
            self.consumed,
            self.unused_ms,
            self.counted_ms,
            self.over,
        ]

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> Usage:
        usage = cls()
        if snapshot:
            consumers, usage.exclusive, usage.consumed, usage.unused_ms, usage.counted_ms, usage.over = snapshot
            usage.consumers = dict.fromkeys(consumers)
        return usage
