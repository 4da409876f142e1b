"""Lists the partitions that are moving, for the cluster's status.

A partition's assignment is *unsettled* while its replicas move to other nodes.
"""

from __future__ import annotations

from typing import Any

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.placement.assignment import Assignment
from cluster.placement.reasons import EXPLANATIONS, Reason
from node.raft_groups.outages import partition_name

LISTED_MOVES = 20


def describe_moves(catalogue: Catalogue) -> dict[str, Any]:
    groups = [group for group in catalogue.assignments.unsettled if group != METADATA_GROUP]
    moves = []
    for group in groups[:LISTED_MOVES]:
        assignment = catalogue.assignment(group)
        assert assignment is not None, "a moving group has an assignment"
        moves.append(_describe(catalogue, group, assignment))
    return {"moving": len(groups), "moves": moves}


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
