"""The feature level rises when all nodes support it, and never ahead of an older node's pending registration."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import cast

import trio
from trio.testing import MockClock

from cluster.catalogue import handlers
from cluster.catalogue.machine import Catalogue, Result
from cluster.model.commands import (
    Bootstrap,
    ChangeNode,
    Command,
    CompleteReassignment,
    Reassign,
    RegisterNode,
    RemoveNode,
    encode_command,
)
from cluster.model.features import FEATURES, FLOOR
from node.metadata.feature_upgrade import FeatureUpgrader
from node.metadata.service import payload_level
from node.raft_groups.command_replica import CommandReplica
from node.raft_groups.log_gate import LogGate
from plait.wire.errors import NotLeader
from replication.group.driver import Group
from replication.machine.interface import Entry, Proposal, Role, RoleChange
from replication.runtime.actor import ActorScheduler
from replication.runtime.promise import Promise
from tests.unit.replication.runtime.actor_helpers import TrioClock

OLD = FLOOR


class Cluster:
    """The metadata leader of three older nodes. `commit` simulates the followers' acks."""

    def __init__(self, scheduler: ActorScheduler) -> None:
        self.catalogue = Catalogue()
        gate = LogGate(lambda: self.catalogue.features, payload_level)
        self.replica = CommandReplica(
            scheduler, "metadata", self, lambda name, _: NotLeader(name), lambda: None, gate
        )
        self.replica.driven_by(cast(Group, self))
        self.replica.role_changed(RoleChange(1, Role.LEADER, True))
        self.upgrader = FeatureUpgrader(scheduler, self.catalogue, self.replica)
        self.log: list[Entry] = []
        self.applied = 0

    async def do(self, command: Command) -> Result:
        """Submit a command and commit until it completes."""
        asked = self.submit(command)
        while not asked.done:
            await trio.sleep(0.001)
            self.commit()
        result: Result = await asked.wait()
        return result

    async def start(self, node: int, start: int, features: int) -> Result:
        return await self.do(RegisterNode(node, f"n{node}", start, start, features=features))

    def submit(self, command: Command) -> Promise[Result]:
        return self.replica.submit(encode_command(command))

    async def settle(self) -> None:
        """Advance time and commit every proposal."""
        for _ in range(100):
            await trio.sleep(0.1)
            self.commit()

    def commit(self, entries: int = 1_000) -> None:
        ready = self.log[self.applied :][:entries]
        self.applied += len(ready)
        self.replica.apply(ready)

    # Group interface

    def propose(self, proposals: Sequence[Proposal], expected_term: int) -> int:
        first = len(self.log) + 1
        for index, each in enumerate(proposals, first):
            self.log.append(
                Entry(index, expected_term, each.kind, each.base_offset, each.record_count, each.payload)
            )
        return first

    def has_quorum(self, is_up) -> bool:
        return sum(map(is_up, (1, 2, 3))) >= 2

    # state machine interface

    def apply_command(self, index: int, command: bytes) -> Result:
        result = handlers.apply_command(self.catalogue, index, command)
        if result.changed:
            self.upgrader.reconcile()
        return result

    def snapshot(self) -> bytes:
        return self.catalogue.snapshot()

    def restore(self, state: bytes) -> None:
        self.catalogue.restore(state)


@asynccontextmanager
async def cluster(levels=(OLD, OLD, OLD)) -> AsyncIterator[Cluster]:
    async with trio.open_nursery() as nursery:
        scheduler = ActorScheduler(TrioClock(), lambda actor, error: None)
        nursery.start_soon(scheduler.run)
        it = Cluster(scheduler)
        await it.do(Bootstrap("here", 1, {1: 11, 2: 22, 3: 33}))
        for node, level in enumerate(levels, 1):
            await it.start(node, 1, level)
        await it.settle()
        yield it
        assert scheduler.failures == 0
        nursery.cancel_scope.cancel()


async def test_feature_level_rises_after_the_last_node_upgrades(autojump_clock: MockClock) -> None:
    async with cluster() as it:
        for node in (1, 2, 3):
            await it.settle()
            assert it.catalogue.features == OLD
            await it.start(node, 2, FEATURES)
        await it.settle()
        assert (it.catalogue.features, it.upgrader.alarm_ns) == (FEATURES, None)
        late = await it.start(2, 3, OLD)
        assert "version" in str(late.error)


async def test_feature_level_rises_after_the_last_old_node_is_removed(autojump_clock: MockClock) -> None:
    async with cluster() as it:
        for node in (1, 2):
            await it.start(node, 2, FEATURES)
        await it.do(ChangeNode(3, "leaving", 3))
        for group, assignment in list(it.catalogue.assignments.items()):
            await it.do(Reassign(group, assignment.epoch, [[1, 1], [2, 1]], [], 4))
            await it.do(CompleteReassignment(group, assignment.epoch + 1, 5))
        await it.settle()
        assert it.catalogue.features == OLD
        assert (await it.do(RemoveNode(3, 6))).error is None
        await it.settle()
        assert it.catalogue.features == FEATURES


async def test_in_flight_registration_of_an_old_node_blocks_the_upgrade(autojump_clock: MockClock) -> None:
    async with cluster() as it:
        for node in (1, 2):
            await it.start(node, 2, FEATURES)
        it.submit(RegisterNode(3, "n3", 7, 2, features=FEATURES))
        it.submit(RegisterNode(2, "n2", 7, 3, features=OLD))  # node 2 is downgraded
        await trio.sleep(1)
        it.commit(1)
        await trio.sleep(1)
        assert (it.catalogue.features_supported, len(it.log) - it.applied) == (FEATURES, 1)
        await it.settle()
        assert (it.catalogue.features, len(it.log) - it.applied) == (OLD, 0)
        await it.start(2, 4, FEATURES)
        await it.settle()
        assert it.catalogue.features == FEATURES


async def test_cluster_below_the_floor_rises_with_a_majority(autojump_clock: MockClock) -> None:
    async with cluster([FLOOR - 1] * 3) as it:
        await it.start(1, 2, FEATURES)
        await it.settle()
        assert it.catalogue.features < FLOOR
        assert it.submit(ChangeNode(3, "leaving", 3)).error, "only commands that lead to the floor are proposed"
        await it.start(2, 2, FEATURES)
        await it.settle()
        assert (it.catalogue.features, it.upgrader.alarm_ns) == (FEATURES, None)
        assert (await it.do(ChangeNode(3, "leaving", 3))).error is None
        assert "version" in str((await it.start(3, 2, FLOOR - 1)).error)
        assert (await it.start(3, 3, FEATURES)).error is None


async def test_majority_does_not_leave_a_node_of_the_last_release_behind(autojump_clock: MockClock) -> None:
    async with cluster([FLOOR - 1, FLOOR - 1, FLOOR - 1, FLOOR]) as it:
        for node in (1, 2):
            await it.start(node, 2, FEATURES)
        await it.settle()
        assert it.catalogue.features < FLOOR
        await it.start(3, 2, FEATURES)
        await it.settle()
        assert it.catalogue.features == FLOOR
