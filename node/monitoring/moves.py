"""Lists the partitions and leaders that move, for the cluster's status."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.catalogue.replica_plans import ReplicaPlans
from cluster.placement.assignment import Assignment
from cluster.placement.reasons import EXPLANATIONS, Reason
from node.raft_groups.leader_moves import LISTED_LEADER_MOVES
from node.raft_groups.outages import partition_name
from replication.runtime.environment import Clock
from replication.runtime.pacing import paced

LISTED_MOVES = 20


def describe_moves(catalogue: Catalogue) -> dict[str, Any]:
    groups = [group for group in catalogue.assignments.moving if group != METADATA_GROUP]
    moves = []
    for group in groups[:LISTED_MOVES]:
        assignment = catalogue.assignment(group)
        assert assignment is not None, "a moving group has an assignment"
        moves.append(_describe(catalogue, group, assignment))
    return {"moving": len(groups), "moves": moves}


def take_leader_moves(reports: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Remove the leader moves from the nodes' reports, and return the newest."""
    moves = [move for report in reports for move in report.pop("leader_moves", ())]
    moves.sort(key=lambda move: move["age_ms"])
    return moves[:LISTED_LEADER_MOVES]


async def count_drained_replicas(
    catalogue: Catalogue, up: Collection[int], clock: Clock
) -> dict[int, dict[str, int]]:
    """Return the status fields of each draining or leaving host: how many of its replicas move and stay."""
    counts = {
        host.node_id: {"replicas_to_move": 0, "replicas_kept": 0}
        for host in catalogue.hosts()
        if host.state != "active"
    }
    if not counts:
        return counts
    plans = ReplicaPlans(catalogue, lambda node: node in up)
    async for group, assignment in paced(clock, list(catalogue.assignments.items())):
        if group == METADATA_GROUP or catalogue.group_is_deleted(group):
            continue
        hosts = {catalogue.host_of(replica.node) for replica in (*assignment.target, *assignment.leaving)}
        for host in hosts.intersection(counts):
            field = "replicas_to_move" if host in plans.hosts_to_leave(group, assignment) else "replicas_kept"
            counts[host][field] += 1
    return counts


def _describe(catalogue: Catalogue, group: int, assignment: Assignment) -> dict[str, Any]:
    # `origin`, the placement before the move, is recorded only if an operator requested the move.
    reason = Reason.REQUEST.value if assignment.origin is not None else assignment.reason
    return {
        "partition": partition_name(catalogue, group),
        "leaves": [catalogue.host_of(replica.node) for replica in assignment.leaving],
        "replicas": [catalogue.host_of(node) for node in assignment.nodes],
        "reason": reason,
        "why": EXPLANATIONS.get(reason, ""),
    }
