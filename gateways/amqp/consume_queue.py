"""Takes messages from a queue, for a consumer or for basic.get.

Leased messages arrive in *runs*, each a range of consecutive offsets under one lease.

An `Attachment` is the broker's handle for a consumer. The broker calls `deliver` and `on_closed` through it. With
the option `hold`, leases have no deadline, as AMQP expects.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from gateways.amqp import methods
from gateways.amqp.channel import Channel, ChannelState
from gateways.amqp.consume_unacked import Item
from gateways.amqp.consumers import PREFETCH_GROWN_MAX, Consumer, Consumers, integer_argument
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.exclusive_queues import ExclusiveOwner
from gateways.amqp.message import envelope_from, envelope_of
from gateways.amqp.queues import locked, wait_for_dead_letters
from gateways.amqp.redelivery import mark_redelivery
from gateways.amqp.scope import Scope
from node.broker import Attachment, ConsumerOptions, LeasedRun, ReceivedRecords, ReceiveOptions
from plait.wire.batch.records import Record, iterate_run
from plait.wire.errors import InUse, NotFound, PlaitError, WrongKind
from replication.runtime.promise import Promise, all_of

WRITE_BYTES = 64 * 1024
"""Size of the messages that a consumer writes before it checks the write buffer again."""


class QueueConsumer(Consumer):
    def __init__(self, channel: Channel, method: methods.BasicConsume, queue: str, is_quorum: bool) -> None:
        super().__init__(channel, method, queue)
        self._is_quorum = is_quorum
        self._exclusive = method.exclusive and not is_quorum  # a quorum queue ignores the flag
        self._priority = integer_argument(method.arguments, "x-priority", lowest=-(1 << 63), default=0)
        self._attachment: Attachment | None = None
        self._waiting: deque[tuple[int, LeasedRun, Iterator[Record]]] = deque()
        """Leased records that the write buffer or a prefetch limit holds back, with their partition."""
        self._written: dict[int, tuple[int, int]] = {}
        """The (lease id, offset) of the last record written, by partition."""
        self._auto_acks: dict[Promise[None], None] = {}
        """The acks that are in flight for a no-ack consumer, as an ordered set."""
        self._paused = False  # this and `_throttled` are what `poll` last told the attachment
        self._throttled = False
        self._is_limited = False
        """Whether the channel's limit bounds this no-ack consumer's leases, because the channel is full."""
        self._stopped = False
        self._error: PlaitError | None = None
        self._end_direct: Callable[[], object] | None = None
        """Undoes `receive_directly`."""

    def receive_directly(self) -> None:
        """Let messages for a temporary queue go straight to this no-ack consumer, without being stored."""
        self._end_direct = self.channel.broker.declared.receive_directly(self.queue, self._write_now)

    def _write_now(self, value: bytes | None, key: bytes | None, headers: bytes) -> bool:
        """Deliver a message that bypasses the queue. Return False if the consumer has no room for it."""
        if self.room <= 0:
            return False
        envelope = envelope_from(headers, key, self.queue)
        self.write([(envelope.route, envelope.properties, value or b"", 0)])  # not stored, so its offset is 0
        return True

    async def start(self) -> None:
        client = self.channel.session.client
        self._follow_channel()
        options = ConsumerOptions(
            self._limit(), lease_ms=0, client=client, priority=self._priority, exclusive=self._exclusive, hold=True
        )
        attaching = self.channel.broker.consumers.attach(self.queue, "", options, self)
        attaching.then(self._on_attached)
        # `all_of` waits without raising, and lets the attach finish even if this task is cancelled.
        await all_of([attaching]).wait()
        error = attaching.error or self._error
        if error:
            raise explain_consume(self.channel, self.queue, error)

    @property
    def ids(self) -> list[str]:
        return self._attachment.consumer_ids if self._attachment is not None else []

    def poll(self) -> None:
        attachment = self._attachment
        if attachment is None or self._stopped:
            return
        if self._is_limited or (self.no_ack and self.consumers.shared_prefetch):
            self._follow_channel()
        while self._waiting:
            room = self.room
            if room <= 0:
                break
            self._write_some(attachment, room)
        # RabbitMQ has no default prefetch limit for a classic queue. Plait has one, so that a client that reads
        # slowly does not lease the whole queue, but doubles it whenever over half of it is unacknowledged.
        should_grow = self.default_prefetch < 2 * self.unacked and self.default_prefetch < PREFETCH_GROWN_MAX
        if should_grow and not self._is_quorum:
            self.default_prefetch = min(2 * self.default_prefetch, PREFETCH_GROWN_MAX)
            self.on_prefetch_changed()
        paused = not (self.active and self.channel.session.delivering)
        if paused != self._paused:
            self._paused = paused
            if paused:
                attachment.pause()
            else:
                attachment.resume()
        # While the channel's prefetch limit holds back leased messages, let other consumers get the next ones.
        throttled = bool(self._waiting and self.consumers.shared_prefetch)
        if throttled != self._throttled:
            self._throttled = throttled
            attachment.throttle(throttled)

    def on_prefetch_changed(self) -> None:
        if self._attachment is not None:
            self._attachment.set_prefetch(self._limit())

    def on_channel_full(self) -> None:
        self._follow_channel()

    def is_held_back(self) -> bool:
        # More than the limit can wait only if it was on its way when the channel filled up. That is delivered, or
        # it would be withheld from the queue's other consumers.
        waiting = sum(leased.run.count for _, leased, _ in self._waiting)
        return self._is_limited and waiting <= self.consumers.shared_prefetch

    def _follow_channel(self) -> None:
        """As in RabbitMQ, a no-ack consumer of a classic queue waits while its channel is full."""
        is_limited = self.no_ack and not self._is_quorum and self.consumers.is_full
        if is_limited != self._is_limited:
            self._is_limited = is_limited
            self.on_prefetch_changed()

    def settle(self, partition: int, action: str, items: Sequence[Item]) -> Promise[None]:
        assert self._attachment is not None, "only an attached consumer delivers"
        return self._attachment.settle_until_applied(partition, action, items)

    def stop(self) -> Promise[Any] | None:
        self._stopped = True
        self._waiting.clear()
        if self._end_direct is not None:
            self._end_direct()
            self._end_direct = None
            self.channel.session.state(ExclusiveOwner).on_stopped(self)
        if self._attachment is None or self._error is not None:
            return None
        # With `keep`, the written messages stay leased, because acks for them may still come: the automatic ones
        # of a no-ack consumer, or the client's while its channel is open. The unwritten ones are requeued.
        keep = self.no_ack or not self.channel.closed
        return all_of([self._attachment.detach(cancelled=True, seen=self._written, keep=keep), *self._auto_acks])

    def _limit(self) -> int:
        """Return the prefetch limit: the lower of the consumer's and the channel's, where 0 means not set.

        The default applies if neither is set, and to a no-ack consumer while its channel has room.
        """
        if self._is_limited and self.consumers.shared_prefetch:
            return self.consumers.shared_prefetch
        limits = () if self.no_ack else (self.prefetch, self.consumers.shared_prefetch)
        return min(filter(None, limits), default=self.default_prefetch)

    def _on_attached(self, attaching: Promise[Attachment]) -> None:
        self._attachment = attaching.value
        if self.no_ack and self.consumers.shared_prefetch:  # the channel may have filled up meanwhile
            self.on_prefetch_changed()
        if self._stopped:  # the earlier `stop` had no attachment to detach yet
            self.stop()

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
        try:
            for leased in runs:
                self._waiting.append((partition, leased, iterate_run(leased.run)))
            self.poll()
        except Exception as error:  # this runs in the partition actor, which a gateway bug must not stop
            self.channel.fail(error)

    def on_closed(self, error: PlaitError) -> None:
        """Cancel the consumer: its queue was deleted or stayed unavailable, or its user may no longer read it."""
        self._error = error
        if self.active:
            self.cancel()

    def _write_some(self, attachment: Attachment, room: int) -> None:
        """Write up to `room` messages of the first waiting run."""
        partition, (lease_id, deliveries, run, _), records = self._waiting[0]
        queue = self.queue
        size_bytes = 0
        messages: list[tuple[bytes, bytes, bytes, int]] = []
        redelivered: set[int] = set()
        for record in records:  # an iterator, so the next call continues where this one stops
            envelope = envelope_from(record.packed_headers, record.key, queue)
            body = record.value or b""
            properties = envelope.properties
            if deliveries > 1 or envelope.deaths:
                is_redelivery, properties = mark_redelivery(self.channel, queue, envelope, deliveries)
                if is_redelivery:
                    redelivered.add(record.offset)
            messages.append((envelope.route, properties, body, record.offset))
            size_bytes += len(body) + len(properties)
            if len(messages) == room or size_bytes >= WRITE_BYTES:
                break
        _, _, _, last_offset = messages[-1]
        if last_offset == run.last_offset:
            self._waiting.popleft()
        self._written[partition] = lease_id, last_offset
        self.write(messages, partition, lease_id, redelivered)
        if self.no_ack:
            _, _, _, first_offset = messages[0]
            acked = attachment.settle_until_applied(partition, "ack", [(lease_id, first_offset, last_offset)])
            self._auto_acks[acked] = None
            # The callback gets the promise, and so removes it from the set.
            acked.then(self._auto_acks.pop)


class _Fetched:
    """Stands in for a consumer as the *source* of basic.get's deliveries: it counts and settles them."""

    def __init__(
        self, settle: Callable[[int, str, Sequence[Item]], Promise[None]], queue: str, timeout_ms: int
    ) -> None:
        self._settle = settle
        self.unacked = 0
        self.queue = queue
        self.timeout_ms = timeout_ms
        self.has_own_timeout = False

    def settle(self, partition: int, action: str, items: Sequence[Item]) -> Promise[None]:
        return self._settle(partition, action, items)


class Gets(ChannelState):
    """Serves basic.get."""

    def __init__(self, channel: Channel) -> None:
        super().__init__(channel)
        self._consumers = channel.state(Consumers)
        self._sources: dict[tuple[int, int], _Fetched] = {}
        """One source for each (topic id, partition), so that the messages of a partition are requeued together."""
        self._draining = ""
        """The queue of the last basic.get, if that left messages in it."""

    async def get(self, method: methods.BasicGet) -> None:
        queue = self.channel.queue_name(method.queue)
        unacked = self._consumers.unacked
        settled = unacked.settled()
        # A client that works through a backlog does not wait for dead letters, unless it then finds nothing. Its
        # ack shares a round with the next lease.
        if queue == self._draining:
            if not unacked.settles_only_acks:
                await settled.wait()
            if await self._try_get(queue, method.no_ack, settled):
                return
        await settled.wait()
        await wait_for_dead_letters(self.channel, queue)
        if not await self._try_get(queue, method.no_ack, settled):
            self.channel.send(methods.BasicGetEmpty())

    async def _try_get(self, queue: str, no_ack: bool, settled: Promise[None]) -> bool:
        """Deliver a message, after the earlier ones are `settled`. Return False if the queue is empty."""
        channel = self.channel
        request_id = channel.session.env.random.randbytes(8).hex()
        options = ReceiveOptions(
            request_id, attempt=0, max_records=1, lease_ms=0, wait_ms=0, client=channel.session.client, hold=True
        )
        receiving = channel.broker.receiver.receive(queue, "", options)
        try:
            received = await receiving.wait()
            await settled.wait()
        except PlaitError as error:
            raise explain_consume(channel, queue, error) from None
        finally:
            if channel.closed and receiving.value is not None:  # nobody can take the message, so requeue it
                receiving.value.release()
        if channel.closed:
            return True
        self._draining = queue if received.runs and received.ready else ""
        for partition, (leased,) in received.runs.items():  # at most one run, of one message
            self._deliver(received, partition, leased, queue, no_ack)
        return bool(received.runs)

    def _deliver(
        self, received: ReceivedRecords, partition: int, leased: LeasedRun, queue: str, no_ack: bool
    ) -> None:
        unacked = self._consumers.unacked
        key = (received.topic_id, partition)
        # Forget the sources that hold no messages any more.
        self._sources = {source_key: source for source_key, source in self._sources.items() if source.unacked}
        source = self._sources.setdefault(
            key, _Fetched(received.settle_until_applied, queue, unacked.default_timeout_ms)
        )
        unacked.refresh_timeout(source)
        source.unacked += 1
        unacked.last_tag += 1
        tag = unacked.last_tag
        unacked.by_tag[tag] = (
            source,
            partition,
            leased.lease_id,
            leased.run.first_offset,
            unacked.start_timeout(source),
        )
        (record,) = iterate_run(leased.run)
        envelope = envelope_of(record, queue)
        redelivered, properties = mark_redelivery(self.channel, queue, envelope, leased.deliveries)
        self.channel.send_content(
            methods.BasicGetOk(tag, redelivered, envelope.exchange, envelope.routing_key, received.ready),
            properties,
            record.value or b"",
        )
        if no_ack:
            unacked.settle([unacked.by_tag.pop(tag)], "ack")


def explain_consume(scope: Scope, queue: str, error: Exception) -> Exception:
    """Use RabbitMQ's reply code and text where it has the same error."""
    name = scope.describe("queue", queue)
    if isinstance(error, NotFound):
        return scope.not_found("queue", queue)
    if isinstance(error, WrongKind):
        return AmqpError(Code.NOT_IMPLEMENTED, f"basic.get not supported by stream queues {name}")
    reason = error.reason if isinstance(error, PlaitError) else None
    if reason == "exclusive_queue":
        return locked(scope, queue)
    if reason == "single_active_consumer":
        return AmqpError(Code.RESOURCE_LOCKED, f"{name} has a single active consumer; use basic.consume")
    if isinstance(error, InUse):
        return AmqpError(Code.ACCESS_REFUSED, f"{name} in exclusive use")
    return error
