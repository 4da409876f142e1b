"""Three simulated nodes and their SDK clients."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import copy_context
from random import Random
from typing import Any

import anyio
import trio
import trio.abc

import plait
from gateways.native.server import NativeGateway
from node.node import Node, NodeSettings
from plait.client.network.environment import ClientEnvironment
from replication.runtime.environment import Environment
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment
from tests.sim.network import Internet
from tests.sim.pauses import NODE
from tests.sim.run import Trace, run_sim

HOSTS = {1: "one", 2: "two", 3: "three"}
PEER_PORT = 4151
NATIVE_PORT = 4150
CLIENT = "client"
ADDRESSES = ",".join(f"{host}:{NATIVE_PORT}" for host in HOSTS.values())


class ClientStream:
    """Adapts a simulated stream to anyio's interface."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream

    async def receive(self, max_bytes: int = 65_536) -> bytes:
        try:
            data = await self._stream.receive_some(max_bytes)
        except trio.BrokenResourceError:
            raise anyio.BrokenResourceError from None
        except trio.ClosedResourceError:
            raise anyio.ClosedResourceError from None
        if not data:
            raise anyio.EndOfStream
        return bytes(data)

    async def send(self, item: bytes) -> None:
        try:
            await self._stream.send_all(item)
        except trio.BrokenResourceError:
            raise anyio.BrokenResourceError from None
        except trio.ClosedResourceError:
            raise anyio.ClosedResourceError from None

    async def aclose(self) -> None:
        await self._stream.aclose()


class World:
    """Three simulated nodes and their clients."""

    def __init__(self, random: Random, nursery: trio.Nursery) -> None:
        self.random = random
        self.internet = Internet(Random(random.getrandbits(64)))
        self.internet.whole_share = 0.95  # reading every frame in pieces would take a third of the time
        self.nodes: dict[int, Node] = {}
        self.disks: dict[int, SimDisk] = {}
        self.gateways: dict[int, NativeGateway] = {}
        self._environments: dict[int, Environment] = {}
        self._nursery = nursery

    async def start(self) -> None:
        """All nodes, from empty disks."""
        async with trio.open_nursery() as opening:
            for node_id, host in HOSTS.items():
                context = copy_context()
                context.run(NODE.set, host)
                context.run(opening.start_soon, self._open, node_id)

    async def _open(self, node_id: int) -> None:
        network = self.internet.network(HOSTS[node_id])
        disk = self.disks[node_id] = SimDisk(Random(self.random.getrandbits(64)))
        world = sim_environment(self._nursery, self.random.getrandbits(64), disk, network=network)
        self.nodes[node_id] = await Node.open(world.environment, self._settings(node_id))
        await self._serve(node_id, world.environment)

    async def serve_again(self, node_id: int) -> None:
        """Replace a gateway that was stopped."""
        await self._serve(node_id, self._environments[node_id])

    def _settings(self, node_id: int) -> NodeSettings:
        return NodeSettings(
            name=HOSTS[node_id],
            node_id=node_id,
            initial={each: (host, PEER_PORT) for each, host in HOSTS.items()},
            native=(HOSTS[node_id], NATIVE_PORT),
        )

    async def _serve(self, node_id: int, environment: Environment) -> None:
        gateway = NativeGateway(environment, self.nodes[node_id].broker, HOSTS[node_id], NATIVE_PORT)
        self.gateways[node_id] = gateway
        self._environments[node_id] = environment
        await gateway.start()
        self._nursery.start_soon(gateway.run)

    def client(self, *node_ids: int, **options: Any) -> plait.connect:
        """An SDK client of these nodes, or by default of every node. `options` go to `plait.connect`."""
        network = self.internet.network(CLIENT)

        async def connect(host: str, port: int) -> ClientStream:
            return ClientStream(await network.connect(host, port))

        client_environment = ClientEnvironment(
            connect, Random(self.random.getrandbits(64)), lambda: round(trio.current_time() * 1e3)
        )
        addresses = ",".join(f"{HOSTS[each]}:{NATIVE_PORT}" for each in node_ids if each)
        return plait.connect(addresses or ADDRESSES, environment=client_environment, **options)

    def leader(self, name: str) -> int:
        """Return the leader of the first partition with the highest term."""
        found: dict[int, int] = {}
        for node_id, node in self.nodes.items():
            topic = node.metadata.catalogue.topic(name)
            group = node.replicas.group(topic.groups[0]) if topic is not None else None
            if group is not None and group.ready:
                found[group.term] = node_id
        return found[max(found)]

    def cut_off(self, node_id: int) -> None:
        """Isolate a node from its peers. Clients still reach every node."""
        for other in HOSTS:
            if other != node_id:
                self.internet.cut(HOSTS[node_id], HOSTS[other])
                self.internet.cut(HOSTS[other], HOSTS[node_id])


def simulate(seed: int, scenario: Callable[[World], Awaitable[None]], trace: Trace | None = None) -> None:
    async def world(random: Random) -> None:
        async with trio.open_nursery() as nursery:
            made = World(random, nursery)
            await made.start()
            await scenario(made)
            nursery.cancel_scope.cancel()

    run_sim(seed, world, trace=trace)
