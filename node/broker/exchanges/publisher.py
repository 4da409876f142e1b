"""The publish path for single messages: validate one, and queue a copy for each of its destinations.

An accumulator batches messages for one partition, and a `Fanout` for many queues at once. A temporary queue may
not be in the catalogue yet. Headers are *packed* as in a Kafka record: a varint count, and then the pairs.

A publish resolves to the number of copies that were stored.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple
from zlib import crc32

from cluster.catalogue.topics import Topic
from cluster.exchanges.binding import Binding
from cluster.model.topic_settings import Settings, record_limit_bytes
from node.broker.exchanges.temporary_queues import TemporaryQueues, node_of_queue
from node.broker.exchanges.temporary_sender import TemporarySender
from node.broker.service import BrokerContext, BrokerService
from node.records.delivery_options import check_message_options, contains_option_name, is_fifo_queue
from node.routing.accumulator import (
    WAITING_BYTES_MAX,
    WAITING_MESSAGE_BYTES,
    Accumulator,
    Accumulators,
    WaitingMessage,
    too_many_waiting_error,
)
from node.routing.fanout import QUEUES_MIN, Fanout, total_stored
from node.routing.publish_forwarder import FlowControl, PublishForwarder, retry_delay_ns
from plait.wire.batch import packed_headers, read_headers
from plait.wire.batch.builder import Headers
from plait.wire.batch.checks import NO_KEY, check_header_count, too_large
from plait.wire.batch.varint import read_varint, varint
from plait.wire.errors import BadRequest, BatchInvalid, PlaitError
from plait.wire.headers.delivery import DELAY, PREFIX, TIME_MS_MAX, read_delivery
from plait.wire.headers.routing import EXCHANGE, EXCHANGE_DELAY, ROUTING_KEY
from plait.wire.partitioning import partition_for_key, partitioning_key
from replication.runtime.promise import Promise, rejected, resolved

HEADERS_CACHED = 512
"""Maximum distinct header blocks that a node remembers as valid."""
CACHED_HEADER_BYTES_MAX = 1_024
FANOUTS_CACHED = 64
Put = Callable[[WaitingMessage], None]
"""Queues a message for one partition, or for a whole fanout."""


class Destinations(NamedTuple):
    topics: list[Topic]
    """The queues and topics, each once."""
    delayed: frozenset[str] = frozenset()
    """The keys of those that the message reached through a delayed exchange."""
    reads_headers: bool = False
    """Whether other headers could give other destinations."""
    deferred: Sequence[str] = ()
    """The keys of temporary queues that the catalogue lacks."""
    sns_only: Sequence[Binding] = ()
    """The SNS subscriptions on the route that have a filter or an envelope."""

    def check_sns(self, sns_topic: str | None = None) -> None:
        """Raise BadRequest if a subscription's filter or envelope would be bypassed.

        `sns_topic` is the topic of an SNS publish, which applies those of its own subscriptions.
        """
        for binding in self.sns_only:
            if binding.source != sns_topic:
                raise BadRequest(
                    f"the SNS topic {binding.source} has a subscription with a filter policy or without raw "
                    "delivery; nothing was stored: publish to that topic through SNS, or give its subscriptions "
                    "RawMessageDelivery and no FilterPolicy"
                )


class Target(NamedTuple):
    name: str
    is_queue: bool
    partitions: list[Put]
    record_limit_bytes: int
    needs_key: bool
    """Whether it is a compacted topic, which refuses messages without a key."""
    delayed: bool
    """Whether the route to it passes a delayed exchange."""
    settings: Settings | None = None
    """None for a temporary queue that the catalogue lacks."""


class Plan(NamedTuple):
    """What publishing to one exchange with one routing key does. Valid until the catalogue changes."""

    targets: list[Target]
    route_headers: tuple[tuple[str, bytes], ...]
    """The headers that record the exchange and routing key."""
    packed_route_headers: bytes
    """Their encoding, without the count."""
    only: Put | None
    """The fast path: a single function that stores every copy.

    It is set if there is a single destination, or enough for a `Fanout` (QUEUES_MIN). Each of them must have one
    partition, and need no key and no delay.
    """
    limit_bytes: int
    """The lowest record limit of the targets."""
    reads_options: bool = False
    """Whether delivery options are checked before any copy is sent, and may choose its partition.

    A single queue with one partition needs neither, since its leader refuses what it cannot honour.
    """
    needs_options: bool = False
    """Whether a target is a FIFO queue, so that a message without delivery options is checked too."""


def lowest_limit_bytes(targets: list[Target]) -> int:
    return min([target.record_limit_bytes for target in targets], default=0)


_PublishHeld = Callable[[], Promise[int]]
"""Routes and publishes a held message when it is called."""


class _Held(NamedTuple):
    publish: _PublishHeld
    size_bytes: int
    flow: FlowControl | None
    promise: Promise[int]


class ExchangePublisher(BrokerService):
    """Publishes single messages (`Broker.exchange_publisher`). A session's `exchanges.publish` routes them."""

    def __init__(self, context: BrokerContext, forwarder: PublishForwarder, temporary: TemporaryQueues) -> None:
        super().__init__(context)
        self._clock = forwarder.scheduler.clock
        self._accumulators = Accumulators(forwarder, context.rpc, self._catalogue, context.limits.max_batch_bytes)
        self._temporary = TemporarySender(context, temporary, self._accumulators)
        self._fanouts: dict[tuple[Accumulator, ...], Fanout] = {}
        self._collecting: dict[str, Fanout] = {}
        """Maps a client to the fanout that still has unsent messages from it."""
        self._valid_headers: dict[bytes, bytes] = {}
        """A cache from packed headers, as a client sent them, to their validated form."""
        self.held: dict[str, list[_Held]] = {}
        """Maps a client to its messages that wait for this node's catalogue to catch up."""
        self._held_bytes = 0
        self.may_be_behind = context.metadata.may_be_behind

    def plan(self, destinations: Destinations, exchange: str, routing_key: str | None) -> Plan:
        """Prepare the publishes to some destinations.

        `routing_key` is None if it is the name of the only destination. Raises BadRequest.
        """
        if destinations.sns_only:
            destinations.check_sns()
        topics = destinations.topics
        sender = self._temporary
        # The sender tries to pass a message straight to a temporary queue's consumer, without storing it.
        if exchange:
            # A named exchange uses the sender only if earlier messages wait in it, so as not to overtake them.
            via_sender = {topic.name for topic in topics if topic.name in sender.waiting}
        else:
            # The default exchange uses it for every temporary queue. Only such a queue's name includes a node.
            via_sender = {topic.name for topic in topics if node_of_queue(topic.name)}
        targets = []
        for topic in topics:
            puts: list[Put]
            if topic.name in via_sender:
                puts = [partial(sender.put, topic.name)]
            else:
                puts = [self._accumulators.of(topic, partition).put for partition in range(len(topic.groups))]
            is_queue = topic.kind == "queue"
            limit_bytes = record_limit_bytes(topic.settings, self._limits.max_record_bytes)
            needs_key = "compact" in getattr(topic.settings, "cleanup", "")
            is_delayed = topic.name in destinations.delayed
            targets.append(Target(topic.name, is_queue, puts, limit_bytes, needs_key, is_delayed, topic.settings))
        for key in destinations.deferred:
            target = Target(
                key,
                is_queue=True,
                partitions=[partial(sender.put, key)],
                record_limit_bytes=self._limits.max_record_bytes,
                needs_key=False,
                delayed=False,
            )
            targets.append(target)

        headers = [(EXCHANGE, exchange.encode())] if exchange else []
        if routing_key is not None:
            headers.append((ROUTING_KEY, routing_key.encode(errors="surrogateescape")))
        put_all = None  # becomes `Plan.only`, the fast path
        if all(len(target.partitions) == 1 and not (target.needs_key or target.delayed) for target in targets):
            if len(targets) == 1:
                put_all = targets[0].partitions[0]
            elif len(targets) >= QUEUES_MIN and not (via_sender or destinations.deferred):
                accumulators = tuple(self._accumulators.of(topic, 0) for topic in topics)
                put_all = self._fanout(accumulators).put
        packed_without_count = packed_headers(headers)[1:]  # a count of at most 2 takes one byte
        reads_options = len(targets) > 1 or any(topic.kind == "topic" or len(topic.groups) > 1 for topic in topics)
        needs_options = reads_options and any(is_fifo_queue(topic.name, topic.settings) for topic in topics)
        lowest_bytes = lowest_limit_bytes(targets)
        return Plan(
            targets, tuple(headers), packed_without_count, put_all, lowest_bytes, reads_options, needs_options
        )

    def _fanout(self, queues: tuple[Accumulator, ...]) -> Fanout:
        if queues not in self._fanouts:
            if len(self._fanouts) >= FANOUTS_CACHED:
                self._fanouts.clear()
            self._fanouts[queues] = Fanout(queues, self._collecting)
        return self._fanouts[queues]

    def publish(
        self,
        plan: Plan,
        value: bytes | None,
        key: bytes | None,
        headers: Headers | bytes,
        client: str,
        flow: FlowControl | None = None,
    ) -> Promise[int]:
        """Store a copy in each target. Raises PlaitError, and stores nothing, if any copy is invalid."""
        targets, route_headers, packed_route_headers, put_all, limit_bytes, reads_options, needs_options = plan
        if not targets:
            return resolved(0)
        packed = self._valid_headers.get(headers) if type(headers) is bytes else None
        if packed is None:
            packed = self._checked(headers)
        placed_by = key
        if needs_options or (reads_options and PREFIX in packed and contains_option_name(packed)):
            placed_by = partitioning_key(key, read_headers(packed))
            for target in targets:
                if target.settings is not None:
                    check_message_options(target.name, target.settings, packed)
        content_bytes = len(value or b"") + len(key or b"")
        if route_headers:
            # Append the route's headers without decoding the message's own. Only the count in front changes.
            if packed[0] < 0x80:  # a zigzag varint of one byte, which is read inline to save a call
                count = packed[0] >> 1
                start = 1
            else:
                count, start = read_varint(packed, 0)
            packed = varint(count + len(route_headers)) + packed[start:] + packed_route_headers
        size_bytes = content_bytes + len(packed)
        if size_bytes > limit_bytes:
            raise too_large("message", size_bytes, limit_bytes)
        # If the client's earlier messages wait in a different fanout, send them first to keep the order.
        if client in self._collecting and self._collecting[client].put != put_all:
            self._collecting[client].send()
        if put_all is not None:
            message = WaitingMessage(client, value, key, packed, size_bytes, flow)  # also its own promise
            put_all(message)
            return message

        # Check all targets before storing any copy.
        # The headers for targets behind a delayed exchange. They are built at the first such target, and remain
        # the object `packed` itself if the message asks for no delay.
        packed_with_delay = packed
        for target in targets:
            if target.needs_key and key is None:
                raise BatchInvalid(f"the message for {target.name} {NO_KEY}; nothing was stored")
            if target.delayed:
                if packed_with_delay is packed:
                    packed_with_delay = _with_delay(packed)
                if packed_with_delay is not packed and not target.is_queue:
                    raise BadRequest(
                        f"{target.name} is a topic, which cannot delay messages; nothing was stored: "
                        f"bind a queue, or omit {EXCHANGE_DELAY}"
                    )
        copies: list[Promise[int]] = []
        for target in targets:
            copy = WaitingMessage(
                client, value, key, packed_with_delay if target.delayed else packed, size_bytes, flow
            )
            copies.append(copy)
            partition_count = len(target.partitions)
            partition = 0 if partition_count == 1 else _partition(placed_by, client, partition_count)
            put = target.partitions[partition]
            put(copy)
        return copies[0] if len(copies) == 1 else total_stored(copies)

    def publish_each(
        self, exchange: str, copies: Sequence[tuple[Topic, bytes, Headers]], client: str
    ) -> list[Promise[int]]:
        """Store a different message in each destination. Raises RecordTooLarge before storing any."""
        plans = [self.plan(Destinations([topic]), exchange, routing_key="") for topic, _, _ in copies]
        packed = [self._checked(headers) for _, _, headers in copies]
        for plan, headers, (_, value, _) in zip(plans, packed, copies, strict=True):
            size_bytes = len(value) + len(headers) + len(plan.packed_route_headers)
            if size_bytes > plan.targets[0].record_limit_bytes:
                raise too_large("message", size_bytes, plan.targets[0].record_limit_bytes)
        sent = []
        for plan, (_, value, pairs) in zip(plans, copies, strict=True):
            try:
                sent.append(self.publish(plan, value, None, pairs, client))
            except PlaitError as error:
                sent.append(rejected(error))
        return sent

    def _checked(self, headers: Headers | bytes) -> bytes:
        """Validate and encode headers. Those that record an earlier route are dropped."""
        pairs = read_headers(headers) if isinstance(headers, bytes) else headers
        check_header_count(len(pairs))
        read_delivery(pairs)  # raises if a delivery option, such as a delay, is invalid
        kept = [pair for pair in pairs if pair[0] != EXCHANGE and pair[0] != ROUTING_KEY]  # pair[0] is the name
        if not isinstance(headers, bytes):
            return packed_headers(kept)
        packed = headers if len(kept) == len(pairs) else packed_headers(kept)
        if len(headers) <= CACHED_HEADER_BYTES_MAX:
            if len(self._valid_headers) >= HEADERS_CACHED:
                self._valid_headers.clear()
            self._valid_headers[headers] = packed
        return packed

    def when_current(
        self, client: str, size_bytes: int, publish: _PublishHeld, flow: FlowControl | None
    ) -> Promise[int]:
        """Call `publish` after the local catalogue has caught up, and after the client's earlier held messages."""
        held = _Held(publish, size_bytes + WAITING_MESSAGE_BYTES, flow, Promise())
        # If too much is held, slow the client down through `flow`. Without flow control, accept only its first
        # held message.
        if self._held_bytes > WAITING_BYTES_MAX:
            if flow is not None:
                flow.on_wait(too_many_waiting_error("routing"), held.promise)
            elif client in self.held:
                return rejected(too_many_waiting_error("routing"))
        if client not in self.held:
            self.held[client] = []
            self._tasks.spawn("broker/route", self._release, client)
        self.held[client].append(held)
        self._held_bytes += held.size_bytes
        return held.promise

    async def _release(self, client: str) -> None:
        """Publish a client's held messages in order, after bringing the catalogue up to date.

        If the update fails, a message that finds no destination may not really be unroutable. If its client has
        flow control and the failure is temporary, it is held again, with all later ones. Otherwise it fails.
        """
        while self.held[client]:
            held = self.held[client]
            # The read barrier covers only the messages held so far. Later ones wait for the next pass.
            self.held[client] = []
            failure = None
            try:
                await self._metadata.read_barrier()
            except PlaitError as error:
                failure = error
            for index, (publish, size_bytes, flow, promise) in enumerate(held):
                published = publish()
                found_no_destination = published.done and not published.value
                if failure is None or not found_no_destination:
                    published.then(promise.complete_from)
                elif flow is None or not failure.retriable:
                    promise.reject(failure)  # the destination may exist after all
                else:
                    self.held[client] = held[index:] + self.held[client]
                    await self._clock.sleep_until(self._clock.monotonic_ns() + retry_delay_ns(failure))
                    break
                self._held_bytes -= size_bytes
        del self.held[client]


def _partition(key: bytes | None, client: str, count: int) -> int:
    """Choose by the `partitioning_key`. A client's messages without one share a partition, and stay in order."""
    return crc32(client.encode()) % count if key is None else partition_for_key(key, count)


def _with_delay(packed: bytes) -> bytes:
    """Turn `x-delay` into a delivery option. As in RabbitMQ, anything but a positive number means no delay."""
    headers = read_headers(packed)
    text = dict(headers).get(EXCHANGE_DELAY) or b""
    delay, _, _ = text.partition(b".")  # whole milliseconds
    if not delay.isdigit() or len(delay) > len(str(TIME_MS_MAX)) or not 0 < int(delay) <= TIME_MS_MAX:
        return packed
    return packed_headers([(DELAY, delay), *headers])
