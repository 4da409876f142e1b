"""The planned events of one run, one after another."""

from __future__ import annotations

from random import Random

import trio

from tests.sim.cluster.gateways.workload import Client, outcome, until
from tests.sim.cluster.planned.programs import NAME, OBSERVED_NODES
from tests.sim.crash import Survival

STRAY_SHARE = 0.1
"""Fraction of its turns in which a publisher outside the busy rack sends."""
BETWEEN_S = (0.1, 1.0)
FOLLOW_S = 2.5
"""Long enough for a leader to follow its clients."""
DOWN_MS = 300


class Director:
    def __init__(self, world) -> None:
        self._world = world
        self._random = Random(f"{world.plan.seed} director")
        self._racks = sorted({world.rack_of(box) for box in world.boxes})
        self._busy_rack = ""

    def is_active(self, client: Client) -> bool:
        is_busy = self._busy_rack in ("", self._world.rack_of(client.life.box))
        return is_busy or client.random.random() < STRAY_SHARE

    async def run(self) -> None:
        events = {
            "traffic changed zones": self._move_traffic,
            "leader pinned": self._pin,
            "leaders displaced": self._displace_leaders,
            "node joined": self._join,
            "node drained": self._drain,
            "node restarted": self._restart,
        }
        names = [*events, "leaders displaced", "leader pinned"]
        first_names = list(self._world.load.first_events)
        events["hosts turned slow"] = self._suggest_other_hosts  # only SDK clients notice it
        end_s = trio.current_time() + self._world.plan.shape.safety_ms / 1_000
        while first_names or trio.current_time() < end_s:
            name = first_names.pop(0) if first_names else self._random.choice(names)
            self._world.events.note("planned", name)
            await events[name]()
            self._world.events.reached(name)
            await trio.sleep(self._random.uniform(*BETWEEN_S))

    @property
    def _broker(self):
        return self._world.boxes[0].life.node.broker

    async def _move_traffic(self) -> None:
        self._busy_rack = self._random.choice(self._racks)
        await self._broker.admin.change(NAME, {"leader_rack": None}).wait()
        await trio.sleep(FOLLOW_S)

    async def _pin(self) -> None:
        await self._broker.admin.change(NAME, {"leader_rack": self._random.choice(self._racks)}).wait()

    async def _displace_leaders(self) -> None:
        """Move every leadership, so that the balancer has to move most of them back."""
        for life in self._world.lives():
            for group in list(life.node.groups.opened.values()):
                voters = [each.replica for each in group.followers() if each.voter and each.caught_up]
                if voters:
                    life.node.broker.tasks.spawn("displace", self._transfer, group, self._random.choice(voters))

    async def _transfer(self, group, replica: int) -> None:
        await outcome(group.transfer(replica))

    async def _suggest_other_hosts(self) -> None:
        for life in self._world.lives():
            life.gateway.suggest_other_hosts()

    async def _join(self) -> None:
        box = self._world.boxes[-1]
        box.switch_on()
        await until(lambda: box.life is not None and box.life.started)

    async def _drain(self) -> None:
        node = self._random.choice(self._world.lives()).box.node_id
        await self._broker.cluster.change_node(node, "draining").wait()
        with trio.move_on_after(self._random.uniform(0.3, 3)):
            await until(lambda: not self._has_replicas(node))
        await self._broker.cluster.change_node(node, "active").wait()

    def _has_replicas(self, node: int) -> bool:
        return any(node in assignment.nodes for _, assignment in self._world.newest().assignments.items())

    async def _restart(self) -> None:
        """Restart a node that has only SDK clients, after it has taken over what it can."""
        await self._displace_leaders()
        await trio.sleep(0.2)
        box = self._random.choice([box for box in self._world.boxes[OBSERVED_NODES:] if box.is_on])
        life = box.life
        handed_over = trio.Event()

        async def hand_over() -> None:
            await life.node.hand_over()
            await life.gateway.send_consumers_away()
            await life.gateway.stop()
            await trio.sleep(0.1)  # a real node closes its other listeners meanwhile
            handed_over.set()

        life.node.broker.tasks.spawn("shutdown", hand_over)
        await handed_over.wait()
        box.crash(Survival.KILLED, DOWN_MS)
        await until(lambda: box.life not in (None, life) and box.life.started)
