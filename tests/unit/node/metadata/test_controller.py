"""The controller plans moves, and redirects those whose target node dies or leaves."""

from __future__ import annotations

from collections import Counter
from typing import Any

import trio
from trio.testing import MockClock

from cluster.catalogue.cluster_settings import MOVES_DEFAULT
from cluster.catalogue.machine import METADATA_GROUP
from cluster.catalogue.replica_plans import ReplicaPlans
from cluster.model.commands import (
    ChangeNode,
    CreateTopic,
    Reassign,
    RegisterNode,
)
from cluster.model.features import FEATURES
from cluster.model.kafka_configs import CREATED
from cluster.model.redis_key_commands import MoveStrings
from node.metadata.controller import Controller, ControllerSettings
from plait.wire.errors import Unavailable
from replication.runtime.promise import Promise
from tests.unit.node.metadata.controlled_cluster import Cluster, cluster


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
            it.controller.scheduler,
            it.metadata.catalogue,
            1,
            it.up.__contains__,
            it.submit,
            ControllerSettings(10**9),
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


async def test_move_to_a_voter_that_went_down_is_redirected_at_once(autojump_clock: MockClock) -> None:
    async with cluster() as it:
        (group,) = it.create(1)
        it.move(group, 1, 2, 4)
        it.up -= {2, 4}
        it.metadata.value(Reassign(group, 2, [[4, 1], [1, 0], [3, 0]], [], 3))
        it.controller.on_leadership(True)
        await trio.sleep(0.2)
        assert not it.metadata.catalogue.node(4).dead
        assert {1, 3} <= set(it.assignment(group).voters.values())


async def settle(it: Cluster) -> None:
    """Complete moves as they are planned, and notify the controller as the node does, until it is idle."""
    moving = it.metadata.catalogue.assignments.moving
    it.controller.on_leadership(True)
    while it.controller.alarm_ns is not None:
        await trio.sleep(0.3)
        if moving:
            for group in list(moving):
                it.complete_move(group)
            it.controller.reconcile()


async def test_rebalancing_checks_each_group_a_few_times(autojump_clock: MockClock, monkeypatch: Any) -> None:
    checked: Counter[int] = Counter()
    plan = ReplicaPlans.plan_move
    monkeypatch.setattr(
        ReplicaPlans,
        "plan_move",
        lambda it, group, *rest: checked.update([group]) or plan(it, group, *rest),
    )
    async with cluster() as it:
        groups = it.create(1_000)
        await settle(it)
        assert it.metadata.catalogue.assignments.replicas_on(4) in range(750, 754)
        assert max(checked[group] for group in groups) <= 6


async def test_internal_groups_of_an_existing_cluster_spread_over_racks(autojump_clock: MockClock) -> None:
    async with cluster() as it:
        for node, rack in enumerate("aabc", start=1):
            it.metadata.value(RegisterNode(node, f"n{node}", 2, 2, f"n{node}:1", f"n{node}:2", rack, FEATURES))
        it.metadata.value(MoveStrings(False, [4], 3))
        await settle(it)
        assignments = [each for _, each in it.metadata.catalogue.assignments.items()]
        assert len(assignments) == 3, "the catalogue, a coordinator and the strings"
        assert all({3, 4} < set(each.voters.values()) for each in assignments)


async def test_kafka_topic_with_two_replicas_gets_a_third(autojump_clock: MockClock) -> None:
    async with cluster() as it:
        kafka = {"replicas": 2, "attributes": {CREATED: "id"}}
        (group,) = it.metadata.value(CreateTopic("topic", "kafka", kafka, 3)).groups
        assert len(it.assignment(group).voters) == 3
        it.metadata.value(
            Reassign(group, it.assignment(group).epoch, [[1, 1], [2, 1]], [], 3)
        )  # as before level 7
        it.complete_move(group)
        it.metadata.value(CreateTopic("topic", "native", {"replicas": 2}, 3))
        await settle(it)
        topics = [each for each in it.metadata.catalogue.topics() if not each.internal]
        voters = {each.name: len(it.assignment(each.groups[0]).voters) for each in topics}
        assert voters == {"kafka": 3, "native": 2}


async def test_a_death_that_cannot_commit_is_proposed_again_only_after_it_fails(autojump_clock: MockClock) -> None:
    async with cluster() as it:
        proposals: list[Promise[Any]] = []
        it.controller._submit = lambda command: proposals.append(Promise()) or proposals[-1]
        it.up.discard(4)
        it.controller.on_leadership(True)
        await trio.sleep(30)
        assert len(proposals) == 1
        proposals[0].reject(Unavailable("no majority"))
        await trio.sleep(30)
        assert len(proposals) == 2
