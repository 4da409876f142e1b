"""The part of `PartitionState` that command handlers use."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from node.delivery.discard_counts import DiscardCounts
from node.delivery.subscription import SharedSubscription
from node.state.compaction import CompactionState
from node.state.dead_letter_outbox import Outbox
from node.state.dedup import DedupTable, ResizeHold
from node.state.jobs.tracker import JobTracker
from node.state.mirror import MirrorState
from node.state.producers import ProducerTable
from node.state.queue_usage import QueueUsage
from node.state.redis.stream import StreamState
from node.state.redis.stream_groups import StreamGroups
from node.state.redrive import Redrive
from node.state.subscriptions import TopicSubscription
from node.state.time_index import TimeIndex
from node.state.transactions import Transactions
from plait.wire.backup.tiers import Tier

Ranges = Sequence[Sequence[int]]
"""Inclusive offset ranges as they are decoded from the log: [[first, last], ...]."""


class State(Protocol):
    """Implemented by `PartitionState`, which documents the members."""

    is_queue: bool
    start_offset: int
    next_offset: int
    barrier_version: int
    has_exact_priorities: bool
    shared: dict[str, SharedSubscription]
    topic_subscriptions: dict[str, TopicSubscription]
    subscriptions_changed: bool
    may_be_fair: bool
    outbox: Outbox
    dedup: DedupTable
    dedup_claims: DedupTable
    resize_hold: ResizeHold
    producers: ProducerTable
    redrive: Redrive
    usage: QueueUsage
    discards: DiscardCounts
    compaction: CompactionState
    transactions: Transactions
    stream_groups: StreamGroups
    tier: Tier
    time_index: TimeIndex
    mirror: MirrorState
    jobs: JobTracker | None

    @property
    def last_stable_offset(self) -> int: ...
    @property
    def stream(self) -> StreamState: ...
    def backlog_records(self) -> int: ...
    def surplus_records(self, records: int | None, size_bytes: int | None) -> int: ...
    def collect_dead_letters(self, subscription: str, log_time_ms: int, error: str = "") -> None: ...
    def trim(self, offset: int) -> None: ...
