"""Who uses a queue, and for how long nobody has: replicated state of its first partition.

    ATTEND ──> consumers ──CONSUMER_GONE, NODE_RESTARTED──> nobody ──UNUSED, now and then──> over ──> deleted

Only queues that go when nobody uses them keep this, and those of which one consumer wants to be the only one.
That a queue is over is decided here, in the order of the log: who came before keeps it, who comes later is told.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

TAKEN = 0
"""The consumer is one of the queue's."""
IS_OVER = 1
"""The queue is about to be deleted."""
HAS_OTHERS = 2
"""There are others, and it wants to be the only one."""
HAS_ONE = 3
"""Another one is the only one."""


class Usage:
    """Changed by commands alone; times are stamps."""

    __slots__ = ("consumed", "consumers", "counted_ms", "exclusive", "left", "over", "unused_ms")

    def __init__(self) -> None:
        self.consumers: dict[str, None] = {}
        self.exclusive = ""
        """The consumer that is the only one."""
        self.consumed = False
        """It has had a consumer."""
        self.unused_ms = 0
        """How long nobody has used it while it was served; 0 while somebody does."""
        self.counted_ms = 0
        """Up to when that is counted."""
        self.over = False
        """It is to be deleted, whatever comes."""
        self.left = ""
        """The last consumer that has left. Soft: no command reads it, no snapshot has it."""

    def attend(self, stamp_ms: int, consumer: str, exclusive: bool) -> int:
        """A consumer comes, perhaps again; TAKEN, or why not."""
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
        """A consumer is gone, if it was one."""
        if consumer in self.consumers:
            del self.consumers[consumer]
            self.left = consumer
            if consumer == self.exclusive:
                self.exclusive = ""
            self.touch(stamp_ms)

    def touch(self, stamp_ms: int) -> bool:
        """It is used now; False: too late."""
        if not self.over:
            self.unused_ms, self.counted_ms = 0, stamp_ms
        return not self.over

    def count(self, stamp_ms: int, served_ms: int, limit_ms: int) -> bool:
        """Nobody may have used it since: whether it is over, which it is after `limit_ms`.

        `served_ms`: since when it is served without a break. What was before that is not counted.
        """
        if not self.consumers and not self.over:
            self.unused_ms += max(0, stamp_ms - max(served_ms, self.counted_ms))
            self.counted_ms = stamp_ms
            self.over = self.unused_ms >= limit_ms
        return self.over

    def snapshot(self) -> list[Any]:
        """Canonical plain data; empty while nothing was ever noted."""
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
        """What `snapshot` described."""
        usage = cls()
        if snapshot:
            consumers, usage.exclusive, usage.consumed, usage.unused_ms, usage.counted_ms, usage.over = snapshot
            usage.consumers = dict.fromkeys(consumers)
        return usage
