"""Writes records to Kafka, for the way back, in batches that each topic's size limit allows."""

from __future__ import annotations

import re
import time
import zlib
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from confluent_kafka import KafkaError, KafkaException, Producer

from plait.tools.mirror.context import Context
from plait.tools.mirror.kafka.broker import REQUEST_S, KafkaBroker, is_lasting
from plait.tools.mirror.logs.interface import AppendFailed, Partition
from plait.tools.mirror.records import Record

BATCH_BYTES_MAX = 256 << 10
BATCH_OVERHEAD_BYTES = 128
"""More than the headers of a batch with one record."""
CONFIRM_S = 3.0
"""If Kafka has not confirmed records by then, the mirror reports that."""
PRODUCER_KNOWN_S = 60.0
"""For how long after a write Kafka certainly remembers a producer. Its default is a day."""
_REFUSAL = re.compile(r"for (?P<topic>\S+) \[(?P<partition>\d+)\] .*?failed: (?P<cause>[^(]*\w)")
"""Matches the text of a producer's fatal error in librdkafka."""
_PRODUCER = {
    "enable.idempotence": True,
    "enable.gapless.guarantee": True,  # the producer stops after a refused record
    "max.in.flight": 1,
    "message.timeout.ms": 0,
    "message.max.bytes": 100 << 20,
}


class _Packing(NamedTuple):
    """The settings in which the producers differ."""

    batch_bytes: int
    compression: str = "gzip"
    level: int = 1


class _Part(NamedTuple):
    """Records of one partition that are sent without a wait in between."""

    packing: _Packing
    records: list[Record]


class KafkaWriter:
    def __init__(self, context: Context, broker: KafkaBroker) -> None:
        self.limits_bytes: dict[str, int] = {}
        """Each topic's `max.message.bytes`, if it is known."""
        self._context = context
        self._broker = broker
        self._producers: dict[_Packing, Producer] = {}
        self._written_s: dict[tuple[_Packing, Partition], float] = {}

    def append(self, records: Mapping[Partition, list[Record]]) -> dict[Partition, int]:
        """Write the records, and return the new end offsets that Kafka has told. Raises AppendFailed.

        librdkafka can send one more batch after a refused one. Kafka notices that gap only if it knows the
        producer from an earlier record in the partition. If it may not, the first record is therefore sent alone.
        """
        began_s = time.monotonic()
        first: dict[Partition, _Part] = {}
        rest: dict[Partition, _Part] = {}
        for partition, batch in records.items():
            packing = _packing(batch, self.limits_bytes.get(partition.name))
            written_s = self._written_s.get((packing, partition))
            is_known = written_s is not None and began_s - written_s < PRODUCER_KNOWN_S
            count = len(batch) if is_known else 1
            first[partition] = _Part(packing, batch[:count])
            if len(batch) > count:
                rest[partition] = _Part(packing, batch[count:])
        ends = {partition: end for partition, end in self._write(first).items() if partition not in rest}
        self._written_s |= {(part.packing, partition): began_s for partition, part in first.items()}
        return ends | self._write(rest)

    def _write(self, parts: Mapping[Partition, _Part]) -> dict[Partition, int]:
        ends: dict[Partition, int] = {}
        errors: list[tuple[Partition, KafkaError]] = []

        def on_delivery(error: KafkaError | None, message: Any) -> None:
            partition = Partition(message.topic(), message.partition())
            if error is not None:
                errors.append((partition, error))
            elif message.offset() is None:  # Kafka has dropped a duplicate
                ends.pop(partition, None)
            else:
                ends[partition] = message.offset() + 1

        try:
            producers = [self._produce(partition, part, on_delivery) for partition, part in parts.items()]
            for producer in dict.fromkeys(producers):
                self._flush(producer)
        except (KafkaException, SystemError) as error:
            raise AppendFailed(_refused(error, parts)) from None
        if errors:  # any error fails the append, but AppendFailed lists only the permanent ones
            raise AppendFailed({partition: error.str() for partition, error in errors if is_lasting(error)})
        return ends

    def _produce(self, partition: Partition, part: _Part, on_delivery: Any) -> Producer:
        producer = self._producer(part.packing)
        produce: Any = producer.produce  # the library's type hints lack the positional form, which is faster
        for record in part.records:
            produce(
                partition.name,
                record.value,
                record.key,
                partition.number,
                on_delivery,
                timestamp=written_timestamp_ms(record),
                headers=record.headers or None,
            )
        return producer

    def _producer(self, packing: _Packing) -> Producer:
        if packing not in self._producers:
            settings = {
                "batch.size": packing.batch_bytes,
                "compression.type": packing.compression,
                "compression.level": packing.level,
            }
            self._producers[packing] = Producer(self._broker.settings | _PRODUCER | settings)
        return self._producers[packing]

    def _flush(self, producer: Producer) -> None:
        # `flush` returns the number of unconfirmed records. Never give up, as Kafka could still store them.
        if producer.flush(CONFIRM_S):
            with self._context.blocked(f"{self._broker.url} does not confirm records"):
                while producer.flush(REQUEST_S):
                    pass


def written_timestamp_ms(record: Record) -> int:
    """Return the timestamp to give librdkafka, which replaces 0 with the current time."""
    if record.timestamp_ms is None:
        return 0
    return record.timestamp_ms or 1


def _packing(records: list[Record], limit_bytes: int | None) -> _Packing:
    """Choose batches that fit a topic's limit, which applies to a whole batch after compression."""
    if limit_bytes is None:
        return _Packing(BATCH_BYTES_MAX)
    # A power of two keeps the number of producers small.
    batch_bytes = min(BATCH_BYTES_MAX, 1 << max(0, (limit_bytes // 2).bit_length() - 1))
    room_bytes = limit_bytes - BATCH_OVERHEAD_BYTES
    # A larger record is sent alone. Its producer may have made it fit with a better compression.
    large = [record.value for record in records if record.value and len(record.value) > room_bytes]
    if not large:
        return _Packing(batch_bytes)
    if all(len(zlib.compress(value, 9)) <= room_bytes for value in large):
        return _Packing(batch_bytes, "gzip", 9)
    return _Packing(batch_bytes, "zstd", 12)


def _refused(error: BaseException | None, partitions: Iterable[Partition]) -> dict[Partition, str]:
    """Return those of the partitions that a producer's fatal error is about, with the cause.

    Only the error's text names the partition, and the client may wrap the error in SystemErrors.
    """
    while error is not None:
        if isinstance(error, KafkaException):
            text = error.args[0].str()
            if refusal := _REFUSAL.search(text):
                return {Partition(refusal["topic"], int(refusal["partition"])): refusal["cause"]}
            if "authorization failed" in text:  # the producer gets no ID, because it may write to no topic
                return dict.fromkeys(partitions, "the user needs Write on the topic")
        error = error.__cause__
    return {}
