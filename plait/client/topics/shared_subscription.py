"""Shared subscriptions (queue-like consumption of a topic), and requests to manage a topic's subscriptions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal, TypedDict, Unpack

from plait.client.network.connection import Connection
from plait.client.queues.browse import Browsable
from plait.client.queues.consumer import PREFETCH_RECORDS, Attachment, Consumer, check_prefetch
from plait.client.queues.flow import PREFETCH_BYTES, check_prefetch_bytes
from plait.client.queues.receive import Receivable
from plait.client.runtime.durations import Duration, seconds
from plait.client.settings import Named, plain_settings, warn_if_missing
from plait.client.topics.reader import Position, encode_position
from plait.wire.errors import AlreadyExists, BadRequest, NameInvalid, NotFound
from plait.wire.filters import Filter
from plait.wire.native.requests.core import SubscriptionsAvailable
from plait.wire.native.requests.subscriptions import ChangeSubscription, Seek, Subscribe, Unsubscribe
from plait.wire.native.responses import Described, Empty, Listed, Positions

SubscriptionKind = Literal["stream", "shared"]


class SharedOptions(TypedDict, total=False):
    """Settings for creating a shared subscription. If it already exists, any given settings must match."""

    durable: bool
    """If false, the subscription is auto-deleted with its last consumer. Defaults to true."""
    max_deliveries: int
    """The number of deliveries after which a message is dead-lettered. Unlimited by default."""
    dead_letter: str | Named
    """The dead-letter queue, or its name. Without one, dead letters are discarded."""
    filter: Filter
    """Deliver only matching messages, and treat the rest as acknowledged."""
    ordered: bool
    """Deliver the messages of one key one at a time, and in order. False by default, except in a worker."""
    fair_by: str
    """Deliver the messages of different tenants in turn. The tenant is read from "key" or "header:NAME"."""
    max_deliver_records_per_s: float
    """The delivery rate limit for all partitions and consumers together. It can be below 1."""
    max_deliver_records_per_key_per_s: float
    """The delivery rate limit for each message key, or for each tenant if `fair_by` is set."""


class SharedConsumer(Consumer):
    """A consumer of a shared subscription, created by `Topic.subscribe(name, shared=True)`.

    As with a queue, consumers compete for the messages of all partitions and settle each one individually. The
    first consumer creates the subscription.
    """

    def __init__(
        self,
        connection: Connection,
        topic: str,
        partitions: int,
        request: Subscribe,
        prefetch: int,
        lease_ms: int,
        auto_extend: bool,
        prefetch_bytes: int = PREFETCH_BYTES,
        idle_timeout_s: Duration | None = None,
    ) -> None:
        def attach(isolates: bool = False) -> Attachment:
            attachment = Attachment(
                connection,
                topic,
                prefetch,
                lease_ms,
                auto_extend,
                subscription=request.subscription,
                prefetch_bytes=prefetch_bytes,
                isolates=isolates,
            )
            attachment.subscribe_request = request
            return attachment

        super().__init__(attach, prefetch, partitions, idle_timeout_s)
        self._connection = connection
        self._subscribe_request = request

    async def start(self) -> None:
        """Create the subscription if needed and start consuming. Iteration calls this automatically.

        Raises AlreadyExists if the subscription has different settings.
        """
        if self._attachment is None and not self._closed:
            await _subscribe(self._connection, self._subscribe_request)
        await super().start()


class SharedSubscription(Browsable, Receivable):
    """A handle for inspecting or receiving from a shared subscription, returned by `Topic.shared_subscription`."""

    def __init__(self, connection: Connection, topic: str, partitions: int, name: str) -> None:
        self.name = topic
        self.partitions = partitions
        self._connection = connection
        self._subscription = name


class SubscriptionAdmin:
    """The subscription management methods of `Topic`."""

    # `Topic` inherits this class and sets these attributes.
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
        lease_s: Duration | None = None,
        auto_extend: bool = True,
        idle_timeout_s: Duration | None = None,
        **options: Unpack[SharedOptions],
    ) -> SharedConsumer:
        check_prefetch(prefetch)
        check_prefetch_bytes(prefetch_bytes)
        lease_ms = int(self.settings["lease_ms"]) if lease_s is None else max(1, round(seconds(lease_s) * 1000))
        request = Subscribe(self.name, name, _settings(from_, options))
        return SharedConsumer(
            self._connection,
            self.name,
            self.partitions,
            request,
            prefetch,
            lease_ms,
            auto_extend,
            prefetch_bytes,
            idle_timeout_s,
        )

    async def create_subscription(
        self, name: str, *, from_: Position = "beginning", **options: Unpack[SharedOptions]
    ) -> dict[str, Any]:
        """Create a shared subscription that starts at `from_`, without consuming it. Return its description.

        Raises AlreadyExists only if the subscription exists with settings that differ from those given.
        """
        request = Subscribe(self.name, name, _settings(from_, options))
        return await _subscribe(self._connection, request)

    async def change_subscription(self, name: str, /, **settings: Any) -> dict[str, Any]:
        """Change a shared subscription's settings, such as `max_deliveries`, even while in use. None removes one.

        Returns its description once the available partitions have the change. Raises NotFound or SettingInvalid.
        """
        return await _subscribe(self._connection, ChangeSubscription(self.name, name, plain_settings(settings)))

    def shared_subscription(self, name: str) -> SharedSubscription:
        """Return a handle for inspection: `await topic.shared_subscription("billing").pending()`.

        Raises NameInvalid for an empty name. The handle's methods raise NotFound if the subscription is missing.
        """
        if not name:
            raise NameInvalid("The subscription name must not be empty.")
        return SharedSubscription(self._connection, self.name, self.partitions, name)

    async def subscriptions(self) -> Sequence[dict[str, Any]]:
        """List the topic's subscriptions with their lag or backlog.

        The figures leave out partitions that have no leader, which an entry lists under `unavailable`.
        """
        return (await self._connection.request(lambda: SubscriptionsAvailable(self.name), Listed)).items

    async def delete_subscription(self, name: str, *, kind: SubscriptionKind | None = None) -> None:
        """Delete a subscription and its offsets. Its consumers are notified.

        The broker first moves its dead letters, and raises InUse if it cannot.

        A topic can have both an offset-based ("stream") and a queue-like ("shared") subscription named `name`. In
        that case `kind` must select one, or AlreadyExists is raised. Raises NotFound if there is none.
        """
        shared = await self._kind_of(name, kind) == "shared"
        await self._connection.request(lambda: Unsubscribe(self.name, name, shared), Empty)

    async def seek_subscription(
        self,
        name: str,
        to: Position,
        *,
        partition: int | None = None,
        kind: SubscriptionKind | None = None,
    ) -> dict[int, int]:
        """Move a subscription backward or forward, even while in use. Return the new offsets by partition.

        On a shared subscription this ends all leases (acks raise LeaseLost) and redelivers from the new position.
        See `delete_subscription` for `kind`. Raises NotFound.
        """
        shared = await self._kind_of(name, kind) == "shared"
        at, at_ms = encode_position(to)
        partition_or_all = -1 if partition is None else partition
        request = Seek(self.name, name, shared, partition_or_all, at, at_ms)
        response = await self._connection.request(lambda: request, Positions, idempotent=False)
        return dict(response.positions)

    async def _kind_of(self, name: str, kind: SubscriptionKind | None) -> str:
        """Return the kind of the one subscription with this name, and of `kind` if that is given.

        Redis consumer groups are listed as subscriptions too, but cannot be managed here.
        """
        if kind not in (None, "stream", "shared"):
            raise BadRequest(f"kind must be stream or shared, got {kind!r}.")
        kinds = [str(listed["kind"]) for listed in await self.subscriptions() if listed["subscription"] == name]
        matching = [existing for existing in kinds if kind in (None, existing) and existing != "redis"]
        if not matching:
            which = f"{kind} subscription" if kind else "subscription"
            raise NotFound(f"Topic {self.name!r} has no {which} {name!r}; nothing was done.")
        if len(matching) > 1:
            raise AlreadyExists(
                f"Topic {self.name!r} has a stream and a shared subscription {name!r}; nothing was done. "
                "Choose one with `kind`."
            )
        return matching[0]


async def _subscribe(connection: Connection, request: Subscribe | ChangeSubscription) -> dict[str, Any]:
    description = (await connection.request(lambda: request, Described)).description
    if isinstance(request, Subscribe):
        connection.declarations.add(request.name, request.subscription, request.settings)
    warn_if_missing(description, request.subscription, request.settings)  # about a missing dead-letter queue
    return description


def _settings(from_: Position, options: SharedOptions) -> dict[str, Any]:
    settings: dict[str, Any] = {key: value for key, value in plain_settings(options).items() if value is not None}
    record_filter = settings.get("filter")
    if record_filter is not None:
        settings["filter"] = Filter.plain(record_filter)
    at, at_ms = encode_position(from_)
    settings["start"] = at
    is_datetime = at_ms >= 0  # it is -1 for an offset, "beginning" or "end"
    if is_datetime:
        settings["start_ms"] = at_ms
    return settings
