"""The SDK's entry points: `connect`, `Client`, `Queue` and `Topic`."""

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
    Accumulator,
    AccumulatorOptions,
    Compression,
    OpenBatch,
)
from plait.client.address import parse_addresses
from plait.client.browse import Browsable
from plait.client.connection import Connection, closed_error
from plait.client.consumer import PREFETCH_RECORDS, Attachment, Consumer, check_prefetch
from plait.client.dead_letter import check_dead_letter, warn_if_missing
from plait.client.delivery import DeliveryOptions
from plait.client.environment import ClientEnvironment
from plait.client.flow import PREFETCH_BYTES, check_prefetch_bytes
from plait.client.group import HANDOVER_S, SESSION_S, GroupSubscription, PartitionsHook
from plait.client.leaders import LeaderPool
from plait.client.messages import Headers, Message, Received, header_pairs
from plait.client.producer import Producer
from plait.client.queue_admin import REDRIVE_POLL_S, RedriveStatus, begin_redrive, delete, purge, redrive_status
from plait.client.reader import Position, Reader, locate
from plait.client.shared_subscription import SharedConsumer, SharedOptions, SubscriptionAdmin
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
    Empty,
    Groups,
    Listed,
    ListNames,
    Resize,
)
from plait.wire.transactions import DescribeTransaction, EndTransaction, Transactions

DEADLINE_S = 30.0
"""Default request timeout, including reconnects and retries."""
CONNECT_TIMEOUT_S = 5.0
"""Default timeout for the first connection."""
CLOSE_S = 10.0
"""Maximum time that closing a client waits for in-flight publishes."""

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
    def discarded(self) -> dict[str, int]:
        """Messages removed from a queue without an ack, by reason. For a topic, see `Topic.subscriptions`."""
        return dict(self.details.get("discarded", {}))


@dataclass(frozen=True, slots=True)
class Backlog:
    """A queue's depth: the count and size of unacknowledged messages, and how many of them are leased."""

    records: int
    size_bytes: int
    leased: int


class Client:
    """A connection to a Plait cluster, created by `connect`. Tasks may share one client.

    The client reconnects automatically with backoff. Requests wait for the connection, and raise Unavailable after
    `deadline_s` seconds.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._leaders = LeaderPool(connection)
        self._accumulators: dict[str, Accumulator] = {}

    @property
    def cluster_id(self) -> str:
        """The id of the cluster that the client is connected to."""
        return self._connection.cluster_id

    async def queue(self, /, name: str, *, create: bool = True, **settings: Any) -> Queue:
        """Return the named queue, creating it with `settings` if it does not exist.

        Settings include `lease_ms`, `max_backlog_records`, `overflow`, `dead_letter` and `partitions`.

        Raises NotFound if the queue is missing and `create` is false, AlreadyExists if it has different settings,
        WrongKind if the name belongs to a topic, NameInvalid or SettingInvalid.
        """
        return Queue(self, await self._get_or_create("queue", name, create, settings))

    async def topic(self, /, name: str, *, create: bool = True, **settings: Any) -> Topic:
        """Return the named topic, creating it with `settings` if it does not exist.

        Settings include `partitions` and `retention_ms`. Raises the same errors as `queue`.
        """
        return Topic(self, await self._get_or_create("topic", name, create, settings))

    async def describe(self, name: str) -> Description:
        """Return the settings and current state of a topic or queue. Raises NotFound."""
        result = await self._connection.request(lambda: Describe(0, name), Described)
        return _description(result.description)

    async def list(self, kind: Kind | None = None) -> Sequence[Description]:
        """List the namespace's topics and queues, or only those of `kind`, sorted by name."""
        result = await self._connection.request(lambda: ListNames(0, kind or ""), Listed)
        return sorted((_description(item) for item in result.items), key=lambda each: each.name)

    async def cluster_status(self) -> dict[str, Any]:
        """Return the cluster's status. `nodes` has each node's metadata and, if reachable, its live status."""
        return (await self._connection.request(lambda: ClusterStatus(0), Described)).description

    async def resize(self, name: str, *, partitions: int = 0, replicas: int = 0) -> Description:
        """Increase the partition count or change the replica count. A value of 0 leaves that count unchanged.

        Adding partitions may map keys to different partitions. Raises NotFound, SettingInvalid or LimitReached.
        """
        result = await self._connection.request(lambda: Resize(0, name, partitions, replicas), Described)
        return _description(result.description)

    async def change(self, /, name: str, **settings: Any) -> Description:
        """Update the given settings of a live topic or queue, and return once all partitions have applied them.

        Use `resize` for `partitions` and `replicas`. Raises NotFound or SettingInvalid without changing anything.
        Raises OutcomeUnknown if the settings are stored but an unreachable partition may not have applied them.
        """
        check_dead_letter(settings)
        result = await self._connection.request(lambda: Change(0, name, settings), Described)
        warn_if_missing(result.description, name, settings)
        return _description(result.description)

    async def change_node(self, node_id: int, state: Literal["active", "draining", "leaving"]) -> None:
        """Set a node to "active", "draining" (move its replicas away) or "leaving" (drain, then remove it).

        `cluster_status` shows the progress. Raises NotFound, or Unavailable for the last active node.
        """
        await self._connection.request(lambda: ChangeNode(0, node_id, state), Empty)

    async def cluster_settings(self) -> Sequence[dict[str, Any]]:
        """List the cluster-wide settings.

        Each has `name`, `value`, `default`, `changed`, `unit`, `description`, and `over`, which names the more
        specific setting that overrides it.
        """
        return (await self._connection.request(lambda: ClusterSettings(0), Listed)).items

    async def change_cluster_settings(
        self, values: Mapping[str, int | None], *, reset: Sequence[str] = ()
    ) -> Sequence[dict[str, Any]]:
        """Update cluster-wide settings, restore the defaults of those in `reset`, and return all settings.

        Raises SettingInvalid, or Unavailable while a node's version does not support a setting. Neither error
        changes anything.
        """
        arguments = dict(values), list(reset)
        return (await self._connection.request(lambda: ChangeClusterSettings(0, *arguments), Listed)).items

    async def delete(self, name: str) -> None:
        """Delete a topic or queue and all its messages. Raises NotFound.

        Dead letters not yet moved to the dead-letter queue are deleted too. `describe` counts them; the backlog
        does not.
        """
        try:
            await delete(self._connection, name)
        finally:
            if (accumulator := self._accumulators.pop(name, None)) is not None:
                accumulator.close()

    def transaction(self, name: str, *, timeout_s: float = TRANSACTION_S) -> Transaction:
        """Publish and acknowledge atomically: `async with client.transaction("worker-7") as transaction:`.

        `name` is the transactional id and should be stable across restarts. Beginning a transaction aborts any
        open one with the same name and fences its owner. The broker aborts the transaction after `timeout_s`
        seconds (1 to 900).
        """
        return Transaction(self._connection, self._leaders, name, timeout_s)

    async def transactions(self) -> Sequence[dict[str, Any]]:
        """List unfinished transactions, with fields such as name, state, began_ms, timeout_ms and partitions."""
        return (await self._connection.request(lambda: Transactions(0), Listed)).items

    async def describe_transaction(self, name: str) -> dict[str, Any]:
        """Describe the latest transaction with this name, including any abort reason. Raises NotFound."""
        return (await self._connection.request(lambda: DescribeTransaction(0, name), Described)).description

    async def abort_transaction(self, name: str) -> dict[str, Any]:
        """Abort any client's transaction by name, and return its resulting description.

        A transaction whose outcome is already decided keeps that outcome. Raises NotFound.
        """
        result = await self.describe_transaction(name)
        end = EndTransaction(0, name, result["producer_id"], result["epoch"], False)
        await self._connection.request(lambda: end, Described)
        return await self.describe_transaction(name)

    async def groups(self) -> Sequence[dict[str, Any]]:
        """List the consumer groups that have members, each with its name, member count and topics."""
        return (await self._connection.request(lambda: Groups(0), Listed)).items

    async def describe_group(self, subscription: str) -> dict[str, Any]:
        """Describe a consumer group's `members` and `topics`.

        Each partition of a topic has its current and target owner, committed offset (`position`, -1 if none) and
        `lag`. Raises NotFound if the group has no members.
        """
        result = await self._connection.request(lambda: DescribeGroup(0, subscription), Described)
        for topic in result.description["topics"]:
            for each in topic["partitions"]:
                located = await locate(self._connection, topic["name"], each["partition"], "end")
                each["lag"] = max(0, located.end - max(each["position"], located.start))
        return result.description

    async def aclose(self) -> None:
        """Flush pending publishes, cancel consumers, leave consumer groups and close the connection."""
        with anyio.move_on_after(CLOSE_S):
            for accumulator in self._accumulators.values():
                batches = accumulator.unacknowledged()
                accumulator.flush()
                for batch in batches:
                    await batch.future.wait_done()
            for receiver in list(self._connection.receivers.values()):
                await receiver.cancel()
            for member in list(self._connection.memberships):
                await member.leave()
        for accumulator in self._accumulators.values():
            accumulator.close()
        self._connection.closed = True

    async def _get_or_create(self, kind: Kind, name: str, create: bool, settings: dict[str, Any]) -> Description:
        check_dead_letter(settings)
        if not create and settings:
            raise SettingInvalid(
                "Settings cannot be combined with `create=False`. Omit one, or use `change` to update settings."
            )
        try:
            if not create or not settings:
                return self._drop_stale_accumulator(self._check_kind(kind, await self.describe(name)))
        except NotFound:
            if not create:
                raise
        created = await self._connection.request(lambda: Create(0, kind, name, settings), Described)
        warn_if_missing(created.description, name, settings)
        return self._drop_stale_accumulator(_description(created.description))

    def _drop_stale_accumulator(self, result: Description) -> Description:
        accumulator = self._accumulators.get(result.name)
        if accumulator is not None and accumulator.partitions > result.partitions:
            del self._accumulators[result.name]  # another client deleted and recreated it
        return result

    def _check_kind(self, kind: Kind, result: Description) -> Description:
        if result.kind != kind:
            raise WrongKind(f"{result.name!r} is a {result.kind}, not a {kind}; nothing was done.")
        return result

    def _accumulator(self, name: str, partitions: int, group_by_priority: bool) -> Accumulator:
        """Return the accumulator shared by `publish` and `publish_many` calls for a topic or queue."""
        accumulator = self._accumulators.get(name)
        if accumulator is None or accumulator.options.group_by_priority != group_by_priority:
            options = AccumulatorOptions(
                deadline_s=self._connection.deadline_s, group_by_priority=group_by_priority
            )
            accumulator = self._accumulators[name] = Accumulator(
                self._connection, self._leaders, name, partitions, options
            )
        accumulator.partitions = max(accumulator.partitions, partitions)
        return accumulator


class _Destination:
    """Publishing and administration methods common to queues and topics."""

    arranged = False
    """Whether records may be grouped by priority within a batch."""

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
        """Publish one message and return its position once it is durable.

        `key` or `partition` selects the partition. A key with `value=None` is a tombstone. `timestamp_ms` is in
        Unix milliseconds. For delay, TTL and priority, see `DeliveryOptions`.

        Concurrent publishes share batches; use `producer` to stream from one task. Retries are idempotent. A
        cancelled publish may still be stored.

        Raises Overloaded if backpressure lasts until the deadline, RecordTooLarge, StorageFull, TimedOut (not
        stored), or OutcomeUnknown (no response by the deadline, so possibly stored).
        """
        accumulator = self._client._accumulator(self.name, self.partitions, self.arranged)
        if isinstance(partition, int) and partition >= accumulator.partitions:
            await accumulator.refresh_partitions()
        await accumulator.wait_for_space()
        batch, number = accumulator.add(value, key, header_pairs(headers, delivery), timestamp_ms, partition)
        batch.awaited = True
        accumulator.send_soon(batch)
        try:
            stored = await batch.future.wait()
        except NotFound:
            await self._refresh_partitions()
            raise
        offset = stored.base_offset + batch.encoded_index(number)
        return Receipt(stored.partition, offset, stored.timestamp_ms, stored.duplicate)

    async def publish_many(self, messages: Iterable[Buffer | Message | Received]) -> int:
        """Publish messages in batches and return their count once all are durable.

        Raises the first failed batch's error (see `publish`). Its `details["stored"]` counts the stored messages.
        """
        accumulator = self._client._accumulator(self.name, self.partitions, self.arranged)
        batches: dict[OpenBatch, None] = {}
        count = 0
        for message in messages:
            if accumulator.is_full:
                await accumulator.wait_for_space()
            if isinstance(message, Message):
                pairs = header_pairs(message.headers, message.delivery)
                batch, _ = accumulator.add(message.value, message.key, pairs, message.timestamp_ms, None)
            elif isinstance(message, Received):
                items = [(name, value or b"") for name, value in message.header_items]
                value = message.value if message.has_value or message.key is None else None
                batch, _ = accumulator.add(value, message.key, items, message.timestamp_ms, None)
            else:
                batch, _ = accumulator.add(message, None, (), None, None)
            count += 1
            if batch not in batches:
                batch.awaited = True
                batches[batch] = None
                await checkpoint()  # yield once per batch so that other tasks can run
        for batch in batches:
            accumulator.send_soon(batch)
        for batch in batches:
            await batch.future.wait_done()
        failed = [batch for batch in batches if batch.future.error is not None]
        if failed:
            error = failed[0].future.error
            if isinstance(error, PlaitError):
                error.details["stored"] = count - sum(batch.records for batch in failed)
            if isinstance(error, NotFound):
                await self._refresh_partitions()
            raise error or closed_error()
        return count

    async def _refresh_partitions(self) -> None:
        """Reload the partition count, in case the topic or queue was recreated with fewer partitions."""
        with suppress(PlaitError):
            self._client._drop_stale_accumulator(await self.describe())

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
            linger_s=linger_ms / 1000,
            batch_bytes=batch_bytes,
            buffer_bytes_max=max(buffer_bytes_max, batch_bytes),
            compression=compression,
            idempotent=idempotent,
            deadline_s=self._connection.deadline_s if deadline_s is None else deadline_s,
            group_by_priority=self.arranged,
        )
        leaders = self._client._leaders
        return Producer(Accumulator(self._connection, leaders, self.name, self.partitions, options))

    async def change(self, /, **settings: Any) -> Description:
        """Update this topic's or queue's settings. See `Client.change`."""
        result = await self._client.change(self.name, **settings)
        self.settings, self.partitions = result.settings, result.partitions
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


class Queue(_Destination, Browsable):
    """A work queue: each message goes to one consumer and is removed when acknowledged. See `Client.queue`."""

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
        """Create a consumer: `async for message in queue.consume(): ...; await message.ack()`.

        - `prefetch`: the limit on unacknowledged messages. Higher is faster; lower is fairer between consumers. It
          is divided among the partitions, with at least one each. With 0, only `Consumer.claim` yields messages.
        - `prefetch_bytes`: the broker pauses delivery while this many bytes are buffered in the client.
        - `lease_s`: the visibility timeout in seconds. Defaults to the queue's `lease_ms`.
        - `auto_extend`: renew leases while the consumer is open and the event loop runs.
        - `priority`: lower-priority consumers receive messages only while this one is at its prefetch limit.
        - `exclusive`: allow no other consumer. On a conflict, iterating the later consumer raises InUse.

        Raises SettingInvalid for an invalid prefetch limit.
        """
        check_prefetch(prefetch)
        check_prefetch_bytes(prefetch_bytes)
        lease_ms = int(self.settings["lease_ms"]) if lease_s is None else max(1, round(lease_s * 1000))
        requested = {"priority": priority, "exclusive": exclusive}
        options = {name: value for name, value in requested.items() if value}
        attach = partial(Attachment, self._connection, self.name, prefetch, lease_ms, auto_extend, options)
        return Consumer(partial(attach, prefetch_bytes=prefetch_bytes), prefetch, self.partitions)

    async def pause(self) -> None:
        """Pause delivery to all consumers until `resume`. Publishing and existing leases are unaffected."""
        await self.change(paused=True)

    async def resume(self) -> None:
        """Resume delivery after `pause`."""
        await self.change(paused=False)

    async def backlog(self) -> Backlog:
        """Return the current queue depth. Raises NotFound."""
        details = (await self.describe()).details.get("partitions_detail", [])
        return Backlog(
            records=sum(each["backlog_records"] for each in details),
            size_bytes=sum(each["backlog_bytes"] for each in details),
            leased=sum(each["leased"] for each in details),
        )

    async def purge(self, *, leased: bool = False) -> int:
        """Remove all unleased messages, and leased ones too if `leased` is true. Return the number removed.

        Messages published after this returns, and dead letters being moved, are kept. If the request is retried
        after a lost connection, the count omits messages that the first attempt removed.
        """
        return await purge(self._connection, await self.describe(), leased)

    async def redrive(
        self, *, to: str | None = None, from_: str | None = None, limit: int | None = None, wait: bool = True
    ) -> RedriveStatus:
        """Move messages from this dead-letter queue back to their source queues, or to the queue `to`.

        `from_` selects messages by source queue, and `limit` caps their number. Leased messages stay, as do those
        without a target (`RedriveStatus.stayed`). Each message is moved exactly once, even across failures. The
        redrive waits while a target is full.

        With `wait=False` this returns immediately; see `redrive_status` and `stop_redrive`. Raises InUse if a
        redrive is already running, or NotFound if `to` does not exist.
        """
        result = await begin_redrive(self._connection, self.name, to, from_, limit)
        while wait and result.state == "running":
            await anyio.sleep(REDRIVE_POLL_S)
            result = await self.redrive_status()
        return result

    async def redrive_status(self) -> RedriveStatus:
        """Return the progress of this queue's latest redrive."""
        return await redrive_status(self._connection, self.name, stop=False)

    redriven = redrive_status  # compatibility alias

    async def stop_redrive(self) -> RedriveStatus:
        """Stop moving dead letters out of this queue. Messages already sent still reach their target queue."""
        return await redrive_status(self._connection, self.name, stop=True)


class Topic(_Destination, SubscriptionAdmin):
    """A replayable log in which every subscription receives every message. See `Client.topic`."""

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
        """Consume a named subscription from its stored position, or from `from_` if it is new.

        With `shared=True` this returns a `SharedConsumer`, which works like a queue consumer. It takes the
        prefetch and lease options of `Queue.consume`, and `SharedOptions`.

        Otherwise it returns a `Subscription`, which reads partitions in order and commits offsets:

        - `auto_commit_s`: seconds between automatic commits, or None to commit manually.
        - `partitions`: read only these partitions (manual assignment).
        - `filter`: receive only matching messages. The rest count as processed.
        - `nearest`: allow follower reads; see `Reader`.
        - `group`: divide the partitions among a consumer group; see `GroupSubscription`.
        - `session_s`: seconds without a heartbeat after which a group member is considered dead.
        - `handover_s`: seconds that a rebalance waits for the current message to be processed.
        - `on_assigned`, `on_revoked`: called with partitions after assignment and before revocation.

        Raises SettingInvalid if both `group` and `partitions` are given.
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
                    "A consumer group assigns partitions automatically. Omit either `partitions` or `group`."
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
        """Replay one or all partitions without a subscription.

        `from_` is an offset, an aware datetime, "beginning" or "end", or a dict of these by partition. With
        `to_end`, iteration stops at the current end instead of waiting. See `Reader` for `nearest` and `filter`.
        """
        chosen = None if partition is None else [partition]
        return Reader(self._connection, self.name, chosen, from_, to_end, nearest, filter)


class connect:  # noqa: N801 - used like a function: `async with plait.connect(...) as client`
    """Connect to a broker on asyncio or trio: `async with plait.connect("127.0.0.1:4150") as client:`.

    - `address`: "host:port", or a list or comma-separated string of addresses to try in turn.
    - `namespace`: an isolated set of topics and queues.
    - `name`: the client name shown in the broker's logs.
    - `deadline_s`: seconds for which requests are retried (`math.inf` for no limit). A consumer that is
      disconnected for this long raises Unavailable.
    - `connect_timeout_s`: seconds to wait for the first connection.
    - `outside`: a `ClientEnvironment` that replaces the network, randomness and wall clock in simulations.

    Leaving the block flushes publishes, cancels consumers and disconnects. Raises Unavailable if no broker
    responds, UnsupportedVersion, or BadRequest for an invalid address.
    """

    def __init__(
        self,
        address: str | Sequence[str] = "127.0.0.1:4150",
        *,
        namespace: str = "",
        name: str = "",
        deadline_s: float = DEADLINE_S,
        connect_timeout_s: float = CONNECT_TIMEOUT_S,
        outside: ClientEnvironment | None = None,
    ) -> None:
        self._addresses = parse_addresses(address)
        self._namespace = namespace
        self._name = name
        self._deadline_s = deadline_s
        self._connect_timeout_s = connect_timeout_s
        self._environment = outside if outside is not None else ClientEnvironment()
        self._client: Client | None = None

    async def __aenter__(self) -> Client:
        connection = Connection(self._addresses, self._name, self._namespace, self._deadline_s, self._environment)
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
        assert self._client is not None, "__aexit__ called before __aenter__"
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
        """Stop the background tasks without wrapping the block's exception in an ExceptionGroup."""
        self._group.cancel_scope.cancel()
        if isinstance(error, anyio.get_cancelled_exc_class()):
            await self._group.__aexit__(type(error), error, error.__traceback__)
        else:
            await self._group.__aexit__(None, None, None)


def _description(result: dict[str, Any]) -> Description:
    return Description(result["name"], result["kind"], result["partitions"], result.get("settings", {}), result)
