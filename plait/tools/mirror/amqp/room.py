"""Tells how many messages one of RabbitMQ's queues can take before its length limit removes or rejects any."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from plait.tools.mirror.amqp.topology import Queue


class Room:
    def __init__(self) -> None:
        self._sent_sizes: deque[int] = deque()
        """The body sizes of the mirror's messages that may still be in the queue, oldest first."""

    def count_fitting(self, queue: Queue, present: int, sizes: Sequence[int]) -> int | None:
        """Return how many of the next messages fit, or None if the queue's size is not known.

        `present` is the number of messages that take room now.
        """
        rules = queue.rules
        count = len(sizes)
        if rules.max_messages is not None:
            count = min(count, max(0, rules.max_messages - present))
        if rules.max_bytes is None:
            self._sent_sizes.clear()
            return count
        used_bytes = self._used_bytes(queue, present)
        if used_bytes is None:
            return None
        for fitting, size_bytes in enumerate(sizes[:count]):
            used_bytes += size_bytes
            if used_bytes > rules.max_bytes:
                return fitting
        return count

    def _used_bytes(self, queue: Queue, present: int) -> int | None:
        """AMQP tells no size. The newest messages are the mirror's, and the statistics must cover any others."""
        while len(self._sent_sizes) > present:
            self._sent_sizes.popleft()
        own_bytes = sum(self._sent_sizes)
        others = present - len(self._sent_sizes)
        if not others:
            return own_bytes
        if queue.message_bytes is None or queue.messages is None:
            return None
        covers_others = others <= queue.messages and queue.messages == queue.messages_in_statistics
        return own_bytes + queue.message_bytes if covers_others else None

    def on_sent(self, sizes: Sequence[int]) -> None:
        self._sent_sizes.extend(sizes)
