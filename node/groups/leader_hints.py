"""Build NotLeader errors that redirect clients to the leader, and look up nodes in the catalogue."""

from __future__ import annotations

from cluster.catalogue.machine import Catalogue
from plait.wire.errors import NotLeader, PlaitError, StorageDamaged, Unavailable
from replication.group.driver import Group

REMOVED_INCARNATION = 1 << 62
"""Incarnation reported for a removed node, higher than any real one."""


class LeaderHints:
    """Looks up leader addresses, replica nodes and node incarnations in the catalogue."""

    def __init__(self, catalogue: Catalogue) -> None:
        self._catalogue = catalogue

    def not_leader(self, name: str, group: Group | None) -> NotLeader:
        """Build a NotLeader error with the leader's id and address, if known."""
        leader = group.leader_node if group is not None else 0
        if not leader:
            return NotLeader(f"{name}: no leader is known here yet; nothing was done; try again", leader=0)
        node = self._catalogue.node(leader)
        message = f"{name} is led by node {leader}; nothing was done; send the request to that node"
        if node is None or not node.native:
            return NotLeader(message, leader=leader)
        return NotLeader(message, leader=leader, address=node.native)

    def refusal(self, name: str, group: Group | None) -> PlaitError:
        """Build the error for a replica that cannot serve: NotLeader, unless the group's only replica failed."""
        if group is None or not group.failure:
            return self.not_leader(name, group)
        if len(self.nodes_of(group.group)) <= 1:
            if group.disk_failed:
                return Unavailable(
                    f"{name} is unavailable until this node restarts: {group.failure}; nothing was done"
                )
            return StorageDamaged(f"{name} cannot serve: {group.failure}; nothing was done")
        return NotLeader(
            f"{name} is not served by this node: {group.failure}; nothing was done; try another node", leader=0
        )

    def nodes_of(self, group: int) -> list[int]:
        """Return the nodes of a group's assigned voters and outgoing replicas, preferred leader first."""
        assignment = self._catalogue.assignment(group)
        if assignment is None:
            return []
        voters = [each.node for each in assignment.target if each.votes]
        return list(dict.fromkeys([*voters, *(each.node for each in assignment.leaving)]))

    def min_live_incarnation(self, node_id: int) -> int:
        """Return the lowest incarnation of a node that can still have clients, or 0 for an unknown node.

        This is the current incarnation of a live node and the next incarnation of a dead one.
        """
        node = self._catalogue.node(node_id)
        if node is not None:
            return node.incarnation + node.dead
        return REMOVED_INCARNATION if self._catalogue.node_was_removed(node_id) else 0
