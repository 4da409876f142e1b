"""A catalogue with a controller, for the tests of rebalancing."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio

from cluster.catalogue.machine import METADATA_GROUP
from cluster.model.commands import (
    ActivateFeatures,
    AddNode,
    Bootstrap,
    Command,
    CompleteReassignment,
    CreateTopic,
    Reassign,
    RegisterNode,
)
from cluster.model.definition_commands import ChangeClusterSettings
from cluster.model.features import FEATURES
from cluster.placement.assignment import Assignment
from node.metadata.controller import Controller, ControllerSettings
from replication.runtime.actor import ActorScheduler
from replication.runtime.promise import Promise, rejected
from tests.unit.cluster.logged_catalogue import CatalogueHarness
from tests.unit.replication.runtime.actor_helpers import TrioClock


class Cluster:
    """A four-node catalogue led by node 1. The test completes reassignments."""

    def __init__(self, scheduler: ActorScheduler) -> None:
        self.metadata = CatalogueHarness(founded=False)
        self.metadata.do(Bootstrap("here", 1, {1: 11, 2: 22, 3: 33}))
        self.metadata.do(AddNode(44, "n4", "n4:2", "n4:1", "", FEATURES, 2))
        for node in (1, 2, 3, 4):
            self.metadata.do(RegisterNode(node, f"n{node}", 2, 1, f"n{node}:1", f"n{node}:2", "", FEATURES))
        self.metadata.value(ActivateFeatures(FEATURES, 2))
        self.metadata.value(ChangeClusterSettings({"load_imbalance_percent": None}, [], 2))  # no surveys
        self.complete_move(METADATA_GROUP)
        self.up = {1, 2, 3, 4}
        self.controller = Controller(
            scheduler,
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
        scheduler = ActorScheduler(TrioClock(), lambda actor, error: None)
        nursery.start_soon(scheduler.run)
        yield Cluster(scheduler)
        nursery.cancel_scope.cancel()
