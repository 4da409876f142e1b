"""Checks the placement of an idle cluster.

- No node is leaving, dead or yet to start.
- No group is being reassigned. Each has as many voters as possible, on eligible nodes.
- Raft membership matches the catalogue and is not a joint configuration.
- Each group has the leader that its goals choose, and preferred leaders are balanced.
- Groups are spread evenly over racks. Subject to that, nodes are balanced.
- Voters are spread over racks too. The catalogue survives the loss of any rack if it can.
- No disk holds data of a replica that is not assigned to it.

The rules come from docs/reference/cluster.md, independently of cluster/placement/rebalance.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.placement.assignment import Assignment
from cluster.placement.leaders import choose_leader
from replication.raft.membership import Membership

USUAL_REPLICAS = 3
"""Replica count of a topic or queue that does not specify one."""
VOTERS_MAX = 5
"""Maximum number of catalogue voters."""
RACKS_LEAST = 3
"""Minimum number of racks for a group to survive the loss of any one."""
UNEVEN = 2
"""Smallest load difference between two nodes that justifies a move."""
FOUNDER = 0
"""The id under which a node's disk stores a group's initial replica."""


@dataclass(frozen=True, slots=True)
class Standing:
    """The state of one group as its leader sees it."""

    node: int
    members: Membership
    certain: bool
    """Whether the membership is committed."""


def unrest(
    catalogue: Catalogue,
    leaders: Mapping[int, Standing],
    disks: Mapping[int, Iterable[tuple[int, int]]],
) -> Iterator[str]:
    """Yield placement violations. `disks` has, by node, the (group, replica or FOUNDER) of each stored log."""
    nodes = catalogue.nodes()
    for node in nodes:
        if node.state == "leaving":
            yield f"node {node.node_id} has not left"
        if node.dead:
            yield f"node {node.node_id} is marked dead"
        if not node.incarnation:
            yield f"node {node.node_id} was never started"
        if node.node_id not in disks:
            yield f"node {node.node_id} is not up"
    whole = [node.node_id for node in nodes if node.state == "active" and not node.dead]
    for group, assignment in catalogue.assignments.items():
        yield from _group(catalogue, group, assignment, whole)
        yield from _members(catalogue, group, assignment, leaders.get(group), whole)
    yield from _uneven(catalogue, whole)
    for node_id, logs in disks.items():
        for group, replica in logs:
            number = node_id if group == METADATA_GROUP else replica
            if not _is_given(catalogue.assignment(group), node_id, number):
                yield f"node {node_id} still stores unassigned replica {replica} of group {group}"


def _group(catalogue: Catalogue, group: int, assignment: Assignment, whole: list[int]) -> Iterator[str]:
    if assignment.is_moving:
        yield f"group {group} is still being reassigned to {assignment.placements}"
        return
    nodes, voters = assignment.nodes, len(assignment.voters)
    everybody = [node.node_id for node in catalogue.nodes()]
    racks = {node.node_id: node.rack for node in catalogue.nodes()}
    yield from _crowded_voters(group, assignment, whole, racks)
    if group == METADATA_GROUP:
        if sorted(nodes) != everybody:
            yield f"the catalogue is on the nodes {sorted(nodes)}, not on {everybody}"
        least = _odd(min(VOTERS_MAX, len(whole)))
        if len({racks[node] for node in whole} - {""}) >= RACKS_LEAST:
            crowded = Counter(racks[node] for node in assignment.voters.values() if racks[node])
            if 2 * max(crowded.values(), default=0) > voters:
                yield f"the catalogue has most of its voters in one rack: {dict(crowded)}"
            if _spread(racks[node] for node in whole) < least:
                least = RACKS_LEAST
        if voters < least or voters % 2 == 0:
            yield f"the catalogue has the wrong number of voters: {voters} of {len(whole)} nodes"
        return
    found = catalogue.partition_of(group)
    asked = found[0].settings.replicas if found is not None else None
    wanted = asked or USUAL_REPLICAS
    if not min(wanted, len(whole)) <= len(nodes) <= wanted:
        yield f"group {group} has {len(nodes)} replicas of {wanted}; {len(whole)} nodes could have one"
    all_vote = len(nodes) == 2 or (asked is not None and len(nodes) == wanted)
    if voters != (len(nodes) if all_vote else _odd(len(nodes))):
        yield f"group {group} has {voters} voters of {len(nodes)} replicas"
    left = [node for node in nodes if node not in whole]
    if left and any(node not in nodes for node in whole):
        yield f"group {group} is still on {left}"
    if assignment.preferred not in whole and any(node in whole for node in assignment.voters.values()):
        yield f"group {group} prefers node {assignment.preferred} as leader, which is not eligible"


def _spread(racks: Iterable[str]) -> int:
    """Return how many nodes can vote without any rack holding a majority of five votes."""
    return sum(min(count, VOTERS_MAX // 2) if rack else count for rack, count in Counter(racks).items())


def _crowded_voters(
    group: int, assignment: Assignment, whole: list[int], racks: Mapping[int, str]
) -> Iterator[str]:
    """Learners that should vote instead of a voter, because fewer voters would then share a rack."""
    counts = Counter(racks[node] for node in assignment.voters.values() if racks[node] and node in whole)
    for node in assignment.learners.values():
        if node in whole and racks[node] and counts[racks[node]] + 1 < max(counts.values(), default=0):
            yield f"node {node} should vote in group {group}, whose voters are in the racks {dict(counts)}"


def _members(
    catalogue: Catalogue, group: int, assignment: Assignment, leader: Standing | None, whole: list[int]
) -> Iterator[str]:
    if leader is None:
        yield f"group {group} has no leader"
        return
    members = leader.members
    if members.joint or not leader.certain:
        yield f"group {group} has a joint or uncommitted membership"
    if members.voters != assignment.voters or members.learners != assignment.learners:
        yield f"group {group} has the members {members}, but is assigned {assignment.target}"
    goals = catalogue.leader_goals(group)
    if goals is not None and leader.node != (wanted := choose_leader(goals, whole.__contains__, leader.node)):
        yield f"group {group} is led by node {leader.node}, not {wanted}"


def _uneven(catalogue: Catalogue, whole: list[int]) -> Iterator[str]:
    """Yield each single move that would spread a group over more racks or balance the nodes better."""
    racks = {node.node_id: node.rack for node in catalogue.nodes()}
    replicas: Counter[int] = Counter()
    preferred: Counter[int] = Counter()
    for group, each in catalogue.assignments.items():
        replicas.update(each.nodes)
        preferred.update([each.preferred] if group != METADATA_GROUP else [])
    for group, each in catalogue.assignments.items():
        if group == METADATA_GROUP:
            continue
        for node in each.nodes:
            yield from _better(group, node, each.nodes, whole, racks, replicas)
        able = [node for node in each.voters.values() if node in whole and _keeps_spread(catalogue, group, node)]
        if able and preferred[each.preferred] - min(preferred[node] for node in able) >= UNEVEN:
            yield f"group {group} prefers node {each.preferred}, which unbalances leaders: {dict(preferred)}"


def _keeps_spread(catalogue: Catalogue, group: int, node: int) -> bool:
    """A topic's own leaders are spread first. Equal totals are no reason to put more of them on one node."""
    found = catalogue.partition_of(group)
    if found is None:
        return True
    leaders = Counter(catalogue.assignment(other).preferred for other in found[0].groups)
    return leaders[node] < leaders[catalogue.assignment(group).preferred]


def _better(
    group: int,
    node: int,
    nodes: list[int],
    whole: list[int],
    racks: Mapping[int, str],
    replicas: Mapping[int, int],
) -> Iterator[str]:
    """Yield each node that should hold the replica instead of `node`. A node without a rack shares none."""
    others = [racks[other] for other in nodes if other != node and racks[other]]
    for free in whole:
        if node not in whole or free in nodes:
            continue
        if racks[free] and others.count(racks[free]) < others.count(racks[node]):
            yield f"group {group} on {nodes} should move from {node} to {free} to span more racks: {racks}"
        elif others.count(racks[free]) <= others.count(racks[node]) and replicas[node] - replicas[free] >= UNEVEN:
            yield f"group {group} on {nodes} should move from {node} to {free} for balance: {dict(replicas)}"


def _is_given(assignment: Assignment | None, node: int, replica: int) -> bool:
    if assignment is None:
        return False
    known = assignment.initial_replica_on(node) if replica == FOUNDER else replica
    return any(each.node == node and each.replica == known for each in (*assignment.target, *assignment.leaving))


def _odd(count: int) -> int:
    return count if count % 2 else max(1, count - 1)
