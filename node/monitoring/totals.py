"""Sums over a node's partitions and Raft replicas, for metrics and status.

`group.ready` means that the local replica leads. `waiting` counts the internal messages in actors' mailboxes.
"""

from __future__ import annotations

from msgspec import Struct, field

from node.monitoring.partition_health import LeaderHealth
from node.partition.actor import Partition
from node.partition.counters import TrafficCounters
from node.partition.counts import count_subscription
from replication.group.driver import Group
from replication.machine.interface import Role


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
        # `state.shared` has the subscriptions whose consumers compete for messages. A queue has exactly one.
        for name in state.shared:
            self.leased += count_subscription(partition, name).leased
            self.consumers += partition.dispatcher.consumer_count(name)

    def add(self, other: PartitionSum) -> None:
        """Add a topic's sums to the node's. `archived_bytes` is left out, because it is reported only by topic."""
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

    def count(self, group: Group, health: LeaderHealth, now_ns: int) -> int:
        """Add a replica and return the number of its lagging followers."""
        self.replicas += 1
        if group.ready:
            self.leaders += 1
        if group.quiesced:
            self.quiesced += 1
        if group.role is Role.FENCED:
            self.fenced += 1
        lagging = group.lagging(now_ns)
        self.lagging += lagging
        if health.is_under_replicated(group, now_ns):
            self.under_replicated += 1
        self.apply_lag += group.apply_lag
        self.waiting += group.mailbox_size
        self.waiting_max = max(self.waiting_max, group.mailbox_size)
        return lagging
