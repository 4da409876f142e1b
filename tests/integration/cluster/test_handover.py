"""Leadership transfer during controlled shutdown."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.catalogue.machine import METADATA_GROUP
from node.node import Node
from plait.wire.errors import Unavailable
from replication.machine.interface import Role
from tests.integration.clusters import Cluster, retrying, running_cluster, until
from tests.integration.nodes import batch_of, running_node


def led(node: Node) -> list[int]:
    """The groups that a node leads."""
    return sorted(number for number, group in node.groups.opened.items() if group.role is Role.LEADER)


def leaders(cluster: Cluster, group: int) -> list[int]:
    return [node.node_id for node in cluster.nodes if group in led(node) and node.groups.opened[group].ready]


def is_balanced(cluster: Cluster) -> bool:
    """Whether every partition is open on all nodes and led by its preferred node, so no transfer is pending."""
    if not all(cluster.has(node.node_id, "events") for node in cluster.nodes):
        return False
    node = cluster.nodes[0]
    groups = node.groups.opened.keys() - {METADATA_GROUP}
    return all(
        leaders(cluster, group) == [node.metadata.catalogue.assignment(group).preferred] for group in groups
    )


@pytest.mark.verify
async def test_shutdown_transfers_all_leaderships(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, spread_leaders=True) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("topic", "events", {"partitions": 12}))
        await until(lambda: is_balanced(cluster))
        leader = await cluster.leader()
        assert METADATA_GROUP in led(leader)
        groups = sorted(leader.groups.opened)
        await leader.hand_over()
        assert led(leader) == []
        others = [node for node in cluster.nodes if node is not leader]
        await until(lambda: all(len(leaders(cluster, group)) == 1 for group in groups))
        assert all(led(node) for node in others)
        assert not any(node.handover.may_lead(leader.node_id) for node in others)
        taken = others[0].groups.opened[groups[-1]], others[1].groups.opened[groups[-1]]
        given = next(group for group in taken if group.role is Role.LEADER)
        with pytest.raises(Unavailable):  # a stopping node refuses even an explicit transfer
            await given.transfer(leader.groups.opened[groups[-1]].replica).wait()
        assert led(leader) == []
        await retrying(lambda: others[0].broker.publisher.publish("events", 7, batch_of(b"x"), "test"))


@pytest.mark.verify
async def test_restarted_node_regains_leadership(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, spread_leaders=True) as cluster:
        leader = await cluster.leader()
        await retrying(lambda: leader.broker.admin.create("topic", "events", {"partitions": 12}))
        await until(lambda: all(led(node) for node in cluster.nodes))
        node_id = leader.node_id
        await leader.hand_over()
        await cluster.kill(node_id)
        await cluster.start(node_id)
        await until(lambda: bool(led(cluster.node(node_id))))


async def test_single_node_shutdown_transfers_nothing(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        await node.broker.admin.create("topic", "events", {}).wait()
        await node.hand_over()
        assert len(led(node)) == len(node.groups.opened)
        await node.broker.publisher.publish("events", 0, batch_of(b"x"), "test").wait()


async def test_leadership_is_kept_when_there_is_no_successor(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, spread_leaders=True) as cluster:
        leader = await cluster.leader()
        await retrying(lambda: leader.broker.admin.create("topic", "events", {}))
        for node in [node for node in cluster.nodes if node is not leader]:
            await cluster.kill(node.node_id)
        await until(lambda: not leader.peers.nodes_up())
        await leader.hand_over()
