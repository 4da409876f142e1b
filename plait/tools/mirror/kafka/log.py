"""Reads and writes Kafka's partitions. Implements `Log`."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Mapping
from functools import cached_property
from typing import Any

from confluent_kafka import TIMESTAMP_NOT_AVAILABLE, Consumer, IsolationLevel, KafkaError, TopicPartition
from confluent_kafka.admin import OffsetSpec

from plait.tools.mirror.context import Context
from plait.tools.mirror.kafka.broker import REQUEST_S, KafkaBroker, is_lasting, results
from plait.tools.mirror.kafka.writer import KafkaWriter
from plait.tools.mirror.logs.interface import Bounds, Chunk, Partition
from plait.tools.mirror.records import Record
from plait.wire.mirror.operations import RECORDS_MAX

NO_TIMESTAMP = -1
POLL_S = 0.05
POLL_BYTES = 2 << 20
SETTLE_S = 3.0
"""Time for the requests of an earlier mirror to arrive."""
_CONSUMER = {
    "group.id": "plait-mirror",  # the client requires one, but never joins or commits
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "enable.partition.eof": True,  # reveals the end, even if a partition ends with markers or aborted records
    "auto.offset.reset": "error",
    "isolation.level": "read_committed",
    "check.crcs": True,
    "queued.max.messages.kbytes": 16 << 10,
    "queued.min.messages": 20_000,
    "fetch.max.bytes": 4 << 20,
    "receive.message.max.bytes": 200 << 20,
    "fetch.queue.backoff.ms": 5,
}


class KafkaLog:
    def __init__(self, context: Context, broker: KafkaBroker, fetch_wait_ms: int) -> None:
        self._context = context
        self._broker = broker
        self._fetch_wait_ms = fetch_wait_ms
        self._assigned: set[Partition] = set()
        self._known_topics: set[str] = set()
        self._records_per_poll = 1
        self.writer = KafkaWriter(context, broker)

    @cached_property
    def _consumer(self) -> Consumer:
        # The URL may raise the wait: Kafka 3.6 and 3.7 cancel a read of tiered storage that takes longer.
        consumer = Consumer({"fetch.wait.max.ms": self._fetch_wait_ms} | self._broker.settings | _CONSUMER)
        self._context.resources.callback(consumer.close)
        return consumer

    def bounds(self, partitions: Collection[Partition]) -> dict[Partition, Bounds]:
        topics = self._broker.describe({name for name, _ in partitions})
        existing = [
            partition
            for partition in partitions
            if partition.name in topics and partition.number < topics[partition.name].partitions
        ]
        if not existing:
            return {}
        starts = self._offsets(existing, OffsetSpec.earliest())
        ends = self._offsets(existing, OffsetSpec.latest())
        return {partition: Bounds(starts[partition], ends[partition]) for partition in existing}

    def stable_ends(self, partitions: Collection[Partition]) -> dict[Partition, int]:
        return self._offsets(partitions, OffsetSpec.latest(), IsolationLevel.READ_COMMITTED)

    def first_offset_after(self, partition: Partition, timestamp_ms: int) -> int:
        """Return the first offset whose timestamp is at least this one, or else the partition's end."""
        offset = self._offsets([partition], OffsetSpec.for_timestamp(max(0, timestamp_ms)))[partition]
        return offset if offset >= 0 else self._offsets([partition], OffsetSpec.latest())[partition]

    def latest_timestamp_ms(self, partitions: Collection[Partition]) -> int:
        listed = self._list(partitions, OffsetSpec.max_timestamp(), IsolationLevel.READ_UNCOMMITTED)
        return max((int(result.timestamp) for result in listed.values()), default=-1)

    def _offsets(
        self,
        partitions: Collection[Partition],
        which: OffsetSpec,
        isolation: Any = IsolationLevel.READ_UNCOMMITTED,
    ) -> dict[Partition, int]:
        return {partition: result.offset for partition, result in self._list(partitions, which, isolation).items()}

    def _list(self, partitions: Collection[Partition], which: OffsetSpec, isolation: Any) -> dict[Partition, Any]:
        if not partitions:
            return {}
        request = {TopicPartition(*partition): which for partition in partitions}
        futures = self._broker.admin.list_offsets(request, isolation_level=isolation, request_timeout=REQUEST_S)
        return {Partition(key.topic, key.partition): result for key, result in results(futures).items()}

    def trim(self, ends: Mapping[Partition, int]) -> None:
        """Delete each partition's records below an offset."""
        request = [TopicPartition(*partition, end) for partition, end in ends.items()]
        results(self._broker.admin.delete_records(request, request_timeout=REQUEST_S))

    def identities(self, names: Collection[str]) -> dict[str, str]:
        return {name: topic.identity for name, topic in self._broker.describe(names).items()}

    def read_from(self, positions: Mapping[Partition, int]) -> None:
        self._consumer.incremental_assign([TopicPartition(*partition, at) for partition, at in positions.items()])
        self._assigned.update(positions)
        new = {name for name, _ in positions} - self._known_topics
        self._known_topics |= new
        # Look up a new topic's leaders now, since librdkafka may wait a second before it does. Each lookup takes
        # a request, so with several new topics it is left to librdkafka.
        if len(new) == 1:
            self._consumer.list_topics(new.pop(), REQUEST_S)

    def stop_reading(self, partitions: Collection[Partition]) -> None:
        self._consumer.incremental_unassign(
            [TopicPartition(*partition) for partition in partitions if partition in self._assigned]
        )
        self._assigned.difference_update(partitions)

    def poll(self) -> dict[Partition, Chunk]:
        # Wait for one message, and then take what has arrived without waiting.
        messages: list[Any] = self._consumer.consume(1, POLL_S)
        messages += self._consumer.consume(self._records_per_poll, 0)
        chunks: dict[tuple[str, int], Chunk] = defaultdict(Chunk)
        for message in messages:
            chunk = chunks[message.topic(), message.partition()]
            if chunk.problem or chunk.is_out_of_range:
                continue
            if message.error() is not None:
                _note_event(message, chunk)
                continue
            offset = message.offset()
            try:
                headers = message.headers() or ()
            except (UnicodeDecodeError, SystemError):
                chunk.problem = (
                    f"a header's name at offset {offset} of partition {message.partition()} is not UTF-8"
                )
                continue
            kind, timestamp_ms = message.timestamp()
            if kind == TIMESTAMP_NOT_AVAILABLE or timestamp_ms < 0:
                timestamp_ms = NO_TIMESTAMP
            chunk.records.append(Record(offset, message.key(), message.value(), headers, timestamp_ms))
            chunk.end = offset + 1
        # Size the next poll to about POLL_BYTES, going by the mean size of these messages.
        # The limit leaves room for the one message that a poll waits for.
        if size_bytes := sum(map(len, messages)):
            self._records_per_poll = min(RECORDS_MAX - 1, 1 + POLL_BYTES * len(messages) // size_bytes)
        elif messages:  # all were empty, so there is no size to go by
            self._records_per_poll = min(RECORDS_MAX - 1, 2 * self._records_per_poll)
        return {Partition(*partition): chunk for partition, chunk in chunks.items()}

    def append(self, records: Mapping[Partition, list[Record]]) -> dict[Partition, int]:
        """Write the records, and return each partition's new end offset. Raises AppendFailed."""
        ends = self.writer.append(records)
        looked_up = self.bounds(records.keys() - ends.keys())
        return ends | {partition: bounds.end for partition, bounds in looked_up.items()}

    def await_earlier_writes(self, partitions: Collection[Partition]) -> None:
        time.sleep(SETTLE_S)

    def content(self, record: Record) -> object:
        """Return what must be equal in a copy.

        The timestamp counts only in a copy into Plait. In a copy to Kafka, the broker may replace it.
        """
        timestamp_ms = record.timestamp_ms if self._context.is_inbound else None
        return record.key, record.value, record.headers, timestamp_ms


def _note_event(message: Any, chunk: Chunk) -> None:
    """Record the partition's end or a permanent error in the chunk. librdkafka retries after other errors."""
    error = message.error()
    if error.code() == KafkaError._PARTITION_EOF:
        chunk.end = max(chunk.end, message.offset())
    elif error.code() in (KafkaError._AUTO_OFFSET_RESET, KafkaError.OFFSET_OUT_OF_RANGE):
        chunk.is_out_of_range = True
    elif error.code() == KafkaError._LOG_TRUNCATION or is_lasting(error):
        chunk.problem = f"cannot read partition {message.partition()}: {error.str()}"
