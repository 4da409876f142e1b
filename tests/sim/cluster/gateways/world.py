"""A cluster of three brokers that runs one workload on each of its nodes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import trio

import node.broker.consume.consumers
import node.dispatch.dispatcher
import node.partition.actor
from node.broker.consume.attachment import Attachment
from node.broker.facade import Broker
from node.dispatch.dispatcher import Dispatcher
from node.dispatch.lease_selector import LeaseSelector
from node.partition.actor import Partition
from replication.machine.interface import Entry
from tests.sim.cluster.box import Box
from tests.sim.cluster.brokers.ending import Ending
from tests.sim.cluster.brokers.process import BrokerBox, BrokerProcess
from tests.sim.cluster.brokers.watching import LIFE, ReplicaChecker, check_time
from tests.sim.cluster.brokers.world import BrokerWorld
from tests.sim.cluster.gateways.archives import Archives
from tests.sim.cluster.gateways.consuming import LengthLimits, Visibility
from tests.sim.cluster.gateways.credit import Credit
from tests.sim.cluster.gateways.dead_letter_targets import DeadLetterTargets
from tests.sim.cluster.gateways.fair_queues import FairQueues
from tests.sim.cluster.gateways.final_answers import FinalAnswers
from tests.sim.cluster.gateways.jobs import Jobs
from tests.sim.cluster.gateways.kafka_groups import KafkaGroups
from tests.sim.cluster.gateways.kafka_transactions import KafkaTransactions
from tests.sim.cluster.gateways.key_order import KeyOrder
from tests.sim.cluster.gateways.logins import Logins
from tests.sim.cluster.gateways.mirrors import Mirrors
from tests.sim.cluster.gateways.passwords import Passwords
from tests.sim.cluster.gateways.pending_starts import PendingStarts
from tests.sim.cluster.gateways.placement import Placement
from tests.sim.cluster.gateways.policies import Policies
from tests.sim.cluster.gateways.priority_upgrade import PriorityUpgrade
from tests.sim.cluster.gateways.publishing import Fanout, MergedPublishes, OrderedBatches, WideFanout
from tests.sim.cluster.gateways.quotas import Quotas
from tests.sim.cluster.gateways.rate_limits import RateLimits
from tests.sim.cluster.gateways.redis_groups import RedisGroups
from tests.sim.cluster.gateways.rights import Rights
from tests.sim.cluster.gateways.scheduled_moves import ScheduledMoves
from tests.sim.cluster.gateways.share_groups import ShareGroups
from tests.sim.cluster.gateways.strings import Strings
from tests.sim.cluster.gateways.temporary_queues import TemporaryQueues
from tests.sim.cluster.gateways.tiers import Tiers
from tests.sim.cluster.gateways.workload import Client, Workload, until
from tests.sim.cluster.plan import Plan

WORKLOADS = {
    "final answers": FinalAnswers,
    "fanout": Fanout,
    "ordered batches": OrderedBatches,
    "length limits": LengthLimits,
    "visibility": Visibility,
    "strings": Strings,
    "kafka groups": KafkaGroups,
    "kafka transactions": KafkaTransactions,
    "redis groups": RedisGroups,
    "merged publishes": MergedPublishes,
    "passwords": Passwords,
    "logins": Logins,
    "archives": Archives,
    "tiering": Tiers,
    "fairness": FairQueues,
    "policies": Policies,
    "priority upgrade": PriorityUpgrade,
    "quotas": Quotas,
    "wide fanout": WideFanout,
    "temporary queues": TemporaryQueues,
    "rights": Rights,
    "share groups": ShareGroups,
    "pending starts": PendingStarts,
    "dead letter targets": DeadLetterTargets,
    "mirrors": Mirrors,
    "scheduled moves": ScheduledMoves,
    "placement": Placement,
    "credit": Credit,
    "jobs": Jobs,
    "rates": RateLimits,
    "order": KeyOrder,
}


class GatewayWorld(BrokerWorld):
    workloads = WORKLOADS

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan)
        self.load: Workload = self.workloads[plan.shape.workload](self)

    def process(self, box: Box, seed: int) -> BrokerProcess:
        assert isinstance(box, BrokerBox), "expected a BrokerBox"
        return _Process(box, seed)

    def checker(self, group: int) -> ReplicaChecker:
        if group not in self._groups:
            self.checkers[group] = self._groups[group] = _Checker(group, self.load)
        return self._groups[group]

    @property
    def acknowledged(self) -> int:
        return self.load.acknowledged

    async def live(self) -> None:
        await until(lambda: len(self.lives()) == len(self.boxes))
        broker = Client(self.lives()[0], 0).broker
        await broker.cluster.change_settings(self.load.cluster_settings, ()).wait()
        for name in self.load.settings:
            await self.create(broker, "queue" if self.load.logs[name].state.is_queue else "topic", name)
        await self.load.prepare(broker)
        await super().live()

    async def create(self, broker: Broker, kind: str, name: str) -> None:
        await broker.admin.create(kind, name, self.load.settings[name]).wait()

    def start_clients(self, life: BrokerProcess, nursery: trio.Nursery) -> None:
        for number in range(self.load.clients_per_node):
            nursery.start_soon(self.load.run, Client(life, number))

    def ending(self) -> Ending:
        return GatewayEnding(self)


class _Process(BrokerProcess):
    world: GatewayWorld
    is_finished = False

    def _objects(self):
        return self.world.load.objects

    async def _main(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._run_clients)
        await super()._main(nursery)

    async def _run_clients(self) -> None:
        load = self.world.load
        await until(lambda: self.started and all(map(Client(self, 0).knows, load.logs)))
        async with trio.open_nursery() as nursery:
            self.world.start_clients(self, nursery)
        self.is_finished = True


class _Checker(ReplicaChecker):
    def __init__(self, group: int, load: Workload) -> None:
        super().__init__(group, load.broken)
        self._load = load

    def applied_entry(self, entry: Entry) -> bool:
        """Return False, so that the checkers of the SDK's workloads do not get the entry."""
        if super().applied_entry(entry) and isinstance(replica := LIFE.get().replicas.get(self.group), Partition):
            check_time(LIFE.get(), replica.name, entry)
            log = self._load.logs.get(replica.topic.name) or self._load.partition_logs.get(replica.name)
            if log is not None:  # a workload may create others
                log.apply(entry)
        return False


class GatewayEnding(Ending):
    _world: GatewayWorld

    async def _come_right(self) -> None:
        world = self._world
        self._stage = "clients wait for outcomes"
        await until(lambda: sum(getattr(life, "is_finished", 0) for life in self._whole()) == len(world.boxes))
        self._stage = "messages are not all delivered or counted"
        await world.load.finish(Client(self._whole()[0], world.load.clients_per_node))
        self._stage = "replicas differ"
        await until(lambda: not any(self._unequal()))


@contextmanager
def unwatched_dispatch() -> Iterator[None]:
    """Undo the stand-ins that check the lease rules of SDK consumers, and scale sizes down to a short run."""
    with (
        patch("plait.tools.backup.archive.tiers.offers.APPEND_EXTENTS", 3),
        patch("plait.tools.backup.archive.tiers.span_lists.SPAN_EXTENTS", 3),
        patch("plait.tools.backup.archive.upkeep.sweep.DEAD_BYTES_MIN", 0),
        patch("node.state.jobs.ledger.GENERATION_BYTES_MIN", 500),
        patch("node.records.archive_cache.CACHE_BYTES", 150_000),
        patch("node.records.archive_cache.LATENCY_MS_PER_DOWNLOAD", 0.2),
        patch.object(node.partition.actor, "Dispatcher", Dispatcher),
        patch.object(node.broker.consume.consumers, "Attachment", Attachment),
        patch.object(node.dispatch.dispatcher, "LeaseSelector", LeaseSelector),
    ):
        yield
