"""Publishes that a node holds back and resends for its clients: routed messages and pipelined batches."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

import trio

from node.partition.mailbox import Published
from node.routing.fanout import QUEUES_MIN, is_queue_full
from plait.wire.batch import BatchBuilder
from plait.wire.errors import Closed, PlaitError
from plait.wire.queue_arguments import parse_declaration
from replication.runtime.promise import Promise
from tests.sim.cluster.gateways.workload import (
    ACKNOWLEDGED,
    POLL_S,
    UNACKNOWLEDGED,
    Client,
    Workload,
    outcome,
    surely,
    until,
)

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

PIPELINE_MAX = 60
"""Publishes without an outcome at which a client pauses. More than admission lets one producer queue."""
DEAD_LENGTH_MAX = 4
FOLLOW_UP_S = 0.01
"""A pause after which a part of a burst is stored, so that more publishes could overtake a refused part."""
TOGETHER_S = 0.25
"""Interval at which the producers of single messages all publish."""


@dataclass(slots=True)
class Sent:
    client: Client
    values: list[bytes]
    promise: Promise[Any]
    must_be_stored: bool
    """Whether the node must store it if it keeps running."""
    error: Exception | None = None
    """The error that the client got from a running node."""
    refused_after: int = 0
    """How many publishes all clients had sent when the error came."""


class Publishing(Workload):
    clients_per_node = 3

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self.sent: list[Sent] = []
        self.cluster_settings = {"partition_in_flight_publishes": self.random.choice((1, 2, 8))}

    def send(self, client: Client) -> Sent:
        raise NotImplementedError

    async def run(self, client: Client) -> None:
        pending: list[Promise[Any]] = []
        while not self.healed.is_set():
            pending = [promise for promise in pending if not promise.done]
            for _ in range(min(client.random.choice((1, 1, 1, 2, 5, 40)), PIPELINE_MAX - len(pending))):
                pending.append(self._track(self.send(client)))
            if client.random.random() < 0.5:
                await trio.sleep(FOLLOW_UP_S)
                continue
            for _ in range(6):
                await client.think()
            self.between_bursts(client, pending)
        for promise in pending:
            await outcome(promise)

    def between_bursts(self, client: Client, pending: list[Promise[Any]]) -> None:
        pass

    def _track(self, sent: Sent) -> Promise[Any]:
        def note(done: Promise[Any]) -> None:
            if not sent.client.life.dead:
                sent.error, sent.refused_after = done.error, len(self.sent)

        self.sent.append(sent)
        sent.promise.then(note)
        return sent.promise

    def check_outcomes(self, name: str) -> None:
        stored = set(self.logs[name].values)
        for sent in self.sent:
            error, is_stored = sent.error, stored.issuperset(sent.values)
            is_due = sent.promise.value is not None or (sent.must_be_stored and not sent.client.life.dead)
            if is_due and not is_stored:
                self.broken(f"{name}: {sent.values[0]!r} is lost; its outcome was {error!r}")
            elif is_stored and is_refusal(error):
                self.broken(f"{name}: {sent.values[0]!r} is stored, but was refused with {error!r}")


class Fanout(Publishing):
    """Each node has an AMQP publisher with confirms, one without, and an SNS publisher without flow control."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self.declare("healthy", {"max_publish_records_per_s": self.random.choice((None, 100))})
        self.limit = self.random.choice((1, 20))
        self.declare("full", {"max_backlog_records": self.limit, "attributes": {"amqp.x-max-length": self.limit}})
        bounded = {"x-queue-type": "quorum", "x-overflow": "reject-publish"}
        dead_letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead", "x-message-ttl": 1}
        strict = {"x-dead-letter-strategy": "at-least-once", "x-max-length": 30}
        self.declare("expiring", amqp_settings(bounded | dead_letters | strict))
        self.declare("dead", amqp_settings(bounded | {"x-max-length": DEAD_LENGTH_MAX}))
        self.logs["dead"].on_record = self._check_dead_letter

    def _check_dead_letter(self, offset: int) -> None:
        dead = self.logs["dead"]
        if dead.values[offset] != self.logs["expiring"].values[offset]:
            self.broken(f"dead: {dead.values[offset]!r} is out of order or a duplicate")
        if len(dead.unsettled()) > DEAD_LENGTH_MAX + 1:
            self.broken(f"dead: it holds {len(dead.unsettled())} messages, and its limit is {DEAD_LENGTH_MAX}")

    def between_bursts(self, client: Client, pending: list[Promise[Any]]) -> None:
        if not client.number:
            client.broker.queues.purge("dead")

    def send(self, client: Client) -> Sent:
        value, flow = client.next_value(), (ACKNOWLEDGED, UNACKNOWLEDGED, None)[client.number]
        if flow is ACKNOWLEDGED:
            client.route(["expiring"], value, (), flow)
        return Sent(client, [value], client.route(["healthy", "full"], value, (), flow), flow is not None)

    async def finish(self, client: Client) -> None:
        self.check_outcomes("healthy")
        while self.logs["expiring"].queue.backlog_records(self.logs["expiring"].state.next_offset):
            await outcome(client.broker.queues.purge("dead"))
            await trio.sleep(POLL_S)
        await until(lambda: self.logs["dead"].values == self.logs["expiring"].values)
        full = self.logs["full"]
        if len(full.values) > self.limit:
            self.broken(f"full: it stores {len(full.values)} messages, and its limit is {self.limit}")
        for sent in self.sent:
            if sent.must_be_stored and sent.error and not is_queue_full(sent.error) and not sent.client.life.dead:
                self.broken(f"{sent.values[0]!r} failed with {sent.error!r} instead of waiting")
        lost = [each for each in self.sent if each.client.number == 1 and each.values[0] not in full.values]
        dropped, room = len(lost), self.limit - len(full.values)
        for _ in range(room + 3):
            client.route(["full"], client.next_value(), (), UNACKNOWLEDGED)
        # A node that stops loses the count that it has not committed.
        await until(lambda: full.discarded() >= sum(not each.client.life.dead for each in lost) + 3)
        self.reached("refused message counted")
        if full.discarded() > dropped + 3:
            self.broken(f"full: it counts {full.discarded()} discards, but dropped {dropped + 3} messages")


class WideFanout(Publishing):
    """Like `Fanout`, with enough queues to share batches. Some messages take another route to the first queue."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        for number in range(QUEUES_MIN - 1):
            self.declare(f"copy-{number}", {})
        self.declare("slow", {"max_publish_records_per_s": self.random.choice((None, 100))})

    def send(self, client: Client) -> Sent:
        flow = (ACKNOWLEDGED, UNACKNOWLEDGED, None)[client.number]
        if client.random.random() < 0.1:
            client.route(["copy-0"], client.next_value(), (), flow)
        value = client.next_value()
        return Sent(client, [value], client.route([*self.logs], value, (), flow), flow is not None)

    async def finish(self, client: Client) -> None:
        for name in self.logs:
            self.check_outcomes(name)
        if counts := {each.promise.value for each in self.sent} - {None, QUEUES_MIN}:
            self.broken(f"publishes reported {counts} copies")


class OrderedBatches(Publishing):
    """Each node has two Kafka producers without idempotence and one with acks=0. All reconnect at times."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self.declare("events", {"max_publish_records_per_s": self.random.choice((None, 200))}, is_queue=False)

    def send(self, client: Client) -> Sent:
        values, builder = [client.next_value() for _ in range(client.random.randint(1, 3))], BatchBuilder(0)
        for value in values:
            builder.append(value)
        flow, wait_ms = ((UNACKNOWLEDGED, -1), (ACKNOWLEDGED, -1), (ACKNOWLEDGED, 150))[client.number]
        promise = client.broker.publisher.publish("events", 0, builder.build(), client.name, wait_ms, flow)
        return Sent(client, values, promise, flow.unacknowledged)

    def between_bursts(self, client: Client, pending: list[Promise[Any]]) -> None:
        if client.number and client.random.random() < 0.1:
            for promise in pending:
                promise.abandon()
            client.broker.publisher.client_gone(client.name)
            client.name += "+"
            pending.clear()

    async def finish(self, client: Client) -> None:
        self.check_outcomes("events")
        values = self.logs["events"].values
        stored = set(values)
        for number, sent in enumerate(self.sent):
            published: Published | None = sent.promise.value
            if published is not None and values[published.base_offset] != sent.values[0]:
                self.broken(f"events: {sent.values[0]!r} is not at the reported offset {published.base_offset}")
            if is_refusal(sent.error):
                self.reached("pipelined batch refused")
                connection = sent.values[0].split()[0]
                for later in self.sent[number : sent.refused_after]:
                    if later.values[0].split()[0] == connection and later.values[0] in stored:
                        self.broken(f"events: {later.values[0]!r} overtook {sent.values[0]!r}: {sent.error!r}")


class MergedPublishes(Publishing):
    """Each node has five idempotent producers of single messages. They resend until they have a result."""

    clients_per_node = 5

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self.cluster_settings = {"partition_in_flight_publishes": self.random.choice((2, 64))}
        self.declare("jobs", {})
        self._producer_ids = count(1_000)

    async def run(self, client: Client) -> None:
        producer_id, sequence = next(self._producer_ids), 0
        while not self.healed.is_set():
            await trio.sleep(TOGETHER_S - trio.current_time() % TOGETHER_S)
            value, builder = client.next_value(), BatchBuilder(0, "none", producer_id, 0, sequence)
            builder.append(value)
            published = await surely(client, partial(self._publish, client, builder.build()))
            if (stored := self.logs["jobs"].values[published.base_offset]) != value:
                self.broken(f"jobs: {value!r} was reported at the offset of {stored!r}")
            if published.duplicate:
                self.reached("single publish repeated")
            sequence += 1

    async def _publish(self, client: Client, batch: bytes) -> Published:
        publish = partial(client.broker.publisher.publish, "jobs", 0, batch)
        promise = publish(client.name, -1, None, True)
        if client.random.random() < 0.1:  # the connection breaks, and the producer resends on a new one
            await trio.sleep(client.random.choice((0, 0.001, 0.1)))
            client.broker.publisher.client_gone(client.name)
            promise.abandon()
            client.name += "+"
            promise = publish(client.name, -1, None, True)
        return await promise.wait()

    async def finish(self, client: Client) -> None:
        if len(set(values := self.logs["jobs"].values)) < len(values):
            self.broken("jobs: a message is stored twice")


def amqp_settings(arguments: dict[str, Any]) -> dict[str, Any]:
    return parse_declaration("", "/", arguments, durable=True, auto_delete=False).settings()


def is_refusal(error: Exception | None) -> bool:
    """Return whether an error tells a connected client that nothing was stored."""
    return isinstance(error, PlaitError) and not error.unknown and not isinstance(error, Closed)
