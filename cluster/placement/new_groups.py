"""Places the Raft groups of a new or enlarged topic.

Every replica of the catalogue computes this itself, also when it replays an old log. So the result must never
change for a command that a released version may have logged.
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
    """A request to place one Raft group for each new partition of a topic."""

    groups: Sequence[int]
    first_group: int
    """The Raft group of the topic's first partition."""
    existing: Sequence[Assignment]
    """The assignments of the partitions that the topic already has."""
    nodes: Sequence[Node]
    loads: dict[int, NodeLoad]
    replicas: int | None
    default_replicas: int
    pinned: int
    """The node that must have the only replica, or 0."""
    home: int
    """The host of the declaring client, which should get a voter of each group, or 0."""
    is_spread: bool
    """Whether to spread this topic evenly (spread.py). Older commands only even out the nodes' totals."""
    pair_votes: bool
    """Whether both of two replicas vote. Below feature level 11, one is a learner."""


def place_new_groups(new: NewGroups) -> Steps[list[Assignment]]:
    """Return an assignment for each new group. It yields between steps, so the event loop is not blocked."""
    if not new.groups:
        return []
    candidates = _candidates(new)
    host_of = {node.node_id: node.host_id for node in new.nodes}
    host_count = len(candidates[new.groups[0]])  # every group has one candidate on each host
    voters, learners = replica_counts(new.replicas, host_count, new.default_replicas, pair_votes=new.pair_votes)
    has_spare_hosts = host_count > voters + learners
    if new.is_spread and has_spare_hosts:
        all_candidates: set[int] = set()
        for nodes in set(candidates.values()):
            all_candidates.update(nodes)
        for node in all_candidates:
            new.loads[node].lot = draw_lot(new.groups[0], node)  # breaks ties between equally loaded nodes
    is_partitioned = len(new.existing) + len(new.groups) > 1
    # A single partition with a replica on every host leaves nothing to spread.
    can_be_uneven = has_spare_hosts or is_partitioned
    if new.is_spread and not new.home and can_be_uneven:  # only `_place_in_turn` takes `home` into account
        placed = yield from spread_topic(candidates, new.loads, host_of, new.existing, voters, learners)
    else:
        placed = yield from _place_in_turn(new, candidates, host_of)
    shared: dict[tuple[Placement, ...], Assignment] = {}  # equal placements share one object, to save memory
    assignments = []
    for placements in map(tuple, placed.values()):
        if placements not in shared:
            shared[placements] = initial_assignment(placements, new.home)
            yield
        assignments.append(shared[placements])
    return assignments


def _candidates(new: NewGroups) -> dict[int, tuple[int, ...]]:
    """Return each group's possible nodes: one on each host."""
    if new.pinned in new.loads:  # the topic is pinned to one of these nodes
        return dict.fromkeys(new.groups, (new.pinned,))
    if not any(node.shard for node in new.nodes):  # every host runs a single node
        return dict.fromkeys(new.groups, tuple(new.loads))
    hosts = Hosts(new.nodes, {node for node, load in new.loads.items() if not load.down})
    partitions = range(len(new.existing), len(new.existing) + len(new.groups))
    return dict(zip(new.groups, hosts.choose_new(new.first_group, partitions), strict=True))


def _place_in_turn(
    new: NewGroups, candidates: dict[int, tuple[int, ...]], host_of: dict[int, int]
) -> Steps[dict[int, list[Placement]]]:
    """Place one group after another, each on the nodes that have the least load by then."""
    placed = {}
    for group, nodes in candidates.items():
        choices = [new.loads[node] for node in nodes]
        at_home = [load for load in choices if host_of[load.node] == new.home and not load.down]
        voter = at_home[0] if at_home else None
        placed[group] = place(new.replicas, choices, new.default_replicas, voter, pair_votes=new.pair_votes)
        yield
    return placed
