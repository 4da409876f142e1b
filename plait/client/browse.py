"""Looking at a queue or shared subscription without touching it: `peek`, `pending`, `trace`.

The first two give pages. A page says where the next one begins, also if nothing was found in it: the broker looks
at a bounded number of messages at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar

from plait.client.messages import Received
from plait.client.partitions import partitions_now
from plait.wire import Buffer
from plait.wire.batch import Record
from plait.wire.browse import Peek, Pending
from plait.wire.browse import Trace as TraceRequest
from plait.wire.delivery import PRIORITY_MAX
from plait.wire.errors import BadRequest
from plait.wire.fields import I63_MAX
from plait.wire.messages import Described, Request

if TYPE_CHECKING:
    from plait.client.connection import Connection

T = TypeVar("T")
PAGE_ITEMS = 100
"""Default of the items of one page."""

State = Literal["ready", "waiting", "leased", "delayed", "held", "dead-letter"]
"""What a message in a queue can be: to be had now; behind another one of its group; with a consumer; not yet to be
had; on its way to the dead-letter queue."""


@dataclass(frozen=True, slots=True)
class Page(Generic[T]):
    """Some of what was asked for: `for message in page`. It may be short, or empty, and not the last one."""

    items: Sequence[T]
    after: str | None
    """Ask again with `after=` this to go on; None: there is no more."""

    def __iter__(self) -> Iterator[T]:
        return iter(self.items)

    def __len__(self) -> int:
        return len(self.items)


class Peeked(Received):
    """A message in a queue, as it was when somebody looked. Times are milliseconds since 1970 UTC."""

    __slots__ = (
        "consumer",
        "deliveries",
        "expires_at_ms",
        "first_delivery_ms",
        "lease_id",
        "leased_ms",
        "state",
        "until_ms",
    )

    def __init__(self, found: dict[str, Any], partition: int, namespace: str = "") -> None:
        record = Record(found["offset"], found["timestamp_ms"], found["key"], found["value"], found["headers"])
        super().__init__(record, partition, namespace)
        self.state: State = found["state"]
        self.deliveries: int = found["deliveries"]
        """How often it was handed out; looking does not count."""
        self.first_delivery_ms: int | None = found.get("first_delivery_ms")
        self.consumer: str = found.get("consumer", "")
        """Who has it; "" if nobody has."""
        self.lease_id: int | None = found.get("lease_id")
        self.leased_ms: int | None = found.get("leased_ms")
        """Since when."""
        self.until_ms: int | None = found.get("until_ms")
        """Leased: until when; delayed: when it comes."""
        self.expires_at_ms: int | None = found.get("expires_at_ms")


@dataclass(frozen=True, slots=True)
class Held:
    """Messages of one partition that a consumer has: offsets `first` to `last`, both included."""

    partition: int
    first: int
    last: int
    consumer: str
    lease_id: int
    deliveries: int
    """How often they were handed out, this time included."""
    idle_ms: int
    """How long the consumer has had them."""
    first_delivery_ms: int
    """When they were handed out for the first time, in ms since 1970 UTC."""
    deadline_ms: int | None = None
    """When they come back; None: when the consumer is gone."""

    @property
    def count(self) -> int:
        """How many messages these are."""
        return self.last - self.first + 1


@dataclass(frozen=True, slots=True)
class TraceEvent:
    """Something that happened to a message."""

    at_ms: int
    """When, in ms since 1970 UTC."""
    what: str
    """leased, and how that ended: acked, returned, lease-ended, consumer-gone, claimed; given-up, taken-back,
    stayed, moved; dropped, duplicate, sought."""
    consumer: str = ""
    """Who had it."""
    deliveries: int = 0
    """How often it had been handed out."""
    until_ms: int | None = None
    """Leased: until when; returned for later: when it comes again."""
    why: str = ""
    """Given up or dropped: overflow, expired, max-deliveries, rejected."""
    queue: str = ""
    """Moved: to which dead-letter queue."""


@dataclass(frozen=True, slots=True)
class Trace:
    """Where a message is, and what has happened to it as far as that is remembered."""

    partition: int
    offset: int
    state: str
    """As `Peeked.state`; or how it ended: acked, moved, dropped, duplicate, expired; "gone": that is forgotten."""
    published_ms: int | None
    """When it was stored; None: that is forgotten."""
    events: Sequence[TraceEvent]
    """The oldest first."""
    known_since_ms: int
    """Before that, events may be forgotten."""
    acks_since_ms: int
    """Before that, acknowledgements may be forgotten, too; they are many, and go first."""


class Looking:
    """What a queue, or a shared subscription, has for those who only look."""

    name: str
    partitions: int
    _connection: Connection
    _subscription = ""
    """Of a topic; "": it is a queue."""

    async def peek(
        self,
        limit: int = PAGE_ITEMS,
        *,
        order: Literal["offset", "delivery"] = "offset",
        state: State | None = None,
        header: str | tuple[str, Buffer] | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
        from_offset: int = 0,
        partition: int | None = None,
        after: str | None = None,
    ) -> Page[Peeked]:
        """Look at messages that are in the queue; nothing is leased, counted or changed.

        `order`: "offset" shows all in the order of publishing, "delivery" those that are ready, the next one
        first. Only those with that `state`, with that `header` (a name, or a name with its value), published from
        `since` on and before `until` (by their timestamps). `partition`: only that one; else one after the other.
        Go on with `after=page.after` and everything else as it was.

        Raises NotFound, BadRequest.
        """
        if order == "delivery" and (from_offset or state not in (None, "ready")):
            raise BadRequest(
                "In the order of delivery there is only what is ready, the next one first: leave out "
                "`from_offset` and `state`."
            )
        name, value = (header, None) if isinstance(header, str) else header or ("", None)

        def ask(number: int, priority: int, offset: int, room: int) -> Request:
            return Peek(
                *(0, self.name, number, self._subscription, order, priority, offset, room, state or "", name),
                None if value is None else bytes(value),
                0 if since is None else _ms(since),
                I63_MAX if until is None else _ms(until),
            )

        def read(found: dict[str, Any], number: int) -> list[Peeked]:
            return [Peeked(each, number, self._connection.namespace) for each in found["messages"]]

        return await self._page(ask, read, limit, from_offset, partition, after)

    async def pending(
        self,
        limit: int = PAGE_ITEMS,
        *,
        consumer: str | None = None,
        idle_s: float = 0,
        partition: int | None = None,
        after: str | None = None,
    ) -> Page[Held]:
        """Who has which messages: those that were delivered and are not settled, by offset.

        Only what that `consumer` has, and has had for at least `idle_s` seconds. `limit` counts ranges of messages
        that were leased together. `partition`, `after`: as for `peek`.

        Raises NotFound, BadRequest.
        """
        idle_ms = round(idle_s * 1_000)

        def ask(number: int, _: int, offset: int, room: int) -> Request:
            return Pending(0, self.name, number, self._subscription, offset, room, consumer or "", idle_ms)

        def read(found: dict[str, Any], number: int) -> list[Held]:
            return [Held(partition=number, **each) for each in found["ranges"]]

        return await self._page(ask, read, limit, 0, partition, after)

    async def trace(self, partition: int, offset: int) -> Trace:
        """Where a message is, and what has happened to it: published, leased by whom, returned, acked, moved.

        The broker remembers a bounded number of events, and says since when. Raises NotFound for a message that is
        not published yet.
        """
        asked = await self._connection.request(
            lambda: TraceRequest(0, self.name, partition, self._subscription, offset), Described
        )
        found = asked.description
        events = [TraceEvent(**each) for each in found["events"]]
        known, acks = found["known_since_ms"], found["acks_since_ms"]
        return Trace(partition, offset, found["state"], found["published_ms"], events, known, acks)

    async def _page(
        self,
        ask: Callable[[int, int, int, int], Request],
        read: Callable[[dict[str, Any], int], list[T]],
        limit: int,
        from_offset: int,
        partition: int | None,
        after: str | None,
    ) -> Page[T]:
        """One partition after the other, until the page is full or the broker has looked for long enough."""
        if limit < 1:
            raise BadRequest(f"A page has at least 1 item, not {limit}.")
        number, priority, offset = _place(after) if after else (partition or 0, PRIORITY_MAX, from_offset)
        last = self.partitions - 1 if partition is None else partition
        items: list[T] = []
        while True:
            asked = (number, priority, offset, limit - len(items))
            found = await self._connection.request(lambda asked=asked: ask(*asked), Described)  # type: ignore[misc]  # bound now
            items += read(found.description, number)
            place = found.description["after"]
            if place is not None:
                priority, offset = place
                return Page(items, f"{number}:{priority}:{offset}")
            if number >= last and partition is None:
                self.partitions = await partitions_now(self._connection, self.name, self.partitions)
                last = self.partitions - 1
            if number >= last:
                return Page(items, None)
            number, priority, offset = number + 1, PRIORITY_MAX, from_offset
            if len(items) >= limit:
                return Page(items, f"{number}:{priority}:{offset}")


def _place(after: str) -> tuple[int, int, int]:
    """(partition, priority, offset) of a page's `after`."""
    try:
        number, priority, offset = map(int, after.split(":"))
    except ValueError:
        raise BadRequest(f"{after!r} is not where a page ended; nothing was looked at.") from None
    return number, priority, offset


def _ms(when: datetime) -> int:
    return max(0, round(when.timestamp() * 1_000))
