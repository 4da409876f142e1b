"""The controller redirects reassignments whose target node dies or leaves."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio
from trio.testing import MockClock

from cluster.catalogue.cluster_settings import MOVES_DEFAULT
from cluster.catalogue.machine import METADATA_GROUP
from cluster.model.commands import (
    AddNode,
    Bootstrap,
    ChangeNode,
    Command,
    CompleteReassignment,
    CreateTopic,
    Reassign,
    RegisterNode,
)
from cluster.placement.assignment import Assignment
from node.metadata.controller import Controller, ControllerSettings
from replication.runtime.actor import Host, Promise, rejected
from tests.unit.cluster.logged_catalogue import CatalogueHarness
from tests.unit.replication.runtime.test_actor import TrioClock


class Cluster:
    """A four-node catalogue led by node 1. The test completes reassignments."""

    def __init__(self, host: Host) -> None:
        self.metadata = CatalogueHarness(founded=False)
        self.metadata.do(Bootstrap("here", 1, {1: 11, 2: 22, 3: 33}))
        self.metadata.do(AddNode(44, "n4", "n4:2", "n4:1", "", 1, 2))
        for node in (1, 2, 3, 4):
            self.metadata.do(RegisterNode(node, f"n{node}", 2, 1, f"n{node}:1", f"n{node}:2", "", 1))
        self.complete_move(METADATA_GROUP)
        self.up = {1, 2, 3, 4}
        self.controller = Controller(
            host,
            self.metadata.catalogue,
            1,
            self.up.__contains__,
            self.submit,
            ControllerSettings(dead_after_ms=500),
        )

    def submit(self, command: Command) -> Promise[Any]:
        result = self.metadata.do(command)
        self.controller.reconcile()
        if result.error is not None:
            return rejected(result.error)
        promise: Promise[Any] = Promise()
        promise.resolve(result.value)
        return promise

    def assignment(self, group: int) -> Assignment:
        found = self.metadata.catalogue.assignment(group)
        assert found is not None
        return found

    def complete_move(self, group: int) -> None:
        self.metadata.value(CompleteReassignment(group, self.assignment(group).epoch, 2))

    def move(self, group: int, *nodes: int) -> None:
        self.metadata.value(Reassign(group, self.assignment(group).epoch, [[node, 1] for node in nodes], [], 3))

    def create(self, count: int) -> list[int]:
        """Create `count` groups on the first three nodes."""
        topic = self.metadata.value(CreateTopic("topic", "t", {"partitions": count, "replicas": 3}, 3, [4]))
        return list(topic.groups)


@asynccontextmanager
async def cluster() -> AsyncIterator[Cluster]:
    async with trio.open_nursery() as nursery:
        host = Host(TrioClock(), lambda actor, error: None)
        nursery.start_soon(host.run)
        yield Cluster(host)
        nursery.cancel_scope.cancel()


async def test_reassignment_to_a_dead_node_is_redirected(autojump_clock: MockClock) -> None:
    async with cluster() as it:
        groups = it.create(2 * MOVES_DEFAULT)
        for group in groups[:MOVES_DEFAULT]:
            it.move(group, 1, 2, 4)
        it.up.discard(4)
        it.controller.on_leadership(True)
        await trio.sleep(30)
        assert all(sorted(it.assignment(group).nodes) == [1, 2, 3] for group in groups)
        assert all(it.assignment(group).replica_on(3).replica <= 3 for group in groups), (
            "the existing replica is kept"
        )
        for group in groups[:MOVES_DEFAULT]:
            it.complete_move(group)
        assert it.metadata.catalogue.assignments.replicas_on(4) == 1, "only the metadata replica remains"


async def test_reassignment_to_a_leaving_node_is_redirected(autojump_clock: MockClock) -> None:
    async with cluster() as it:
        (group,) = it.create(1)
        it.move(group, 1, 2, 4)
        it.metadata.value(ChangeNode(4, "leaving", 5))
        it.controller.on_leadership(True)
        await trio.sleep(30)
        assert sorted(it.assignment(group).nodes) == [1, 2, 3]


async def test_reassignment_to_live_nodes_is_unchanged(autojump_clock: MockClock) -> None:
    async with cluster() as it:
        (group,) = it.create(1)
        it.move(group, 1, 2, 4)
        before = it.assignment(group)
        it.up.discard(3)
        it.controller.on_leadership(True)
        await trio.sleep(30)
        assert it.metadata.catalogue.node(3).dead
        assert it.assignment(group) == before


async def test_unreachable_leaving_node_is_removed_once_its_replicas_move(
    autojump_clock: MockClock,
) -> None:
    async with cluster() as it:
        it.controller = Controller(
            it.controller.host, it.metadata.catalogue, 1, it.up.__contains__, it.submit, ControllerSettings(10**9)
        )
        it.controller.on_leadership(True)
        it.up.discard(4)
        it.metadata.value(ChangeNode(4, "leaving", 5))
        it.controller.reconcile()
        await trio.sleep(5)
        assert it.metadata.catalogue.assignments.replicas_on(4) == 1, "the metadata replica is still being moved"
        it.complete_move(METADATA_GROUP)
        await trio.sleep(5)
        assert it.metadata.catalogue.node_was_removed(4)
        assert it.controller.alarm_ns is None, "no timer remains"
