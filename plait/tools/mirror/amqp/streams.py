"""Reads and writes RabbitMQ's streams through AMQP. Implements `Log`.

A stream counts as a topic with one partition.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from typing import Any

from pika import exceptions

from plait.tools.mirror.amqp.connection import AmqpConnection, EncodedProperties, close
from plait.tools.mirror.amqp.messages import (
    STREAM_OFFSET,
    Delivery,
    Returned,
    as_published,
    headers_of,
    record_headers,
)
from plait.tools.mirror.amqp.publisher import Publisher
from plait.tools.mirror.link import MirrorError
from plait.tools.mirror.logs.interface import AppendFailed, Bounds, Chunk, Partition
from plait.tools.mirror.records import Record
from plait.wire.amqp.properties import decode_properties
from plait.wire.batch import read_headers
from plait.wire.errors import Unavailable
from plait.wire.headers.protocols import AMQP_PROPERTIES
from plait.wire.headers.routing import ROUTING_KEY

PREFETCH = 500
CHUNK_MESSAGES_MAX = 65_535
"""The prefetch count with which a consumer gets a whole one of RabbitMQ's storage chunks."""
POLL_S = 0.05
REPLICA_IS_BEHIND = "the replica on the connected node is behind; wait, or give the address of the stream's leader"
EMPTY_S = 1.0
"""A stream is taken to be empty if it reports no messages, and delivers none in this time.

The reported count alone is not enough, because RabbitMQ updates it late.
"""
PROBE_S = 30.0
"""Timeout for reading the first and last messages of a stream."""
REPLICATED_COUNT_S = 6.0
"""A quorum queue or stream counts its messages every 5 s by default. A classic one does whenever it is asked."""


class _Reader:
    def __init__(self, connection: AmqpConnection, name: str, position: int | str, prefetch: int) -> None:
        self.deliveries: list[Delivery] = []
        self.channel = connection.channel()
        self.channel.basic_qos(prefetch_count=prefetch)
        self.channel.basic_consume(name, self._on_message, arguments={STREAM_OFFSET: position})

    def _on_message(self, channel: Any, method: Any, properties: EncodedProperties, body: bytes) -> None:
        self.deliveries.append(
            Delivery(method.delivery_tag, method.exchange, method.routing_key, properties.encoded, body)
        )


class StreamLog:
    def __init__(self, connection: AmqpConnection, reads_leader: Callable[[str], bool] = lambda _: False) -> None:
        """`reads_leader` says whether the connected node is known to lead a stream."""
        self._connection = connection
        self._reads_leader = reads_leader
        self._readers: dict[Partition, _Reader] = {}
        self._positions: dict[Partition, int] = {}
        self._publishers: dict[Partition, Publisher] = {}

    def bounds(self, partitions: Collection[Partition]) -> dict[Partition, Bounds]:
        """Return each stream's start and end offsets.

        AMQP has no request for them, so this consumes the first message and the last chunk (RabbitMQ's storage
        unit).
        """
        probes = {}  # all are started before any is awaited, so that they run concurrently
        for partition in partitions:
            counts = self._connection.inspect(partition.name)
            if counts is not None:
                first = _Reader(self._connection, partition.name, "first", prefetch=1)
                last = _Reader(self._connection, partition.name, "last", prefetch=CHUNK_MESSAGES_MAX)
                probes[partition] = first, last, counts.message_count
        began_s = time.monotonic()
        return {
            partition: self._await_bounds(partition.name, *probe, began_s) for partition, probe in probes.items()
        }

    def _await_bounds(self, name: str, first: _Reader, last: _Reader, count: int, began_s: float) -> Bounds:
        try:
            while not (first.deliveries and last.deliveries):
                self._connection.receive(POLL_S)
                waited_s = time.monotonic() - began_s
                if waited_s > EMPTY_S and not (count or first.deliveries or last.deliveries):
                    return Bounds(0, 0)
                if waited_s > PROBE_S:
                    raise Unavailable(
                        f"{name} sent no message for {PROBE_S:g} s; if its last is compressed, publish another"
                    )
            # Wait for the rest of the last chunk. This request changes nothing, but is answered only after it.
            last.channel.basic_qos(prefetch_count=CHUNK_MESSAGES_MAX)
            self._connection.receive(0)
            return Bounds(_offset(first.deliveries[0]), _offset(last.deliveries[-1]) + 1)
        finally:
            close(first.channel)
            close(last.channel)

    def stable_ends(self, partitions: Collection[Partition]) -> dict[Partition, int]:
        return {partition: bounds.end for partition, bounds in self.bounds(partitions).items()}

    def identities(self, names: Collection[str]) -> dict[str, str]:
        """Return an empty ID for each stream, because RabbitMQ has none that would reveal a recreation."""
        return dict.fromkeys(names, "")

    def read_from(self, positions: Mapping[Partition, int]) -> None:
        for partition, position in positions.items():
            self._readers[partition] = _Reader(self._connection, partition.name, position, PREFETCH)
            self._positions[partition] = position

    def stop_reading(self, partitions: Collection[Partition]) -> None:
        for partition in self._readers.keys() & partitions:
            close(self._readers.pop(partition).channel)

    def poll(self) -> dict[Partition, Chunk]:
        if self._readers and not any(reader.deliveries for reader in self._readers.values()):
            self._connection.receive(POLL_S)
        chunks = {}
        for partition, reader in self._readers.items():
            if not (reader.channel.is_open and reader.channel.consumer_tags):
                raise Unavailable(f"the broker has cancelled the consumer of {partition.name}")
            if deliveries := reader.deliveries:
                reader.deliveries = []
                # An ack removes nothing from a stream. It only lets the broker send more.
                reader.channel.basic_ack(deliveries[-1].tag, multiple=True)
                chunks[partition] = self._chunk(partition, deliveries)
                self._positions[partition] = chunks[partition].end
        return chunks

    def _chunk(self, partition: Partition, deliveries: list[Delivery]) -> Chunk:
        """Convert deliveries to records, and detect whether retention has overtaken the reader.

        RabbitMQ skips deleted messages silently, but its own bookkeeping leaves gaps in the offsets too. So at the
        first gap, this looks up where the stream starts now.
        """
        chunk = Chunk(end=self._positions[partition])
        start = None  # the stream's first offset, once it has been looked up
        for delivery in deliveries:
            offset = _offset(delivery)
            if offset > chunk.end and start is None:
                bounds = self.bounds([partition]).get(partition)  # None if the stream no longer exists
                start = offset if bounds is None else bounds.start
                chunk.is_out_of_range = start > chunk.end  # the next wanted message has been deleted
            if chunk.is_out_of_range:
                break
            if offset >= chunk.end:
                delivery.properties = as_published(delivery.properties, added=(STREAM_OFFSET,))
                chunk.records.append(
                    Record(offset, None, delivery.body, record_headers(delivery, partition.name), None)
                )
                chunk.end = offset + 1
        return chunk

    def append(self, records: Mapping[Partition, list[Record]]) -> dict[Partition, int]:
        for partition, batch in records.items():
            if partition not in self._publishers:
                self._publishers[partition] = Publisher(self._connection, partition.name, may_reject=False)
            try:
                confirmed = self._publishers[partition].publish(
                    [_original_message(record, partition.name) for record in batch]
                )
            except (exceptions.ChannelClosedByBroker, MirrorError) as error:
                raise AppendFailed({partition: str(error)}) from None
            if confirmed < len(batch):
                raise AppendFailed({})  # it names no permanent cause, so the mirror retries
        return {partition: bounds.end for partition, bounds in self.bounds(records).items()}

    def await_earlier_writes(self, partitions: Collection[Partition]) -> None:
        """A consumer reads the replica on the connected node, but the count of messages is the leader's."""
        time.sleep(REPLICATED_COUNT_S)
        for partition, bounds in self.bounds(partitions).items():
            counts = self._connection.inspect(partition.name)
            counts_more = counts is not None and counts.message_count > bounds.end - bounds.start
            if counts_more and not self._reads_leader(partition.name):
                raise Unavailable(f"{partition.name}: {REPLICA_IS_BEHIND}")

    def content(self, record: Record) -> object:
        """Return the parts of a message that must be equal in a copy.

        The encoded properties cannot be compared, because RabbitMQ's streams reorder headers and fill in
        properties.
        """
        properties = _original_message(record, "").properties
        headers = {name: value for name, value in headers_of(properties).items() if _is_kept(name, value)}
        return record.value, headers, decode_properties(properties).get("message_id")


def _is_kept(header: object, value: object) -> bool:
    """Return whether RabbitMQ's streams keep a header of a published message."""
    if str(header).startswith("x-"):
        return header != "x-death"
    return not isinstance(value, dict | list)


def _offset(delivery: Delivery) -> int:
    return int(headers_of(delivery.properties)[STREAM_OFFSET])


def _original_message(record: Record, stream: str) -> Returned:
    """Convert a record back into the AMQP message that it was made from."""
    assert isinstance(record.headers, bytes), "`record_headers` has packed them"
    headers = dict(read_headers(record.headers))
    return Returned(headers.get(ROUTING_KEY, stream) or "", headers[AMQP_PROPERTIES] or b"", record.value or b"")
