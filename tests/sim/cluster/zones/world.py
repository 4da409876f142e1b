"""A cluster in three racks, which adds follower reads and moving leaders to one workload."""

from __future__ import annotations

from functools import partial

import trio

from node.broker.facade import Broker
from tests.history.kafka_transactions import Producer, Protocol1Producer
from tests.sim.cluster.brokers.process import BrokerBox, BrokerProcess
from tests.sim.cluster.gateways.kafka_transactions import KafkaTransactions
from tests.sim.cluster.gateways.workload import Client
from tests.sim.cluster.gateways.world import GatewayEnding, GatewayWorld
from tests.sim.cluster.plan import Plan
from tests.sim.cluster.zones.follower_reads import FollowerReads
from tests.sim.cluster.zones.moves import Moves
from tests.sim.cluster.zones.pipelines import BoundedPublishes, PipelinedAppends, PipelinedPublishes

FORWARDING_EVERY = 7
RETRY_S = 0.06


def _transactions(producer: type[Producer], world: ZoneWorld) -> KafkaTransactions:
    return KafkaTransactions(world, producer, world.plan.seed % FORWARDING_EVERY == 0, RETRY_S)


WORKLOADS = {
    "pipelined publishes": PipelinedPublishes,
    "bounded publishes": BoundedPublishes,
    "pipelined appends": PipelinedAppends,
    "transaction protocol 1": partial(_transactions, Protocol1Producer),
    "transaction protocol 2": partial(_transactions, Producer),
}
PINNING_SHARE = 0.2
"""Of the runs whose leaders can follow their clients. Kafka's producers go to the leader, so those all pin."""
HEAD_START_S = (0.5, 1.5)
"""Faults interrupt the traffic that leaders follow. So they begin about when the first move is due."""
READER, PINNER = 100, 101
"""Client numbers that no workload has."""


class ZoneWorld(GatewayWorld):
    workloads = WORKLOADS

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan)
        self.load.cluster_settings["leader_locality_s"] = 1
        self.moves = Moves(self)
        self.reads = FollowerReads(self.load, len(self.boxes))
        self._pins = isinstance(self.load, KafkaTransactions) or self.load.random.random() < PINNING_SHARE

    def rack_of(self, box: BrokerBox) -> str:
        return f"rack {self.boxes.index(box) % self.plan.shape.racks}"

    async def create(self, broker: Broker, kind: str, name: str) -> None:
        is_local = self.load.random.random() < 0.5
        await broker.admin.create(kind, name, self.load.settings[name], is_local=is_local).wait()

    async def live(self) -> None:
        self.nursery.start_soon(self.moves.run)
        await super().live()

    async def _warm_up(self) -> None:
        await super()._warm_up()
        if not self._pins:
            await trio.sleep(self.load.random.uniform(*HEAD_START_S))

    def start_clients(self, life: BrokerProcess, nursery: trio.Nursery) -> None:
        super().start_clients(life, nursery)
        nursery.start_soon(self.reads.run, Client(life, READER))
        if self._pins:
            nursery.start_soon(self.moves.pin, Client(life, PINNER))

    def ending(self) -> GatewayEnding:
        return _Ending(self)


class _Ending(GatewayEnding):
    _world: ZoneWorld

    async def _come_right(self) -> None:
        world = self._world
        await super()._come_right()
        self._stage = "consumers do not reach the end"
        await world.reads.finish([Client(life, READER) for life in self._whole()])
        self._stage = "leaders are not where their goals put them"
        await self._until_placed(lambda: world.moves.are_leaders_placed() and not any(self._unequal()))
