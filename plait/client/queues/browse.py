"""Read-only inspection of queues and shared subscriptions: `peek`, `pending` and `trace`.

The broker scans a bounded number of messages per request, so even an empty page may have a continuation cursor.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any, Generic, Literal, TypeVar

from plait.client.messages.types import Received
from plait.client.messages.values import Text, encode_text
from plait.client.network.connection import Connection
from plait.client.network.metadata import current_partition_count, look_up
from plait.client.runtime.durations import Duration, seconds
from plait.client.runtime.instants import unix_ms
from plait.wire.batch import Record
from plait.wire.errors import BadRequest
from plait.wire.headers.delivery import PRIORITY_MAX
from plait.wire.native.declaration import Request
from plait.wire.native.fields import I31_MAX, I63_MAX
from plait.wire.native.requests.browse import CURSOR_PRIORITY_MAX, Peek, Pending
from plait.wire.native.requests.browse import Trace as TraceRequest
from plait.wire.native.responses import Described

T = TypeVar("T")
PAGE_ITEMS = 100
"""Default page size."""

State = Literal["ready", "waiting", "leased", "delayed", "held", "dead-letter"]
"""The state of a queued message: deliverable now (ready), blocked by an earlier message of its group (waiting),
with a consumer (leased), not yet due (delayed), locked by a transaction (held), or being moved to the dead-letter
queue (dead-letter).
"""


@dataclass(frozen=True, slots=True)
class Page(Generic[T]):
    """An iterable page of results. A short or empty page is not necessarily the last; check `after`."""

    items: Sequence[T]
    after: str | None
    """The cursor to pass as `after=` for the next page, or None on the last page."""
    unavailable: Sequence[int] = ()
    """The partitions that are left out, because they have no leader."""

    def __iter__(self) -> Iterator[T]:
        return iter(self.items)

    def __len__(self) -> int:
        return len(self.items)


class PeekedMessage(Received):
    """A message and its delivery state at the time of `peek`. Times are Unix milliseconds."""

    __slots__ = (
        "attempts",
        "consumer",
        "crashes",
        "deliveries",
        "expires_at_ms",
        "first_delivery_ms",
        "lease_id",
        "leased_ms",
        "state",
        "until_ms",
    )

    def __init__(self, result: dict[str, Any], partition: int, namespace: str = "") -> None:
        record = Record(
            result["offset"], result["timestamp_ms"], result["key"], result["value"], result["headers"]
        )
        super().__init__(record, partition, namespace)
        self.state: State = result["state"]
        self.deliveries: int = result["deliveries"]
        """The delivery count. Peeking does not increase it."""
        self.attempts: int = result.get("attempts", self.deliveries)
        """The deliveries that count toward `max_deliveries`, including a current one."""
        self.crashes: int = result.get("crashes", 0)
        """The deliveries in a row that ended in a consumer's crash or a lease timeout. A nack resets it."""
        self.first_delivery_ms: int | None = result.get("first_delivery_ms")
        self.consumer: str = result.get("consumer", "")
        """The consumer that holds the lease, or "" if the message is not leased."""
        self.lease_id: int | None = result.get("lease_id")
        self.leased_ms: int | None = result.get("leased_ms")
        """When the current lease started."""
        self.until_ms: int | None = result.get("until_ms")
        """When the lease expires, or when a delayed message becomes available."""
        self.expires_at_ms: int | None = result.get("expires_at_ms")


@dataclass(frozen=True, slots=True)
class PendingRange:
    """A range of unacknowledged messages leased to one consumer: offsets `first` to `last`, inclusive."""

    partition: int
    first: int
    last: int
    consumer: str
    lease_id: int
    deliveries: int
    """The delivery count, including the current delivery."""
    idle_ms: int
    """How long the consumer has held the messages."""
    first_delivery_ms: int
    """Time of the first delivery, in Unix milliseconds."""
    deadline_ms: int | None = None
    """When the lease expires, in Unix milliseconds, or None if it lasts until the consumer disconnects."""

    @property
    def count(self) -> int:
        """The number of messages in the range."""
        return self.last - self.first + 1


@dataclass(frozen=True, slots=True)
class TraceEvent:
    """One event in a message's delivery history."""

    at_ms: int
    """Time of the event, in Unix milliseconds."""
    what: str
    """The event type.

    - Leases: leased, acked, returned (nacked), lease-ended (timed out), consumer-gone, claimed.
    - Dead letters: given-up (dead-lettered), moved (stored in `queue`).
    - Redrive: taken-back (selected), stayed (left in place after all), redriven (returned to this subscription).
    - Others: dropped, duplicate, aborted (with its transaction), sought (affected by a seek).
    """
    consumer: str = ""
    """The consumer that held the message."""
    deliveries: int = 0
    """The delivery count at the time of the event."""
    until_ms: int | None = None
    """When the lease expires, or when a message requeued with a delay becomes available."""
    why: str = ""
    """Why the message was dead-lettered or dropped: overflow, expired, max-deliveries or rejected."""
    queue: str = ""
    """The dead-letter queue that the message was moved to."""


@dataclass(frozen=True, slots=True)
class Trace:
    """A message's current state and retained delivery history. Times are Unix milliseconds."""

    partition: int
    offset: int
    state: str
    """A `PeekedMessage.state`, a final outcome (acked, moved, dropped, duplicate, expired), or "gone" if the
    outcome is no longer known.
    """
    published_ms: int | None
    """When the message was stored, or None if no longer known."""
    events: Sequence[TraceEvent]
    """The retained events, oldest first."""
    known_since_ms: int
    """The broker keeps a bounded history, so events before this time may be missing from `events`."""
    acks_since_ms: int
    """Acks before this time may be missing from `events`. The broker discards them sooner than other events."""


class Browsable:
    """Read-only inspection methods of queues and shared subscriptions."""

    name: str
    partitions: int
    _connection: Connection
    _subscription = ""
    """The shared subscription's name, or "" for a queue."""

    async def peek(
        self,
        limit: int = PAGE_ITEMS,
        *,
        order: Literal["offset", "delivery"] = "offset",
        state: State | None = None,
        header: str | tuple[str, Text] | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
        from_offset: int = 0,
        partition: int | None = None,
        after: str | None = None,
    ) -> Page[PeekedMessage]:
        """Return a page of up to `limit` messages without leasing or changing them.

        - `order`: "offset" lists all messages in publish order; "delivery" lists ready ones by priority, then age.
        - `state`, `header`: filter by state, and by a header name or (name, value) pair.
        - `since`, `until`: filter by message timestamp; `until` is exclusive.
        - `from_offset`: the offset to start at in each partition.
        - `partition`: scan only this partition instead of each in turn.
        - `after`: the previous page's cursor. Keep the other arguments unchanged.

        Raises NotFound or BadRequest.
        """
        if order == "delivery" and (from_offset or state not in (None, "ready")):
            raise BadRequest(
                "Delivery order lists only ready messages, starting with the next one. Omit "
                "`from_offset` and `state`."
            )
        name = ""
        value = None
        if isinstance(header, str):
            name = header
        elif header:
            name, value = header

        def build_request(number: int, priority: int, offset: int, remaining: int) -> Request:
            return Peek(
                self.name,
                number,
                self._subscription,
                order,
                priority,
                offset,
                remaining,
                state or "",
                name,
                None if value is None else encode_text(value, "a header value"),
                0 if since is None else _ms(since),
                I63_MAX if until is None else _ms(until),
            )

        def read(result: dict[str, Any], number: int) -> list[PeekedMessage]:
            return [PeekedMessage(fields, number, self._connection.namespace) for fields in result["messages"]]

        return await self._page(build_request, read, limit, from_offset, partition, after)

    async def pending(
        self,
        limit: int = PAGE_ITEMS,
        *,
        consumer: str | None = None,
        idle_s: Duration = 0,
        partition: int | None = None,
        after: str | None = None,
    ) -> Page[PendingRange]:
        """Return a page of delivered but unacknowledged messages and their consumers, in offset order.

        `consumer` filters by consumer id, and `idle_s` by the minimum seconds held. `limit` counts ranges of
        messages leased together. `partition` and `after` work as in `peek`.

        Raises NotFound or BadRequest.
        """
        idle_ms = round(seconds(idle_s) * 1_000)

        def build_request(number: int, _priority: int, offset: int, remaining: int) -> Request:
            return Pending(self.name, number, self._subscription, offset, remaining, consumer or "", idle_ms)

        def read(result: dict[str, Any], number: int) -> list[PendingRange]:
            return [PendingRange(partition=number, **fields) for fields in result["ranges"]]

        return await self._page(build_request, read, limit, from_offset=0, partition=partition, after=after)

    async def trace(self, partition: int, offset: int) -> Trace:
        """Return a message's current state and delivery history.

        The broker retains a bounded number of events; see `Trace.known_since_ms`. Raises NotFound if the offset
        has not been published yet.
        """
        response = await self._connection.request(
            lambda: TraceRequest(self.name, partition, self._subscription, offset), Described
        )
        result = response.description
        events = [TraceEvent(**fields) for fields in result["events"]]
        known_since_ms = result["known_since_ms"]
        acks_since_ms = result["acks_since_ms"]
        return Trace(
            partition, offset, result["state"], result["published_ms"], events, known_since_ms, acks_since_ms
        )

    async def _page(
        self,
        build_request: Callable[[int, int, int, int], Request],
        read: Callable[[dict[str, Any], int], list[T]],
        limit: int,
        from_offset: int,
        partition: int | None,
        after: str | None,
    ) -> Page[T]:
        """Scan partitions in turn until the page is full or the broker reaches its scan limit.

        `build_request` takes a partition number, the priority and offset to start at, and the most items to
        return. The priority is part of the cursor because delivery order lists the highest priority first. `read`
        takes a response and its partition number.
        """
        if limit < 1:
            raise BadRequest(f"limit must be at least 1, got {limit}.")
        # `number` is the partition being scanned. `partition`, if given, is the only one to scan.
        if after:
            number, priority, offset = _parse_cursor(after)
        else:
            number = partition or 0
            priority = PRIORITY_MAX  # a scan starts at the highest priority
            offset = from_offset
        last = self.partitions - 1 if partition is None else partition
        items: list[T] = []
        leaderless: tuple[int, ...] = ()
        if partition is None and self.partitions > 1:
            description = await look_up(self._connection, self.name)
            leaderless = tuple(description.get("unavailable", ()))
        while True:
            if number not in leaderless:
                request = partial(build_request, number, priority, offset, limit - len(items))
                result = await self._connection.request(request, Described)
                items += read(result.description, number)
                cursor = result.description["after"]
                if cursor is not None:  # the broker has stopped before the partition's end
                    priority, offset = cursor
                    return Page(items, f"{number}:{priority}:{offset}", leaderless)
            # Before ending, check whether partitions have been added.
            if number >= last and partition is None:
                self.partitions = await current_partition_count(self._connection, self.name, self.partitions)
                last = self.partitions - 1
            if number >= last:
                return Page(items, None, leaderless)
            number += 1
            priority = PRIORITY_MAX
            offset = from_offset
            if len(items) >= limit:
                return Page(items, f"{number}:{priority}:{offset}", leaderless)


def _parse_cursor(after: str) -> tuple[int, int, int]:
    """Parse a page cursor into (partition, priority, offset). Raises BadRequest."""
    with suppress(ValueError):
        number, priority, offset = map(int, after.split(":"))
        if 0 <= number <= I31_MAX and 0 <= priority <= CURSOR_PRIORITY_MAX and 0 <= offset <= I63_MAX:
            return number, priority, offset
    raise BadRequest(f"{after!r} is not a page cursor. Pass `after` from the previous page.")


def _ms(when: datetime) -> int:
    return max(0, round(unix_ms(when)))
