"""A confluent-kafka program with one topic. Each step returns what must be the same on Kafka and on Plait.

Known difference: only Kafka's transaction markers take offsets, because Plait keeps outcomes outside the records
(docs/decisions/0007-transactions-without-markers.md). Steps therefore name a position by its rank, the
number of records before it.
"""

from __future__ import annotations

import time
from bisect import bisect_left, insort
from collections import defaultdict
from contextlib import closing
from random import Random
from typing import NamedTuple

from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_INVALID,
    Consumer,
    ConsumerGroupTopicPartitions,
    IsolationLevel,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
)

TIMEOUT_S = 60
ABORT_SETTLES_S = 0.5
BATCH_BYTES = 8_000
"""Below every `max.message.bytes` here. Above that, Plait only accepts more: batches whose records each fit."""
PRODUCERS = {
    "plain": {"max.in.flight": 5},
    "leader": {"acks": 1, "compression.type": "gzip"},
    "idempotent": {"enable.idempotence": True, "compression.type": "lz4"},
    "txn-a": {},
    "txn-b": {"compression.type": "zstd"},
}


class Send(NamedTuple):
    """`count` records. Keys are drawn from `keys` values, or are null for 0. A size of -1 makes tombstones."""

    partition: int
    count: int
    size_bytes: int
    keys: int
    at_ms: int
    """The timestamp, relative to the start of the history."""
    compressible: bool = False


def result(futures):
    (future,) = futures.values()
    return future.result(TIMEOUT_S)


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except KafkaException as error:
        return error.args[0].name()


def overrides(admin: AdminClient, topic: str) -> dict[str, str]:
    configs = result(admin.describe_configs([ConfigResource("topic", topic)]))
    return {name: each.value for name, each in configs.items() if each.source == 1}  # set on the topic


def alter(admin: AdminClient, topic: str, changes: dict[str, str | None]) -> None:
    entries = [
        ConfigEntry(name, value, incremental_operation=AlterConfigOpType["DELETE" if value is None else "SET"])
        for name, value in changes.items()
    ]
    result(admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=entries)]))


def wait_for(condition) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline_s, "timed out"
        time.sleep(0.02)


class Program:
    def __init__(self, admin: AdminClient, address: str, name: str, start_ms: int) -> None:
        self.admin, self.name, self.start_ms = admin, name, start_ms
        self.common = {"bootstrap.servers": address, "log_level": 0, "retry.backoff.ms": 20}
        self.producers: dict[str, Producer] = {}
        self.refused: set[str] = set()
        """The producers that had a record refused since they last began a transaction."""
        self.opened: list[Producer] = []
        """Every producer, because librdkafka can crash if a producer is destroyed right after an abort."""
        self.offsets: dict[int, list[int]] = defaultdict(list)
        self.partitions = self.first_partitions = self.sent = 0
        self.configs: dict[str, str] = {}

    def close(self) -> None:
        outcome(result, self.admin.delete_topics([self.name]))
        time.sleep(ABORT_SETTLES_S)
        self.producers.clear()
        self.opened.clear()

    def _rank(self, partition: int, offset: int) -> int:
        return offset if offset < 0 else bisect_left(self.offsets[partition], offset)

    def _at(self, partition: int, percent: int) -> TopicPartition:
        """Return the position after a share of the records. Above 100, it is beyond the end."""
        offsets = self.offsets[partition]
        rank = min(percent, 100) * len(offsets) // 100
        offset = (offsets[rank - 1] + 1 if rank else 0) + (10**6 if percent > 100 else 0)
        return TopicPartition(self.name, partition, offset)

    def _all(self) -> list[TopicPartition]:
        return [TopicPartition(self.name, number) for number in range(self.partitions)]

    # Topics

    def create(self, partitions: int, configs: dict[str, str]) -> None:
        if self.partitions:
            result(self.admin.delete_topics([self.name]))
            self.producers.clear()
            self.offsets.clear()
        result(self.admin.create_topics([NewTopic(self.name, partitions, config=configs)]))
        self.partitions, self.first_partitions, self.configs = partitions, partitions, dict(configs)
        self._await_changes()

    def grow(self, partitions: int) -> None:
        result(self.admin.create_partitions([NewPartitions(self.name, partitions)]))
        self.partitions = partitions
        self._await_changes()
        for producer in self.producers.values():
            producer.list_topics(self.name, TIMEOUT_S)

    def configure(self, changes: dict[str, str | None]) -> None:
        alter(self.admin, self.name, changes)
        self.configs = {name: value for name, value in (self.configs | changes).items() if value is not None}
        self._await_changes()

    def _await_changes(self) -> None:
        """Kafka applies a change after it has responded, and to its logs after its metadata."""
        wait_for(
            lambda: (
                len(self.admin.list_topics(self.name, TIMEOUT_S).topics[self.name].partitions) == self.partitions
            )
        )
        wait_for(lambda: outcome(overrides, self.admin, self.name) == self.configs)
        wait_for(lambda: isinstance(outcome(self.lookup, self.partitions - 1, "latest", False), tuple))
        time.sleep(0.1)

    def delete_records(self, partition: int, percent: int) -> int:
        deleted = result(self.admin.delete_records([self._at(partition, percent)]))
        return self._rank(partition, deleted.low_watermark)

    # Producing

    def _producer(self, kind: str) -> Producer:
        if kind not in self.producers:
            settings = self.common | PRODUCERS[kind] | {"linger.ms": 20_000, "batch.size": BATCH_BYTES}
            if kind.startswith("txn"):
                settings |= {"transactional.id": f"{self.name}-{kind}", "transaction.timeout.ms": 600_000}
            self.producers[kind] = producer = Producer(settings | {"message.max.bytes": 5_000_000})
            self.opened.append(producer)
            producer.list_topics(self.name, TIMEOUT_S)
            if kind.startswith("txn"):
                producer.init_transactions(TIMEOUT_S)
        return self.producers[kind]

    def produce(self, kind: str, sends: list[Send]) -> list[object]:
        producer, reports = self._producer(kind), {}

        def report(number, error, message):
            if error is None:
                insort(self.offsets[message.partition()], message.offset())
            else:
                self.refused.add(kind)
            reports[number] = error.name() if error else (message.partition(), message.offset())

        for send in sends:
            for number in range(self.sent, self.sent + send.count):
                random, size = Random(number), max(send.size_bytes, 0)
                value = bytes(size) if send.compressible else random.randbytes(size)
                producer.produce(
                    self.name,
                    None if send.size_bytes < 0 else value,
                    f"key {random.randrange(send.keys)}" if send.keys else None,
                    send.partition,
                    on_delivery=lambda error, message, number=number: report(number, error, message),
                    timestamp=self.start_ms + send.at_ms + number % 3,
                    headers={"number": str(number)},
                )
            self.sent += send.count
        assert producer.flush(TIMEOUT_S) == 0, "the producer stalled"
        return [each if isinstance(each, str) else self._rank(*each) for _, each in sorted(reports.items())]

    def begin(self, kind: str) -> None:
        self.refused.discard(kind)
        self._producer(kind).begin_transaction()

    def stage_offset(self, kind: str, partition: int, percent: int) -> None:
        with self._consumer({}) as consumer:
            group = consumer.consumer_group_metadata()
        self.producers[kind].send_offsets_to_transaction([self._at(partition, percent)], group, TIMEOUT_S)

    def end(self, kind: str, how: str) -> object:
        """End a transaction by "commit", by "abort", or by starting a new instance of its producer ("fence")."""
        producer = self.producers[kind]
        if how == "fence":
            del self.producers[kind]
            self._producer(kind)
        try:
            (producer.abort_transaction if how == "abort" else producer.commit_transaction)(TIMEOUT_S)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            producer.abort_transaction(TIMEOUT_S)
            # Plait only accepts more: this producer's next transaction can fail on Kafka alone.
            del self.producers[kind]
            return "aborted"
        if kind in self.refused:  # likewise after an explicit abort
            del self.producers[kind]
        return None

    # Consuming

    def _consumer(self, settings: dict[str, object]) -> closing[Consumer]:
        defaults = {
            "group.id": self.name,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
            "check.crcs": True,
        }
        return closing(Consumer(self.common | defaults | settings))

    def _drain(self, consumer: Consumer, partitions: int) -> list[tuple]:
        """Read to the end of each partition. Return the records by partition, and any error."""
        records, ended = [], set()
        while len(ended) < partitions:
            message = consumer.poll(TIMEOUT_S)
            assert message is not None, "the consumer stalled"
            partition, error = message.partition(), message.error()
            if error and error.code() != KafkaError._PARTITION_EOF:
                return [*records, (error.name(),)]
            if error:
                ended.add(partition)
                continue
            kind, at_ms = message.timestamp()
            value = message.value()
            # An append time comes from the broker's clock.
            rank, time_ms = self._rank(partition, message.offset()), at_ms - self.start_ms if kind == 1 else None
            records.append(
                (partition, rank, message.headers()[0][1], message.key(), value and hash(value), time_ms)
            )
        # Kafka orders records only within a partition.
        return sorted(records, key=lambda record: record[0])

    def read(self, partition: int, percent: int | None, committed: bool, fetch_bytes: int) -> list[tuple]:
        settings = {
            "isolation.level": "read_committed" if committed else "read_uncommitted",
            "max.partition.fetch.bytes": fetch_bytes,
            "auto.offset.reset": "error" if percent is not None else "earliest",
        }
        start = TopicPartition(self.name, partition, OFFSET_BEGINNING)
        with self._consumer(settings) as consumer:
            consumer.assign([start if percent is None else self._at(partition, percent)])
            return self._drain(consumer, 1)

    def consume(self, protocol: str) -> list[tuple]:
        """Join the group, read from its offsets to the end, and commit."""
        with self._consumer({"group.protocol": protocol, "auto.offset.reset": "earliest"}) as consumer:
            consumer.subscribe([self.name])
            records = self._drain(consumer, self.partitions)
            ends = {each[0]: self.offsets[each[0]][each[1]] + 1 for each in records}
            if ends:
                consumer.commit(
                    offsets=[TopicPartition(self.name, *end) for end in ends.items()], asynchronous=False
                )
            return records

    def lookup(self, partition: int, at: str | int, committed: bool) -> tuple[int, int | None]:
        spec = getattr(OffsetSpec, at)() if isinstance(at, str) else OffsetSpec.for_timestamp(self.start_ms + at)
        level = IsolationLevel.READ_COMMITTED if committed else IsolationLevel.READ_UNCOMMITTED
        found = result(
            self.admin.list_offsets({TopicPartition(self.name, partition): spec}, isolation_level=level)
        )
        return self._rank(partition, found.offset), found.timestamp

    # Offsets

    def commit(self, partition: int, percent: int, metadata_bytes: int) -> list[object]:
        position = TopicPartition(self.name, partition, self._at(partition, percent).offset, "m" * metadata_bytes)
        done = result(
            self.admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(self.name, [position])])
        )
        return [each.error and each.error.name() for each in done.topic_partitions]

    def committed(self) -> list[tuple[int, str]]:
        found = result(
            self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(self.name, self._all())])
        )
        rows = sorted(found.topic_partitions, key=lambda each: each.partition)
        # Known difference: in an added partition, Plait starts existing groups at 0, so that they miss nothing.
        lowest = [OFFSET_INVALID if each.partition < self.first_partitions else 0 for each in rows]
        return [
            (max(low, self._rank(each.partition, each.offset)), each.metadata or "")
            for each, low in zip(rows, lowest, strict=True)
        ]

    def delete_group(self, is_known: bool) -> object:
        """Known difference: only Kafka remembers a group that has had no member, and has no offsets left.

        Plait stores nothing else about such a group.
        """
        deleted = outcome(result, self.admin.delete_consumer_groups([self.name]))
        return deleted if is_known or deleted != "GROUP_ID_NOT_FOUND" else None
