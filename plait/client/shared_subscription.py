"""Subscriptions of a topic as things of their own: made, listed, set to another place, deleted.

And the consumer of a shared one, which is that of a queue.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, TypedDict, Unpack

from plait.client.browse import Looking
from plait.client.consumer import PREFETCH_RECORDS, Attachment, Consumer, check_prefetch
from plait.client.dead_letter import warn_if_missing
from plait.client.flow import PREFETCH_BYTES, check_prefetch_bytes
from plait.client.reader import Position
from plait.wire.errors import AlreadyExists, BadRequest, NameInvalid, NotFound
from plait.wire.filters import Filter
from plait.wire.messages import Described, Listed, Nothing, Positions, Subscriptions
from plait.wire.subscribing import Seek, Subscribe, Unsubscribe

if TYPE_CHECKING:
    from plait.client.connection import Connection

SubscriptionKind = Literal["stream", "shared"]


class SharedOptions(TypedDict, total=False):
    """What a shared subscription is to be like. Given when it is made; who names them later must say the same."""

    durable: bool
    """It stays until it is deleted (the default); False: it goes with its last consumer."""
    max_deliveries: int
    """Deliveries after which a message is given up; by itself it never is."""
    dead_letter: str
    """The queue that takes what is given up; by itself that is gone."""
    filter: Filter
    """Only what matches is delivered, all else counts as done; by itself everything is delivered."""


class SharedConsumer(Consumer):
    """Messages of a topic's shared subscription, on lease. Made by `Topic.subscribe(name, shared=True)`.

    As the consumer of a queue: many share the messages of all partitions, and each message is acknowledged,
    returned or rejected on its own. The subscription is made when the first one begins.
    """

    def __init__(
        self,
        connection: Connection,
        topic: str,
        partitions: int,
        made: Subscribe,
        prefetch: int,
        lease_ms: int,
        auto_extend: bool,
        prefetch_bytes: int = PREFETCH_BYTES,
    ) -> None:
        def attach() -> Attachment:
            attachment = Attachment(
                connection, topic, prefetch, lease_ms, auto_extend, None, made.subscription, prefetch_bytes
            )
            attachment.made = made
            return attachment

        super().__init__(attach, prefetch, partitions)
        self._connection = connection
        self._made = made

    async def start(self) -> None:
        """See to it that there is such a subscription, and attach; iterating does it by itself."""
        if self._attachment is None and not self._closed:
            await _subscribe(self._connection, self._made)
        await super().start()


class SharedSubscription(Looking):
    """A topic's shared subscription, to be looked into as a queue is. Made by `Topic.shared_subscription`."""

    def __init__(self, connection: Connection, topic: str, partitions: int, name: str) -> None:
        self.name = topic
        self.partitions = partitions
        self._connection = connection
        self._subscription = name


class HasSubscriptions:
    """What a topic's object can do about subscriptions."""

    name: str
    partitions: int
    settings: dict[str, Any]
    _connection: Connection

    def _shared(
        self,
        name: str,
        *,
        from_: Position = "beginning",
        prefetch: int = PREFETCH_RECORDS,
        prefetch_bytes: int = PREFETCH_BYTES,
        lease_s: float | None = None,
        auto_extend: bool = True,
        **options: Unpack[SharedOptions],
    ) -> SharedConsumer:
        check_prefetch(prefetch)
        check_prefetch_bytes(prefetch_bytes)
        lease_ms = int(self.settings["lease_ms"]) if lease_s is None else max(1, round(lease_s * 1000))
        made = Subscribe(0, self.name, name, _settings(from_, options))
        return SharedConsumer(
            self._connection, self.name, self.partitions, made, prefetch, lease_ms, auto_extend, prefetch_bytes
        )

    async def create_subscription(
        self, name: str, *, from_: Position = "beginning", **options: Unpack[SharedOptions]
    ) -> dict[str, Any]:
        """Have a shared subscription without consuming it yet; everything that is published from now on is in it.

        No error if there is one of that name, unless something is given that is otherwise there: AlreadyExists.
        """
        made = Subscribe(0, self.name, name, _settings(from_, options))
        return await _subscribe(self._connection, made)

    def shared_subscription(self, name: str) -> SharedSubscription:
        """To look into a shared subscription: `await topic.shared_subscription("billing").pending()`.

        Looking raises NotFound if there is none of that name.
        """
        if not name:
            raise NameInvalid("A subscription has a name; nothing was looked at.")
        return SharedSubscription(self._connection, self.name, self.partitions, name)

    async def subscriptions(self) -> Sequence[dict[str, Any]]:
        """The subscriptions of the topic, with their lag or backlog, as the broker describes them."""
        found = await self._connection.request(lambda: Subscriptions(0, self.name), Listed)
        return found.items

    async def delete_subscription(self, name: str, *, kind: SubscriptionKind | None = None) -> None:
        """Delete a subscription: its position, and of a shared one the dead letters that are still on their way;
        whoever consumes it is told. Raises NotFound.

        `kind`: which one, where a stream and a shared subscription have the same name.
        """
        shared = await self._kind_of(name, kind) == "shared"
        await self._connection.request(lambda: Unsubscribe(0, self.name, name, shared), Nothing)

    async def seek_subscription(
        self,
        name: str,
        to: Position,
        *,
        partition: int | None = None,
        kind: SubscriptionKind | None = None,
    ) -> dict[int, int]:
        """Set a subscription to another place, back or forward, while it is read or consumed; the offset by
        partition.

        Of a shared one, nobody holds a message any more (acknowledging raises LeaseLost), and all from there on
        come again, to whoever consumes. Raises NotFound. `kind`: as for `delete_subscription`.
        """
        shared = await self._kind_of(name, kind) == "shared"
        at, at_ms = _place(to)
        asked = Seek(0, self.name, name, shared, -1 if partition is None else partition, at, at_ms)
        answer = await self._connection.request(lambda: asked, Positions, again=False)
        return dict(answer.positions)

    async def _kind_of(self, name: str, kind: SubscriptionKind | None) -> str:
        if kind not in (None, "stream", "shared"):
            raise BadRequest(f"The kind of a subscription is stream or shared, not {kind!r}; nothing was done.")
        there = [str(each["kind"]) for each in await self.subscriptions() if each["subscription"] == name]
        found = [each for each in there if kind in (None, each)]
        if not found:
            which = f"{kind} subscription" if kind else "subscription"
            raise NotFound(f"Topic {self.name!r} has no {which} {name!r}; nothing was done.")
        if len(found) > 1:
            raise AlreadyExists(
                f"Topic {self.name!r} has a stream and a shared subscription {name!r}; nothing was done: say with "
                "`kind` which one is meant."
            )
        return found[0]


async def _subscribe(connection: Connection, request: Subscribe) -> dict[str, Any]:
    description = (await connection.request(lambda: request, Described)).description
    warn_if_missing(description, request.subscription, request.settings)
    return description


def _settings(from_: Position, options: SharedOptions) -> dict[str, Any]:
    settings: dict[str, Any] = {key: value for key, value in options.items() if value is not None}
    wanted = settings.get("filter")
    if wanted is not None:
        settings["filter"] = Filter.plain(wanted)
    at, at_ms = _place(from_)
    return {**settings, "start": at, **({"start_ms": at_ms} if at_ms >= 0 else {})}


def _place(position: Position) -> tuple[str | int, int]:
    """A position as the protocol has it: a word or an offset, and a time, or -1. Raises BadRequest."""
    if isinstance(position, datetime):
        if position.tzinfo is None:
            raise BadRequest("A position in time is an aware datetime: say datetime.now(UTC), not datetime.now().")
        return "beginning", max(0, int(position.timestamp() * 1000))
    if position in ("beginning", "end") or (type(position) is int and position >= 0):
        return position, -1
    raise BadRequest(f'A position is an offset, a datetime, "beginning" or "end", not {position!r}.')
