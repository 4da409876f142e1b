"""Four nodes in three racks, and a fifth that may join. Nothing fails."""

from __future__ import annotations

import trio

from tests.sim.cluster.brokers.ending import Ending
from tests.sim.cluster.brokers.process import BrokerBox, BrokerProcess
from tests.sim.cluster.gateways.workload import Client, until
from tests.sim.cluster.gateways.world import GatewayWorld
from tests.sim.cluster.plan import Plan
from tests.sim.cluster.planned.director import Director
from tests.sim.cluster.planned.kept_leases import KeptLeases
from tests.sim.cluster.planned.programs import NAME, OBSERVED_NODES, PROGRAMS


class PlannedWorld(GatewayWorld):
    workloads = PROGRAMS | {"kept leases": KeptLeases}

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan)
        self.load.cluster_settings["leader_locality_s"] = 1
        self.director = Director(self)

    def rack_of(self, box: BrokerBox) -> str:
        return f"rack {self.boxes.index(box) % self.plan.shape.racks}"

    def start_clients(self, life: BrokerProcess, nursery: trio.Nursery) -> None:
        if life.box in self.boxes[:OBSERVED_NODES]:
            super().start_clients(life, nursery)

    async def live(self) -> None:
        await until(lambda: len(self.lives()) == self.plan.shape.nodes)
        broker = Client(self.lives()[0], 0).broker
        await broker.cluster.change_settings(self.load.cluster_settings, ()).wait()
        await self.create(broker, "queue" if self.load.is_queue else "topic", NAME)
        await self.load.prepare(broker)
        await self._warm_up()
        first_term = self.load.log.term
        await self.director.run()
        for _ in range(self.load.log.term - first_term):
            self.events.reached("leader moved under load")
        await _Ending(self).run()


class _Ending(Ending):
    _world: PlannedWorld

    async def _come_right(self) -> None:
        world = self._world
        self._stage = "clients wait for messages"
        await until(lambda: all(box.life.is_finished for box in world.boxes[:OBSERVED_NODES]))
        await world.load.finish(Client(world.boxes[0].life, world.load.clients_per_node))
        self._stage = "replicas still move, or differ"
        await until(lambda: not world.newest().assignments.moving and not any(self._unequal()))
