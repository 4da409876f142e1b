"""Liveness phase of a fleet simulation: restart or replace hosts, then also wait for placement to converge."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import TYPE_CHECKING

import trio

from cluster.catalogue.machine import METADATA_GROUP
from cluster.placement.assignment import INITIAL_REPLICAS_MAX
from replication.machine.interface import Role
from tests.sim.cluster.brokers.ending import LOOK_S, Ending
from tests.sim.cluster.brokers.placement_checker import Standing, unrest

if TYPE_CHECKING:
    from tests.sim.cluster.brokers.fleet import FleetWorld
    from tests.sim.cluster.brokers.process import BrokerBox, BrokerProcess

PATIENCE_S = 4.0
"""Time that the operator gives a machine with a possibly damaged disk to recover by itself."""


class FleetEnding(Ending):
    """The liveness phase of one fleet run."""

    _world: FleetWorld

    async def run(self) -> None:
        """See Ending."""
        world = self._world
        world.nursery.start_soon(self._tidy)
        await super().run()

    async def _come_right(self) -> None:
        await super()._come_right()
        self._stage = "placement does not converge"
        await self._until_placed(lambda: not any(self.unrest()))
        self._stage = "replicas differ after the last move"
        await self._until(lambda: not any(self._unequal()) and not any(self.unrest()))
        self._count()

    def _why(self) -> str:
        """See Ending."""
        return "; ".join([super()._why(), *self.unrest()])

    def _count(self) -> None:
        """Record the coverage states that the final placement reached."""
        events, catalogue = self._world.events, self._world.newest()
        assert catalogue is not None, "the cluster has recovered, so a node has the catalogue"
        if len(catalogue.nodes()) > 1 and self._world.plan.shape.nodes == 1:
            events.reached("lone broker has grown")
        if any(node.state == "draining" for node in catalogue.nodes()):
            events.reached("at rest with a drained node")
        for _, assignment in catalogue.assignments.items():
            if assignment.next_replica > INITIAL_REPLICAS_MAX + 1:
                events.reached("replicas that came later")

    async def _tidy(self) -> None:
        """Act as the operator after the faults: replace damaged machines, resume moves and update node states."""
        world = self._world
        random = Random(f"tidy {world.plan.seed}")
        await world.healed.wait()
        await trio.sleep(PATIENCE_S)
        while world.operator.busy or not all(self._serves(box) for box in world.boxes if box.is_on):
            for box in world.boxes:
                if box.is_on and box.doubtful and not self._serves(box):
                    world.events.reached("machine with a damaged disk replaced")
                    world.lost[box.node_id] = box.name
                    world.operator.replace(box)
            await trio.sleep(LOOK_S)
        catalogue = world.newest()
        assert catalogue is not None, "a running node must have the catalogue"
        if catalogue.settings.moves_paused:  # the operator gave up during the faults
            world.operator.resume_moves()
        here = {box.node_id for box in world.boxes}
        for node in catalogue.nodes():
            if node.node_id not in here and node.state != "leaving":
                world.events.reached("node removed that nobody is")
                world.operator.change(node.node_id, "leaving")
            elif node.state == "draining" and random.random() < 0.5:
                world.operator.change(node.node_id, "active")

    def _serves(self, box: BrokerBox) -> bool:
        """Whether the machine's node is up and has an unfenced catalogue replica."""
        life = box.life
        core = life.core(METADATA_GROUP) if life is not None and life.started else None
        return core is not None and core.role is not Role.FENCED

    def unrest(self) -> Iterator[str]:
        """Yield the violations of the expected final state."""
        world = self._world
        catalogue = world.newest()
        if catalogue is None:
            yield "nobody serves"
            return
        if world.operator.busy:
            yield "the operator is busy"
        for box in world.boxes:
            if box.is_on and not self._serves(box):
                yield f"{box.name} does not serve"
        leaders: dict[int, Standing] = {}
        disks: dict[int, list[tuple[int, int]]] = {}
        for life in self._whole():
            assert life.node is not None, "a serving process must have a node"
            disks[life.node.node_id] = life.node.groups.stored_replicas()
            leaders |= dict(_led(life))
            for group in life.replicas:
                core = life.core(group)
                if core is None or core.role is Role.FENCED:
                    yield f"{life.box.name} has fenced group {group}"
        yield from unrest(catalogue, leaders, disks)


def _led(life: BrokerProcess) -> Iterator[tuple[int, Standing]]:
    assert life.node is not None, "a serving process must have a node"
    for group, replica in life.replicas.items():
        if life.leads_group(group):
            found = replica.group
            assert found is not None, "a leading replica must have a group"
            yield group, Standing(life.node.node_id, found.membership, found.members_committed)
