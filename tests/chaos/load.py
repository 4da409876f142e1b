"""The load of one round: SDK clients that publish, read, subscribe and consume through different nodes.

    c1 c2 c3  the programs of tests/history, checked by the same ledgers as in the simulator
    probes    publish to every partition continuously, to measure outages
    amqp      see amqp_load.py
    kafka     see kafka_load.py
    txn       see transaction_load.py
    sqs       see sqs_load.py
    redis     see redis_load.py
    tasks     see task_load.py

Each round has its own topic and queue, which bounds the size of the ledgers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random

import trio

from plait.client.client import Client, Queue, Topic
from plait.client.publishing.producer import Producer
from plait.wire.errors import PlaitError
from tests.chaos.access import Access
from tests.chaos.amqp_load import AmqpLoad
from tests.chaos.events import Events
from tests.chaos.kafka_load import KafkaLoad
from tests.chaos.redis_load import RedisLoad
from tests.chaos.sqs_load import SqsLoad
from tests.chaos.task_load import TaskLoad
from tests.chaos.transaction_load import TransactionLoad
from tests.chaos.zones import Moves, RackTailer, rack_of
from tests.history.delivery_options import DELIVERY_PROGRAMS, DeliveryLedger
from tests.history.group_ledger import Sharing
from tests.history.ledger import Book
from tests.history.programs import Consumer, Program, Streamer, programs_of, share_of

CLIENTS = 3
"""With a mix of programs each."""
WORKERS = 3
"""Extra queue consumers per client, which acknowledge one message at a time."""
PROBES = 2
"""Clients whose publishes measure outages."""
PROBE_PAUSE_S = 0.2
"""Between two publishes of a probe to a partition."""
PROBE_PAUSE_S_MAX = 1.0
"""The same under a lowered load. Shorter outages do not show."""
THINK_MS = 60
"""Mean pause between two operations of a program."""
DEADLINE_S = 8.0
"""How long a client tries."""
CONNECT_S = 4.0
"""Connect timeout, after which the client's programs retry."""
AGAIN_S = 0.2
"""Delay before that retry."""


@dataclass(frozen=True, slots=True)
class Shape:
    """See tests.history.programs.Shape."""

    partitions: int = 3
    payload_bytes: int = 300
    think_ms: int = THINK_MS
    lease_ms: int = 2_000
    backlog_records: int = 20_000
    overflow: str = "refuse"
    replicas: int | None = None


@dataclass(frozen=True, slots=True)
class Plan:
    """See tests.history.programs.Plan."""

    seed: int
    shape: Shape


class Plain(Streamer):
    """A non-idempotent producer: unconfirmed publishes are not retried and may be reordered."""

    name = "plain"

    def producer(self, where: Topic | Queue, linger_ms: int, batch_bytes: int) -> Producer:
        """See Streamer."""
        return where.producer(linger_ms=linger_ms, batch_bytes=batch_bytes, idempotent=False)

    @property
    def stream(self) -> str:
        """Use one stream per value, because their order is not guaranteed."""
        return f"{self.who}/{self._number}"


class Prober(Program):
    """Publishes to one partition, again and again."""

    name = "prober"
    publishes = True

    def __init__(self, machine: ClientMachine, client: Client, where: Topic | Queue, partition: int) -> None:
        super().__init__(machine, client)
        self.who += f".{where.name}.{partition}"
        self._where = where
        self._partition = partition

    async def run(self) -> None:
        """Until the faults are over."""
        world = self.world
        assert isinstance(world, Round)
        book = world.topic if isinstance(self._where, Topic) else world.queue
        while not world.healed.is_set():
            value = self.new_value()
            book.begin(value, self.who, self._number)
            try:
                receipt = await self._where.publish(value, partition=self._partition)
            except PlaitError as error:
                self.reached(error)
                world.events.note("probe", self.who, error.message)
                if not error.unknown:
                    book.refused(value)
            else:
                book.stored(value, (receipt.partition, receipt.offset))
                world.succeeded((self._where.name, self._partition))
            await trio.sleep(world.probe_pause_s)


class Round:
    """The client load between two checks. See tests.history.programs.World."""

    def __init__(
        self,
        number: int,
        seed: int,
        events: Events,
        succeeded: Callable[[tuple[str, int]], None],
        has_racks: bool,
        slowdown: int,
        access: Access,
    ) -> None:
        """`slowdown` multiplies the pauses between publishes."""
        self.probe_pause_s = min(PROBE_PAUSE_S * slowdown, PROBE_PAUSE_S_MAX)
        self.access = access
        self.number = number
        self.plan = Plan(seed, Shape(think_ms=THINK_MS * slowdown))
        self.events = events
        self.topic = Book(f"events-{number}", events.violation)
        self.queue = Book(f"jobs-{number}", events.violation)
        self.delivery_options = DeliveryLedger(f"options-{number}", events.violation)
        self.delivery_options.expired_dead_letters = number % 2 == 0
        self.has_racks = has_racks
        self.rack_tailers: list[RackTailer] = []
        self._moves = Moves()
        self.amqp = AmqpLoad(f"amqp-{number}", events, self._moves, slowdown, access)
        self.sqs = SqsLoad(f"sqs-{number}", events, self._moves, slowdown, access)
        self.kafka = KafkaLoad(f"kafka-{number}", events, has_racks, slowdown, access)
        self.transactions = TransactionLoad(f"txn-{number}", seed, events, slowdown, access)
        self.redis = RedisLoad(f"redis-{number}", events, self._moves, slowdown, access)
        self.tasks = TaskLoad(f"jobs-of-tasks-{number}", seed, events, slowdown, access)
        self.processed: dict[int, int] = {}
        self.grown = 0
        self.sharing = Sharing(events.violation)
        self.healed = trio.Event()
        self.emptied = trio.Event()
        self.publishing: dict[str, None] = {}
        self.succeeded = succeeded
        """Called with (topic, partition) after each probe publish."""
        self.machines: list[ClientMachine] = []

    @property
    def partitions(self) -> list[tuple[str, int]]:
        """All that is published to."""
        names = (self.topic.name, self.queue.name)
        return [(name, number) for name in names for number in range(self.plan.shape.partitions)]

    def start(self, nursery: trio.Nursery, addresses: Sequence[str]) -> None:
        """All clients, each with another node to go to first."""
        for number in range(1, CLIENTS + PROBES + 1):
            first = number % len(addresses)
            turned = [*addresses[first:], *addresses[:first]]
            self.machines.append(ClientMachine(self, number, turned, probes=number > CLIENTS))
        for machine in self.machines:
            nursery.start_soon(machine.run)
        if self.has_racks:
            nursery.start_soon(self._moves.run)


class ClientMachine:
    """One client; its programs share a connection."""

    def __init__(self, world: Round, number: int, addresses: Sequence[str], *, probes: bool) -> None:
        self.world = world
        self.number = number
        self.name = f"c{number}"
        self.lives = 0
        self.over = trio.Event()
        """The client has finished and disconnected."""
        self.random = Random(f"{world.plan.seed} {world.number} {self.name}")
        self._addresses = list(addresses)
        self._probes = probes
        self._rack = rack_of(world.number + 1) if world.has_racks and number == 1 else ""

    async def run(self) -> None:
        """Until everything has arrived; connects again when the connection cannot be had."""
        while not self.over.is_set():
            self.lives += 1
            try:
                async with self.world.access.application(
                    self._addresses,
                    name=self.name,
                    deadline_s=DEADLINE_S,
                    connect_timeout_s=CONNECT_S,
                    rack=self._rack,
                ) as client:
                    await self._work(client)
                if self.world.emptied.is_set():
                    self.over.set()
            except PlaitError as error:
                self.world.events.note("client", self.name, error.code, error.message)
                self.world.events.reached(f"told {error.code}")
                await trio.sleep(AGAIN_S)

    async def _work(self, client: Client) -> None:
        programs = await self._probers(client) if self._probes else self._programs(client)
        async with trio.open_nursery() as nursery:
            for program in programs:
                nursery.start_soon(self._until_emptied, program)

    def _programs(self, client: Client) -> list[Program]:
        programs = programs_of(self, client)
        if self._rack:
            programs.append(tailer := RackTailer(self, client))
            self.world.rack_tailers.append(tailer)
        workers = [Consumer(self, client) for _ in range(WORKERS)]
        for number, worker in enumerate(workers):
            worker.who += f".more.{number}"
        with_options = [kind(self, client) for kind in share_of(self, DELIVERY_PROGRAMS)]
        return [*programs, *workers, *with_options, Plain(self, client)]

    async def _probers(self, client: Client) -> list[Program]:
        program = Program(self, client)
        found: list[Program] = []
        for where in (await program.topic(), await program.queue()):
            found += [Prober(self, client, where, number) for number in range(where.partitions)]
        return found

    async def _until_emptied(self, program: Program) -> None:
        publishing = self.world.publishing
        if program.publishes:
            publishing[program.who] = None
        try:
            await program.run()
        finally:
            publishing.pop(program.who, None)
        await self.world.emptied.wait()
