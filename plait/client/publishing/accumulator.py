"""Record accumulator: batches published records per partition and sends the batches.

A batch is closed when it is full, or when it is due (flushed, or past the linger time) and the in-flight window
has room. While the window is full, new records join the open batch, so batches grow with load.

Batches go through the client's main connection or directly to the leader (leaders.py). A partition switches
connections only when it has nothing in flight, which preserves order.

These terms are used below:

- Keyless records go to the "sticky" partition, which changes whenever its batch is closed, as in Kafka.
- An "identity" is a producer id with its epoch. A partition needs a new one after a gap in its sequence numbers.
- A record's "insertion index" (`number`) is its place in the order of adding. Its index in the encoded batch can
  differ, because a queue's records are grouped by priority and invalid records are removed.
- A partition's `Sequencer` holds its closed batches, and decides when each is sent, retried or failed.
- To "pump" a partition is to do whatever is due for it now: close, send or fail batches.
"""

from __future__ import annotations

import logging
import math
import operator
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from plait.client.network.connection import Connection, Reply, closed_error
from plait.client.network.metadata import current_partition_count, look_up
from plait.client.publishing.leaders import LeaderPool
from plait.client.publishing.record_rules import RecordRules
from plait.client.publishing.sequencer import Batch, Outcome, Sequencer
from plait.client.runtime.future import Future
from plait.common.plural import plural
from plait.wire import Buffer
from plait.wire.batch import HEADER_BYTES, BatchBuilder, encode_batch
from plait.wire.batch.builder import check_timestamp
from plait.wire.batch.checks import HEADER_OVERHEAD_BYTES, check_header_count
from plait.wire.batch.header import transactional
from plait.wire.batch.priority import PreparedHeaders, PriorityBatchBuilder
from plait.wire.errors import BadRequest, NotFound, NotLeader, OutcomeUnknown, PlaitError, RecordTooLarge
from plait.wire.headers.delivery import DEDUP
from plait.wire.headers.jobs import TASK
from plait.wire.native.requests.core import NewProducer, Publish
from plait.wire.native.responses import Ok, ProducerCreated, Published, read_result
from plait.wire.partitioning import partition_for_key, partitioning_key

UNAVAILABLE_REFRESH_S = 5.0
"""Interval between checks whether the partitions that keyless records avoid are back."""
BATCH_BYTES = 256 * 1024
"""Default size at which a batch is closed and sent."""
BUFFER_BYTES_MAX = 8 * 1024 * 1024
"""Default limit on a producer's unacknowledged bytes before `send` waits. A full buffer drains within the default
deadline if the broker accepts 300 KB/s.
"""
HEADER_RECORDS_MAX = 2_000
"""A queue batch with this many records accepts no more records with headers, because each may carry delivery
options that are expensive for the broker. A topic's batch accepts no more with a deduplication id.
"""
JOB_RECORDS_MAX = 250
"""A batch with this many records accepts no further job, because looking a job up reads its whole batch."""
RECORD_OVERHEAD_BYTES = 12
"""Estimated framing per record (lengths and deltas). The exact size is checked on encoding."""
IDENTITY_RETRY_S = 0.1
"""Delay before retrying a failed request for a producer id."""
WAIT_SHARE = 0.75
"""Fraction of its remaining time that a batch may wait under broker backpressure. A rejection before the deadline
is definite, whereas a timeout leaves the outcome unknown.
"""
WAIT_S_MAX = 3_600.0
"""For waits longer than this, the broker's default applies."""
PARTITIONS_REFRESH_S = 60.0
"""Interval at which an active producer checks for added partitions."""
BATCH_BYTES_MAX = 4 * 1024 * 1024
"""Largest allowed `batch_bytes`."""

Compression = Literal["none", "gzip", "snappy", "lz4", "zstd"]


@dataclass(frozen=True, slots=True)
class AccumulatorOptions:
    """Batching and retry settings of one producer."""

    linger_s: float = 0.0
    batch_bytes: int = BATCH_BYTES
    buffer_bytes_max: int = BUFFER_BYTES_MAX
    compression: Compression = "none"
    idempotent: bool = True
    deadline_s: float = 30.0
    transaction: tuple[int, int] | None = None
    """(producer id, epoch) of the transaction, if the producer is transactional."""
    group_by_priority: bool = False
    """Whether records may be grouped by priority within a batch.

    It is true exactly for queues, so it also selects the other rules that only queues have.
    """


class OpenBatch:
    """A batch being filled for one partition, and the future for its publish result.

    The object is kept after the batch is closed and encoded, to report that result.
    """

    __slots__ = (
        "_encoded_indexes",
        "awaited",
        "buffer",
        "builder",
        "future",
        "opened_s",
        "records",
        "rejected",
        "size_bytes",
        "timestamp_ms",
        "values",
    )

    def __init__(self, buffer: PartitionBuffer, opened_s: float, timestamp_ms: int) -> None:
        self.buffer = buffer
        self.opened_s = opened_s
        self.timestamp_ms = timestamp_ms
        """Default timestamp for records without their own."""
        self.size_bytes = HEADER_BYTES
        self.values: list[bytes] = []
        """Fast path for value-only records. They move to `builder` when any other record is added."""
        self.builder: BatchBuilder | PriorityBatchBuilder | None = None
        self.records = 0
        """The record count after `encode`. Before that it is 0, and `count` has the number."""
        self.rejected: dict[int, PlaitError] = {}
        """Errors of invalid records that were removed from the batch, by insertion index."""
        self._encoded_indexes: list[int] | None = None
        """Each record's index in the encoded batch, by insertion index. None if the two are the same."""
        self.awaited = False
        """Whether a caller awaits this batch. If not, its error is raised by the producer's next call."""
        self.future: Future[Published] = Future()

    @property
    def count(self) -> int:
        return len(self.values) if self.builder is None else self.builder.count

    def append(
        self,
        value: bytes | None,
        key: bytes | None,
        headers: Sequence[tuple[str, Buffer | None]],
        timestamp_ms: int | None,
        options: AccumulatorOptions,
    ) -> None:
        """Add a record through the builder, which supports keys, headers and timestamps."""
        if self.builder is None:
            builder = BatchBuilder(self.timestamp_ms, options.compression)
            self.builder = PriorityBatchBuilder(builder) if options.group_by_priority else builder
            for earlier in self.values:
                self.builder.append(earlier, None, (), self.timestamp_ms)
            self.values = []
        self.builder.append(value, key, headers, self.timestamp_ms if timestamp_ms is None else timestamp_ms)

    def encode(self, compression: Compression) -> bytes:
        """Return the encoded RecordBatch and free the buffered records."""
        self.records = self.count
        if self.builder is not None:
            data = self.builder.build()
            self._encoded_indexes = (
                self.builder.indexes if isinstance(self.builder, PriorityBatchBuilder) else None
            )
        else:
            data = encode_batch(self.values, self.timestamp_ms, compression=compression)
        self.values = []
        self.builder = None
        return data

    def remove(self, errors: dict[int, PlaitError]) -> None:
        """Mark records as rejected, given their errors by index in the encoded batch, and renumber the rest."""
        removed = sorted(errors)
        new_indexes = []
        for number, index in enumerate(self._encoded_indexes or range(self.records)):
            if index in errors:
                self.rejected[number] = errors[index]
                new_indexes.append(-1)  # no longer in the batch
            else:
                removed_before = bisect_left(removed, index)
                new_indexes.append(index - removed_before)
        self._encoded_indexes = new_indexes

    def errors_of(self, numbers: list[int]) -> list[Exception]:
        """Return one error for each failed record among these insertion indexes. The batch must be done."""
        if not self.rejected and self.future.error is None:
            return []
        errors = [self.rejected.get(number, self.future.error) for number in numbers]
        return [error for error in errors if error is not None]

    def encoded_index(self, number: int) -> int:
        """Map a record's insertion index to its index in the encoded batch."""
        return number if self._encoded_indexes is None else self._encoded_indexes[number]


class PartitionBuffer:
    """One partition's open batch, in-flight batches and connection."""

    __slots__ = ("due", "identity", "open", "partition", "sequencer", "target", "timer_s", "via")

    def __init__(self, partition: int, idempotent: bool, via: Connection) -> None:
        self.partition = partition
        self.via = via
        """The connection that carries the in-flight batches."""
        self.target = via
        """The connection to switch to once nothing is in flight."""
        self.open: OpenBatch | None = None
        self.due = False
        """Whether to send the open batch as soon as the in-flight window has room."""
        self.sequencer = Sequencer(idempotent)
        self.identity: tuple[int, int] | None = None
        """The (producer id, epoch) most recently used for this partition's batches."""
        self.timer_s: float | None = None
        """When this partition's timer for a retry or deadline fires, or None if none is set."""


class Accumulator:
    """One producer's buffers for all partitions. `add` never waits; use `wait_for_space` for backpressure."""

    def __init__(
        self, connection: Connection, leaders: LeaderPool, name: str, partitions: int, options: AccumulatorOptions
    ) -> None:
        self.name = name
        self.partitions = partitions
        """The known partition count, which can only grow."""
        self.options = options
        self.sticky: OpenBatch | None = None
        """The open batch for keyless records while it holds only values. Used by `Producer.send`'s fast path."""
        self.buffered_bytes = 0
        """Bytes of encoded, unacknowledged batches. Open batches are not counted."""
        self.closed = False
        self.on_unawaited_error: Callable[[PlaitError], None] | None = None
        self.unreported_records = 0
        """Records that failed with an error that the producer has not raised yet."""
        self.drop_queued: Callable[[], int] = lambda: 0
        """Discards the records that a blocking producer has queued but not yet added. Returns their number."""
        self._connection = connection
        self._now_s = connection.loop.time
        self._leaders = leaders
        self._leader_connections: dict[Connection, None] = {}
        """Direct leader connections on which this accumulator is registered as a listener."""
        self._buffers: dict[int, PartitionBuffer] = {}
        self._sticky_partition = 0
        self._check_unavailable_at_s = 0.0
        """The earliest time at which to ask again which partitions have no leader."""
        self._owners: dict[Batch, OpenBatch] = {}
        """For each encoded, unacknowledged batch, the `OpenBatch` that it came from, which has its future."""
        self._space: Future[None] | None = None
        self._identity: tuple[int, int] | None = options.transaction
        """The newest (producer id, epoch), which all partitions share.

        If a partition that already uses it needs a new identity, the broker is asked for another one.
        """
        self._cluster_id = connection.cluster_id
        self._identity_requested = False
        self._due: dict[PartitionBuffer, None] = {}
        self._linger_armed = False
        self._refresh_at_s = self._now_s() + PARTITIONS_REFRESH_S
        connection.listeners[self] = None
        self._skip_unavailable()

    # Adding records

    def add(
        self,
        value: bytes | None,
        key: bytes | None,
        headers: Sequence[tuple[str, Buffer | None]],
        timestamp_ms: int | None,
        partition: int | None,
    ) -> tuple[OpenBatch, int]:
        """Add a record to its partition's open batch. Return the batch and the record's insertion index.

        Raises RecordTooLarge, NotFound for an unknown partition, TypeError or ValueError, and then adds nothing.
        """
        if self.closed:
            raise self._connection.fatal or closed_error()
        if timestamp_ms is not None:
            timestamp_ms = valid_timestamp(timestamp_ms)
        if partition is not None:
            partition = _integer(partition, "partition must be an integer")
        size_bytes = record_size(value, key, headers)
        self.check_size(size_bytes)
        size_bytes += RECORD_OVERHEAD_BYTES
        routing_key = partitioning_key(key, headers) if headers and self.partitions > 1 else key
        buffer = self._buffer_for(routing_key, partition)
        batch = buffer.open
        if batch is not None:
            is_full = batch.size_bytes + size_bytes > self.options.batch_bytes
            if not is_full and headers:
                is_full = self._has_too_many(batch.count, headers)
            if is_full:
                self._close(buffer, batch)
                self._pump(buffer)
                buffer = self._buffer_for(routing_key, partition)  # keyless records move on to the next partition
                batch = buffer.open
        if batch is None:
            batch = buffer.open = self._open_batch(buffer)
        value_only = key is None and not headers and timestamp_ms is None
        if value_only and batch.builder is None and value is not None:
            batch.values.append(value)
        else:
            batch.append(value, key, headers, timestamp_ms, self.options)
        batch.size_bytes += size_bytes
        if buffer.partition == self._sticky_partition:
            self.sticky = batch if batch.builder is None else None
        return batch, batch.count - 1

    def _has_too_many(self, records: int, headers: Sequence[tuple[str, Any]]) -> bool:
        """Return whether a batch with this many records refuses a further one with these headers."""
        if records >= JOB_RECORDS_MAX and TASK in dict(headers):
            return True
        return records >= HEADER_RECORDS_MAX and (self.options.group_by_priority or DEDUP in dict(headers))

    def take_values(self, records: deque[Any]) -> None:
        """Move the leading `bytes` items of `records` into the `sticky` batch while they fit."""
        batch = self.sticky
        while batch is not None and records and type(records[0]) is bytes:
            size_bytes = batch.size_bytes + len(records[0]) + RECORD_OVERHEAD_BYTES
            if size_bytes > self.options.batch_bytes:
                break
            batch.size_bytes = size_bytes
            batch.values.append(records.popleft())

    def send_soon(self, batch: OpenBatch) -> None:
        """Mark an open batch as due, to be sent with the next write."""
        if batch.buffer.open is batch:
            batch.buffer.due = True
            self._due[batch.buffer] = None
            self._connection.before_write(self._pump_due)

    def flush(self) -> None:
        """Schedule all open batches for sending, without waiting for the linger time."""
        self._connection.check_usable()
        for buffer in self._buffers.values():
            if buffer.open is not None:
                self.send_soon(buffer.open)

    def unacknowledged(self) -> list[OpenBatch]:
        """Return all unacknowledged batches, including open ones."""
        open_batches = [buffer.open for buffer in self._buffers.values() if buffer.open is not None]
        return [*self._owners.values(), *open_batches]

    @property
    def is_full(self) -> bool:
        return self.buffered_bytes >= self.options.buffer_bytes_max

    async def wait_for_space(self) -> None:
        while self.is_full and not self.closed:
            if self._space is None:
                self._space = Future()
            await self._space.wait_done()

    def close(self) -> None:
        """Stop accepting records and fail all unacknowledged batches."""
        if not self.closed:
            self.closed = True
            self.sticky = None
            if self.options.transaction is None:
                self._warn_of_dropped_records()
            for connection in (self._connection, *self._leader_connections):
                connection.listeners.pop(self, None)
            self._leader_connections.clear()
            for batch in self.unacknowledged():
                batch.future.reject(closed_error())
            self._notify_space()

    def _warn_of_dropped_records(self) -> None:
        """Log failed and unconfirmed records. At exit or on cancellation, no caller is left to get an error."""
        logger = logging.getLogger("plait")
        if self.unreported_records:
            logger.warning(
                "%d records for %r failed, and `flush` did not report it.", self.unreported_records, self.name
            )
        # An encoded batch has its size in `records`, and an open one in `count`.
        records = sum(batch.records or batch.count for batch in self.unacknowledged() if not batch.awaited)
        records += self.drop_queued()
        if records:
            error = OutcomeUnknown(
                f"The producer or its client closed before the broker confirmed {plural(records, 'record')} for "
                f"{self.name!r}: they may or may not have been stored."
            )
            logger.warning("%s", error)
            if self.on_unawaited_error is not None:
                self.on_unawaited_error(error)

    # Connection events

    def on_connect(self) -> None:
        """Resume sending, with a new producer id if the cluster has changed."""
        if self._cluster_id != self._connection.cluster_id and self.options.transaction is None:
            self._cluster_id = self._connection.cluster_id
            self._identity = None
            # The new cluster may issue the same producer id to another client.
            for buffer in self._buffers.values():
                buffer.identity = None
                buffer.sequencer.forget_identity()
        self.pump()

    def on_disconnect(self) -> None:
        """Retry or fail the batches that were in flight on a lost connection."""
        self._leader_connections = {other: None for other in self._leader_connections if other.up}
        for buffer in self._buffers.values():
            if not buffer.via.up:
                self._settle(buffer.sequencer.on_disconnect())
                buffer.via = buffer.target = self._connection
            self._pump(buffer)

    # Sending batches

    def pump(self) -> None:
        """Send every batch that is ready."""
        for buffer in self._buffers.values():
            self._pump(buffer)

    def _pump_due(self) -> None:
        due, self._due = self._due, {}
        for buffer in due:
            self._pump(buffer)

    def _pump(self, buffer: PartitionBuffer) -> None:
        """Fail a partition's expired batches, send what can be sent, and set a timer for its next deadline or
        retry.
        """
        sequencer = buffer.sequencer
        empty = sequencer.empty
        if empty and not buffer.due:
            return
        now_s = self._now_s()
        if not empty:
            self._settle(sequencer.expire(now_s))
            self._send(buffer, now_s)
        if buffer.due and buffer.open is not None:
            # Normally the open batch waits for room in the window. But if all batches in a full window have timed
            # out without a response, no timer is left (`next_time_s` is None). Close the open batch then, because
            # only a closed batch has a deadline, and this one could otherwise wait forever.
            should_close = sequencer.has_room or sequencer.next_time_s(now_s) is None
            if should_close:
                self._close(buffer, buffer.open)
                self._send(buffer, now_s)
        when_s = sequencer.next_time_s(now_s)
        if when_s is None or not math.isfinite(when_s):
            return
        if buffer.timer_s is None or when_s < buffer.timer_s:
            buffer.timer_s = when_s
            self._connection.timers.call_at(when_s, partial(self._on_timer, buffer, when_s))

    def _send(self, buffer: PartitionBuffer, now_s: float) -> None:
        if not self.closed and self._connection.fatal is not None:
            self._settle(buffer.sequencer.fail_waiting(self._connection.fatal))
        if self.closed or not self._select_connection(buffer):
            return
        for batch in buffer.sequencer.take(now_s):
            self._post(buffer, batch, now_s)
        # The remaining batches may be waiting for a producer id. If one is at hand, they can go at once.
        if buffer.sequencer.needs_identity and self._identify(buffer):
            for batch in buffer.sequencer.take(now_s):
                self._post(buffer, batch, now_s)

    def _select_connection(self, buffer: PartitionBuffer) -> bool:
        """Return whether the partition may send now. First switches to `buffer.target` if nothing is in flight."""
        if not buffer.target.ready or buffer.target.cluster_id != self._cluster_id:
            buffer.target = self._connection
        if buffer.target is not buffer.via and buffer.sequencer.idle:
            buffer.via = buffer.target
        return buffer.via is buffer.target and buffer.via.ready

    def _on_timer(self, buffer: PartitionBuffer, when_s: float) -> None:
        if buffer.timer_s == when_s:  # not superseded by an earlier timer
            buffer.timer_s = None
            self._pump(buffer)

    def _post(self, buffer: PartitionBuffer, batch: Batch, now_s: float) -> None:
        via = buffer.via
        via.post(
            Publish(self.name, buffer.partition, _wait_ms(batch.deadline_s - now_s)),
            partial(self._on_response, buffer, batch, via),
            (batch.data,),
        )

    def _on_response(self, buffer: PartitionBuffer, batch: Batch, via: Connection, reply: Reply) -> None:
        if not via.up:
            return  # `on_disconnect` handles all in-flight batches together
        now_s = self._now_s()
        if isinstance(reply, Ok):
            stored = read_result(Published, reply)
            self._settle(buffer.sequencer.on_stored(batch, stored, now_s))
            self._follow_leader_hint(buffer, stored)
        elif not self._retry_valid_records(buffer, batch, reply):
            self._settle(buffer.sequencer.on_error(batch, reply, now_s))
            if isinstance(reply, NotLeader | OutcomeUnknown):
                self._check_unavailable(now_s)
            if isinstance(reply, NotLeader) and via is not self._connection:
                self._leaders.on_not_leader(via)
                buffer.target = self._connection
        self._pump(buffer)

    def _retry_valid_records(self, buffer: PartitionBuffer, batch: Batch, error: PlaitError) -> bool:
        """Fail the invalid records of a rejected batch, and return whether other records remain to be resent."""
        if isinstance(error, BadRequest) and error.partitions is not None:  # partitions have been added
            self.partitions = max(self.partitions, error.partitions)
        rules = RecordRules.from_error(error)
        if rules is None or batch.maybe_stored or self.options.transaction is not None:
            return False
        errors, valid = rules.split(batch.data)
        if not errors:
            return False
        owner = self._owners[batch]
        owner.remove(errors)
        if not owner.awaited and self.on_unawaited_error is not None:
            self.unreported_records += len(errors)
            first_invalid_index = min(errors)
            self.on_unawaited_error(errors[first_invalid_index])
        if valid.count:
            buffer.sequencer.retry_with(batch, valid.build(), valid.count)
        return valid.count > 0

    def _follow_leader_hint(self, buffer: PartitionBuffer, stored: Published) -> None:
        """Choose the partition's target connection from the leader hint in a publish response."""
        if not stored.leader:  # the responding node is the leader, or has no hint
            buffer.target = buffer.via
            return
        buffer.target = self._leaders.connection_to(stored.leader, stored.address) or self._connection
        if buffer.target is not self._connection and buffer.target not in self._leader_connections:
            self._leader_connections[buffer.target] = None
            buffer.target.listeners[self] = None

    def _identify(self, buffer: PartitionBuffer) -> bool:
        """Give the partition a producer id it has not used and return True, or request one and return False."""
        # The sequence restarts at 0 with each id, so with a reused id, new batches would look like retries.
        if self._identity is not None and self._identity != buffer.identity:
            buffer.identity = self._identity
            buffer.sequencer.identify(*self._identity)
            return True
        if self.options.transaction is not None:
            # A transaction cannot change its producer id. The failed batch that left the gap fails the
            # transaction.
            return False
        if not self._identity_requested and self._connection.ready:
            self._identity_requested = True
            self._connection.post(NewProducer(), self._on_identity)
        return False

    def _on_identity(self, reply: Reply) -> None:
        self._identity_requested = False
        if isinstance(reply, Ok):
            producer = read_result(ProducerCreated, reply)
            self._identity = (producer.producer_id, producer.epoch)
            self.pump()
        elif self._connection.up:  # after a disconnect, `on_connect` pumps, and so asks again
            if not reply.retriable:
                for buffer in self._buffers.values():
                    if buffer.sequencer.needs_identity:
                        self._settle(buffer.sequencer.fail_waiting(reply))
            self._connection.timers.call_later(IDENTITY_RETRY_S, self.pump)

    def _settle(self, outcomes: list[Outcome]) -> None:
        """Complete the futures of finished batches, and free their buffer space."""
        for outcome in outcomes:
            owner = self._owners.pop(outcome.batch)
            self.buffered_bytes -= outcome.batch.size_bytes
            if outcome.stored is not None:
                owner.future.resolve(outcome.stored)
            elif outcome.error is not None:
                owner.future.reject(outcome.error)
                if not owner.awaited and self.on_unawaited_error is not None:
                    already_counted = len(owner.rejected)  # by `_retry_valid_records`
                    self.unreported_records += (owner.records or owner.count) - already_counted
                    self.on_unawaited_error(outcome.error)
        if outcomes:
            self._notify_space()

    def _notify_space(self) -> None:
        if self._space is not None and (self.closed or not self.is_full):
            space, self._space = self._space, None
            space.resolve(None)

    # Building batches

    def _buffer_for(self, key: bytes | None, partition: int | None) -> PartitionBuffer:
        if partition is None:
            partition = self._sticky_partition if key is None else partition_for_key(key, self.partitions)
        buffer = self._buffers.get(partition)
        if buffer is None:
            if not 0 <= partition < self.partitions:
                raise NotFound(
                    f"{self.name!r} has no partition {partition}; nothing was stored. Use partitions 0 "
                    f"to {self.partitions - 1}."
                )
            buffer = self._buffers[partition] = PartitionBuffer(
                partition, self.options.idempotent, self._connection
            )
        return buffer

    def _open_batch(self, buffer: PartitionBuffer) -> OpenBatch:
        self._connection.check_usable()
        now_s = self._now_s()
        if now_s >= self._refresh_at_s:
            self._refresh_at_s = now_s + PARTITIONS_REFRESH_S
            self._connection.spawn(self.refresh_partitions)
        if self.name in self._leaders.unavailable:
            self._check_unavailable(now_s)
        if self.options.linger_s > 0 and not self._linger_armed:
            self._linger_armed = True
            self._connection.timers.call_at(now_s + self.options.linger_s, self._on_linger)
        return OpenBatch(buffer, now_s, self._connection.environment.wall_ms())

    async def refresh_partitions(self) -> None:
        """Update the partition count from the broker."""
        with suppress(PlaitError):  # retried at the next refresh
            count = await current_partition_count(self._connection, self.name, self.partitions)
            self.partitions = max(self.partitions, count)

    def _on_linger(self) -> None:
        """Mark batches past the linger time as due, and set the timer for the next one."""
        now_s = self._now_s()
        oldest_s = None
        for buffer in self._buffers.values():
            if buffer.open is None or buffer.due:
                continue
            # Use the same sum as the timer, so that both round alike.
            if buffer.open.opened_s + self.options.linger_s <= now_s:
                buffer.due = True
                self._pump(buffer)
            elif oldest_s is None or buffer.open.opened_s < oldest_s:
                oldest_s = buffer.open.opened_s
        self._linger_armed = oldest_s is not None
        if oldest_s is not None:
            self._connection.timers.call_at(oldest_s + self.options.linger_s, self._on_linger)

    def _check_unavailable(self, now_s: float) -> None:
        """Ask in the background which partitions have no leader, at most once per UNAVAILABLE_REFRESH_S."""

        async def refresh() -> None:
            with suppress(PlaitError):
                self._leaders.set_unavailable(self.name, await look_up(self._connection, self.name))
                self._skip_unavailable()

        if now_s >= self._check_unavailable_at_s and self.partitions > 1:
            self._check_unavailable_at_s = now_s + UNAVAILABLE_REFRESH_S
            self._connection.spawn(refresh)

    def _skip_unavailable(self) -> None:
        """Move keyless records on to the next partition that has a leader."""
        unavailable = self._leaders.unavailable.get(self.name, ())
        for _ in unavailable:  # at most one step per unavailable partition, in case none has a leader
            if self._sticky_partition not in unavailable:
                return
            self._sticky_partition = (self._sticky_partition + 1) % self.partitions
            self.sticky = None

    def _close(self, buffer: PartitionBuffer, opened: OpenBatch) -> None:
        """Encode the open batch and queue it for sending. If keyless records went here, they switch partition."""
        if self.sticky is opened:
            self.sticky = None
        if buffer.partition == self._sticky_partition:
            self._sticky_partition = (self._sticky_partition + 1) % self.partitions
            self._skip_unavailable()
        buffer.open = None
        buffer.due = False
        deadline_s = opened.opened_s + self.options.deadline_s
        data: bytes | bytearray = opened.encode(self.options.compression)
        if self.options.transaction is not None:
            data = transactional(data)
        batch = Batch(data, opened.records, deadline_s)
        self._owners[batch] = opened
        self.buffered_bytes += batch.size_bytes
        buffer.sequencer.add(batch)

    def check_size(self, size_bytes: int) -> None:
        """Raise RecordTooLarge if a `record_size` is over the broker's limit."""
        welcome = self._connection.welcome
        limit = welcome.limits.get("max_record_bytes") if welcome is not None else None
        if type(limit) is int and size_bytes > limit:
            raise RecordTooLarge(
                f"A record of {size_bytes} bytes is over the broker's limit of {limit} bytes; it was not "
                "sent. Split it, or store it elsewhere and publish a reference.",
                limit_bytes=limit,
                size_bytes=size_bytes,
            )


def _wait_ms(deadline_in_s: float) -> int:
    """Return how long the broker may hold a batch under backpressure, or -1 for the broker's default."""
    left_s = deadline_in_s * WAIT_SHARE
    if left_s >= WAIT_S_MAX:
        return -1
    return max(0, int(left_s * 1_000))


def valid_timestamp(timestamp_ms: int) -> int:
    """Return a user's timestamp as an `int`. Raises TypeError or ValueError."""
    timestamp_ms = _integer(timestamp_ms, "timestamp_ms must be an integer of Unix milliseconds")
    check_timestamp(timestamp_ms)
    return timestamp_ms


def _integer(number: int, rule: str) -> int:
    try:
        return int(operator.index(number))
    except TypeError:
        raise TypeError(f"{rule}, got {number!r}") from None


def record_size(value: bytes | None, key: bytes | None, headers: Sequence[tuple[str, Buffer | None]]) -> int:
    """Return the size that counts against record size limits. Raises BatchInvalid for too many headers."""
    size_bytes = len(value or b"") + (len(key) if key else 0)
    if type(headers) is PreparedHeaders:
        size_bytes += headers.size_bytes + HEADER_OVERHEAD_BYTES * len(headers)
    elif headers:
        check_header_count(len(headers))
        for name, content in headers:
            size_bytes += len(name.encode()) + len(content or b"") + HEADER_OVERHEAD_BYTES
    return size_bytes
