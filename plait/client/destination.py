"""What queues and topics have in common: publishing, settings and descriptions.

Publishing adds records to an accumulator, which batches them per partition and sends the batches.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, Protocol, Unpack

from anyio.lowlevel import checkpoint

from plait.client.messages.delivery import DeliveryOptions
from plait.client.messages.types import Headers, encode_message
from plait.client.messages.values import Text, Value
from plait.client.network.connection import Connection
from plait.client.publishing.accumulator import (
    BATCH_BYTES,
    BATCH_BYTES_MAX,
    BUFFER_BYTES_MAX,
    Accumulator,
    AccumulatorOptions,
    Compression,
    OpenBatch,
    record_size,
)
from plait.client.publishing.bulk import Encoded, Publishable, check_many, encode_all, encode_one
from plait.client.publishing.pool import AccumulatorPool
from plait.client.publishing.producer import Producer
from plait.client.publishing.record_rules import RecordRules
from plait.client.runtime.durations import Duration, seconds
from plait.wire.errors import BadRequest, NotFound, PlaitError, RecordTooLarge, SettingInvalid

Kind = Literal["topic", "queue"]


@dataclass(frozen=True, slots=True)
class Receipt:
    """The position of a stored message.

    `timestamp_ms` is the broker's time in Unix milliseconds, or -1 if unknown. `duplicate` means that an earlier
    attempt of the same publish had already stored the message at this position.
    """

    partition: int
    offset: int
    timestamp_ms: int
    duplicate: bool = False


@dataclass(frozen=True, slots=True)
class Description:
    """A snapshot of a topic's or queue's settings and state."""

    name: str
    kind: Kind
    partitions: int
    settings: dict[str, Any]
    details: dict[str, Any]
    """The broker's full response. `partitions_detail` has each partition's offsets, backlog and leases."""

    @property
    def setting_sources(self) -> dict[str, str]:
        """For each setting that comes from a policy, that policy: "policy NAME" or "operator policy NAME"."""
        return dict(self.details.get("setting_sources", {}))

    @property
    def discarded(self) -> dict[str, int]:
        """Messages removed from a queue without an ack, by reason. For a topic, see `Topic.subscriptions`."""
        return dict(self.details.get("discarded", {}))

    @property
    def tenants(self) -> list[dict[str, Any]]:
        """The busiest tenants of a fair queue, each with `tenant`, `ready` and `leased`."""
        return list(self.details.get("tenants", ()))

    @property
    def unavailable(self) -> list[int]:
        """The partitions that have no leader, because most of their nodes are down."""
        return list(self.details.get("unavailable", ()))

    @property
    def stuck(self) -> list[dict[str, str]]:
        """Why messages are not moving, most serious first. Each reason has a `code`, `message` and `advice`."""
        return list(self.details.get("stuck", ()))


class DestinationClient(Protocol):
    """The part of `Client` that a topic or queue uses."""

    _connection: Connection
    _accumulators: AccumulatorPool

    async def describe(self, name: str) -> Description: ...
    async def _look_up(self, name: str) -> Description: ...
    async def change(self, /, name: str, **settings: Any) -> Description: ...
    async def delete(self, name: str) -> None: ...


class Destination:
    """Publishing and administration methods common to queues and topics."""

    group_by_priority = False
    """Whether records may be grouped by priority within a batch."""

    def __init__(self, client: DestinationClient, description: Description) -> None:
        self.name = description.name
        self.partitions = description.partitions
        self.settings = description.settings
        self._client = client
        self._connection = client._connection
        self._accumulators = client._accumulators

    def _record_rules(self) -> RecordRules:
        welcome = self._connection.welcome
        return RecordRules.from_settings(self.settings, welcome.limits if welcome else {})

    async def publish(
        self,
        value: Value | None,
        *,
        key: Text | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
        partition: int | None = None,
        **delivery: Unpack[DeliveryOptions],
    ) -> Receipt:
        """Publish one message and return its position once it is durable.

        Bytes are sent unchanged and text as UTF-8. A dict, list, dataclass, msgspec Struct or pydantic model is
        sent as JSON. A value that cannot be encoded raises TypeError or ValueError.

        `partition`, `group` or `key` selects the partition. A key with `value=None` is a tombstone.
        `timestamp_ms` is in Unix milliseconds. For delay, TTL and priority, see `DeliveryOptions`.

        Concurrent publishes share batches, but an invalid message fails alone. Use `producer` to stream from one
        task. Retries are idempotent. A cancelled publish may still be stored.

        Raises Overloaded if backpressure lasts until the deadline, RecordTooLarge, StorageFull, TimedOut (not
        stored), or OutcomeUnknown (no response by the deadline, so possibly stored).
        """
        data, key, pairs = encode_message(value, key, headers, delivery)
        accumulator = self._accumulators.get(self.name, self.partitions, self.group_by_priority)
        if isinstance(partition, int) and partition >= accumulator.partitions:
            await accumulator.refresh_partitions()
        if accumulator.is_full:
            await accumulator.wait_for_space()
        partitions = accumulator.partitions
        batch, insertion_index = accumulator.add(data, key, pairs, timestamp_ms, partition)
        batch.awaited = True  # this call raises the batch's error, so no later call needs to
        accumulator.send_soon(batch)
        # Wait without raising first, so that this record's own error takes precedence over the batch's.
        await batch.future.wait_done()
        if insertion_index in batch.rejected:
            error = batch.rejected[insertion_index]
            if isinstance(error, BadRequest) and (error.partitions or 0) > partitions:
                # A resize has moved the message group. The accumulator now has the new partition count.
                return await self.publish(
                    data, key=key, headers=pairs, timestamp_ms=timestamp_ms, partition=partition
                )
            raise error
        try:
            stored = await batch.future.wait()
        except NotFound:
            await self._refresh_partitions()
            raise
        # Sorting by priority or removing invalid records may have moved the record within its batch.
        offset = stored.base_offset + batch.encoded_index(insertion_index)
        return Receipt(stored.partition, offset, stored.timestamp_ms, stored.duplicate)

    async def publish_many(self, messages: Iterable[Publishable]) -> int:
        """Publish messages in batches and return their count once all are durable.

        A list or other collection is validated first, so one invalid or oversized message means that none is sent.
        An iterator is validated as it is read, and the messages before an invalid one are still sent.

        Raises a failed message's error (see `publish`). Its `details["stored"]` counts the stored messages.
        """
        check_many(messages)
        records: Iterable[Encoded]
        if isinstance(messages, Collection):
            records, largest_bytes = await encode_all(messages, self.group_by_priority)
            await self._check_size(largest_bytes)
        else:
            records = map(encode_one, messages)
        return await self._publish_all(records)

    async def _publish_each(self, records: Sequence[Encoded]) -> list[Receipt]:
        """Like `publish_many`, and return each record's position."""
        await self._check_size(max((record_size(*record[:3]) for record in records), default=0))
        places: list[tuple[OpenBatch, int]] = []
        await self._publish_all(records, places)
        receipts = []
        for batch, insertion_index in places:
            stored = await batch.future.wait()
            offset = stored.base_offset + batch.encoded_index(insertion_index)
            receipts.append(Receipt(stored.partition, offset, stored.timestamp_ms, stored.duplicate))
        return receipts

    async def _publish_all(
        self, records: Iterable[Encoded], places: list[tuple[OpenBatch, int]] | None = None
    ) -> int:
        """Store records and return their count. `places` gets each one's batch and insertion index."""
        accumulator = self._accumulators.get(self.name, self.partitions, self.group_by_priority)
        # For each batch, the insertion indexes of this call's records. Other calls may share the batch.
        batches: dict[OpenBatch, list[int]] = {}
        count = 0
        try:
            for value, key, headers, timestamp_ms in records:
                if accumulator.is_full:
                    await accumulator.wait_for_space()
                # None lets the accumulator choose the partition.
                batch, insertion_index = accumulator.add(value, key, headers, timestamp_ms, None)
                count += 1
                if places is not None:
                    places.append((batch, insertion_index))
                if batch in batches:
                    batches[batch].append(insertion_index)
                else:
                    batch.awaited = True
                    batches[batch] = [insertion_index]
                    await checkpoint()  # yield once per batch so that other tasks can run
        finally:
            for batch in batches:
                accumulator.send_soon(batch)
        for batch in batches:
            await batch.future.wait_done()
        errors = [error for batch, own_indexes in batches.items() for error in batch.errors_of(own_indexes)]
        if errors:
            error = errors[0]
            if isinstance(error, PlaitError):
                error.details["stored"] = count - len(errors)
            if isinstance(error, NotFound):
                await self._refresh_partitions()
            raise error
        return count

    async def _check_size(self, size_bytes: int) -> None:
        """Raise RecordTooLarge if a record is over the broker's limit or this topic's or queue's own."""
        limit = self.settings.get("max_record_bytes")
        # The settings are cached, so reload them before refusing: an operator may have raised the limit.
        if limit is not None and size_bytes > limit:
            self.settings = (await self._client._look_up(self.name)).settings
            limit = self.settings.get("max_record_bytes")
        if limit is not None and size_bytes > limit:
            raise RecordTooLarge(
                f"A record of {size_bytes} bytes is over the limit of {limit} bytes of {self.name!r}; no message "
                "was sent. Split it, or raise max_record_bytes.",
                limit_bytes=limit,
                size_bytes=size_bytes,
                stored=0,
            )
        try:
            self._accumulators.get(self.name, self.partitions, self.group_by_priority).check_size(size_bytes)
        except RecordTooLarge as error:
            error.details["stored"] = 0
            raise

    async def _refresh_partitions(self) -> None:
        """Reload the partition count, in case the topic or queue was recreated with fewer partitions."""
        with suppress(PlaitError):
            description = await self._client._look_up(self.name)
            self.partitions = description.partitions
            self._accumulators.drop_stale(description.name, description.partitions)

    def producer(
        self,
        *,
        linger_ms: Duration = 5,
        batch_bytes: int = BATCH_BYTES,
        buffer_bytes_max: int = BUFFER_BYTES_MAX,
        compression: Compression = "none",
        idempotent: bool = True,
        deadline_s: Duration | None = None,
    ) -> Producer:
        """Create a buffered, pipelined producer: `async with topic.producer() as producer:`.

        - `batch_bytes`, `linger_ms`: a batch is sent at this size or age. While a partition has five batches in
          flight, the next batch keeps growing.
        - `buffer_bytes_max`: `send` waits while this many bytes are unacknowledged.
        - `deadline_s`: seconds for which a record is retried. Defaults to the client's deadline.
        - `idempotent`: if false, the broker keeps no producer state and a lost response raises OutcomeUnknown.

        Raises SettingInvalid if `batch_bytes` is out of range.
        """
        if not 1 <= batch_bytes <= BATCH_BYTES_MAX:
            raise SettingInvalid(f"batch_bytes must be from 1 to {BATCH_BYTES_MAX}, got {batch_bytes}.")
        options = AccumulatorOptions(
            linger_s=seconds(linger_ms) if isinstance(linger_ms, timedelta) else linger_ms / 1000,
            batch_bytes=batch_bytes,
            buffer_bytes_max=max(buffer_bytes_max, batch_bytes),
            compression=compression,
            idempotent=idempotent,
            deadline_s=self._connection.deadline_s if deadline_s is None else seconds(deadline_s),
            group_by_priority=self.group_by_priority,
        )
        leaders = self._accumulators.leaders
        return Producer(Accumulator(self._connection, leaders, self.name, self.partitions, options))

    async def change(self, /, **settings: Any) -> Description:
        """Update this topic's or queue's settings. See `Client.change`."""
        result = await self._client.change(self.name, **settings)
        self.settings = result.settings
        self.partitions = result.partitions
        return result

    async def describe(self) -> Description:
        """Return this topic's or queue's settings and current state. Raises NotFound."""
        result = await self._client.describe(self.name)
        self.partitions = result.partitions
        return result

    async def delete(self) -> None:
        """Delete this topic or queue and all its messages. See `Client.delete`."""
        await self._client.delete(self.name)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r}, partitions={self.partitions})"
