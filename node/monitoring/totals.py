"""Sums over a node's partitions and Raft replicas, for metrics and status."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import TypeVar

import trio
from msgspec import Struct, field

from node.partition.actor import Partition
from node.partition.counters import TrafficCounters
from replication.group.driver import Group
from replication.machine.interface import Role
from replication.runtime.environment import Clock

T = TypeVar("T")
SLICE_NS = 2_000_000
"""Time after which counting yields to the event loop."""
BUSY_SLICE_NS = 20_000_000
"""Longest slice on a busy node, where a slice lasts as long as the other work that ran before it."""
SLICE_PARTITIONS = 32
"""Number of items that `in_slices` processes between checks of the elapsed time."""


class PartitionSum(Struct):
    partitions: int = 0
    led: int = 0
    backlog_records: int = 0
    backlog_bytes: int = 0
    archived_bytes: int = 0
    leased: int = 0
    consumers: int = 0
    waiting: int = 0
    waiting_max: int = 0
    traffic: TrafficCounters = field(default_factory=TrafficCounters)

    def count(self, partition: Partition) -> None:
        """Add a partition. Backlog and leases count only on the leader, so totals add up across nodes."""
        self.partitions += 1
        self.traffic.add(partition.traffic)
        self.waiting += partition.mailbox_size
        self.waiting_max = max(self.waiting_max, partition.mailbox_size)
        if not partition.group.ready:
            return
        state = partition.state
        self.led += 1
        self.backlog_records += state.backlog_records()
        self.backlog_bytes += state.backlog_bytes()
        self.archived_bytes += state.archived_bytes()
        for name, shared in state.shared.items():
            self.leased += shared.window.leased_count + partition.dispatcher.soft.records(name)
            self.consumers += partition.dispatcher.consumer_count(name)

    def add(self, other: PartitionSum) -> None:
        self.partitions += other.partitions
        self.led += other.led
        self.backlog_records += other.backlog_records
        self.backlog_bytes += other.backlog_bytes
        self.leased += other.leased
        self.consumers += other.consumers
        self.waiting += other.waiting
        self.waiting_max = max(self.waiting_max, other.waiting_max)
        self.traffic.add(other.traffic)


class ReplicaSum(Struct):
    replicas: int = 0
    leaders: int = 0
    quiesced: int = 0
    fenced: int = 0
    lagging: int = 0
    under_replicated: int = 0
    apply_lag: int = 0
    waiting: int = 0
    waiting_max: int = 0

    def count(self, group: Group, now_ns: int) -> int:
        """Add a replica and return the number of its lagging followers."""
        self.replicas += 1
        self.leaders += group.ready
        self.quiesced += group.quiesced
        self.fenced += group.role is Role.FENCED
        lagging = group.lagging(now_ns)
        self.lagging += lagging
        self.under_replicated += lagging > 0
        self.apply_lag += group.apply_lag
        self.waiting += group.mailbox_size
        self.waiting_max = max(self.waiting_max, group.mailbox_size)
        return lagging


async def in_slices(clock: Clock, items: Iterable[T], step: int = SLICE_PARTITIONS) -> AsyncIterator[T]:
    """Iterate over `items`, yielding to the event loop about every SLICE_NS, checked every `step` items.

    With fixed slices, a node that is busy for 100 ms between them would need fifty times as long.
    """
    until_ns = clock.monotonic_ns() + SLICE_NS
    for number, item in enumerate(items):
        yield item
        if number % step == 0 and (paused_ns := clock.monotonic_ns()) > until_ns:
            await trio.lowlevel.checkpoint()
            now_ns = clock.monotonic_ns()
            until_ns = now_ns + min(max(SLICE_NS, now_ns - paused_ns), BUSY_SLICE_NS)
