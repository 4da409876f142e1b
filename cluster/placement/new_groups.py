"""Places the Raft groups of a new or enlarged topic.

Every replica of the catalogue computes this itself, also when it replays an old log. So the result for a released
command must never change.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from cluster.model.nodes import Node
from cluster.placement.assignment import Assignment, Placement, initial_assignment
from cluster.placement.placer import NodeLoad, draw_lot, place, replica_counts
from cluster.placement.shards import Hosts
from cluster.placement.spread import spread_topic
from replication.machine.interface import Steps


class NewGroups(Struct, frozen=True):
    groups: Sequence[int]
    first_group: int
    """That of the topic's first partition."""
    existing: Sequence[Assignment]
    nodes: Sequence[Node]
    loads: dict[int, NodeLoad]
    replicas: int | None
    default_replicas: int
    pinned: int
    """The node that must have the only replica, or 0."""
    home: int
    is_spread: bool


def place_new_groups(new: NewGroups) -> Steps[list[Assignment]]:
    if not new.groups:
        return []
    candidates = _candidates(new)
    host_of = {node.node_id: node.host_id for node in new.nodes}
    choices = len(candidates[new.groups[0]])
    voters, learners = replica_counts(new.replicas, choices, new.default_replicas)
    has_choice = choices > voters + learners
    if new.is_spread and has_choice:
        for node in set[int]().union(*set(candidates.values())):
            new.loads[node].lot = draw_lot(new.groups[0], node)
    is_partitioned = len(new.existing) + len(new.groups) > 1
    if new.is_spread and not new.home and (has_choice or is_partitioned):
        placed = yield from spread_topic(candidates, new.loads, host_of, new.existing, voters, learners)
    else:
        placed = yield from _place_in_turn(new, candidates, host_of)
    shared: dict[tuple[Placement, ...], Assignment] = {}
    assignments = []
    for placements in map(tuple, placed.values()):
        if placements not in shared:
            shared[placements] = initial_assignment(placements, new.home)
            yield
        assignments.append(shared[placements])
    return assignments


def _candidates(new: NewGroups) -> dict[int, tuple[int, ...]]:
    """Return each group's possible nodes: one on each host."""
    if new.pinned in new.loads:
        return dict.fromkeys(new.groups, (new.pinned,))
    if not any(node.shard for node in new.nodes):
        return dict.fromkeys(new.groups, tuple(new.loads))
    hosts = Hosts(new.nodes, {node for node, load in new.loads.items() if not load.down})
    partitions = range(len(new.existing), len(new.existing) + len(new.groups))
    return dict(zip(new.groups, hosts.choose_new(new.first_group, partitions), strict=True))


def _place_in_turn(
    new: NewGroups, candidates: dict[int, tuple[int, ...]], host_of: dict[int, int]
) -> Steps[dict[int, list[Placement]]]:
    placed = {}
    for group, nodes in candidates.items():
        choices = [new.loads[node] for node in nodes]
        at_home = [each for each in choices if host_of[each.node] == new.home and not each.down]
        placed[group] = place(new.replicas, choices, new.default_replicas, at_home[0] if at_home else None)
        yield
    return placed
