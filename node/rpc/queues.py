"""The RPC that counts a queue's messages and consumers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

from node.delivery.record_state import DELAYED
from node.partition.actor import Partition
from node.rpc.base import BaseRpc, LocalReplicas, linearizable_read, no_replica_error
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.frames import decode_plain
from replication.runtime.actor import Promise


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


@dataclass(frozen=True, slots=True)
class QueueCountsRpc(BaseRpc):
    """Return a partition's current counts."""

    KIND: ClassVar[int] = 120
    READ_ONLY: ClassVar[bool] = True

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[QueueCounts]) -> None:
        partition = replicas.partition_of(group)
        if partition is None:
            promise.reject(no_replica_error(group))
        else:
            linearizable_read(partition.read_index(), lambda: _count(partition)).then(promise.complete_from)

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> QueueCounts:
        return QueueCounts(*decode_plain(bytes(payload)))


def _count(partition: Partition) -> QueueCounts:
    state, dispatcher = partition.state, partition.dispatcher
    if not state.is_queue:
        return QueueCounts(state.next_offset - state.start_offset, 0, False)
    window = state.shared[QUEUE_SUBSCRIPTION].window
    leased = window.leased_count + dispatcher.soft.records(QUEUE_SUBSCRIPTION)
    ready = max(0, state.backlog_records() - leased - state.shared[QUEUE_SUBSCRIPTION].evicting)
    consumers = dispatcher.consumer_count(QUEUE_SUBSCRIPTION)
    delayed = min(ready, window.counts[DELAYED])
    return QueueCounts(ready, consumers, partition.lifecycle.is_ending, leased, delayed, state.outbox.records)
