"""Programs that know only what they sent and received. Any repeat, loss, reordering or error is a violation."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Awaitable
from contextlib import contextmanager
from itertools import count
from typing import Any, ClassVar

import trio

from node.broker.consume.consumers import ConsumerOptions
from node.broker.consume.receive_types import ReceiveOptions
from node.broker.facade import Broker
from node.broker.kafka.share_groups import SHARE_REQUEST, ShareMember
from node.broker.redis.stream_groups import GroupRead
from node.broker.redis.streams import Append
from node.coordinator.kafka.tickets import NO_TICKET, Tickets
from node.delivery.lease_owners import COUNTED_REQUEST
from node.dispatch.consumer import LeasedRun
from plait.wire.batch.builder import Headers
from plait.wire.batch.records import iterate_run
from plait.wire.errors import Overloaded, PlaitError, TransactionAborted
from plait.wire.headers.delivery import TTL
from tests.history.kafka_transactions import Request
from tests.sim.cluster.gateways.kafka_transactions import Committer, GroupOffset, ProducerEpoch, TransactionKey
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Client, Workload, until

OBSERVED_NODES = 3
"""The first nodes have the clients, and are never restarted."""
PAUSE_S_MAX = 1.0
POLL_MS = 200
LEASE_MS = 30_000
JOB_S = (0, 0, 0.05, 0.3, 1.5)
NAME = "work"


class Program(Workload):
    """Each observed node has a publisher and a consumer of one queue or topic."""

    is_queue = True
    own_settings: ClassVar[dict[str, Any]] = {}
    headers: Headers = ()
    first_events: tuple[str, ...] = ()
    """The director's events that this program needs in every run."""

    def __init__(self, world) -> None:
        super().__init__(world)
        self.world = world
        self.log = self.declare(NAME, self.own_settings, is_queue=self.is_queue)
        self.log.checks_snapshots = False  # the gateways layer does, and it would take a quarter of the time
        self.confirmed: set[bytes] = set()
        self.received: dict[bytes, str] = {}
        """The consumer of each message, in order of delivery."""
        self._ready_consumers = 0
        self._publishers = OBSERVED_NODES

    @contextmanager
    def step(self, what: str, wait_ms: int = 0):
        began_s = trio.current_time()
        try:
            yield
        except PlaitError as error:
            self.broken(f"{what} fails with {error!r}")
            raise
        took_s = trio.current_time() - began_s - wait_ms / 1_000
        if took_s > PAUSE_S_MAX:
            self.broken(f"{what} pauses for {took_s:.2f} s")

    async def call(self, what: str, request: Awaitable[Any], wait_ms: int = 0) -> Any:
        with self.step(what, wait_ms):
            return await request

    async def run(self, client: Client) -> None:
        await until(lambda: self.is_prepared)
        if client.number:
            await self.consume(client)
            return
        await until(lambda: self._ready_consumers == OBSERVED_NODES)
        while not self.healed.is_set():
            if self.world.director.is_active(client):
                await self.publish(client)
            await client.think()
        self._publishers -= 1

    async def prepare(self, broker: Broker) -> None:
        self.is_prepared = True

    async def publish(self, client: Client) -> None:
        values = [client.next_value() for _ in range(client.random.choice((1, 1, 3)))]
        for value, promise in [(each, client.route([NAME], each, self.headers, ACKNOWLEDGED)) for each in values]:
            await self.call("a publish", promise.wait())
            self.confirmed.add(value)

    async def consume(self, client: Client) -> None:
        self._ready_consumers += 1
        while not self.is_done:
            await self.poll(client)

    async def poll(self, client: Client) -> None:
        raise NotImplementedError

    @property
    def is_done(self) -> bool:
        return not self._publishers and self.confirmed <= self.received.keys()

    def receive(self, client: Client, value: bytes, deliveries: int = 1) -> None:
        if value in self.received or deliveries > 1:
            self.broken(f"{value!r} is delivered again, with the count {deliveries}")
        self.received[value] = client.name

    def items(self, client: Client, runs: list[LeasedRun]) -> list[tuple[int, int, int]]:
        for leased in runs:
            for record in iterate_run(leased.run):
                self.receive(client, bytes(record.value), leased.deliveries)
        return [(leased.lease_id, leased.run.first_offset, leased.run.last_offset) for leased in runs]

    async def work(self, client: Client) -> None:
        await trio.sleep(client.random.choice(JOB_S))

    async def settle(self, request: Awaitable[Any]) -> None:
        settled = await self.call("an ack", request)
        if settled.lost:
            self.broken(f"the leases of {settled.lost} are lost")

    async def finish(self, client: Client) -> None:
        if discards := self.log.state.discards.snapshot():
            self.broken(f"messages are discarded: {discards}")

    def check_discards(self) -> None:
        """A discarded message never arrives, so the run would not reach `finish`."""
        if self.log.state.discards.snapshot():
            self.broken(f"messages are discarded: {self.log.state.discards.snapshot()}")


class Attached(Program):
    """Consumers that stay attached, as those of the SDK and AMQP do. They attach in the order of their nodes."""

    def options(self, client: Client, position: int) -> ConsumerOptions:
        return ConsumerOptions(5, LEASE_MS, client.name)

    async def consume(self, client: Client) -> None:
        position = self.world.boxes.index(client.life.box)
        await until(lambda: self._ready_consumers == position)
        inbox = _Inbox(self, client)
        attaching = client.broker.consumers.attach(NAME, "", self.options(client, position), inbox)
        attachment = await attaching.wait()
        attachment.resume()
        await trio.sleep(0.1)
        self._ready_consumers += 1

        async def handle(items) -> None:
            await self.work(client)
            await self.settle(attachment.settle(0, "ack", 0, items).wait())

        async with trio.open_nursery() as jobs:
            while not self.is_done or inbox.deliveries.statistics().current_buffer_used:
                with trio.move_on_after(POLL_MS / 1_000):
                    jobs.start_soon(handle, await inbox.deliveries.receive())
                self.check_discards()
        await attachment.detach(cancelled=True).wait()


class _Inbox:
    def __init__(self, program: Program, client: Client) -> None:
        self._program = program
        self._client = client
        self._sender, self.deliveries = trio.open_memory_channel(math.inf)

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
        self._sender.send_nowait(self._program.items(self._client, runs))

    def on_closed(self, error: PlaitError) -> None:
        self._program.broken(f"a consumer is cancelled: {error!r}")


class SoftLeases(Attached):
    own_settings: ClassVar = {"leases": "soft"}


class FairQueue(Attached):
    own_settings: ClassVar = {"fair_by": "key"}


class ZeroTtl(Attached):
    """AMQP's expiration of 0, with consumers that can always take a message."""

    headers = ((TTL, b"1"),)

    def options(self, client: Client, position: int) -> ConsumerOptions:
        return ConsumerOptions(10_000, 0, client.name, hold=True)


class OneConsumer(Attached):
    """Only the consumer on node `favourite` may get messages, and it gets them in order."""

    favourite = 0

    def receive(self, client: Client, value: bytes, deliveries: int = 1) -> None:
        if client.life.box is not self.world.boxes[self.favourite]:
            self.broken(f"{value!r} goes to {client.name}")
        if value != self.log.values[len(self.received)]:
            self.broken(f"{value!r} overtakes {self.log.values[len(self.received)]!r}")
        super().receive(client, value, deliveries)


class SingleActiveConsumer(OneConsumer):
    own_settings: ClassVar = {"single_active_consumer": True}


class ConsumerPriorities(OneConsumer):
    favourite = 2

    def options(self, client: Client, position: int) -> ConsumerOptions:
        return ConsumerOptions(10_000, 0, client.name, priority=position, hold=True)


class ShareGroup(Program):
    is_queue = False

    async def prepare(self, broker: Broker) -> None:
        await broker.share_groups.subscribe("workers", broker.access.catalogue.topic(NAME))
        self.is_prepared = True

    async def consume(self, client: Client) -> None:
        await until(lambda: client.broker.access.catalogue.subscriptions.all())
        await client.broker.share_groups.heartbeat(
            "workers", ShareMember(client.name, 0, "", "", None, [NAME])
        ).wait()
        await super().consume(client)

    async def poll(self, client: Client) -> None:
        broker = client.broker
        member = ShareMember(client.name, 1, "", "", None, topics=None)
        await self.call("a heartbeat", broker.share_groups.heartbeat("workers", member).wait())
        request_id = f"{SHARE_REQUEST}{client.random.getrandbits(64):x}"
        options = ReceiveOptions(request_id, 0, 10, LEASE_MS, POLL_MS, client.name, partition=0)
        received = await self.call("a fetch", broker.receiver.receive(NAME, "workers", options).wait(), POLL_MS)
        if items := self.items(client, received.runs.get(0, [])):
            await self.work(client)
            source = broker.cluster_id, received.topic_id
            await self.settle(broker.receiver.settle(NAME, "workers", source, 0, "ack", 0, items).wait())


class Sqs(Program):
    async def poll(self, client: Client) -> None:
        broker = client.broker
        request_id = f"{COUNTED_REQUEST}{client.random.getrandbits(64):x}"
        options = ReceiveOptions(request_id, 0, 10, LEASE_MS, POLL_MS, client.name, mergeable=True)
        received = await self.call("a receive", broker.receiver.receive(NAME, "", options).wait(), POLL_MS)
        if items := self.items(client, received.runs.get(0, [])):
            await self.work(client)
            source = broker.cluster_id, received.topic_id
            await self.settle(broker.receiver.settle(NAME, "", source, 0, "delete", 0, items).wait())


class RedisGroup(Program):
    is_queue = False

    async def prepare(self, broker: Broker) -> None:
        await broker.stream_groups.open(lambda _: NAME, b"group").create(0, None)
        self.is_prepared = True

    async def publish(self, client: Client) -> None:
        value = client.next_value()
        await self.call("an XADD", client.broker.streams.append(NAME, Append(None, value, b"\0")).wait())
        self.confirmed.add(value)

    async def poll(self, client: Client) -> None:
        group = client.broker.stream_groups.open(lambda _: NAME, b"group")
        deliveries, _ = await self.call("an XREADGROUP", group.read(GroupRead(client.name.encode(), 5)))
        for each in deliveries:
            self.receive(client, bytes(each.entry.value))
        if deliveries:
            await self.work(client)
            acked = await self.call("an XACK", group.ack([each.id for each in deliveries]))
            if acked != len(deliveries):
                self.broken(f"XACK counts {acked} of {len(deliveries)} entries")
        await client.think()


class Transactions(Program):
    """Kafka transactions with offsets. The log shows what a consumer would read."""

    is_queue = False

    def __init__(self, world) -> None:
        super().__init__(world)
        self.log.on_record = lambda offset: None  # some records are markers
        self._producers: dict[str, ProducerEpoch] = {}
        self._offsets = count(1)
        self._tickets: dict[str, Tickets] = defaultdict(Tickets)

    async def publish(self, client: Client) -> None:
        broker = client.broker
        tickets = self._tickets[client.name]
        if client.name not in self._producers:
            self._producers[client.name] = await self._at_coordinator(
                client,
                "an init",
                lambda there: there.init(client.name, LEASE_MS, ProducerEpoch(-1, -1), "", tickets),
            )
        key = TransactionKey(client.name, *self._producers[client.name])
        value = client.next_value()
        batch = Request("write", client.name, *self._producers[client.name], value=value.decode()).batch()
        with self.step("a transactional write"):
            await self._write(client, key, batch)
        offset = GroupOffset(broker.keys.peek(NAME).topic.topic_id, 0, next(self._offsets))
        committer = Committer(client.name)
        await self._at_coordinator(
            client,
            "an offset commit",
            lambda there: there.join_and_commit(key, committer, [offset], None, tickets),
        )
        self._producers[client.name] = await self._at_coordinator(
            client, "a commit", lambda there: there.end_epoch(key, True, "", tickets)
        )
        self.confirmed.add(value)

    async def _write(self, client: Client, key: TransactionKey, batch) -> None:
        """Retry where the gateway gives a Kafka client an error that it retries by itself (produce.py)."""
        broker = client.broker
        while True:
            may_be_unprepared = False
            try:
                if (joined := broker.producers.join_partition(key, NAME, 0, None, is_added=False)) is not None:
                    may_be_unprepared = await joined.wait()
                await broker.publisher.publish(NAME, 0, batch, client.name, -1, ACKNOWLEDGED).wait()
                return
            except Overloaded:
                pass  # its previous transaction is still finishing
            except TransactionAborted:
                if not may_be_unprepared:
                    raise
            await trio.sleep(0.02)

    async def _at_coordinator(self, client: Client, what: str, request):
        """The client's own node forwards. A Kafka client sends a request again that has only got it a ticket."""

        async def ask():
            while True:
                try:
                    return await request(client.broker.producers)
                except Overloaded as error:
                    if error.reason != NO_TICKET:
                        raise

        return await self.call(what, ask())

    async def consume(self, client: Client) -> None:
        self._ready_consumers += 1

    async def finish(self, client: Client) -> None:
        state = self.log.state
        await until(lambda: state.last_stable_offset == state.next_offset)
        for value in self.confirmed:
            if self.log.values.count(value) != 1:
                self.broken(f"{value!r} is stored {self.log.values.count(value)} times")


PROGRAMS = {
    "soft leases": SoftLeases,
    "zero TTL": ZeroTtl,
    "single active consumer": SingleActiveConsumer,
    "consumer priorities": ConsumerPriorities,
    "share group": ShareGroup,
    "SQS": Sqs,
    "Redis group": RedisGroup,
    "transactions": Transactions,
    "fair queue": FairQueue,
}
