"""Simulated hosts whose shards are real nodes, with a supervisor's restarts and a checked queue."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from contextvars import copy_context
from dataclasses import replace
from itertools import count
from random import Random

import trio

import plait
from cluster.catalogue.machine import METADATA_GROUP
from gateways.native.server import NativeGateway
from node.metadata.controller import ControllerSettings
from node.metadata.host import Shard
from node.metadata.identity import read_identity
from node.node import Node, NodeSettings
from plait.client.network.environment import ClientEnvironment
from replication.storage.settings import StorageSettings
from tests.integration.simulated_cluster import NATIVE_PORT, PEER_PORT, ClientStream
from tests.sim.crash import Survival
from tests.sim.disk import CrashHere, SimDisk
from tests.sim.environment import SimClock, sim_environment
from tests.sim.network import Internet
from tests.sim.pauses import NODE

DEAD_AFTER_MS = 3_000
POLL_S = 0.1
WAIT_S = 120
STORAGE = StorageSettings(
    wal_file_bytes=1 << 18, ballast_bytes=0, start_reserve_bytes=0, low_space_bytes=0, critical_space_bytes=0
)


class SimShard:
    def __init__(self, world, host, number):
        self.world, self.host, self.number = world, host, number
        self.name = f"h{host}s{number}"
        self.disk = SimDisk(world.new_random())
        self.node = None
        self.node_id = 0
        self._scope = None

    def sibling_ids(self):
        return tuple(each.node_id for each in self.world.shards[self.host].values() if each is not self)

    def start(self):
        if self._scope is None:
            self._scope = trio.CancelScope()
            context = copy_context()
            context.run(NODE.set, self.name)
            context.run(self.world.nursery.start_soon, self._run, self._scope, self.disk)

    def crash(self, *, loses_power=False):
        if self._scope is not None:
            self.disk.mend_last_writes()
            self.disk = self.disk.crash(Survival.NOTHING if loses_power else Survival.KILLED, self.world.random)
            self.world.internet.crash(self.name, silent=loses_power)
            self._scope.cancel()
            self._scope = self.node = None
            if identity := read_identity(
                self.disk.copy(Random(0))
            ):  # as the supervisor does, also after half a start
                self.node_id = identity.node_id

    async def _run(self, scope, disk):
        try:
            with scope:
                async with trio.open_nursery() as nursery:
                    await self._serve(nursery, disk)
        except* (CrashHere, trio.ClosedResourceError):
            if not scope.cancel_called:
                raise
        except* (plait.AlreadyExists, plait.BadRequest):  # the supervisor is about to delete it
            if not self.world.catalogue().node_was_removed(self.node_id):
                raise

    async def _serve(self, nursery, disk):
        world = self.world
        network = world.internet.network(self.name)
        seed, clock = world.random.getrandbits(64), world.clocks[self.host]
        environment = sim_environment(nursery, seed, disk, clock=clock, network=network).environment
        environment = replace(environment, cpu_ns=lambda: world.cpu_ns(self))
        node = await Node.open(environment, world.settings(self))
        await world.on_opened(self, node, environment)
        gateway = NativeGateway(environment, node.broker, self.name, NATIVE_PORT)
        await gateway.start()
        self.node, self.node_id = node, node.node_id
        await gateway.run()


class HostWorld:
    def __init__(self, random, nursery, counts):
        self.random, self.nursery = random, nursery
        self.internet = Internet(self.new_random())
        self.counts = dict(enumerate(counts, 1))
        self.shards = {host: {} for host in self.counts}
        self.clocks = {host: SimClock() for host in self.counts}
        self.confirmed = {}
        """By queue, the values whose publish was confirmed."""
        nursery.start_soon(self._watch)

    def new_random(self):
        return Random(self.random.getrandbits(64))

    def settings(self, shard):
        return NodeSettings(
            storage=STORAGE,
            node_id=shard.host,
            initial=None if shard.number else {host: (f"h{host}s0", PEER_PORT) for host in self.shards},
            join=[(f"h{shard.host}s0", PEER_PORT)] if shard.number else (),
            peer=(shard.name, PEER_PORT),
            native=(shard.name, NATIVE_PORT),
            shard=Shard(shard.number, self.counts[shard.host], shard.sibling_ids()),
            controller=ControllerSettings(DEAD_AFTER_MS),
        )

    def cpu_ns(self, shard):
        return 0

    async def on_opened(self, shard, node, environment):
        """Start whatever else the shard runs."""

    def start(self, *hosts):
        for host in hosts:
            for number in range(self.counts[host]):
                self.shards[host].setdefault(number, SimShard(self, host, number))
            for shard in self.shards[host].values():
                shard.start()

    def crash(self, host, *, loses_power=False):
        for shard in self.shards[host].values():
            shard.crash(loses_power=loses_power)

    def nodes(self):
        return [shard.node for shards in self.shards.values() for shard in shards.values() if shard.node]

    def catalogue(self):
        return max((node.metadata.catalogue for node in self.nodes()), key=lambda each: each.applied_index)

    async def _watch(self):
        """Check the groups' members, and do the supervisors' deleting."""
        while True:
            await trio.sleep(POLL_S)
            for node in self.nodes():
                for group in node.groups.opened.values():
                    hosts = (
                        Counter(map(self.catalogue().host_of, group.membership.voters.values()))
                        if group.ready
                        else {}
                    )
                    assert max(hosts.values(), default=1) == 1, f"group {group.group} has {group.membership}"
            for host, shards in self.shards.items():
                first = shards[0].node if shards else None
                for number, shard in list(shards.items()) if first else ():
                    if first.metadata.catalogue.node_was_removed(shard.node_id):
                        shards.pop(number).crash()
                        self.start(host)

    def is_settled(self):
        if len(self.nodes()) != sum(self.counts.values()):
            return False
        catalogue = self.catalogue()
        if catalogue.assignments.moving or len(catalogue.nodes()) != len(self.nodes()):
            return False
        copies = min(3, len(self.counts))
        groups = [each for group, each in catalogue.assignments.items() if group != METADATA_GROUP]
        used = {node for each in groups for node in each.nodes}
        return len(used) == len(self.nodes()) and all(len(each.nodes) == copies for each in groups)

    async def until(self, condition):
        with trio.fail_after(WAIT_S):
            while not condition():  # noqa: ASYNC110 - nothing would set an event
                await trio.sleep(POLL_S)

    def client(self, **options):
        network = self.internet.network("client")

        async def connect(host, port):
            return ClientStream(await network.connect(host, port))

        environment = ClientEnvironment(connect, self.new_random(), lambda: round(trio.current_time() * 1e3))
        addresses = [f"{shard.name}:{NATIVE_PORT}" for each in self.shards.values() for shard in each.values()]
        self.random.shuffle(addresses)
        return plait.connect(
            addresses, deadline_s=WAIT_S, connect_timeout_s=WAIT_S, environment=environment, **options
        )

    async def publish(self, name, partitions, rounds=None):
        """Create a queue, and publish to each partition in turn. Without `rounds`, go on and ignore errors."""
        confirmed = self.confirmed.setdefault(name, [])
        async with self.client() as client:
            queue = await client.queue(name, partitions=partitions)
            for number in count() if rounds is None else range(rounds * partitions):
                value = b"%x" % self.random.getrandbits(64)
                with suppress(*(() if rounds else (plait.PlaitError,))):
                    await queue.publish(value, partition=number % partitions)
                    confirmed.append(value)
                await trio.sleep(0 if rounds else POLL_S)

    async def check_queues(self):
        """Check that each confirmed value is stored, and that no value is stored twice."""
        async with self.client() as client:
            for name, confirmed in self.confirmed.items():
                queue, found = await client.queue(name, create=False), Counter()
                left = (await queue.backlog()).records
                assert left >= len(confirmed) > 0
                async with queue.consume() as messages:
                    async for message in messages:
                        found[message.value] += 1
                        await message.ack()
                        if found.total() == left:
                            break
                assert max(found.values()) == 1
                assert found.keys() >= set(confirmed)
