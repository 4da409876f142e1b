"""RPCs that read a queue's counts and its deduplication table.

`partition.failure` is None exactly while the local replica leads and serves.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from cluster.model.topic_settings import settings_from
from node.delivery.record_state import DELAYED
from node.partition.actor import Partition
from node.rpc.base import (
    PartitionRead,
    PartitionRpc,
    rpc,
)
from node.rpc.encodings import HEADER
from node.state.machine import QUEUE_SUBSCRIPTION
from replication.group.witness import Witness, is_confirmed_by
from replication.runtime.promise import Promise


class QueueCounts(NamedTuple):
    ready: int
    """Records that are not leased. For a topic, all retained records."""
    consumers: int
    ending: bool
    """Whether the queue is about to be deleted automatically."""
    leased: int = 0
    delayed: int = 0
    """The part of `ready` that waits for a delay to end."""
    dead_letters: int = 0
    """Records that wait to move to the dead-letter queue. They are not part of `ready`."""


@rpc(120, HEADER, read_only=True)
class QueueCountsRpc(PartitionRead[QueueCounts]):
    """Return a partition's current counts."""

    def read(self, partition: Partition) -> QueueCounts:
        state = partition.state
        dispatcher = partition.dispatcher
        if not state.is_queue:
            return QueueCounts(state.next_offset - state.start_offset, consumers=0, ending=False)
        window = state.shared[QUEUE_SUBSCRIPTION].window
        leased = dispatcher.in_flight_records(QUEUE_SUBSCRIPTION, window)
        # `evicting` counts the records that the leader is already removing, although they are still in the
        # backlog.
        ready = max(0, state.backlog_records() - leased - state.shared[QUEUE_SUBSCRIPTION].evicting)
        consumers = dispatcher.consumer_count(QUEUE_SUBSCRIPTION)
        delayed = min(ready, window.counts[DELAYED])
        return QueueCounts(ready, consumers, partition.lifecycle.is_ending, leased, delayed, state.outbox.records)


@rpc(401, HEADER, read_only=True)
class WitnessedCountsRpc(QueueCountsRpc):
    """Like QueueCountsRpc, but sent by a follower, which adds its replica id and Raft term.

    Before it reads, a leader normally confirms its leadership with a round of heartbeats. It can skip that if the
    follower is in its term, and the two of them form a majority.
    """

    replica: int
    term: int

    def serve(self, partition: Partition, promise: Promise[QueueCounts]) -> None:
        if partition.failure is None and is_confirmed_by(partition.group, Witness(self.replica, self.term)):
            promise.resolve(self.read(partition))
        else:
            super().serve(partition, promise)


class PendingDeadLetters(NamedTuple):
    """The times are log times."""

    now_ms: int
    oldest_ms: int | None
    """No dead letter that is on its way is older. None if there is none, or if they are blocked."""
    is_over_limit: bool
    """Whether the leader has yet to propose evictions, which will be later than `now_ms`."""


@rpc(423, HEADER, read_only=True)
class PendingDeadLettersRpc(PartitionRpc[PendingDeadLetters]):
    """Describe a queue's dead letters that the Raft group `target` may have yet to store.

    The leader does not confirm its leadership, since the answer decides only how long a reader waits.
    """

    target: int

    def serve(self, partition: Partition, promise: Promise[PendingDeadLetters]) -> None:
        if partition.failure is not None:
            promise.reject(partition.failure)
            return
        state = partition.state
        oldest_ms = state.outbox.oldest_ms(self.target)
        if oldest_ms is None and state.shared[QUEUE_SUBSCRIPTION].evicting:
            oldest_ms = state.log_time_ms  # an uncommitted eviction is no older than the last applied entry
        if partition.movers.dead_letter_problem:
            oldest_ms = None
        now_ms = partition.log_time_ms(partition.scheduler.clock.monotonic_ns())
        length = partition.publishes.length
        is_over_limit = length.has_drops or length.must_evict(partition.publishes.leasable_next)
        promise.resolve(PendingDeadLetters(now_ms, oldest_ms, is_over_limit))


@rpc(380, HEADER, read_only=True)
class ForecastRpc(PartitionRpc[dict[str, int]]):
    """Return how many messages a partition holds, and how many of them `settings` would remove."""

    settings: dict[str, Any]

    def serve(self, partition: Partition, promise: Promise[dict[str, int]]) -> None:
        def start(_: int) -> Promise[dict[str, int]]:
            counted: Promise[dict[str, int]] = Promise()
            settings = settings_from(partition.topic.kind, self.settings)
            partition.browser.forecast(settings, partition.scheduler.clock, counted)
            return counted

        partition.read_index().and_then(start).then(promise.complete_from)


Originals = dict[str, tuple[int, str]]
"""Maps a deduplication id to the (offset, message id) of the first record that had it."""


@rpc(195, HEADER, read_only=True)
class FindOriginalsRpc(PartitionRead[Originals]):
    """Find the records that hold deduplication ids. Forgotten ids are left out."""

    dedup_ids: list[str]

    def read(self, partition: Partition) -> Originals:
        originals = {}
        for dedup_id in self.dedup_ids:
            if original := partition.state.dedup.original(dedup_id):
                originals[dedup_id] = original
        return originals
