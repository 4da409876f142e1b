"""A three-node cluster in the test's event loop, with loopback sockets and real disks."""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import TypeVar

import trio

from gateways.native.server import NativeGateway
from node.node import Node, NodeSettings
from node.partition.actor import Partition
from plait.wire.errors import PlaitError
from replication.group.driver import Group
from replication.runtime.environment import Environment
from replication.runtime.promise import Promise
from replication.runtime.real import real_environment
from replication.storage.log import GroupLog
from replication.storage.store import LOCK, StorageSettings
from tests import workers
from tests.integration.clock import LoopClock

T = TypeVar("T")
NODES = (1, 2, 3)
WAIT_S = 60.0
"""Generous timeout for any awaited condition."""
POLL_S = 0.01
_TAKEN = count()
"""Counts calls, so that each port search starts at a different port."""


class Member:
    """One incarnation of a node."""

    def __init__(self, cluster: Cluster, node_id: int) -> None:
        self.node_id = node_id
        self._cluster = cluster
        self._scope = trio.CancelScope()
        self._ended = trio.Event()
        self._environment: Environment | None = None
        self.node: Node | None = None
        self.opened = trio.Event()

    async def run(self) -> None:
        """Run until `kill`."""
        folder = self._cluster.folder / f"node-{self.node_id}"
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    environment = replace(real_environment(str(folder), nursery), clock=self._cluster.clock)
                    environment = self._environment = self._cluster.adjust(self.node_id, environment)
                    settings = self._cluster.settings(self.node_id)
                    node = await Node.open(environment, settings)
                    assert settings.native is not None
                    gateway = NativeGateway(environment, node.broker, *settings.native)
                    await gateway.start()
                    nursery.start_soon(gateway.run)
                    self.node = node
                    self.opened.set()
                    await trio.sleep_forever()
        finally:
            if self.node is not None and self.node.peers is not None:
                with trio.CancelScope(shield=True):  # the kernel would do it for a process
                    self.node.rpc.stop()
                    await self.node.peers.close()
            self.node = None
            self._ended.set()

    async def kill(self) -> None:
        """Simulate a crash: cancel all work and release the directory lock."""
        self._scope.cancel()
        await self._ended.wait()
        if self._environment is not None:
            with suppress(KeyError):  # a closed node has already released the lock
                self._environment.disk.unlock(LOCK)


class Cluster:
    """Its nodes by id; `addresses` is what clients are given."""

    def __init__(
        self,
        folder: Path,
        nursery: trio.Nursery,
        storage: StorageSettings,
        spread_leaders: bool = False,
        nodes=NODES,
    ) -> None:
        self.folder = folder
        self.clock = LoopClock.install()
        self.adjust: Callable[[int, Environment], Environment] = lambda node_id, environment: environment
        """Hook that replaces parts of a node's environment."""
        self._spread_leaders = spread_leaders
        self._storage = storage
        self._nursery = nursery
        self._peers = {node_id: ("127.0.0.1", free_port()) for node_id in nodes}
        self._native = {node_id: ("127.0.0.1", free_port()) for node_id in nodes}
        self.members: dict[int, Member] = {}

    @property
    def addresses(self) -> str:
        return ",".join(f"{host}:{port}" for host, port in self._native.values())

    def settings(self, node_id: int) -> NodeSettings:
        return NodeSettings(
            name=f"node-{node_id}",
            storage=self._storage,
            node_id=node_id,
            initial=self._peers,
            native=self._native[node_id],
            spread_leaders=self._spread_leaders,
        )

    def begin(self, *node_ids: int) -> None:
        """Start nodes without waiting for them."""
        for node_id in node_ids:
            member = self.members[node_id] = Member(self, node_id)
            self._nursery.start_soon(member.run)

    async def start(self, *node_ids: int) -> None:
        """Start nodes, and wait until they are open."""
        self.begin(*node_ids)
        with trio.fail_after(WAIT_S):
            for node_id in node_ids:
                await self.members[node_id].opened.wait()

    async def kill(self, node_id: int) -> None:
        await self.members.pop(node_id).kill()

    def node(self, node_id: int) -> Node:
        node = self.members[node_id].node
        assert node is not None
        return node

    @property
    def nodes(self) -> list[Node]:
        return [member.node for member in self.members.values() if member.node is not None]

    async def leader(self, name: str = "", partition: int = 0) -> Node:
        """Return the leader of a partition, or of the catalogue if no name is given."""
        found: list[Node] = []

        def look() -> bool:
            found[:] = [node for node in self.nodes if _leads(node, name, partition)]
            return bool(found)

        await until(look)
        return found[0]

    async def gathered(self, *names: str) -> Node:
        """Wait until one node leads all partitions of these topics, and return it."""
        found: list[Node] = []

        def look() -> bool:
            found[:] = [node for node in self.nodes if all(_all_led(node, names))]
            return bool(found)

        await until(look)
        return found[0]

    async def gather(self, *names: str) -> Node:
        """Move leadership of all partitions of these topics to the leader of the first."""
        target = await self.leader(names[0])
        for name in names:
            for number in range(len(target.metadata.catalogue.topic(name).groups)):
                leader = await self.leader(name, number)
                if leader is not target:
                    await self.handed_over(self.replica(leader.node_id, name, number).group, target)
        return await self.gathered(*names)

    async def move(self, name: str, to: int = 0) -> Node:
        """Transfer leadership of a topic's first partition to another node."""
        leader = await self.leader(name)
        own = leader.node_id
        target = to or next(node_id for node_id in self.members if node_id != own)
        if target != own:
            await self.handed_over(self.replica(own, name).group, self.node(target))
        await until(lambda: _leads(self.node(target), name, 0))
        return self.node(target)

    async def handed_over(self, group: Group, to: Node) -> None:
        """That node leads the group, as far as this replica knows."""

        def look() -> bool:
            if group.ready:
                replica = next(each for each, node in group.membership.voters.items() if node == to.node_id)
                group.transfer(replica)
            return group.leader_node == to.node_id

        await until(look)

    def has(self, node_id: int, name: str) -> bool:
        """Whether a node has opened its replicas of a topic."""
        return _partitions(self.node(node_id), name) is not None

    def replica(self, node_id: int, name: str, partition: int = 0) -> Partition:
        """A node's replica of a partition."""
        found = _partitions(self.node(node_id), name)
        assert found is not None
        return found[partition]

    def log(self, node_id: int, name: str, partition: int = 0) -> GroupLog:
        """The log of that replica."""
        group = self.replica(node_id, name, partition).group
        return self.node(node_id).groups.log_of(group.group, group.replica)

    async def agreed(self, name: str, partition: int = 0) -> None:
        """Wait until all live replicas have the same applied index and state."""

        def look() -> bool:
            replicas = [_partitions(node, name) for node in self.nodes]
            if not all(replicas):
                return False
            members = [replica[partition] for replica in replicas if replica is not None]
            applied = {member.group.applied_index for member in members}
            return len(applied) == 1 and len({member.state.snapshot() for member in members}) == 1

        await until(look)


def _partitions(node: Node, name: str) -> Mapping[int, Partition] | None:
    topic = node.metadata.catalogue.topic(name)
    return node.replicas.partitions(topic.topic_id) if topic is not None else None


def _all_led(node: Node, names: tuple[str, ...]) -> Iterator[bool]:
    for name in names:
        partitions = _partitions(node, name)
        yield partitions is not None and all(partition.failure is None for partition in partitions.values())


def _leads(node: Node, name: str, partition: int) -> bool:
    if not name:
        return node.metadata.replica.ready
    partitions = _partitions(node, name)
    return partitions is not None and partition in partitions and partitions[partition].failure is None


@asynccontextmanager
async def running_cluster(
    folder: Path,
    storage: StorageSettings | None = None,
    *,
    spread_leaders: bool = False,
    adjust: Callable[[int, Environment], Environment] | None = None,
    nodes=NODES,
) -> AsyncIterator[Cluster]:
    """Start a cluster, by default of three nodes."""
    async with trio.open_nursery() as nursery:
        cluster = Cluster(folder, nursery, storage or StorageSettings(), spread_leaders, nodes)
        cluster.adjust = adjust or cluster.adjust
        await cluster.start(*nodes)
        yield cluster
        for node_id in list(cluster.members):
            await cluster.kill(node_id)
        nursery.cancel_scope.cancel()


async def until(condition: Callable[[], bool]) -> None:
    """Wait until the condition is true."""
    with trio.fail_after(WAIT_S):
        while not condition():  # noqa: ASYNC110 - nothing would set an event
            await trio.sleep(POLL_S)


async def retrying(ask: Callable[[], Promise[T]]) -> T:
    """Retry a request while it fails with a retriable error whose outcome is known."""
    with trio.fail_after(WAIT_S):
        while True:
            try:
                return await ask().wait()
            except PlaitError as error:
                if not error.retriable or error.unknown:
                    raise
            await trio.sleep(POLL_S)


def free_port() -> int:
    """Find an unused port below the ephemeral range. Each pytest worker has its own share of the ports.

    The next two ports are given to nobody, because a node listens on those above its native port by default.
    """
    ports = range(10_000 + 3 * workers.number, 32_000, 3 * workers.count)
    for _ in ports:
        port = ports[(os.getpid() * 97 + next(_TAKEN)) % len(ports)]
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise AssertionError(f"nothing is free on 127.0.0.1 among the ports {ports.start} to {ports.stop - 1}")
