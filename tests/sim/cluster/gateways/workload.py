"""What the workloads of the gateways layer share."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, Any

import trio

from node.broker.exchanges.publisher import Destinations
from node.broker.facade import Broker
from node.routing.publish_forwarder import FlowControl
from plait.wire.batch.builder import Headers
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise
from tests.sim.cluster.brokers.process import BrokerProcess
from tests.sim.cluster.gateways.partition_log import PartitionLog

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

POLL_S = 0.05
ACKNOWLEDGED = FlowControl(lambda error, promise: None, unacknowledged=False)
UNACKNOWLEDGED = ACKNOWLEDGED._replace(unacknowledged=True)


class Client:
    """A connection to one run of a node. It ends with that run."""

    def __init__(self, life: BrokerProcess, number: int) -> None:
        assert life.node is not None, "the node has started"
        self.life = life
        self.number = number
        self.name = f"{life.box.name}.{life.box.lives}.{number}"
        self.broker: Broker = life.node.broker
        self.random = Random(f"{life.world.plan.seed} {self.name}")
        self._catalogue = life.node.metadata.catalogue
        self._sequence = 0

    def knows(self, name: str) -> bool:
        return self._catalogue.topic(name) is not None

    def group_of(self, name: str) -> int:
        return self._catalogue.topic(name).groups[0]

    def partitions_of(self, name: str) -> int:
        return len(self._catalogue.topic(name).groups)

    def leads(self, name: str) -> bool:
        """Return whether this node considers itself the leader of a topic or queue."""
        return self.life.leads_group(self.group_of(name))

    def follows(self, name: str) -> bool:
        return self.group_of(name) in self.life.replicas and not self.leads(name)

    def next_value(self, text: str = "") -> bytes:
        self._sequence += 1
        return f"{self.name} {self._sequence} {text}".encode()

    def route(
        self, queues: list[str], value: bytes, headers: Headers, flow: FlowControl | None, key: bytes | None = None
    ) -> Promise[int]:
        publisher = self.broker.exchange_publisher
        topics = [topic for topic in map(self._catalogue.topic, queues) if topic is not None]
        plan = publisher.plan(Destinations(topics), "exchange", "")
        return publisher.publish(plan, value, key, headers, self.name, flow)

    async def think(self) -> None:
        await trio.sleep(self.random.expovariate(1_000 / self.life.world.plan.shape.think_ms))


class Workload:
    """Topics and queues with one partition each, the programs that use them, and the checks."""

    clients_per_node = 2
    is_prepared = False
    objects = None
    """The nodes' archive."""

    def __init__(self, world: GatewayWorld) -> None:
        self.random = Random(f"{world.plan.seed} workload")
        self.broken = world.events.violation
        self.reached = world.events.reached
        self.healed = world.healed
        self.logs: dict[str, PartitionLog] = {}
        self.partition_logs: dict[str, PartitionLog] = {}
        """By "name/number", for what a workload creates itself with several partitions."""
        self.cluster_settings: dict[str, Any] = {}
        self.settings: dict[str, dict[str, Any]] = {}

    @property
    def acknowledged(self) -> int:
        return sum(len(log.values) for log in self.logs.values())

    def declare(self, name: str, settings: dict[str, Any], *, is_queue: bool = True) -> PartitionLog:
        """Add a queue or topic, and check that it stores each client's messages once and in order."""
        log = self.logs[name] = PartitionLog(name, is_queue, self.broken)
        self.settings[name] = settings
        newest: dict[bytes, int] = defaultdict(int)

        def check_order(offset: int) -> None:
            client, sequence, *_ = log.values[offset].split()
            if int(sequence) <= newest[client]:
                self.broken(f"{name}: {log.values[offset]!r} is stored after message {newest[client]}")
            newest[client] = int(sequence)

        log.on_record = check_order
        return log

    async def prepare(self, broker: Broker) -> None:
        """Set up what `declare` does not, before the faults begin."""

    async def run(self, client: Client) -> None:
        """Work until the faults are healed, and then wait for every outcome."""
        raise NotImplementedError

    async def finish(self, client: Client) -> None:
        """Check the outcomes, after every `run` has returned."""
        raise NotImplementedError


async def outcome(promise: Promise[Any]) -> None:
    with suppress(PlaitError):
        await promise.wait()


async def surely(client: Client, step: Callable[[], Awaitable[Any]]) -> Any:
    """Repeat a step until it does not fail."""
    while True:
        with suppress(PlaitError):
            return await step()
        await client.think()


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110 - polls the state of several nodes
        await trio.sleep(POLL_S)
