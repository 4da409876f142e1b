"""Counts a partition's messages by their state. Every report uses these counts, so that all of them agree.

| A message that is | Counts as |
|-|-|
| Ready | Backlog |
| Leased, or published or acknowledged in an open transaction | Backlog, and leased |
| Delayed | Backlog, and delayed |
| On its way to a dead-letter queue | A dead letter |
| Aborted, compacted away or deleted | Nothing, because no consumer will get it |
"""

from __future__ import annotations

from typing import NamedTuple

from cluster.model.subscription_settings import READ_UNCOMMITTED
from node.delivery.record_state import DELAYED
from node.partition.actor import Partition
from node.state.machine import PartitionState
from node.structures.packed_ranges import PackedRanges
from replication.storage.ranges import count_within


class SubscriptionCounts(NamedTuple):
    backlog: int
    leased: int
    delayed: int
    dead_letters: int


def count_subscription(partition: Partition, name: str) -> SubscriptionCounts:
    """Count a shared subscription's messages, or a queue's under the name QUEUE_SUBSCRIPTION."""
    state = partition.state
    shared = state.shared[name]
    window = shared.window
    leased = partition.dispatcher.in_flight_records(name, window)
    delayed = window.counts[DELAYED]
    if state.is_queue:
        return SubscriptionCounts(state.backlog_records(), leased, delayed, state.outbox.records)
    dead_letters = state.topic_subscriptions[name].outbox.records
    backlog = shared.backlog_records(state.next_offset) - dead_letters
    # A topic's subscription learns of aborted and uncommitted records only when its window reaches them.
    if shared.rules.isolation != READ_UNCOMMITTED:
        backlog -= max(0, state.next_offset - window.end) - count_unread(state, window.end)
        leased += _count_from(state.transactions.held, window.end, state.next_offset)
    return SubscriptionCounts(backlog, leased, delayed, dead_letters)


def count_unread(state: PartitionState, offset: int) -> int:
    """Count the records that a reader of a topic has yet to get from `offset` on. This is its *lag*."""
    first = max(offset, state.start_offset)
    end = state.next_offset
    if first >= end:
        return 0
    unstable = max(first, state.last_stable_offset)  # compaction removes nothing from here on
    committed = count_within(state.stream.live(first, unstable), first, unstable - 1)
    return committed + end - unstable - _count_from(state.transactions.aborted, unstable, end)


def first_unread(state: PartitionState, offset: int) -> int:
    """Return the offset of the record that a reader at `offset` gets next, or the end of the log."""
    offset = max(offset, state.start_offset)
    while True:
        offset = state.compaction.next_kept(offset)
        aborted = state.transactions.aborted.overlapping(offset, offset)
        if not aborted:
            return offset
        _, last = aborted[0]
        offset = last + 1


def _count_from(ranges: PackedRanges, first: int, end: int) -> int:
    if not ranges or first >= end:
        return 0
    return count_within(ranges.overlapping(first, end - 1), first, end - 1)
