"""A session's publishing, reading and consuming. `publisher.py` and `consume/` document the operations.

Publishing needs write permission, and reading needs read permission for as long as it lasts. The `Meter` applies
quotas. A rate is *in debt* while the client has used more than it allows.

The guard's `watch_*` methods end a waiting request or a consumer if the user loses read permission, and
`localized` turns the keys in a result back into names. `LeaseHolders` lets an operator trace a lease to this
session's connection.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from node.broker.access.guard import Guard
from node.broker.access.lease_holders import LeaseHolders
from node.broker.access.meter import Meter, MeteredService
from node.broker.access.origins import require_origins
from node.broker.consume.attachment import Attachment
from node.broker.consume.consumers import ConsumerOptions
from node.broker.consume.receive_types import ReceivedRecords, ReceiveOptions
from node.broker.facade import Broker
from node.broker.results import MessageTrace, PeekPage, PendingPage
from node.delivery.subscription import Settled
from node.dispatch.consumer import LeasedRun
from node.partition.browse.browser import PendingQuery, TraceQuery
from node.partition.browse.cursor import PeekQuery
from node.partition.mailbox import Published
from node.partition.reading.fetch import Fetched, Located
from node.routing.consumer_proxy import DeliveryReceiver
from node.routing.publish_forwarder import FlowControl
from node.rpc.queues import Originals
from plait.wire.errors import Closed, PlaitError
from plait.wire.native.pinning import parse_pinned
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise, rejected


class SessionPublisher(MeteredService):
    def new_producer(self) -> Promise[tuple[int, int]]:
        self._guard.require_producer_id()
        # A client that already has its credentials keeps its id when authentication is turned on.
        return self._broker.publisher.new_producer(self._guard.user or self._guard.who.unverified_user)

    def publish(
        self,
        name: str,
        partition: int,
        batch: Buffer,
        client: str,
        wait_ms: int = -1,
        flow: FlowControl | None = None,
        is_alone: bool = False,
    ) -> Promise[Published]:
        key = self._guard.publish_key(name, batch)
        publish = self._broker.publisher.publish
        if self._guard.user:  # without a login, nothing says who a sender is
            publish = partial(publish, check_origins=partial(require_origins, self._guard, key))
        if not self._meter.is_active:
            return publish(key, partition, batch, client, wait_ms, flow, is_alone)
        store = partial(publish, key, partition, batch, client, wait_ms, flow, is_alone)
        return self._meter.publish(key, len(batch), store)

    def originals(self, name: str, dedup_ids: list[str]) -> Promise[Originals]:
        """Look up the messages that were first stored with these deduplication ids."""
        return self._broker.publisher.originals(self._guard.key("write", name), dedup_ids)

    def leader_elsewhere(self, name: str, partition: int) -> tuple[int, str]:
        """Return (node id, client address) of a partition's leader, or (0, "") if it is local or unknown.

        This is called after a publish, and checks no right, so that a right revoked meanwhile cannot fail it.
        """
        return self._broker.publisher.leader_elsewhere(self._guard.names.qualify(name), partition)

    def set_entry_node(self, client: str, node: int) -> None:
        self._broker.publisher.set_entry_node(client, node)

    def client_gone(self, client: str) -> None:
        self._broker.publisher.client_gone(client)


class SessionReader(MeteredService):
    def fetch(
        self, name: str, partition: int, offset: int, max_bytes: int, wait_ms: int, nearest: bool = False
    ) -> Promise[Fetched]:
        """Read batches. A refusal rejects the promise and is not raised, since gateways call this in callbacks."""
        try:
            key = self._guard.key("read", name)
        except PlaitError as error:
            return rejected(error)
        if self._meter.is_active and max_bytes:  # a fetch of 0 bytes uses no quota
            promise = self._fetch_within_quota(key, partition, offset, max_bytes, wait_ms, nearest)
        else:
            promise = self._broker.reader.fetch(key, partition, offset, max_bytes, wait_ms, nearest)
        return self._guard.watch_poll(key, promise)

    def _fetch_within_quota(
        self, key: str, partition: int, offset: int, max_bytes: int, wait_ms: int, nearest: bool
    ) -> Promise[Fetched]:
        def start(wait_left_ms: int, is_in_debt: bool) -> Promise[Fetched]:
            size_bytes = 0 if is_in_debt else self._meter.read_bytes_max(key, max_bytes)
            return self._broker.reader.fetch(key, partition, offset, size_bytes, wait_left_ms, nearest)

        return self._meter.read(key, wait_ms, start, lambda fetched: sum(map(len, fetched.batches)))

    def partition_count(self, name: str) -> int | None:
        """Count a topic's partitions if `name` is pinned (it includes the topic's id). Otherwise return None."""
        pinned = parse_pinned(name)
        return None if pinned is None else self._broker.reader.partition_count(pinned.topic_id)

    def locate(self, name: str, partition: int, at: str | int) -> Promise[Located]:
        # Looking up an offset needs no read permission: any grant on the name gives the right "use".
        return self._broker.reader.locate(self._guard.visible_key(name, "use"), partition, at)

    def lag(self, name: str, partition: int, offset: int) -> Promise[int]:
        return self._broker.reader.lag(self._guard.visible_key(name, "use"), partition, offset)

    def peek(self, name: str, partition: int, query: PeekQuery) -> Promise[PeekPage]:
        query = query._replace(subscription=self._guard.subscription_key(query.subscription))
        return self._broker.reader.peek(self._guard.key("read", name), partition, query)

    def pending(self, name: str, partition: int, query: PendingQuery) -> Promise[PendingPage]:
        query = query._replace(subscription=self._guard.subscription_key(query.subscription))
        return self._broker.reader.pending(self._guard.key("read", name), partition, query)

    def trace(self, name: str, partition: int, query: TraceQuery) -> Promise[MessageTrace]:
        query = query._replace(subscription=self._guard.subscription_key(query.subscription))
        return self._guard.localized(self._broker.reader.trace(self._guard.key("read", name), partition, query))


class _MeteredReceiver(Struct):
    """Counts deliveries against a quota."""

    receiver: DeliveryReceiver
    meter: Meter
    key: str
    attachment: Attachment | None = None

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
        if self.meter.is_active:
            self.meter.count_delivered(self.key, _size_bytes(runs), self.attachment)
        self.receiver.deliver(partition, runs)

    def on_closed(self, error: PlaitError) -> None:
        self.receiver.on_closed(error)


class SessionConsumerService(MeteredService):
    def __init__(self, broker: Broker, guard: Guard, meter: Meter, holders: LeaseHolders) -> None:
        super().__init__(broker, guard, meter)
        self._holders = holders

    def attach(
        self, name: str, subscription: str, options: ConsumerOptions, receiver: DeliveryReceiver
    ) -> Promise[Attachment]:
        """Attach a consumer. It ends with PermissionDenied when the user loses read permission."""
        guard = self._guard
        key = guard.key("read", name)
        subscription = guard.consumed_group_key(subscription, key)
        metered = _MeteredReceiver(receiver, self._meter, key)

        def attached(promise: Promise[Attachment]) -> None:
            if promise.value is not None:
                metered.attachment = promise.value
                self._holders.add_attachment(key, subscription, options.prefetch, promise.value)
                guard.watch_attachment(key, promise.value, subscription)

        promise = self._broker.consumers.attach(key, subscription, options, metered)
        promise.then(attached)
        return promise


class SessionReceiver(MeteredService):
    def __init__(self, broker: Broker, guard: Guard, meter: Meter, holders: LeaseHolders) -> None:
        super().__init__(broker, guard, meter)
        self._holders = holders
        self._metered_receives: dict[Promise[ReceivedRecords], tuple[str, str]] = {}
        """The key and request id of each receive that may be waiting for a quota.

        The partition's leader has not seen such a request yet, so `cancel` must end it here.
        """

    def receive(self, name: str, subscription: str, options: ReceiveOptions) -> Promise[ReceivedRecords]:
        key = self._guard.key("read", name)
        subscription = self._guard.consumed_group_key(subscription, key)

        def received(promise: Promise[ReceivedRecords]) -> None:
            if promise.value is not None and promise.value.runs:
                self._holders.add_receive(key, subscription, self._broker.receiver.owner_of(options))

        if self._meter.is_active:
            promise = self._receive_within_quota(key, subscription, options)
        else:
            promise = self._broker.receiver.receive(key, subscription, options)
        promise.then(received)
        return self._guard.watch_poll(key, promise)

    def _receive_within_quota(
        self, key: str, subscription: str, options: ReceiveOptions
    ) -> Promise[ReceivedRecords]:
        def start(wait_left_ms: int, is_in_debt: bool) -> Promise[ReceivedRecords]:
            # Even in debt, ask for one message: an empty result would claim that the queue is empty.
            records = min(1, options.max_records) if is_in_debt else options.max_records
            size_bytes = self._meter.read_bytes_max(key, options.max_bytes)
            limited = replace(options, wait_ms=wait_left_ms, max_records=records, max_bytes=size_bytes)
            return self._broker.receiver.receive(key, subscription, limited)

        def size_of(received: ReceivedRecords) -> int:
            return sum(map(_size_bytes, received.runs.values()))

        promise = self._meter.read(key, options.wait_ms, start, size_of)
        self._metered_receives[promise] = key, options.request_id

        def forget(_: object = None) -> None:
            self._metered_receives.pop(promise, None)

        promise.then(forget)
        promise.when_abandoned(forget)
        return promise

    def cancel(self, name: str, request_id: str) -> Promise[None]:
        key = self._guard.key("read", name)
        waiting = [promise for promise, request in self._metered_receives.items() if request == (key, request_id)]
        for promise in waiting:
            promise.abandon(Closed("the client cancelled this receive"))
        return self._broker.receiver.cancel(key, request_id)

    def settle(
        self,
        name: str,
        subscription: str,
        source: tuple[str, int],
        partition: int,
        action: str,
        span_ms: int,
        items: Sequence[tuple[int, int, int]],
        text: str = "",
    ) -> Promise[Settled]:
        """Ack, requeue, reject or extend leased records; see `Attachment.settle`.

        `source` is the (cluster id, topic id) that they were received from. Each item is (lease id, first offset,
        last offset).
        """
        key = self._guard.key("read", name)
        subscription = self._guard.consumed_group_key(subscription, key)
        return self._broker.receiver.settle(key, subscription, source, partition, action, span_ms, items, text)


def _size_bytes(runs: list[LeasedRun]) -> int:
    return sum(len(leased.run.body) for leased in runs)
