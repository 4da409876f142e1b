"""Tracks the records with AMQP's TTL of 0 in a queue that has a length limit.

RabbitMQ delivers or expires such a message at once, so it never counts toward the limit. In Plait it stays ready
until its expiry has committed, so the leader must know which ready records not to count. This is not replicated.
"""

from __future__ import annotations

from collections.abc import Iterable

from node.delivery.attributes import RecordAttributes
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.structures.ranges import Range, extend, normalize, subtract

ZERO_TTL_MS = 1
"""How a TTL of 0 is stored."""
RANGES_MAX = 16
"""Maximum tracked ranges, which bounds the work per publish.

Further records count toward the length limit. RabbitMQ counts them too, because there a message that waits behind
others does not expire.
"""


def zero_ttl_indexes(attributes: Iterable[RecordAttributes], log_time_ms: int) -> list[Range]:
    """Return the index ranges of the records in a new batch that have a TTL of 0 and no delay."""
    return normalize(
        (attrs.first, attrs.last)
        for attrs in attributes
        if attrs.expires_at_ms == log_time_ms + ZERO_TTL_MS and not attrs.deliver_at_ms
    )


class ZeroTtlRecords:
    __slots__ = ("_state", "ranges")

    def __init__(self, state: PartitionState) -> None:
        self._state = state
        self.ranges: list[Range] = []
        """The offsets of the records with a TTL of 0. Call `prune` first to get only the ready ones."""

    def add(self, indexes: Iterable[Range], base_offset: int) -> None:
        for first, last in indexes:
            extend(self.ranges, base_offset + first, base_offset + last)
        del self.ranges[RANGES_MAX:]

    def truncate(self, end: int) -> None:
        """Forget the offsets from `end` on, because their batches were not stored and others may get them."""
        self.ranges = [(first, min(last, end - 1)) for first, last in self.ranges if first < end]

    def prune(self) -> None:
        """Forget the records that are leased or gone, or that the leader has reserved for a lease or eviction."""
        window = self._state.shared[QUEUE_SUBSCRIPTION].window
        free: list[Range] = []
        for first, last in self.ranges:
            free += window.free_ranges(first, last)
        self.ranges = subtract(normalize(free), list(window.reserved))
