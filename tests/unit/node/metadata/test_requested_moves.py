"""Rebalancing leaves the replicas that an administrator placed, and only repairs them."""

import pytest
import trio

from cluster.catalogue.machine import Catalogue
from cluster.catalogue.replica_plans import ReplicaPlans
from cluster.model.commands import ChangeNode, ResizeTopic
from cluster.model.move_commands import RequestMove
from plait.wire.errors import BadRequest
from tests.unit.node.metadata.controlled_cluster import cluster


def request(it, group, *nodes):
    """Return the command that moves a group, or cancels its move without `nodes`."""
    assignment, plans = it.assignment(group), ReplicaPlans(it.metadata.catalogue, it.up.__contains__)
    places = plans.requested_placement(assignment, nodes) if nodes else assignment.placements
    return RequestMove(group, assignment.epoch, [[node, int(votes)] for node, votes in places], [], 3, len(nodes))


async def settle(it):
    it.controller.on_leadership(True)
    for _ in range(20):
        await trio.sleep(1)
        for group in list(it.metadata.catalogue.assignments.moving):
            it.complete_move(group)
        it.controller.reconcile()


async def test_an_uneven_placement_stays_until_the_topic_is_given_a_replication_factor(autojump_clock):
    async with cluster() as it:
        groups = it.create(8)
        for group in groups:
            it.metadata.value(request(it, group, 2))
        await settle(it)
        assert [it.assignment(group).nodes for group in groups] == [[2]] * 8
        it.metadata.value(ResizeTopic("t", 0, 3, 4))
        await settle(it)
        assert all(len(it.assignment(group).nodes) == 3 for group in groups)
        assert {it.assignment(group).preferred for group in groups} == {1, 2, 3, 4}


@pytest.mark.parametrize("loss", ["dead", "draining"])
async def test_a_repair_replaces_only_the_lost_node_and_keeps_the_requested_count(loss, autojump_clock):
    async with cluster() as it:
        (group,) = it.create(1)
        it.metadata.value(ResizeTopic("t", 0, 1, 4))
        it.metadata.value(request(it, group, 3, 4, 2))
        await settle(it)
        if loss == "dead":
            it.up.discard(4)
        else:
            it.metadata.value(ChangeNode(4, "draining", 5))
        await settle(it)
        assert it.assignment(group).nodes == [3, 2, 1]
        with pytest.raises(BadRequest, match="node 4 is unknown, dead or draining"):
            request(it, group, 4)


async def test_a_cancellation_restores_the_state_before_all_requests_also_from_a_snapshot():
    async with cluster() as it:
        (group,) = it.create(1)
        before = it.assignment(group)
        it.metadata.value(request(it, group, 4))
        it.metadata.value(request(it, group, 4, 1))
        assert len(it.assignment(group).voters) == 3
        restored = Catalogue()
        restored.restore(it.metadata.catalogue.snapshot())
        assert restored.assignment(group) == it.assignment(group)
        it.metadata.value(request(it, group))
        assert (it.assignment(group).target, it.assignment(group).requested) == (before.target, 0)
        it.metadata.refused(request(it, group), BadRequest)
