"""Monotonic traffic counters, counted since this node opened the partition."""

from __future__ import annotations

from collections import Counter

from msgspec import Struct, field


class TrafficCounters(Struct):
    """The counters of one partition, or the sum over several."""

    batches: int = 0
    """Batches committed with this replica as leader."""
    records: int = 0
    size_bytes: int = 0
    redelivered_records: int = 0
    dead_lettered_records: int = 0
    discarded_records: Counter[str] = field(default_factory=Counter)
    """Records removed without an ack, by reason."""

    def add(self, other: TrafficCounters) -> None:
        self.batches += other.batches
        self.records += other.records
        self.size_bytes += other.size_bytes
        self.redelivered_records += other.redelivered_records
        self.dead_lettered_records += other.dead_lettered_records
        if other.discarded_records:
            self.discarded_records.update(other.discarded_records)
