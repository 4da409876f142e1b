"""Cache of Raft group leaders, learned from local replicas, responses and NotLeader hints."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from cluster.placement.leader_lookup import Leader, LeaderTable
from node.raft_groups.outages import Outages
from plait.wire.errors import NotLeader
from replication.group.driver import Group


class LeaderCache:
    """Tracks the last known leader of each Raft group, including groups with no local replica."""

    def __init__(
        self,
        node_id: int,
        group_of: Callable[[int], Group | None],
        replicas_of: Callable[[int], Sequence[int]],
        outages: Outages,
    ) -> None:
        """`group_of` returns a group's local replica; `replicas_of` returns its nodes, preferred leader first."""
        self.node_id = node_id
        self.outages = outages
        self._group_of = group_of
        self._replicas_of = replicas_of
        self._table = LeaderTable()

    def leader(self, group: int) -> Leader | None:
        """Return a group's last known leader and term. A request is waiting, so also hurry any election."""
        local_replica = self._group_of(group)
        if local_replica is not None:
            local_replica.expedite_election()
            if local_replica.leader_node:
                self._table.record_hint(group, Leader(local_replica.leader_node, local_replica.term))
        return self._table.leader(group)

    def node(self, group: int) -> int:
        """Return the leader's node id, or 0 if it is unknown."""
        leader = self.leader(group)
        return leader.node_id if leader is not None else 0

    def replicas(self, group: int) -> list[int]:
        """Return the other nodes that have a replica of the group, preferred leader first."""
        return [node for node in self._replicas_of(group) if node != self.node_id]

    def on_served(self, group: int, node: int) -> None:
        """Remember a node that has served a request as the group's leader, unless one is known.

        This is needed when the first node that a request tries is the leader, since no NotLeader then names it.
        """
        self._table.assume(group, node)

    def on_not_leader(self, group: int, node: int, error: NotLeader) -> None:
        """Update the cache from the NotLeader error that `node` returned. Its hint is 0 if it knows no leader."""
        term = error.term
        leader = error.leader
        self.invalidate(group, node)
        if isinstance(term, int) and isinstance(leader, int) and leader not in (0, node):
            self._table.record_hint(group, Leader(leader, term))
        elif leader == node:
            # The node names itself: it still leads, but in a later term than the request had. Cache it again.
            self._table.confirm(group, node, term)

    def invalidate(self, group: int, node: int) -> None:
        """Invalidate the cached leader if it is `node`."""
        known = self._table.leader(group)
        if known is not None and known.node_id == node:
            self._table.invalidate(group, known.term)

    def forget(self, group: int) -> None:
        self._table.forget(group)
