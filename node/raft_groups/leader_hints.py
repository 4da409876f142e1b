"""Build NotLeader errors that redirect clients to the leader, and look up nodes in the catalogue."""

from __future__ import annotations

from collections.abc import Callable

from cluster.catalogue.machine import Catalogue
from plait.wire.errors import NotLeader, PlaitError, StorageDamaged, Unavailable
from replication.group.driver import Group

REMOVED_INCARNATION = 1 << 62
"""Start count reported for a removed node. It exceeds any real one, so all the node's clients count as gone."""


class LeaderHints:
    """Looks up leader addresses, replica locations and node restarts in the cluster metadata."""

    def __init__(self, catalogue: Catalogue, lost_majority: Callable[[int], str] = lambda group: "") -> None:
        """`lost_majority(group)` returns why a group cannot elect a leader, or "" if it may."""
        self._lost_majority = lost_majority
        self._catalogue = catalogue

    def not_leader(self, name: str, group: Group | None) -> NotLeader:
        """Build a NotLeader error with the leader's id and address, if known."""
        leader = group.leader_node if group is not None else 0
        if not leader:
            cause = self._lost_majority(group.group) if group is not None else ""
            if cause:
                return NotLeader(
                    f"{name}: {cause}; nothing was done; try again when those nodes are back", leader=0
                )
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
        if len(self.nodes_of(group.group)) <= 1:  # no other replica could serve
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
        voters = [replica.node for replica in assignment.target if replica.votes]
        return list(dict.fromkeys([*voters, *(replica.node for replica in assignment.leaving)]))

    def min_live_incarnation(self, node_id: int) -> int:
        """Return the lowest incarnation (start count) of a node whose clients may still be connected.

        This is the current incarnation of a live node, the next one of a dead node, and 0 for an unknown node.
        """
        node = self._catalogue.node(node_id)
        if node is not None:
            return node.incarnation + 1 if node.dead else node.incarnation
        return REMOVED_INCARNATION if self._catalogue.node_was_removed(node_id) else 0
