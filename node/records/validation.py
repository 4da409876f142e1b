"""Validate published batches before they are stored, preserving each client's order.

Small batches are checked inline and large ones in a thread. A client's later batches wait for its earlier ones.
Results may therefore arrive late, and callbacks must recheck any state that they rely on.

A large batch is decompressed and checked in *sections*.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Iterable
from typing import Any, TypeVar

import structlog
import trio
from msgspec import Struct

from cluster.model.topic_settings import Settings, record_limit_bytes
from node.records.decompress import DECODED_BYTES_MAX, decode_in_thread, decode_inline
from node.records.delivery_options import contains_option_name
from node.records.origins import Origin, origins_in_packed
from plait.wire.batch import (
    BatchHeader,
    BatchLimits,
    Record,
    batch_records,
    check_records,
    checked_records,
    sections,
)
from plait.wire.batch.checks import BATCH_HEADERS_MAX, IS_COMPILED, NO_KEY, TIMESTAMP_MS_MAX
from plait.wire.batch.header import with_max_timestamp
from plait.wire.errors import BatchInvalid, InternalError, Overloaded, PlaitError, Unavailable
from plait.wire.setting_limits import RECORD_BYTES_MAX
from replication.runtime.environment import Buffer, Tasks
from replication.runtime.promise import Promise, rejected

T = TypeVar("T")

QUEUED_BYTES_MAX = 64 << 20
"""Maximum wire bytes queued for validation on one node. Further batches are refused."""
RETRY_MS = 100
"""The retry delay suggested to a producer when the validation queue is full."""
INLINE_PARSE_RECORDS = 1_000
"""Maximum records in a batch whose keys or timestamps are checked on the event loop."""
INLINE_VALIDATE_RECORDS = 10_000 if IS_COMPILED else INLINE_PARSE_RECORDS
"""Maximum records in a batch validated on the event loop. Compiled, that takes about a millisecond."""
INLINE_HEADERS_MAX = 5_000
"""Maximum headers in a batch validated on the event loop."""
INLINE_LZ4_BYTES = 1 << 20
"""Maximum decompressed size of an lz4 batch validated on the event loop. Up to it, a thread costs more."""
LISTED_RECORDS_MAX = 10_000
"""Maximum invalid records that an error lists. This is the size of librdkafka's largest batch by default."""


def batch_limits(settings: Settings, node_limits: BatchLimits, size_bytes: int) -> BatchLimits:
    """Return the limits for a batch of `size_bytes` that is published to a topic or queue."""
    if settings.max_record_bytes is None:
        return node_limits
    record_bytes = node_limits.max_record_bytes
    batch_bytes = node_limits.max_batch_bytes
    # A topic may have Kafka's config max.message.bytes. It limits the size of the compressed batch, and may exceed
    # the node's limits.
    kafka_config_bytes = settings.rules.max_message_bytes or 0
    kafka_limit_bytes = min(kafka_config_bytes, RECORD_BYTES_MAX)
    # When a client sets that config, the topic's `max_record_bytes` is set too: to the same value, or to the
    # node's limit if that is lower. If `max_record_bytes` now has any other value, it was changed later, and the
    # config no longer applies.
    capped_config_bytes = min(kafka_config_bytes, record_bytes)
    kafka_config_applies = settings.max_record_bytes in (kafka_config_bytes, capped_config_bytes)
    if kafka_config_applies and size_bytes <= kafka_limit_bytes:
        # Kafka would accept this batch, so raise the node's limits as far as the config allows.
        return BatchLimits(max(record_bytes, kafka_limit_bytes), max(batch_bytes, kafka_limit_bytes))
    return BatchLimits(record_limit_bytes(settings, record_bytes), batch_bytes)


def valid_timestamps(settings: Settings, wall_ms: Callable[[], int]) -> range | None:
    """Return the timestamps that a topic accepts now, or None if it accepts all."""
    behind_ms = settings.rules.timestamp_behind_ms
    ahead_ms = settings.rules.timestamp_ahead_ms
    if behind_ms is None and ahead_ms is None:
        return None
    now_ms = wall_ms()
    earliest_ms = 0 if behind_ms is None else now_ms - behind_ms
    latest_ms = TIMESTAMP_MS_MAX if ahead_ms is None else now_ms + ahead_ms
    return range(earliest_ms, latest_ms + 1)


def check_batch(
    batch: Buffer,
    header: BatchHeader,
    limits: BatchLimits,
    max_decoded_bytes: int,
    timestamps: range | None = None,
    needs_keys: bool = False,
    origins: dict[Origin, None] | None = None,
) -> Buffer | None:
    """Check that every record of a published batch can be delivered. Run this through `BatchValidator.validate`.

    Returns the batch to store: a corrected copy if the header's highest timestamp is wrong, because searches by
    time rely on it. Returns None if the check is too slow for the event loop, and must be repeated in a thread.
    `needs_keys` does not check the keys: it only skips the timestamps
    of records without one, and lists those records in an error about timestamps. `origins` is an ordered set,
    which gets those that the records claim. Sets `header.lacks_options`. Raises BatchInvalid or RecordTooLarge.
    """
    max_bytes = DECODED_BYTES_MAX
    max_headers = BATCH_HEADERS_MAX
    is_on_event_loop = max_decoded_bytes < DECODED_BYTES_MAX  # only a thread gets the full limit
    if is_on_event_loop:  # a batch that exceeds these lower limits is checked again in a thread
        max_headers = INLINE_HEADERS_MAX
        max_bytes = INLINE_LZ4_BYTES if header.compression == "lz4" else max_decoded_bytes
    highest_ms = -1
    violated: range | None = None  # the valid timestamps, once a record is outside them
    has_options = False
    first = 0  # the index in the batch of the section's first record
    for body, section in sections(batch, header, max_bytes):
        distinct_headers: list[bytes] = []
        section_ms = check_records(body, section, limits.max_record_bytes, max_headers, first, distinct_headers)
        highest_ms = max(highest_ms, section_ms)
        # Without a lower bound, a valid highest timestamp proves that all are valid. Otherwise check each record.
        if timestamps is not None and (timestamps.start > 0 or highest_ms not in timestamps):
            if is_on_event_loop and header.count > INLINE_PARSE_RECORDS:
                return None
            if _has_invalid_timestamp(checked_records(body, section), timestamps, needs_keys):
                violated = timestamps
        if distinct_headers:
            has_options = has_options or any(map(contains_option_name, distinct_headers))
            if origins is not None:
                origins.update(dict.fromkeys(origins_in_packed(distinct_headers)))
        first += section.count
    if violated is not None:
        raise _timestamp_error(batch_records(batch, header, max_bytes), violated, needs_keys)
    # The partition's leader, if it is on this node, then need not decompress or search the batch again.
    header.lacks_options = not has_options
    return batch if highest_ms == header.max_timestamp_ms else with_max_timestamp(batch, highest_ms)


def _has_invalid_timestamp(records: Iterable[Record], valid: range, needs_keys: bool) -> bool:
    for record in records:
        if needs_keys and record.key is None:
            continue  # the leader refuses it for the missing key, which Kafka reports first
        has_timestamp = record.timestamp_ms >= 0
        if has_timestamp and record.timestamp_ms not in valid:
            return True
    return False


def _timestamp_error(records: Iterable[Record], valid: range, needs_keys: bool) -> BatchInvalid:
    """Build the error for a batch in which `_has_invalid_timestamp` has found a record."""
    without_key: list[int] = []
    invalid: list[int] = []
    first_invalid_ms = 0
    for index, record in enumerate(records):
        if needs_keys and record.key is None:
            without_key.append(index)
        elif _has_invalid_timestamp([record], valid, needs_keys):
            if not invalid:
                first_invalid_ms = record.timestamp_ms
            invalid.append(index)
    message = (
        f"record {invalid[0]} has the timestamp {first_invalid_ms}, and the topic accepts {valid.start} to "
        f"{valid.stop - 1}; nothing was stored: correct it, or change message.timestamp.*.max.ms"
    )
    if len(without_key) + len(invalid) > LISTED_RECORDS_MAX:
        return BatchInvalid(message, timestamp_ms=first_invalid_ms)
    return BatchInvalid(
        message, timestamp_ms=first_invalid_ms, without_key=without_key, with_invalid_timestamp=invalid
    )


class _Job(Struct):
    work: Callable[[int], Any]
    records: int
    size_bytes: int
    promise: Promise[Any]


class BatchValidator:
    """Runs one node's batch checks, with a FIFO queue per client."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._queues: dict[Hashable, deque[_Job]] = {}  # non-empty queues by client
        self._waiting_bytes = 0

    def has_queued(self, client: Hashable) -> bool:
        """Return whether any of a client's batches are still being checked."""
        return client in self._queues

    def validate(
        self, client: Hashable, size_bytes: int, records: int, work: Callable[[int], T | None]
    ) -> Promise[T]:
        """Run `work` on a batch, and return a promise of its result or its PlaitError.

        `work` receives the decompression limit and returns None if it needs a thread. `records` says how many
        records it will have to visit: with too many, it runs in a thread at once. Each client's promises resolve
        in call order.
        """
        promise: Promise[T] = Promise()
        if client not in self._queues and _run_inline(work, records, promise):
            return promise
        # If nothing is waiting, a batch of any size is accepted.
        if self._waiting_bytes and self._waiting_bytes + size_bytes > QUEUED_BYTES_MAX:
            return rejected(
                Overloaded(
                    "this node is validating too many large batches; the batch was not stored; try again",
                    reason="inspection",
                    retry_after_ms=RETRY_MS,
                )
            )
        self._waiting_bytes += size_bytes
        job = _Job(work, records, size_bytes, promise)
        if client in self._queues:
            self._queues[client].append(job)
        else:
            self._queues[client] = deque([job])
            self._tasks.spawn("inspection", self._drain, client)
        return promise

    async def _drain(self, client: Hashable) -> None:
        queue = self._queues[client]
        needs_thread = True  # the first job has already been tried inline
        try:
            while queue:
                job = queue[0]
                if not job.promise.abandoned:
                    await self._run(job, needs_thread)
                needs_thread = False
                self._waiting_bytes -= job.size_bytes
                queue.popleft()
                if queue:
                    await trio.lowlevel.checkpoint()
        finally:
            del self._queues[client]
            for unfinished in queue:  # the node is stopping
                self._waiting_bytes -= unfinished.size_bytes
                unfinished.promise.reject(
                    Unavailable("the node is stopping; the batch was not stored; try another node")
                )

    async def _run(self, job: _Job, needs_thread: bool) -> None:
        try:
            if needs_thread or not _run_inline(job.work, job.records, job.promise):
                job.promise.resolve(await decode_in_thread(self._tasks, job.work))
        except PlaitError as error:
            job.promise.reject(error)
        except Exception as error:  # a bug triggered by one batch must not stop the node
            _fail(job.promise, error)


def _run_inline(work: Callable[[int], Any], records: int, promise: Promise[Any]) -> bool:
    """Try to complete `promise` with the result of `work` on the event loop. Return False if it needs a thread."""
    if records > INLINE_VALIDATE_RECORDS:
        return False
    try:
        result = decode_inline(work, records)
    except PlaitError as error:
        promise.reject(error)
        return True
    except Exception as error:  # a bug must not stop the node or block later batches
        _fail(promise, error)
        return True
    if result is None:
        return False
    promise.resolve(result)
    return True


def _fail(promise: Promise[Any], error: Exception) -> None:
    structlog.get_logger("plait.node").error("batch not looked at", exc_info=error)
    promise.reject(
        InternalError("internal error while validating the batch; it was not stored; see the broker's log")
    )


def check_keys(batch: Buffer, header: BatchHeader, max_decoded_bytes: int = DECODED_BYTES_MAX) -> None:
    """Check that every record has a key, as compacted topics require. Raises BatchInvalid."""
    records = batch_records(batch, header, max_decoded_bytes)
    without_key = [index for index, record in enumerate(records) if record.key is None]
    if not without_key:
        return
    message = f"record {without_key[0]} of the batch {NO_KEY}; nothing was stored: give every record a key"
    if len(without_key) > LISTED_RECORDS_MAX:
        raise BatchInvalid(message)
    raise BatchInvalid(message, without_key=without_key)
