"""What test_routing.py shares with other tests."""

from __future__ import annotations

from node.node import Node
from tests.integration.clusters import Cluster


async def follower(cluster: Cluster, name: str) -> Node:
    """A node that does not lead the first partition."""
    leader = await cluster.leader(name)
    return next(node for node in cluster.nodes if node is not leader)


async def other_leader(cluster: Cluster, name: str, not_this: Node) -> Node:
    """Return the leader, first transferring leadership away from this node if needed."""
    while (leader := await cluster.leader(name)) is not_this:
        to = next(node for node in cluster.nodes if node is not not_this)
        group = cluster.replica(leader.node_id, name).group
        await cluster.handed_over(group, to)
    return leader
