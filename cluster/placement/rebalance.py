"""Rebalancing: move replicas off dead or draining nodes, and even out the others (balance.py).

The controller plans one group at a time. Each plan updates the node loads immediately, so that consecutive plans
do not all choose the same node. A plan that would leave a group weaker because a node is down is deferred.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from copy import copy
from typing import NamedTuple

from msgspec.structs import replace

from cluster.model.nodes import Node
from cluster.placement.assignment import Assignment, Placement, has_majority
from cluster.placement.balance import Balance, Gain
from cluster.placement.placer import REPLICAS_DEFAULT, NodeLoad, metadata_voters, pick, replica_counts
from cluster.placement.reasons import Reason
from cluster.placement.shards import Hosts
from cluster.placement.usage import no_survey

RACK_SAFE_VOTERS = 3
"""The fewest voters that can survive the loss of a rack."""


class Move(NamedTuple):
    placements: list[Placement]
    reason: Reason


class ClusterLoad:
    """The state and load of all nodes during one rebalancing pass."""

    def __init__(
        self,
        nodes: Sequence[Node],
        loads: Iterable[NodeLoad],
        up: Collection[int],
        default_replicas: int = REPLICAS_DEFAULT,
    ) -> None:
        """`up` lists the reachable nodes. `default_replicas` applies to groups without a replication factor."""
        self._default_replicas = default_replicas
        self.loads = {load.node: load for load in loads}
        self._states = {node.node_id: node.state for node in nodes}
        self.healthy = {node.node_id for node in nodes if node.state == "active" and not node.dead}
        """Nodes that are active and not declared dead. Their replicas may stay."""
        self.up = set(up)
        self.eligible = self.healthy & self.up
        """Healthy, reachable nodes, which may receive new replicas."""
        self.absent = {node.node_id for node in nodes if node.state == "active"} - self.up
        """Active nodes that are down, and could take replicas if they returned."""
        self.size = sum(node.state != "leaving" and not node.shard for node in nodes)
        """Number of hosts, excluding those being removed from the cluster."""
        self.further_shards = {node.node_id: node.host for node in nodes if node.shard}
        """The host of each node that is not its host's first shard."""
        self._hosts = Hosts(nodes, self.up)
        self.balance = Balance({node.node_id: node for node in nodes}, no_survey())
        """The caller replaces it for each partition."""

    def for_partition(
        self, assignment: Assignment, first_group: int, partition: int
    ) -> tuple[Assignment, ClusterLoad]:
        """Return the assignment with its replicas on the right shards, and the cluster with one shard per host."""
        if not self.further_shards:
            return assignment, self
        hosts = self._hosts
        chosen = hosts.choose(first_group, partition, assignment.nodes)
        narrowed = copy(self)
        narrowed.eligible = self.eligible.intersection(chosen.values())
        narrowed.absent = self.absent.intersection(chosen.values())
        moves = {host: node for host, node in chosen.items() if node in self.up}
        target = (each._replace(node=moves.get(hosts.host_of(each.node), each.node)) for each in assignment.target)
        return replace(assignment, target=tuple(target)), narrowed

    def replica_counts(self, replicas: int | None, nodes: int) -> tuple[int, int]:
        return replica_counts(replicas, nodes, self._default_replicas)

    def may_keep(self, node: int) -> bool:
        """Return whether a node may keep a replica that cannot move elsewhere."""
        return self._states.get(node, "leaving") != "leaving"

    def is_healthy(self, node: int) -> bool:
        """Return whether a node may host replicas and lead."""
        return node in self.healthy

    def has_majority(self, placements: Sequence[Placement]) -> bool:
        """Return whether most of the voters are up."""
        return has_majority(placements, self.up.__contains__)

    def candidates(self, existing: Collection[int]) -> list[NodeLoad]:
        """Return the nodes that can receive a replica, other than the `existing` ones."""
        return [self.loads[node] for node in sorted(self.eligible) if node not in existing]


def plan_move(
    assignment: Assignment, replicas: int | None, cluster: ClusterLoad, first_group: int = 0, partition: int = 0
) -> Move | None:
    """Return a better placement for a group, or None to leave it. `replicas` is None for the default factor."""
    on_shards, cluster = cluster.for_partition(assignment, first_group, partition)
    _update_loads(assignment, on_shards.placements, cluster)
    move, is_safe = _best_placement(on_shards, replicas, cluster)
    placements = move.placements if is_safe else list(assignment.placements)
    _update_loads(on_shards, placements, cluster)
    if placements == list(assignment.placements):
        return None
    return move if on_shards.target == assignment.target else Move(placements, Reason.SHARDS)


def plan_metadata_reassignment(assignment: Assignment, cluster: ClusterLoad) -> list[Placement] | None:
    """Return a better placement for the metadata group, which spans all nodes, or None to leave it."""
    placements, is_safe = _best_metadata_placement(assignment, cluster)
    return placements if is_safe and placements != list(assignment.placements) else None


def is_deferred(assignment: Assignment, replicas: int | None, cluster: ClusterLoad) -> bool:
    """Return whether a change of the group's replicas waits for a node that is down."""
    return not _best_placement(assignment, replicas, cluster)[1]


def is_metadata_deferred(assignment: Assignment, cluster: ClusterLoad) -> bool:
    return not _best_metadata_placement(assignment, cluster)[1]


def is_obsolete(assignment: Assignment, placements: Sequence[Placement], cluster: ClusterLoad) -> bool:
    """Return whether an unfinished reassignment should go to `placements` instead.

    It should if most of its voters are down, or if it needs a voter on a dead or draining node.
    """
    if cluster.has_majority(placements) and not cluster.has_majority(assignment.placements):
        return True
    voting = {node for node, votes in placements if votes}
    return any(
        each.votes and not cluster.is_healthy(each.node) and each.node not in voting for each in assignment.target
    )


def _best_placement(assignment: Assignment, replicas: int | None, cluster: ClusterLoad) -> tuple[Move, bool]:
    """Return the best placement on the nodes available now, and whether the group may move to it."""
    count = sum(cluster.replica_counts(replicas, cluster.size))
    current = assignment.nodes
    chosen = _kept(assignment, count, cluster)
    if len(chosen) < count:
        candidates = cluster.candidates(current)
        cluster.balance.prepare_candidates(candidates)
        chosen += [load.node for load in pick(count - len(chosen), candidates, _loads(cluster, chosen))]
    spare = [node for node in current if not cluster.is_healthy(node) and cluster.may_keep(node)]
    chosen += sorted(spare, key=lambda node: node not in cluster.up)[: count - len(chosen)]
    if not chosen:
        return Move(list(assignment.placements), Reason.REPAIR), not cluster.absent
    needed = Reason.FACTOR if all(map(cluster.is_healthy, current)) else Reason.REPAIR
    reason: Reason | None = needed
    if set(chosen) == set(current):
        chosen, reason = _best_swap(chosen, cluster)
    voting = cluster.replica_counts(replicas, len(chosen))[0]
    placements, leader_reason = _ordered(assignment, chosen, voting, cluster)
    move = Move(placements, reason or leader_reason or needed)
    voters, learners = cluster.replica_counts(replicas, len(cluster.absent.union(chosen)))
    copies = min(voters + learners, len(cluster.up.intersection(current)))
    keeps_copies = len(cluster.up.intersection(chosen)) >= copies
    return move, keeps_copies and _keeps_votes(assignment, placements, voters, cluster)


def _best_metadata_placement(assignment: Assignment, cluster: ClusterLoad) -> tuple[list[Placement], bool]:
    nodes = [node for node in assignment.nodes if cluster.may_keep(node) or _needs_catalogue(node, cluster)]
    nodes += sorted(cluster.eligible - set(assignment.nodes))  # nodes reactivated after they began leaving
    voted = set(assignment.voters.values())
    firsts = [node for node in nodes if node not in cluster.further_shards]  # one vote per host
    candidates = [node for node in firsts if node in cluster.eligible or node in voted]
    if not candidates:
        return list(assignment.placements), not cluster.absent
    wanted = len(_metadata_voters(cluster.absent.intersection(firsts).union(candidates), voted, cluster, ()))
    # A voter that restarts keeps its vote, unless the group would be too weak with it.
    for down in ((), set(candidates) - cluster.up):
        voting = _metadata_voters(candidates, voted, cluster, down)
        placements = [Placement(node, node in voting) for node in nodes]
        if _keeps_votes(assignment, placements, wanted, cluster):
            return placements, True
    return placements, False


def _keeps_votes(
    assignment: Assignment, placements: Sequence[Placement], wanted: int, cluster: ClusterLoad
) -> bool:
    """Return whether a move keeps a live majority, and as many live voters as the group has or should have."""
    if cluster.has_majority(assignment.placements) and not cluster.has_majority(placements):
        return False
    before, after = (
        sum(votes and node in cluster.up for node, votes in each) for each in (assignment.placements, placements)
    )
    return after >= min(wanted, before)


def _metadata_voters(
    candidates: Collection[int], voted: Collection[int], cluster: ClusterLoad, avoid: Collection[int]
) -> list[int]:
    """Choose the catalogue's voters. Three are better than five if only three survive the loss of any rack."""
    voters = _choose_voters(metadata_voters(len(candidates)), candidates, voted, cluster, avoid)
    fewer = voters[:RACK_SAFE_VOTERS]
    return fewer if _survives_rack_loss(fewer, cluster) and not _survives_rack_loss(voters, cluster) else voters


def _survives_rack_loss(voters: Sequence[int], cluster: ClusterLoad) -> bool:
    racks = Counter(load.rack for load in _loads(cluster, voters) if load.rack)
    return 2 * max(racks.values(), default=0) < len(voters)


def _choose_voters(
    count: int, nodes: Collection[int], voted: Collection[int], cluster: ClusterLoad, avoid: Collection[int]
) -> list[int]:
    """Prefer nodes outside `avoid`, then healthy nodes, then distinct racks, then current voters."""
    racks = {load.node: load.rack for load in _loads(cluster, nodes)}
    taken: Counter[str] = Counter()

    def rank(node: int) -> tuple[bool, bool, int, bool, bool, int]:
        shared = taken[racks[node]] if racks.get(node) else 0
        return node in avoid, not cluster.is_healthy(node), shared, node not in voted, node not in cluster.up, node

    chosen: list[int] = []
    for _ in range(min(count, len(nodes))):
        chosen.append(min((node for node in nodes if node not in chosen), key=rank))
        taken[racks.get(chosen[-1], "")] += 1
    return chosen


def _needs_catalogue(node: int, cluster: ClusterLoad) -> bool:
    """Return whether a leaving node needs its catalogue replica, for its partitions or its host's shards."""
    return node in cluster.further_shards.values() or (node in cluster.loads and cluster.loads[node].held > 1)


def _kept(assignment: Assignment, count: int, cluster: ClusterLoad) -> list[int]:
    """Return up to `count` healthy nodes that should keep their replicas."""
    healthy = [each for each in assignment.target if cluster.is_healthy(each.node)]
    healthy.sort(key=lambda each: (each.node not in cluster.up, not each.votes, cluster.loads[each.node].replicas))
    return [each.node for each in healthy[:count]]


def _loads(cluster: ClusterLoad, nodes: Iterable[int]) -> list[NodeLoad]:
    return [cluster.loads[node] for node in nodes if node in cluster.loads]


class _Swap(NamedTuple):
    """Sorts with the best first."""

    added_overlap: int
    gain: Gain
    recipient_leaderships: int
    lot: int
    recipient: int
    donor_position: int


def _best_swap(chosen: list[int], cluster: ClusterLoad) -> tuple[list[int], Reason | None]:
    """Replace at most one node, to improve rack spread or else the balance without worsening the spread."""
    free = cluster.candidates(chosen)
    swaps = []
    for position, node in enumerate(chosen):
        if not cluster.is_healthy(node):
            continue
        donor = cluster.loads[node]
        rack_counts = Counter(load.rack for load in _loads(cluster, (other for other in chosen if other != node)))
        for load in free:
            overlap = _rack_overlap_delta(load, donor, rack_counts)
            gain = None
            if overlap < 0:
                gain = Gain(0, load.replicas - donor.replicas, Reason.RACKS)
            elif overlap == 0:
                gain = cluster.balance.of_replica_move(donor, load)
            if gain is not None:
                lot = cluster.balance.lot(load.node)
                swaps.append(_Swap(overlap, gain, load.preferred, lot, load.node, position))
    if not swaps:
        return chosen, None
    best = min(swaps)
    swapped = chosen.copy()
    swapped[best.donor_position] = best.recipient
    return swapped, best.gain.reason


def _rack_overlap_delta(recipient: NodeLoad, donor: NodeLoad, rack_counts: Mapping[str, int]) -> int:
    """Return the change in same-rack replicas if one moves from `donor` to `recipient` (0 if it has no rack)."""
    here = rack_counts.get(donor.rack, 0) if donor.rack else 0
    return rack_counts.get(recipient.rack, 0) - here if recipient.rack else 0


def _ordered(
    assignment: Assignment, chosen: Sequence[int], voters: int, cluster: ClusterLoad
) -> tuple[list[Placement], Reason | None]:
    """Choose the voters and the leader preference order, keeping the current ones where possible."""
    order = {node: number for number, node in enumerate(assignment.nodes)}
    voted = {each.node for each in assignment.target if each.votes}
    ranked = sorted(
        chosen,
        key=lambda node: (not cluster.is_healthy(node), node not in voted, order.get(node, len(order)), node),
    )
    if voters < len(chosen):
        voting = _choose_voters(voters, chosen, voted, cluster, set(chosen) - cluster.up)
        ranked.sort(key=lambda node: node not in voting)
    first, reason = _leader(assignment, ranked[:voters], cluster)
    ranked.remove(first)
    return [Placement(node, number < voters) for number, node in enumerate([first, *ranked])], reason


def _leader(assignment: Assignment, voters: Sequence[int], cluster: ClusterLoad) -> tuple[int, Reason | None]:
    balance = cluster.balance
    candidates = [node for node in voters if cluster.is_healthy(node)] or list(voters)
    current = assignment.preferred
    if current not in candidates:

        def rank(node: int) -> tuple[int, ...]:
            return node not in cluster.up, *balance.rank_as_leader(node), _preferred(cluster, node), node

        return min(candidates, key=rank), None
    gains = []
    for node in candidates:
        if node != current and node in cluster.up:
            gain = balance.of_leader_move(cluster.loads[current], cluster.loads[node])
            if gain is not None:
                gains.append((gain, node))
    if not gains:
        return current, None
    best, node = min(gains)
    return node, best.reason


def _preferred(cluster: ClusterLoad, node: int) -> int:
    return cluster.loads[node].preferred if node in cluster.loads else 0


def _update_loads(assignment: Assignment, placements: Sequence[Placement], cluster: ClusterLoad) -> None:
    before = assignment.nodes
    after = [place.node for place in placements]
    if before == after:
        return
    if cluster.balance.topic is not None:
        cluster.balance.topic.move(before, after)
    for load in _loads(cluster, before):
        load.replicas -= 1
    for load in _loads(cluster, after):
        load.replicas += 1
    for node, delta in ((assignment.preferred, -1), (placements[0].node, 1)):
        if node in cluster.loads:
            cluster.loads[node].preferred += delta
