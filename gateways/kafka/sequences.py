"""Keeps an idempotent producer's pipelined batches from overtaking one that was refused.

A partition accepts any sequence number from a producer that it does not know. If it refused the first batch and
stored the second, the retry of the first would be out of order, which is fatal in librdkafka. So a run of
consecutive batches waits for the result of its first batch, and shares its error if the client will retry it. The
retry starts a new run. Once the first batch is stored, the partition itself enforces the order.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import partial

from msgspec import Struct

from gateways.kafka.errors import Code, Scope, code_of
from node.broker import Published
from plait.wire.batch import BatchHeader
from plait.wire.errors import SequenceOutOfOrder
from replication.runtime.promise import Promise

SEQUENCES = 1 << 31
RUNS_MAX = 10_000
"""Partitions per connection for which the current run is remembered. The least recently used is dropped."""
_RETRIED = frozenset(
    (
        Code.UNKNOWN_TOPIC_OR_PARTITION,
        Code.UNKNOWN_TOPIC_ID,
        Code.NOT_LEADER_OR_FOLLOWER,
        Code.REQUEST_TIMED_OUT,
        Code.KAFKA_STORAGE_ERROR,
    )
)

Publish = Callable[[], Promise[Published]]


class _Run(Struct):
    first: Promise[Published]
    last: Promise[Published]
    expected: tuple[int, int, int]
    """The producer id, epoch and sequence number of the batch that would continue the run."""


class SequenceRuns:
    """One connection's latest run of consecutive batches for each partition."""

    def __init__(self) -> None:
        self._runs: dict[Hashable, _Run] = {}

    def submit(self, partition: Hashable, header: BatchHeader, publish: Publish) -> Promise[Published]:
        """Call `publish` now, after the run's first batch, or never, and return the batch's result."""
        if header.producer_id < 0:
            return publish()
        producer = (header.producer_id, header.producer_epoch)
        run = self._runs.pop(partition, None)
        if run is not None and run.expected == (*producer, header.base_sequence):
            first = run.first
            promise: Promise[Published] = Promise()
            first.then(partial(_continue_run, promise, publish, run.last))
        else:
            first = promise = publish()
        self._runs[partition] = _Run(
            first, promise, (*producer, (header.base_sequence + header.count) % SEQUENCES)
        )
        if len(self._runs) > RUNS_MAX:
            del self._runs[next(iter(self._runs))]
        return promise


def _continue_run(
    promise: Promise[Published], publish: Publish, previous: Promise[Published], first: Promise[Published]
) -> None:
    def on_result(result: Promise[Published]) -> None:
        # A gap behind a refused batch is no error of the producer, and some clients give up on that code.
        gap = isinstance(result.error, SequenceOutOfOrder) and _will_be_retried(previous)
        promise.complete_from(previous if gap else result)

    if _will_be_retried(first):
        promise.complete_from(first)
    elif not promise.abandoned:
        published = publish()
        promise.when_abandoned(published.abandon)
        published.then(on_result)


def _will_be_retried(promise: Promise[Published]) -> bool:
    return promise.error is not None and code_of(promise.error, Scope.TOPIC) in _RETRIED
