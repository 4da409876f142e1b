"""The client: one connection, and the queues and topics behind it."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import Any, Literal, Unpack, overload

import anyio
from anyio.lowlevel import checkpoint

from plait.client.accumulator import (
    BATCH_BYTES,
    BATCH_BYTES_MAX,
    BUFFER_BYTES_MAX,
    Compression,
    OpenBatch,
    Outbox,
    OutboxOptions,
)
from plait.client.address import parse_addresses
from plait.client.browse import Looking
from plait.client.connection import Connection, closed_error
from plait.client.consumer import PREFETCH_RECORDS, Attachment, Consumer, check_prefetch
from plait.client.dead_letter import warn_if_missing
from plait.client.delivery import DeliveryOptions
from plait.client.environment import Outside
from plait.client.flow import PREFETCH_BYTES, check_prefetch_bytes
from plait.client.group import HANDOVER_S, SESSION_S, GroupSubscription, PartitionsHook
from plait.client.leaders import Leaders
from plait.client.messages import Headers, Message, Received, header_pairs
from plait.client.producer import Producer
from plait.client.queue_admin import REDRIVE_LOOK_S, Redriven, begin_redrive, delete, purge, redrive_status
from plait.client.reader import Position, Reader, locate
from plait.client.shared_subscription import HasSubscriptions, SharedConsumer, SharedOptions
from plait.client.subscription import AUTO_COMMIT_S, Subscription
from plait.client.transaction import TRANSACTION_S, Transaction
from plait.wire import Buffer
from plait.wire.errors import NotFound, PlaitError, SettingInvalid, WrongKind
from plait.wire.filters import Filter
from plait.wire.messages import (
    Change,
    ChangeClusterSettings,
    ChangeNode,
    ClusterSettings,
    ClusterStatus,
    Create,
    Describe,
    Described,
    DescribeGroup,
    Groups,
    Listed,
    ListNames,
    Nothing,
    Resize,
)
from plait.wire.transactions import DescribeTransaction, EndTransaction, Transactions

DEADLINE_S = 30.0
"""Default of the time within which a request is carried out, connecting and trying again if need be."""
CONNECT_TIMEOUT_S = 5.0
"""Default of the time within which the first connection must be there."""
CLOSE_S = 10.0
"""Longest that closing a client waits for publishes under way."""

Kind = Literal["topic", "queue"]


@dataclass(frozen=True, slots=True)
class Receipt:
    """Where a published message is stored: partition, offset, the broker's time in ms since 1970 (-1: unknown).

    `duplicate`: it had been stored by an earlier try of the same publish; this is its place from then.
    """

    partition: int
    offset: int
    timestamp_ms: int
    duplicate: bool = False


@dataclass(frozen=True, slots=True)
class Description:
    """What the broker says of a topic or queue, as of now."""

    name: str
    kind: Kind
    partitions: int
    settings: dict[str, Any]
    details: dict[str, Any]
    """Everything, as it came: `partitions_detail` has start, end, backlog and leases of each partition."""

    @property
    def discarded(self) -> dict[str, int]:
        """Messages removed from a queue without an ack, by reason. For a topic, see `Topic.subscriptions`."""
        return dict(self.details.get("discarded", {}))


@dataclass(frozen=True, slots=True)
class Backlog:
    """What waits in a queue: records not yet acknowledged, their bytes, and how many of them are on lease."""

    records: int
    size_bytes: int
    leased: int


class Client:
    """A connection to a broker. Made by `connect`; everything else is reached from here.

    It connects again by itself, waiting a little longer after each failure. What is asked meanwhile waits, until
    `deadline_s` is over: then it raises Unavailable. Many tasks may use one client at once.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._leaders = Leaders(connection)
        self._outboxes: dict[str, Outbox] = {}

    @property
    def cluster_id(self) -> str:
        """The id of the cluster that the client is connected to."""
        welcome = self._connection.welcome
        return welcome.cluster_id if welcome is not None else ""

    async def queue(self, /, name: str, *, create: bool = True, **settings: Any) -> Queue:
        """The queue of that name, made with these settings if there is none.

        With `create=False`: NotFound if there is none. Settings are those of docs/limits.md, for example
        `lease_ms`, `max_backlog_records`, `overflow`, `partitions`.
        Raises AlreadyExists when it has other settings, WrongKind for a topic, NameInvalid, SettingInvalid.
        """
        return Queue(self, await self._get_or_create("queue", name, create, settings))

    async def topic(self, /, name: str, *, create: bool = True, **settings: Any) -> Topic:
        """The topic of that name, made with these settings if there is none (`partitions`, `retention_ms`, ...).

        Raises as `queue` does.
        """
        return Topic(self, await self._get_or_create("topic", name, create, settings))

    async def describe(self, name: str) -> Description:
        """What the broker knows of a topic or queue. Raises NotFound."""
        found = await self._connection.request(lambda: Describe(0, name), Described)
        return _description(found.description)

    async def list(self, kind: Kind | None = None) -> Sequence[Description]:
        """All topics and queues of the namespace, or those of one kind, by name."""
        found = await self._connection.request(lambda: ListNames(0, kind or ""), Listed)
        return sorted((_description(item) for item in found.items), key=lambda each: each.name)

    async def cluster_status(self) -> dict[str, Any]:
        """How the cluster's nodes are: a map with `nodes`, each with what the catalogue knows of it and, if it was
        heard, what it says of itself."""
        return (await self._connection.request(lambda: ClusterStatus(0), Described)).description

    async def resize(self, name: str, *, partitions: int = 0, replicas: int = 0) -> Description:
        """Give a topic or queue more partitions (never fewer), or another number of replicas; 0 leaves it.

        Keys may go to other partitions from then on. Raises NotFound, SettingInvalid, LimitReached.
        """
        found = await self._connection.request(lambda: Resize(0, name, partitions, replicas), Described)
        return _description(found.description)

    async def change(self, /, name: str, **settings: Any) -> Description:
        """Give settings of a topic or queue other values while it serves; the others stay as they are.

        They hold in all partitions when this returns. Raises NotFound, SettingInvalid; nothing was changed then.
        Raises OutcomeUnknown where a partition is out of reach: they are stored, and may not hold there yet.
        `partitions` and `replicas` are changed by `resize`.
        """
        found = await self._connection.request(lambda: Change(0, name, settings), Described)
        warn_if_missing(found.description, name, settings)
        return _description(found.description)

    async def change_node(self, node_id: int, state: Literal["active", "draining", "leaving"]) -> None:
        """Have a node serve, hand over what it has, or do that and leave the cluster for good; `cluster_status`
        shows how far it is. Raises NotFound, and Unavailable for the last node that serves."""
        await self._connection.request(lambda: ChangeNode(0, node_id, state), Nothing)

    async def cluster_settings(self) -> Sequence[dict[str, Any]]:
        """The settings of the whole cluster: maps with `name`, `value`, `default`, `changed`, `unit`,
        `description`, and `over`, which says what counts instead where it is given by name."""
        return (await self._connection.request(lambda: ClusterSettings(0), Listed)).items

    async def change_cluster_settings(
        self, values: Mapping[str, int | None], *, reset: Sequence[str] = ()
    ) -> Sequence[dict[str, Any]]:
        """Give settings of the whole cluster other values while it serves, and those in `reset` their defaults.

        All of them, as `cluster_settings` gives them, behind the change. Raises SettingInvalid, and Unavailable
        while a node is of a version that does not know them; nothing was changed then.
        """
        asked = dict(values), list(reset)
        return (await self._connection.request(lambda: ChangeClusterSettings(0, *asked), Listed)).items

    async def delete(self, name: str) -> None:
        """Delete a topic or queue with everything in it. Raises NotFound.

        Dead letters that are on their way from there go with it; a queue's backlog does not count them, `describe`
        does.
        """
        try:
            await delete(self._connection, name)
        finally:
            if (outbox := self._outboxes.pop(name, None)) is not None:
                outbox.close()

    def transaction(self, name: str, *, timeout_s: float = TRANSACTION_S) -> Transaction:
        """Publish and acknowledge, all or nothing: `async with client.transaction("worker-7") as transaction:`.

        `name`: who does it, the same after a restart: beginning one gives up an earlier one of the same name that
        was left behind, and no other program that has it can commit any more. `timeout_s` (1 to 900): after that
        the broker gives it up. See docs/transactions.md.
        """
        return Transaction(self._connection, self._leaders, name, timeout_s)

    async def transactions(self) -> Sequence[dict[str, Any]]:
        """The transactions that have not ended: name, state, began_ms, timeout_ms, partitions, ... of each."""
        return (await self._connection.request(lambda: Transactions(0), Listed)).items

    async def describe_transaction(self, name: str) -> dict[str, Any]:
        """The newest transaction of that name, and why it was given up, if it was. Raises NotFound."""
        return (await self._connection.request(lambda: DescribeTransaction(0, name), Described)).description

    async def abort_transaction(self, name: str) -> dict[str, Any]:
        """Give up the transaction of that name, whoever has it; what it is then. One that is decided stays so.

        Raises NotFound.
        """
        found = await self.describe_transaction(name)
        end = EndTransaction(0, name, found["producer_id"], found["epoch"], False)
        await self._connection.request(lambda: end, Described)
        return await self.describe_transaction(name)

    async def groups(self) -> Sequence[dict[str, Any]]:
        """The consumer groups that have members: name, members (how many) and topics of each."""
        return (await self._connection.request(lambda: Groups(0), Listed)).items

    async def describe_group(self, subscription: str) -> dict[str, Any]:
        """A consumer group: its `members`, and of each of its `topics` the `partitions` with their holder, whom
        they are meant for, the committed position (-1: none) and the `lag`.

        Raises NotFound if it has no members.
        """
        found = await self._connection.request(lambda: DescribeGroup(0, subscription), Described)
        for topic in found.description["topics"]:
            for each in topic["partitions"]:
                located = await locate(self._connection, topic["name"], each["partition"], "end")
                each["lag"] = max(0, located.end - max(each["position"], located.start))
        return found.description

    async def aclose(self) -> None:
        """Flush what is being published, end consumers and subscriptions, close the connection."""
        with anyio.move_on_after(CLOSE_S):
            for outbox in self._outboxes.values():
                batches = outbox.unanswered()
                outbox.flush()
                for batch in batches:
                    await batch.answer.settled()
            for receiver in list(self._connection.receivers.values()):
                await receiver.cancel()
            for member in list(self._connection.memberships):
                await member.leave()
        for outbox in self._outboxes.values():
            outbox.close()
        self._connection.closed = True

    async def _get_or_create(self, kind: Kind, name: str, create: bool, settings: dict[str, Any]) -> Description:
        if not create and settings:
            raise SettingInvalid("Settings are for creating: leave out `create=False`, or the settings.")
        try:
            if not create or not settings:
                return self._known(self._of_kind(kind, await self.describe(name)))
        except NotFound:
            if not create:
                raise
        made = await self._connection.request(lambda: Create(0, kind, name, settings), Described)
        warn_if_missing(made.description, name, settings)
        return self._known(_description(made.description))

    def _known(self, found: Description) -> Description:
        outbox = self._outboxes.get(found.name)
        if outbox is not None and outbox.partitions > found.partitions:
            del self._outboxes[found.name]  # somebody else has deleted it and made it anew
        return found

    def _of_kind(self, kind: Kind, found: Description) -> Description:
        if found.kind != kind:
            raise WrongKind(f"{found.name!r} is a {found.kind}, not a {kind}; nothing was done.")
        return found

    def _outbox(self, name: str, partitions: int, arranged: bool) -> Outbox:
        """The outbox of publishes that wait for their answers, one a topic."""
        outbox = self._outboxes.get(name)
        if outbox is None or outbox.options.arranged != arranged:
            options = OutboxOptions(deadline_s=self._connection.deadline_s, arranged=arranged)
            outbox = self._outboxes[name] = Outbox(self._connection, self._leaders, name, partitions, options)
        outbox.partitions = max(outbox.partitions, partitions)
        return outbox


class _Named:
    """What queues and topics share: publishing."""

    arranged = False
    """See OutboxOptions."""

    def __init__(self, client: Client, description: Description) -> None:
        self.name = description.name
        self.partitions = description.partitions
        self.settings = description.settings
        self._client = client
        self._connection = client._connection

    async def publish(
        self,
        value: Buffer | None,
        *,
        key: Buffer | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
        partition: int | None = None,
        **delivery: Unpack[DeliveryOptions],
    ) -> Receipt:
        """Publish one message; returns once it is stored and synced. `delivery`: see DeliveryOptions.

        `value` None, with a key: a tombstone, which says that there is nothing of that key any more.

        Publishes of many tasks share batches, so many at once are fast; for a stream of them see `producer`.
        A publish whose answer was lost is sent again and not stored twice. Cancelled while it waits, it may be
        stored all the same.

        Raises Overloaded when the broker refused it until the deadline, RecordTooLarge, StorageFull, TimedOut
        (not stored), OutcomeUnknown (it may be stored: no answer came until the deadline).
        """
        outbox = self._client._outbox(self.name, self.partitions, self.arranged)
        if isinstance(partition, int) and partition >= outbox.partitions:
            await outbox.refresh_partitions()
        await outbox.space()
        batch, number = outbox.add(value, key, header_pairs(headers, delivery), timestamp_ms, partition)
        batch.watched = True
        outbox.send_soon(batch)
        try:
            stored = await batch.answer.wait()
        except NotFound:
            await self._refresh_partitions()
            raise
        offset = stored.base_offset + batch.place(number)
        return Receipt(stored.partition, offset, stored.timestamp_ms, stored.duplicate)

    async def publish_many(self, messages: Iterable[Buffer | Message | Received]) -> int:
        """Publish all of them, batched; returns their number once all are stored and synced.

        Raises as `publish` does, for the first that failed; `details["stored"]` says how many were stored.
        """
        outbox = self._client._outbox(self.name, self.partitions, self.arranged)
        batches: dict[OpenBatch, None] = {}
        count = 0
        for message in messages:
            if outbox.is_full:
                await outbox.space()
            if isinstance(message, Message):
                pairs = header_pairs(message.headers, message.delivery)
                batch, _ = outbox.add(message.value, message.key, pairs, message.timestamp_ms, None)
            elif isinstance(message, Received):
                items = [(name, value or b"") for name, value in message.header_items]
                value = message.value if message.has_value or message.key is None else None
                batch, _ = outbox.add(value, message.key, items, message.timestamp_ms, None)
            else:
                batch, _ = outbox.add(message, None, (), None, None)
            count += 1
            if batch not in batches:
                batch.watched = True
                batches[batch] = None
                await checkpoint()  # once a batch, so that a long list lets the others work
        for batch in batches:
            outbox.send_soon(batch)
        for batch in batches:
            await batch.answer.settled()
        failed = [batch for batch in batches if batch.answer.error is not None]
        if failed:
            error = failed[0].answer.error
            if isinstance(error, PlaitError):
                error.details["stored"] = count - sum(batch.records for batch in failed)
            if isinstance(error, NotFound):
                await self._refresh_partitions()
            raise error or closed_error()
        return count

    async def _refresh_partitions(self) -> None:
        """Let the next publish succeed if the topic was recreated with fewer partitions."""
        with suppress(PlaitError):
            self._client._known(await self.describe())

    def producer(
        self,
        *,
        linger_ms: float = 5,
        batch_bytes: int = BATCH_BYTES,
        buffer_bytes_max: int = BUFFER_BYTES_MAX,
        compression: Compression = "none",
        idempotent: bool = True,
        deadline_s: float | None = None,
    ) -> Producer:
        """A buffered, pipelined producer: `async with topic.producer() as producer: await producer.send(b"...")`.

        A batch goes when it has `batch_bytes`, or when its first record has waited for `linger_ms`; while five are
        under way to a partition, the next one grows. `buffer_bytes_max` bounds what waits, then `send` suspends.
        `deadline_s`: how long one record is tried (default: the client's). `idempotent=False` saves nothing but
        the producer's entry in the broker's tables, and a lost answer is OutcomeUnknown then.
        """
        if not 1 <= batch_bytes <= BATCH_BYTES_MAX:
            raise SettingInvalid(f"batch_bytes is 1 to {BATCH_BYTES_MAX}, not {batch_bytes}.")
        options = OutboxOptions(
            linger_s=linger_ms / 1000,
            batch_bytes=batch_bytes,
            buffer_bytes_max=max(buffer_bytes_max, batch_bytes),
            compression=compression,
            idempotent=idempotent,
            deadline_s=self._connection.deadline_s if deadline_s is None else deadline_s,
            arranged=self.arranged,
        )
        leaders = self._client._leaders
        return Producer(Outbox(self._connection, leaders, self.name, self.partitions, options))

    async def change(self, /, **settings: Any) -> Description:
        """Give settings of it other values while it serves, see `Client.change`."""
        found = await self._client.change(self.name, **settings)
        self.settings, self.partitions = found.settings, found.partitions
        return found

    async def describe(self) -> Description:
        """What the broker knows of it now."""
        found = await self._client.describe(self.name)
        self.partitions = found.partitions
        return found

    async def delete(self) -> None:
        """Delete it with everything in it, see `Client.delete`."""
        await self._client.delete(self.name)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r}, partitions={self.partitions})"


class Queue(_Named, Looking):
    """A queue: each message is processed by one consumer, then gone. Made by `Client.queue`."""

    arranged = True

    def consume(
        self,
        *,
        prefetch: int = PREFETCH_RECORDS,
        prefetch_bytes: int = PREFETCH_BYTES,
        lease_s: float | None = None,
        auto_extend: bool = True,
        priority: int = 0,
        exclusive: bool = False,
    ) -> Consumer:
        """Messages on lease: `async for message in queue.consume(): ...; await message.ack()`.

        `prefetch`: how many may be on lease and not settled; more is faster, fewer share better between consumers.
        The partitions share it, and each gives at least one. With 0 nothing comes but what it claims
        (`Consumer.claim`).
        `prefetch_bytes`: the broker stops leasing while this many bytes wait here for the program.
        `lease_s`: how long a message is yours before others get it (default: the queue's `lease_ms`); with
        `auto_extend` that time is extended as long as this program's event loop runs and the consumer is open.
        `priority`: consumers of a lower one get messages only while this one has as many as it may hold.
        `exclusive`: be the only consumer; where there is another one, iterating raises InUse, here or there.
        """
        check_prefetch(prefetch)
        check_prefetch_bytes(prefetch_bytes)
        lease_ms = int(self.settings["lease_ms"]) if lease_s is None else max(1, round(lease_s * 1000))
        wishes = {"priority": priority, "exclusive": exclusive}
        options = {name: value for name, value in wishes.items() if value}
        attach = partial(Attachment, self._connection, self.name, prefetch, lease_ms, auto_extend, options)
        return Consumer(partial(attach, prefetch_bytes=prefetch_bytes), prefetch, self.partitions)

    async def pause(self) -> None:
        """Deliver nothing more, to nobody, until `resume`. It takes messages; what consumers hold stays theirs."""
        await self.change(paused=True)

    async def resume(self) -> None:
        """Deliver again."""
        await self.change(paused=False)

    async def backlog(self) -> Backlog:
        """How much waits in the queue, as of now."""
        details = (await self.describe()).details.get("partitions_detail", [])
        return Backlog(
            records=sum(each["backlog_records"] for each in details),
            size_bytes=sum(each["backlog_bytes"] for each in details),
            leased=sum(each["leased"] for each in details),
        )

    async def purge(self, *, leased: bool = False) -> int:
        """Remove all messages that nobody holds, and those that somebody holds if `leased`; returns how many.

        What is published once this has returned stays; so do dead letters that are on their way. If the connection
        breaks meanwhile, those that a first try has removed are not counted.
        """
        return await purge(self._connection, await self.describe(), leased)

    async def redrive(
        self, *, to: str | None = None, from_: str | None = None, limit: int | None = None, wait: bool = True
    ) -> Redriven:
        """Take the messages of a dead-letter queue back to the queues that they came from, or all `to` one.

        `from_`: only those that died in that queue. `limit`: at most so many. Messages that somebody holds stay,
        and so do those that have nowhere to go (`stayed`). Each arrives exactly once, whatever breaks meanwhile;
        where a target is full, it waits. Returns when it is over, or without `wait` at once: it goes on by itself,
        see `redriven` and `stop_redrive`. Raises InUse while another one is under way, and NotFound for a target
        that is not there.
        """
        found = await begin_redrive(self._connection, self.name, to, from_, limit)
        while wait and found.state == "running":
            await anyio.sleep(REDRIVE_LOOK_S)
            found = await self.redriven()
        return found

    async def redriven(self) -> Redriven:
        """How far the last redrive of this queue is."""
        return await redrive_status(self._connection, self.name, stop=False)

    async def stop_redrive(self) -> Redriven:
        """Have a redrive take no more, and give back what was not sent yet; what may have been sent arrives."""
        return await redrive_status(self._connection, self.name, stop=True)


class Topic(_Named, HasSubscriptions):
    """A topic: every subscription gets every message, and can replay. Made by `Client.topic`."""

    @overload
    def subscribe(
        self,
        name: str,
        *,
        shared: Literal[True],
        from_: Position = "beginning",
        prefetch: int = PREFETCH_RECORDS,
        prefetch_bytes: int = PREFETCH_BYTES,
        lease_s: float | None = None,
        auto_extend: bool = True,
        **options: Unpack[SharedOptions],
    ) -> SharedConsumer: ...

    @overload
    def subscribe(
        self,
        name: str,
        *,
        shared: Literal[False] = False,
        from_: Position | dict[int, Position] = "beginning",
        partitions: Sequence[int] | None = None,
        auto_commit_s: float | None = AUTO_COMMIT_S,
        nearest: bool = False,
        group: bool = False,
        session_s: float = SESSION_S,
        handover_s: float = HANDOVER_S,
        on_assigned: PartitionsHook | None = None,
        on_revoked: PartitionsHook | None = None,
        filter: Filter | None = None,
    ) -> Subscription: ...

    def subscribe(self, name: str, *, shared: bool = False, **how: Any) -> Subscription | SharedConsumer:
        """The subscription of that name: messages from where it was last committed, else from `from_`.

        `shared`: a subscription that is consumed like a queue, see `SharedConsumer`. `prefetch`, `lease_s` and
        `auto_extend` are those of `Queue.consume`; the others say what it is to be like, if there is none yet, see
        `SharedOptions`. All that follows is for subscriptions that are read in order.

        `nearest`: see `Reader`.
        `group`: share the partitions with all others that read this subscription so, see `GroupSubscription`; the
        parameters behind it are for that. `session_s`: a member that the broker has not heard of for so long is
        taken for dead. `handover_s`: how long a partition that goes to another member waits for the message in
        hand. `on_assigned`, `on_revoked`: called with partitions when they come and before they go.
        `partitions`: only these (default: all), for programs that share them out by themselves.
        `filter`: only what matches; the rest counts as processed, and the broker does not send it.
        See `Subscription` for what is committed when.
        """
        return self._shared(name, **how) if shared else self._stream(name, **how)

    def _stream(
        self,
        name: str,
        *,
        from_: Position | dict[int, Position] = "beginning",
        partitions: Sequence[int] | None = None,
        auto_commit_s: float | None = AUTO_COMMIT_S,
        nearest: bool = False,
        group: bool = False,
        session_s: float = SESSION_S,
        handover_s: float = HANDOVER_S,
        on_assigned: PartitionsHook | None = None,
        on_revoked: PartitionsHook | None = None,
        filter: Filter | None = None,
    ) -> Subscription:
        if group:
            if partitions is not None:
                raise SettingInvalid(
                    "A group shares out the partitions itself: leave out `partitions`, or `group`."
                )
            return GroupSubscription(
                self._connection,
                self.name,
                name,
                from_,
                auto_commit_s,
                session_s,
                handover_s,
                on_assigned,
                on_revoked,
                nearest,
                filter,
            )
        chosen = None if partitions is None else list(partitions)
        return Subscription(self._connection, self.name, name, chosen, from_, auto_commit_s, nearest, filter)

    def read(
        self,
        *,
        partition: int | None = None,
        from_: Position | dict[int, Position] = "beginning",
        to_end: bool = False,
        nearest: bool = False,
        filter: Filter | None = None,
    ) -> Reader:
        """Messages without a subscription, for replay: of one partition or all, from an offset, time or end.

        With `to_end` the iteration ends at what is the end now; otherwise it waits for what comes. `nearest`: see
        `Reader`. `filter`: only what matches; the broker sends nothing else.
        """
        chosen = None if partition is None else [partition]
        return Reader(self._connection, self.name, chosen, from_, to_end, nearest, filter)


class connect:  # noqa: N801 - used like a function: `async with plait.connect(...) as client`
    """Connect to a broker: `async with plait.connect("127.0.0.1:4150") as client:`. On asyncio and on trio.

    `address`: "host:port", or several separated by commas, which are tried in turn. `namespace`: a world of its
    own inside the broker, where names mean other topics and queues. `name`: who this is, for the broker's logs.
    `deadline_s`: how long requests are tried before they raise (`math.inf`: for ever); a consumer that has had
    no connection for that long raises Unavailable. `connect_timeout_s`: the same for the first connection.
    `outside`: another network, for simulations.

    Raises Unavailable when no broker answers, UnsupportedVersion, BadRequest for an address that is none.
    Leaving the block flushes, ends the consumers and closes.
    """

    def __init__(
        self,
        address: str | Sequence[str] = "127.0.0.1:4150",
        *,
        namespace: str = "",
        name: str = "",
        deadline_s: float = DEADLINE_S,
        connect_timeout_s: float = CONNECT_TIMEOUT_S,
        outside: Outside | None = None,
    ) -> None:
        self._addresses = parse_addresses(address)
        self._namespace = namespace
        self._name = name
        self._deadline_s = deadline_s
        self._connect_timeout_s = connect_timeout_s
        self._outside = outside if outside is not None else Outside()
        self._client: Client | None = None

    async def __aenter__(self) -> Client:
        connection = Connection(self._addresses, self._name, self._namespace, self._deadline_s, self._outside)
        self._group = anyio.create_task_group()
        await self._group.__aenter__()
        connection.spawn = self._spawn
        try:
            self._group.start_soon(connection.timers.run, name="plait client timers")
            self._group.start_soon(connection.run, name="plait client connection")
            await connection.wait_until_up(self._connect_timeout_s)
        except BaseException as error:
            await self._end(error)
            raise
        self._client = Client(connection)
        return self._client

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        assert self._client is not None, "left without being entered"
        for receiver in self._client._connection.receivers.values():
            receiver.failed = error is not None
        try:
            if error is None or isinstance(error, Exception):
                await self._client.aclose()
        except BaseException as closing:
            await self._end(closing)
            raise
        await self._end(error)

    def _spawn(self, run: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._group.start_soon(run)

    async def _end(self, error: BaseException | None) -> None:
        """End the tasks. An ordinary error of the block goes its way as it is, not wrapped into a group."""
        self._group.cancel_scope.cancel()
        if isinstance(error, anyio.get_cancelled_exc_class()):
            await self._group.__aexit__(type(error), error, error.__traceback__)
        else:
            await self._group.__aexit__(None, None, None)


def _description(found: dict[str, Any]) -> Description:
    return Description(found["name"], found["kind"], found["partitions"], found.get("settings", {}), found)
