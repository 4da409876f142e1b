"""A simulated cluster whose nodes can crash and restart, and whose replicas can be made to diverge."""

from contextvars import copy_context
from random import Random

import trio

from cluster.catalogue.machine import METADATA_GROUP
from gateways.native.server import NativeGateway
from node.node import Node, NodeSettings
from node.records.entries import KIND_BATCH
from node.redis_strings.state import KIND_VALUE
from replication.machine.interface import gather_steps, run_steps
from replication.storage import diverged
from tests.integration.simulated_cluster import NATIVE_PORT, PEER_PORT, World
from tests.sim.crash import Survival
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment
from tests.sim.pauses import NODE
from tests.sim.run import run_sim

HOSTS = {1: "one", 2: "two", 3: "three", 4: "four", 5: "five"}
WAIT_S = 120


class ComparedWorld(World):
    def __init__(self, random, nursery, size):
        super().__init__(random, nursery)
        self.hosts = {node_id: HOSTS[node_id] for node_id in range(1, size + 1)}
        self.clocks = {}
        self.environments = {}
        self._lives = {}

    async def start(self, *node_ids):
        async with trio.open_nursery() as opening:
            for node_id in node_ids or self.hosts:
                context = copy_context()
                context.run(NODE.set, self.hosts[node_id])
                context.run(opening.start_soon, self._nursery.start, self._live, node_id)

    async def _live(self, node_id, task_status):
        host = self.hosts[node_id]
        disk = self.disks.setdefault(node_id, SimDisk(Random(self.random.getrandbits(64))))
        async with trio.open_nursery() as nursery:
            self._lives[node_id] = nursery.cancel_scope
            life = sim_environment(nursery, self.random.getrandbits(64), disk, network=self.internet.network(host))
            self.clocks[node_id] = life.clock
            self.environments[node_id] = life.environment
            settings = NodeSettings(
                node_id=node_id,
                initial={each: (name, PEER_PORT) for each, name in self.hosts.items()},
                native=(host, NATIVE_PORT),
                coordinators=1,
                spread_leaders=False,
            )
            node = await Node.open(life.environment, settings)
            gateway = NativeGateway(life.environment, node.broker, host, NATIVE_PORT)
            await gateway.start()
            self.nodes[node_id] = node
            task_status.started()
            await gateway.run()

    async def kill(self, node_id):
        del self.nodes[node_id]
        self._lives[node_id].cancel()
        self.internet.crash(self.hosts[node_id])
        crashed = self.disks[node_id].copy(self.random)
        await trio.sleep(0.1)
        self.disks[node_id] = crashed.crash(Survival.NOTHING, self.random)

    def isolate(self, node_id):
        for other, host in self.hosts.items():
            if other != node_id:
                self.internet.cut(self.hosts[node_id], host)
                self.internet.cut(host, self.hosts[node_id])

    def group_id(self, name):
        if name == "catalogue":
            return METADATA_GROUP
        return self.nodes[min(self.nodes)].metadata.catalogue.topic(name).groups[0]

    def group(self, node_id, name):
        return self.nodes[node_id].groups.opened[self.group_id(name)]

    def partition(self, node_id, name):
        return self.nodes[node_id].replicas.partition_of(self.group_id(name))

    def holders(self, name):
        return [node_id for node_id, node in self.nodes.items() if self.group_id(name) in node.groups.opened]

    def leader(self, name):
        return next((node_id for node_id in self.holders(name) if self.group(node_id, name).ready), 0)

    async def lead(self, name, node_id):
        """Make a node the leader of a group."""
        with trio.fail_after(WAIT_S):
            while self.leader(name) != node_id:
                if leader := self.leader(name):
                    self.group(leader, name).transfer(self.group(node_id, name).replica)
                await trio.sleep(1)
        await trio.sleep(1)

    def states(self, name):
        """Return each replica's state, without the code under test."""
        machines = {node_id: self.group(node_id, name)._machine for node_id in self.holders(name)}
        return {node_id: run_steps(gather_steps([each.snapshot()]))[0] for node_id, each in machines.items()}

    def skip_next_command(self, node_id, name):
        """Turn one replica into a mutant that ignores its next command."""
        machine = self.group(node_id, name)._machine
        apply = machine.apply

        def without_one_command(entries):
            for entry in entries:
                if entry.kind in (KIND_BATCH, KIND_VALUE) or "apply" not in vars(machine):
                    yield entry
                else:
                    del machine.apply

        machine.apply = lambda entries: apply(without_one_command(entries))

    async def flush(self, node_id, name):
        """Make a replica take a snapshot, and free what its state does not need."""
        await self.group(node_id, name)._log.snapshot_now()
        self.group(node_id, name).release()
        await self.nodes[node_id].store.clean()

    def kept_files(self, node_id):
        return self.disks[node_id].list(diverged.FOLDER)

    @property
    def comparisons(self):
        return self.nodes[self.leader("catalogue") or min(self.nodes)].metadata.catalogue.comparisons


async def until(condition, limit_s=WAIT_S):
    with trio.fail_after(limit_s):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.01)


def simulate(scenario, *arguments, seed=0, size=3):
    async def run(random):
        async with trio.open_nursery() as nursery:
            world = ComparedWorld(random, nursery, size)
            await world.start()
            await scenario(world, *arguments)
            nursery.cancel_scope.cancel()

    run_sim(seed, run)


def counts(comparison):
    last = comparison["last"]
    return {name: last[name] for name in ("equal", "different", "unknown", "unreplicated") if last[name]}


def findings(comparison):
    return [(each["partition"], each["state"], each["rebuilt"]) for each in comparison["mismatches"]]
