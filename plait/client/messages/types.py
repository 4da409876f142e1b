"""Message types for publishing and consuming."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, TypeVar, Unpack, overload

from plait.client.messages.delivery import DeliveryOptions, cached_headers, duration_ms
from plait.client.messages.leases import Lease, Settlement, error_text, lost_settlement
from plait.client.messages.values import CONTENT_TYPE, Text, Value, decode_json, encode_text, encode_value
from plait.client.runtime.durations import Duration
from plait.wire.batch import Record
from plait.wire.batch.priority import PreparedHeaders
from plait.wire.headers.dead_letters import ERROR, Death, read_deaths
from plait.wire.headers.delivery import CORRELATION_ID, REPLY_TO, Delivery, read_delivery
from plait.wire.native.fields import I31_MAX

Headers = Mapping[str, Text | None] | Iterable[tuple[str, Text | None]]
"""Message headers: a mapping, or (name, value) pairs if names repeat. Order is preserved, and a value may be None.
"""
HeaderPairs = tuple[tuple[str, bytes | None], ...]
T = TypeVar("T")

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Message:
    """A message with a key, headers or options, for `publish_many`.

    Messages with the same `key` go to one partition, in order. A key with `value=None` is a tombstone.
    `timestamp_ms` is in Unix milliseconds and defaults to the publish time. For delay, TTL and priority, see
    `DeliveryOptions`.
    """

    __slots__ = ("delivery", "headers", "key", "timestamp_ms", "value")

    def __init__(
        self,
        value: Value | None,
        *,
        key: Text | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
        **delivery: Unpack[DeliveryOptions],
    ) -> None:
        self.value = value
        self.delivery = delivery
        self.key = key
        self.headers = headers
        self.timestamp_ms = timestamp_ms

    def __repr__(self) -> str:
        value = bytes(self.value) if isinstance(self.value, bytearray | memoryview) else self.value
        return f"Message({value!r}, key={self.key!r})"


class Received:
    """A message from a topic's partition."""

    __slots__ = ("_namespace", "_record", "partition")

    def __init__(self, record: Record, partition: int, namespace: str = "") -> None:
        self._record = record
        self.partition = partition
        self._namespace = namespace

    @property
    def value(self) -> bytes:
        """The payload, or b"" for a tombstone (see `has_value`)."""
        return self._record.value or b""

    @property
    def text(self) -> str:
        """The payload decoded as UTF-8. Raises ValueError if it is not UTF-8."""
        return self.value.decode()

    @overload
    def json(self, into: type[T], /) -> T: ...

    @overload
    def json(self, into: Any = ..., /) -> Any: ...

    def json(self, into: Any = Any, /) -> Any:
        """Parse the payload as JSON, whatever its content type: `message.json()` or `message.json(Order)`.

        `into` is a dataclass, msgspec Struct, pydantic model or annotation such as `list[int]`. Raises ValueError
        if the payload is not JSON or does not match the type.
        """
        return decode_json(self.value, into)

    @property
    def content_type(self) -> str:
        """The payload's media type from the `content-type` header, or "" if unset."""
        values = [value or b"" for name, value in self._record.headers if name.lower() == CONTENT_TYPE]
        return values[-1].decode(errors="replace") if values else ""

    @property
    def has_value(self) -> bool:
        """False for a tombstone, which has a key and a null value."""
        return self._record.value is not None

    @property
    def key(self) -> bytes | None:
        """The message key, or None."""
        return self._record.key

    @property
    def offset(self) -> int:
        """The message's zero-based position in its partition."""
        return self._record.offset

    @property
    def timestamp_ms(self) -> int:
        """The timestamp in Unix milliseconds, set by the producer or, if so configured, the broker."""
        return self._record.timestamp_ms

    @property
    def timestamp(self) -> datetime:
        """`timestamp_ms` as an aware datetime in UTC."""
        return _EPOCH + timedelta(milliseconds=self._record.timestamp_ms)

    @property
    def headers(self) -> dict[str, bytes]:
        """The headers as a dict. The last value of a repeated name wins, and null values become b""."""
        return {name: value or b"" for name, value in self._record.headers}

    @property
    def header_items(self) -> list[tuple[str, bytes | None]]:
        """All headers, in order, repeated names included."""
        return list(self._record.headers)

    @property
    def delivery(self) -> Delivery:
        """The delivery options that the message was published with."""
        return read_delivery(self._record.headers) or Delivery()

    @property
    def deaths(self) -> Sequence[Death]:
        """The message's dead-letter events with their reasons, newest first."""
        return read_deaths(self._record.headers, self._namespace)

    @property
    def dead_letter_error(self) -> str:
        """The text given to `reject(error=...)` when the message was last dead-lettered, or "" if none."""
        return self.headers.get(ERROR, b"").decode(errors="replace")

    @property
    def correlation_id(self) -> str:
        """The id that matches a reply to its request, or "" if unset."""
        return self.headers.get(CORRELATION_ID, b"").decode(errors="replace")

    @property
    def reply_to(self) -> str:
        """The queue to send a reply to, or "" if unset."""
        return self.headers.get(REPLY_TO, b"").decode(errors="replace")

    def __repr__(self) -> str:
        return f"{type(self).__name__}(partition={self.partition}, offset={self.offset}, value={self.value!r})"


class Leased(Received):
    """A message leased from a queue or shared subscription. Settle it with `ack`, `nack` or `reject`.

    An unsettled message is redelivered when its lease expires. The lease lasts for the queue's `lease_ms` or for
    `consume(lease_s=...)`, and `auto_extend` renews it while the consumer is open.
    """

    __slots__ = ("_settled", "lease")

    def __init__(self, record: Record, lease: Lease) -> None:
        self._record = record
        self.partition = lease.partition
        self.lease = lease
        self._settled: bool | Settlement = False
        """False until acked, nacked or rejected. Then True, or the `Settlement` if a caller awaited the result."""

    @property
    def deaths(self) -> Sequence[Death]:
        """The message's dead-letter events with their reasons, newest first."""
        return read_deaths(self._record.headers, self.lease.tracker.namespace)

    @property
    def deliveries(self) -> int:
        """The delivery count, which is 1 on the first delivery."""
        return self.lease.deliveries

    async def ack(self, *, up_to: bool = False) -> None:
        """Acknowledge the message and wait until the ack is durable, after which it is never redelivered.

        With `up_to`, also acknowledge this consumer's earlier unsettled messages from the same partition. Each
        call waits for a disk sync, so use `ack_soon` or several consumers for throughput.

        Raises LeaseLost if the lease has ended, or OutcomeUnknown if the connection fails before the response.
        """
        await self._settle("ack", up_to=up_to)

    def ack_soon(self, *, up_to: bool = False) -> None:
        """Acknowledge without waiting. Acks from one event loop iteration are sent together.

        The message is redelivered if the process dies before the ack reaches the broker. `Consumer.flush` waits
        for pending acks and raises their errors. See `ack` for `up_to`.
        """
        self._settle_soon("ack", up_to=up_to)

    async def nack(self, delay_s: Duration = 0, *, up_to: bool = False) -> None:
        """Requeue the message at its original position, after `delay_s` seconds (at most 24 days).

        See `ack` for `up_to` and errors. An invalid delay raises BadRequest and leaves the message leased.
        """
        await self._settle("return", delay_s, up_to=up_to)

    def nack_soon(self, delay_s: Duration = 0, *, up_to: bool = False) -> None:
        """Requeue the message without waiting. See `nack` and `ack_soon`."""
        self._settle_soon("return", delay_s, up_to=up_to)

    async def reject(self, *, error: str | None = None, up_to: bool = False) -> None:
        """Move the message to the dead-letter queue, or discard it if none is configured.

        The dead letter carries `error` as `dead_letter_error`. Text over 2 KiB loses its middle.
        See `ack` for `up_to` and errors.
        """
        await self._settle("reject", up_to=up_to, error=error_text(error))

    def reject_soon(self, *, error: str | None = None, up_to: bool = False) -> None:
        """Reject the message without waiting. See `reject` and `ack_soon`."""
        self._settle_soon("reject", up_to=up_to, error=error_text(error))

    async def extend(self, lease_s: Duration) -> None:
        """Extend the lease to `lease_s` seconds from now. Raises the same errors as `ack`."""
        lease_ms = duration_ms("lease_s", lease_s, I31_MAX) or 0
        await self.lease.tracker.extend(self.lease, self._record.offset, lease_ms)

    def reserve_settlement(self) -> bool:
        """Reserve the ack or nack for the caller, such as a transaction. Return False if already settled."""
        if self._settled:
            return False
        self._settled = True
        return True

    def keep_after_abort(self) -> bool:
        """Return whether the message's owner settles it, if a transaction aborts before sending its ack."""
        return False

    def mark_requeued(self) -> None:
        """Record that an aborted transaction requeued the message, so that settling it raises LeaseLost."""
        self._settled = lost_settlement(self.lease, self._record.offset, "ack")

    def _join(self, transaction: Any) -> bool:
        """Return whether `transaction` may acknowledge the message. A worker's message remembers it."""
        return True

    def _is_open(self) -> bool:
        """Return False once the message is settled, also by a later one's `up_to`, or a transaction has it."""
        return not self._settled and self.lease.is_open(self._record.offset)

    async def _settle(self, action: str, delay_s: Duration = 0, *, up_to: bool = False, error: str = "") -> None:
        self.lease.tracker.check_usable()
        before = self._settled
        if before is False:
            arguments = self.lease, self._record.offset, action, _delay_ms(delay_s), error
            if up_to:
                self._settled, settled = self.lease.tracker.settle_up_to(*arguments)
                await self._settled.confirmed_all(settled)
            else:
                self._settled = self.lease.tracker.settle(*arguments)
                await self._settled.confirmed(self._record.offset)
        elif before is not True:  # a repeated call gets the first call's result
            await before.confirmed(self._record.offset)

    def _settle_soon(self, action: str, delay_s: Duration = 0, *, up_to: bool = False, error: str = "") -> None:
        if not self._settled:
            delay_ms = _delay_ms(delay_s) if delay_s else 0
            self._settled = True
            settle = self.lease.tracker.settle_up_to_soon if up_to else self.lease.tracker.settle_soon
            settle(self.lease, self._record.offset, action, delay_ms, error)


def _delay_ms(delay_s: Duration) -> int:
    return duration_ms("delay_s", delay_s, I31_MAX) or 0


def encode_message(
    value: Value | None, key: Text | None, headers: Headers | None, delivery: DeliveryOptions
) -> tuple[bytes | None, bytes | None, HeaderPairs]:
    """Return a message's value, key and headers as bytes. Raises TypeError, ValueError or BadRequest."""
    if key is not None and type(key) is not bytes:
        key = encode_text(key, "key")
    if type(value) is bytes or (value is None and key is not None):  # a key without a value is a tombstone
        return value, key, header_pairs(headers, delivery) if headers or delivery else ()
    data, content_type = encode_value(value)
    if content_type is not None and delivery.get("content_type") is None:
        headers = _pairs(headers) if headers else ()
        if not any(name.lower() == CONTENT_TYPE for name, _ in headers):
            delivery = {**delivery, "content_type": content_type}
    return data, key, header_pairs(headers, delivery)


def header_pairs(headers: Headers | None, delivery: DeliveryOptions) -> HeaderPairs:
    """Combine headers and delivery options into (name, value) pairs.

    Raises TypeError for a wrong type, ValueError for invalid text, and BadRequest for an invalid option value.
    """
    if not headers:
        return cached_headers(delivery) if delivery else ()
    if type(headers) is PreparedHeaders and not delivery:
        return headers
    pairs = _pairs(headers)
    if delivery.get("content_type") is not None:
        pairs = tuple(pair for pair in pairs if pair[0].lower() != CONTENT_TYPE)
    if not delivery:
        return pairs
    # The broker reads the first header of a name, so one that was copied from another message must not remain.
    options = cached_headers(delivery)
    replaced = dict(options)
    return (*(pair for pair in pairs if pair[0] not in replaced), *options)


def _pairs(headers: Headers) -> HeaderPairs:
    pairs = []
    for name, value in headers.items() if isinstance(headers, Mapping) else headers:
        if not isinstance(name, str) or not (value is None or isinstance(value, Text)):
            raise TypeError(f"a header must have a str name and a str or bytes value, got {name!r}: {value!r}")
        if not name.isascii():
            encode_text(name, "a header name")
        if value is not None and type(value) is not bytes:
            value = encode_text(value, f"header {name!r}")
        pairs.append((name, value))
    return tuple(pairs)
