"""What programs publish and receive."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Unpack

from plait.client.delivery import DeliveryOptions, asked, span_ms
from plait.client.leases import Lease, Settling, too_late
from plait.wire import Buffer
from plait.wire.batch import Record
from plait.wire.dead_letters import Death, read_deaths
from plait.wire.delivery import CORRELATION_ID, REPLY_TO, Delivery, read_delivery
from plait.wire.fields import I31_MAX
from plait.wire.priority_batch import Asked

Headers = Mapping[str, Buffer | None] | Iterable[tuple[str, Buffer | None]]
"""Names with values. A mapping, or pairs where a name may come more than once; the order is kept.
What other protocols have published may have a name without a value: None."""

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Message:
    """A message to publish: for `publish_many`, where a value alone is not enough.

    `value` None, with a key: a tombstone. `key`: messages of one key go to one partition, in order. `headers`: see
    `Headers`. `timestamp_ms`: milliseconds since 1970 UTC; left out, the time at which it was handed over.
    `delivery`: see DeliveryOptions.
    """

    __slots__ = ("delivery", "headers", "key", "timestamp_ms", "value")

    def __init__(
        self,
        value: Buffer | None,
        *,
        key: Buffer | None = None,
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
        value = None if self.value is None else bytes(self.value)
        return f"Message({value!r}, key={self.key!r})"


class Received:
    """A message from a topic's partition."""

    __slots__ = ("_namespace", "_record", "partition")

    def __init__(self, record: Record, partition: int, namespace: str = "") -> None:
        """`namespace`: its receiver's."""
        self._record = record
        self.partition = partition
        self._namespace = namespace

    @property
    def value(self) -> bytes:
        """The payload; b"" for a record that has none (`has_value`)."""
        return self._record.value or b""

    @property
    def has_value(self) -> bool:
        """False for Kafka's tombstones: records with a key and no value at all."""
        return self._record.value is not None

    @property
    def key(self) -> bytes | None:
        """The key, if it was published with one."""
        return self._record.key

    @property
    def offset(self) -> int:
        """The message's place in its partition, counted in records from 0."""
        return self._record.offset

    @property
    def timestamp_ms(self) -> int:
        """Milliseconds since 1970 UTC, as its producer gave them (or the broker, where the topic says so)."""
        return self._record.timestamp_ms

    @property
    def timestamp(self) -> datetime:
        """`timestamp_ms` as an aware datetime in UTC."""
        return _EPOCH + timedelta(milliseconds=self._record.timestamp_ms)

    @property
    def headers(self) -> dict[str, bytes]:
        """The headers by name; of a name that comes twice, the last. Values that are absent are b""."""
        return {name: value or b"" for name, value in self._record.headers}

    @property
    def header_items(self) -> list[tuple[str, bytes | None]]:
        """All headers, in order, repeated names included."""
        return list(self._record.headers)

    @property
    def delivery(self) -> Delivery:
        """What it was published with: times, priority, group, deduplication id."""
        return read_delivery(self._record.headers) or Delivery()

    @property
    def deaths(self) -> Sequence[Death]:
        """Of a dead letter: each time that it was given up, the last one first, with the reason."""
        return read_deaths(self._record.headers, self._namespace)

    @property
    def correlation_id(self) -> str:
        """Which request it is, or is the answer to; "": it does not say."""
        return self.headers.get(CORRELATION_ID, b"").decode(errors="replace")

    @property
    def reply_to(self) -> str:
        """The queue to which an answer goes; "": it does not say."""
        return self.headers.get(REPLY_TO, b"").decode(errors="replace")

    def __repr__(self) -> str:
        return f"{type(self).__name__}(partition={self.partition}, offset={self.offset}, value={self.value!r})"


class Leased(Received):
    """A message on lease from a queue: yours until it is acknowledged, returned, or the lease ends.

    Settle every one. What is neither acknowledged nor returned comes again, to whichever consumer is free, when
    its lease ends: the time of the queue (`lease_ms`) or of `consume(lease_s=...)`, which the client extends for
    you while the consumer is open (`auto_extend`).
    """

    __slots__ = ("_settled", "lease")

    def __init__(self, record: Record, lease: Lease) -> None:
        self._record = record
        self.partition = lease.partition
        self.lease = lease
        self._settled: bool | Settling = False
        """And, if somebody has waited for that, what came of it."""

    @property
    def deaths(self) -> Sequence[Death]:
        """Of a dead letter: each time that it was given up, the last one first, with the reason."""
        return read_deaths(self._record.headers, self.lease.book.namespace)

    @property
    def deliveries(self) -> int:
        """How often the message was handed out, this time included: 1 the first time."""
        return self.lease.deliveries

    async def ack(self, *, up_to: bool = False) -> None:
        """Acknowledge: the message is done with. Returns once that is on disk; it never comes again.

        `up_to`: with it all that this consumer was given before it from the same partition, and has not settled.

        Waits for the broker, so a loop that acknowledges one by one goes at the pace of the disk: run several
        consumers, or use `ack_soon`. Raises LeaseLost when the lease had ended (others may have the message),
        OutcomeUnknown when the connection broke before the answer came.
        """
        await self._settle("ack", up_to=up_to)

    def ack_soon(self, *, up_to: bool = False) -> None:
        """Acknowledge without waiting: all acknowledgements of one turn of the loop travel together.

        The fast way. If the process dies before the broker has it, the message comes again. `Consumer.flush` waits
        for all that is under way and raises what went wrong. `up_to`: see `ack`.
        """
        self._settle_soon("ack", up_to=up_to)

    async def nack(self, delay_s: float = 0, *, up_to: bool = False) -> None:
        """Give the message back: it is handed out again, in its old place, at once or `delay_s` seconds from now
        (up to 24 days).

        Raises as `ack` does, and BadRequest for a delay that cannot be: the message is still yours. `up_to`: see
        `ack`.
        """
        await self._settle("return", delay_s, up_to=up_to)

    def nack_soon(self, delay_s: float = 0, *, up_to: bool = False) -> None:
        """Give the message back without waiting; see `nack` and `ack_soon`."""
        self._settle_soon("return", delay_s, up_to=up_to)

    async def reject(self, *, up_to: bool = False) -> None:
        """Give the message up: it goes to the queue's dead-letter queue, or is gone if there is none.

        Raises as `ack` does. `up_to`: see `ack`.
        """
        await self._settle("reject", up_to=up_to)

    def reject_soon(self, *, up_to: bool = False) -> None:
        """Give the message up without waiting; see `reject` and `ack_soon`."""
        self._settle_soon("reject", up_to=up_to)

    async def extend(self, lease_s: float) -> None:
        """Keep the message `lease_s` seconds from now. Raises as `ack` does."""
        lease_ms = span_ms("lease_s", lease_s, I31_MAX) or 0
        await self.lease.book.extend(self.lease, self._record.offset, lease_ms)

    def settle_elsewhere(self) -> bool:
        """Whether nobody has settled it yet; from now on it counts as settled, and its taker sees to that."""
        if self._settled:
            return False
        self._settled = True
        return True

    def came_back(self) -> None:
        """Its taker has given that up, and it is back in its queue: whoever settles it now is too late."""
        self._settled = too_late(self.lease, self._record.offset, "ack")

    async def _settle(self, action: str, delay_s: float = 0, *, up_to: bool = False) -> None:
        before = self._settled
        if before is False:
            place = self.lease, self._record.offset, action, _delay_ms(delay_s)
            if up_to:
                self._settled, settled = self.lease.book.settle_up_to(*place)
                await self._settled.confirmed_all(settled)
            else:
                self._settled = self.lease.book.settle(*place)
                await self._settled.confirmed(self._record.offset)
        elif before is not True:  # whoever settles it again is told the same
            await before.confirmed(self._record.offset)

    def _settle_soon(self, action: str, delay_s: float = 0, *, up_to: bool = False) -> None:
        if not self._settled:
            delay_ms = _delay_ms(delay_s) if delay_s else 0
            self._settled = True
            settle = self.lease.book.settle_up_to_soon if up_to else self.lease.book.settle_soon
            settle(self.lease, self._record.offset, action, delay_ms)


def _delay_ms(delay_s: float) -> int:
    return span_ms("delay_s", delay_s, I31_MAX) or 0


def header_pairs(headers: Headers | None, delivery: DeliveryOptions) -> tuple[tuple[str, Buffer | None], ...]:
    """Headers, and what is asked for, in the form in which batches take them. Raises TypeError for names that are
    not text, and BadRequest for what no message can ask."""
    if not headers:
        return asked(delivery) if delivery else ()
    if type(headers) is Asked and not delivery:
        return headers
    pairs = _pairs(headers)
    return (*pairs, *asked(delivery)) if delivery else pairs


def _pairs(headers: Headers) -> tuple[tuple[str, Buffer | None], ...]:
    pairs = tuple(headers.items() if isinstance(headers, Mapping) else headers)
    for name, value in pairs:
        if not isinstance(name, str) or not isinstance(value, bytes | bytearray | memoryview | None):
            raise TypeError(f"a header is a name (str) with a value (bytes), not {name!r}: {value!r}")
    return pairs
