"""Rebalancing: move replicas off dead or draining nodes, and even out the others (balance.py).

The controller plans one group at a time. Each plan updates the node loads immediately, so that consecutive plans
do not all choose the same node. A plan that would leave a group weaker because a node is down is deferred.

The rule is that a move never loses a live majority. Nor does it reduce the live voters or the live copies below
the number that the group should have.

A *group* is a Raft group. A *placement* is a node chosen for one replica, with whether that replica votes. In a
list of placements, the preferred leader comes first.

The *metadata group* replicates the catalogue.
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
from cluster.placement.racks import rack_shares
from cluster.placement.reasons import Reason
from cluster.placement.shards import Hosts
from cluster.placement.usage import no_survey

_RACKS_GOAL = 0
"""The `Gain.goal` of a move that spreads replicas over racks. It sorts before all the goals of balance.py."""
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
        *,
        pair_votes: bool = False,
    ) -> None:
        """`up` lists the reachable nodes. `default_replicas` applies to groups without a replication factor."""
        self._default_replicas = default_replicas
        self._pair_votes = pair_votes
        self.loads = {load.node: load for load in loads}
        self._states = {node.node_id: node.state for node in nodes}
        self.healthy = {node.node_id for node in nodes if node.state == "active" and not node.dead}
        """Nodes that are active and not declared dead. Their replicas may stay."""
        self.up = set(up)
        self.eligible = self.healthy & self.up
        """Healthy, reachable nodes, which may receive new replicas."""
        self.absent = {node.node_id for node in nodes if node.state == "active"} - self.up
        """Active nodes that are down, and could take replicas if they returned."""
        self.size = sum(1 for node in nodes if node.state != "leaving" and not node.shard)
        """Number of hosts, excluding those being removed from the cluster."""
        self.further_shards = {node.node_id: node.host for node in nodes if node.shard}
        """The host of each node that is not its host's first shard."""
        self._hosts = Hosts(nodes, self.up)
        self.balance = Balance({node.node_id: node for node in nodes}, no_survey())
        """Judges the moves of the partition that is being planned. The caller replaces it for each partition."""
        self.may_balance = True
        """Whether that partition may move although it does not have to. The caller sets this too."""
        self.rack_shares = rack_shares(nodes, self.loads, self.up)
        """The limits in the racks that have lost many hosts (racks.py)."""

    def for_partition(
        self, assignment: Assignment, first_group: int, partition: int
    ) -> tuple[Assignment, ClusterLoad]:
        """Reduce the planning of one partition to a choice of hosts.

        On each host, the partition belongs on one particular shard. shards.py derives it from `partition` and
        `first_group`, the topic's first Raft group. This returns the assignment with each replica moved to that
        shard if it is up, and a view of the cluster in which only those shards can receive replicas.
        """
        if not self.further_shards:
            return assignment, self
        hosts = self._hosts
        shard_of_host = hosts.choose(first_group, partition, assignment.nodes)
        narrowed = copy(self)
        narrowed.eligible = self.eligible.intersection(shard_of_host.values())
        narrowed.absent = self.absent.intersection(shard_of_host.values())
        live_shard_of_host = {host: node for host, node in shard_of_host.items() if node in self.up}
        target = []
        for replica in assignment.target:
            host = hosts.host_of(replica.node)
            target.append(replica._replace(node=live_shard_of_host.get(host, replica.node)))
        return replace(assignment, target=tuple(target)), narrowed

    def replica_counts(self, replicas: int | None, nodes: int) -> tuple[int, int]:
        """Return (voters, learners) for a replication factor and a node count."""
        return replica_counts(replicas, nodes, self._default_replicas, pair_votes=self._pair_votes)

    def may_keep(self, node: int) -> bool:
        """Return whether a node may keep a replica that cannot move elsewhere."""
        return self._states.get(node, "leaving") != "leaving"

    def is_healthy(self, node: int) -> bool:
        """Return whether a node may host replicas and lead."""
        return node in self.healthy

    def has_majority(self, placements: Sequence[Placement]) -> bool:
        """Return whether most of the voters are up."""
        return has_majority(placements, lambda node: node in self.up)

    def candidates(self, existing: Collection[int]) -> list[NodeLoad]:
        """Return the nodes that can receive a replica, other than the `existing` ones."""
        return [self.loads[node] for node in sorted(self.eligible) if node not in existing]

    def has_its_share(self, load: NodeLoad, *, for_repair: bool = False) -> bool:
        """Return whether a node should leave further replicas to the hosts of its rack that are down."""
        share = self.rack_shares.get(load.rack)
        if share is None or (for_repair and not share.limits_repairs):
            return False
        return load.replicas >= share.replicas


def plan_move(
    assignment: Assignment, replicas: int | None, cluster: ClusterLoad, first_group: int = 0, partition: int = 0
) -> Move | None:
    """Return a better placement for a group, or None to leave it. `replicas` is None for the default factor."""
    # First move each replica to the right shard of its host, and then look for better hosts.
    on_shards, cluster = cluster.for_partition(assignment, first_group, partition)
    update_loads(assignment, on_shards.placements, cluster)
    move, is_safe = _best_placement(on_shards, replicas, cluster)
    placements = move.placements if is_safe else list(assignment.placements)
    # While planning, the node loads counted this group where `on_shards` has it. Now count it where it will be.
    # If the plan is unsafe, that is where it was, so this undoes the first update.
    update_loads(on_shards, placements, cluster)
    if placements == list(assignment.placements):
        return None
    had_majority = cluster.has_majority(assignment.placements)
    assert cluster.has_majority(placements) or not had_majority, "a move would lose the group's live majority"
    keeps_shards = on_shards.target == assignment.target
    # Both results have the same placements. If any replica changes its shard, that is reported as the reason.
    return move if keeps_shards else Move(placements, Reason.SHARDS)


def plan_metadata_reassignment(assignment: Assignment, cluster: ClusterLoad) -> list[Placement] | None:
    """Return a better placement for the metadata group, which spans all nodes, or None to leave it."""
    placements, is_safe = _best_metadata_placement(assignment, cluster)
    return placements if is_safe and placements != list(assignment.placements) else None


def is_deferred(assignment: Assignment, replicas: int | None, cluster: ClusterLoad) -> bool:
    """Return whether a change of the group's replicas waits for a node that is down."""
    _, is_safe = _best_placement(assignment, replicas, cluster)
    return not is_safe


def nodes_after_move(assignment: Assignment, replicas: int | None, cluster: ClusterLoad) -> list[int]:
    """Return the nodes that a group has after the move that is possible now, if any."""
    move, is_safe = _best_placement(assignment, replicas, cluster)
    return [placement.node for placement in move.placements] if is_safe else assignment.nodes


def count_after_move(assignment: Assignment, replicas: int | None, cluster: ClusterLoad) -> int:
    """Return how many replicas the best placement of a group has."""
    count = sum(cluster.replica_counts(replicas, cluster.size))
    return len(_choose_nodes(assignment, count, cluster) or assignment.nodes)


def waits_for_rack(assignment: Assignment, cluster: ClusterLoad) -> bool:
    """Return whether a group's replicas share a rack only because the nodes of another rack have their share."""
    racks = Counter(load.rack for load in _loads(cluster, assignment.nodes))
    crowded = max((count for rack, count in racks.items() if rack), default=0)
    better = [
        load for load in cluster.candidates(assignment.nodes) if load.rack and racks[load.rack] + 1 < crowded
    ]
    return bool(better) and all(map(cluster.has_its_share, better))


def is_metadata_deferred(assignment: Assignment, cluster: ClusterLoad) -> bool:
    _, is_safe = _best_metadata_placement(assignment, cluster)
    return not is_safe


def is_obsolete(assignment: Assignment, placements: Sequence[Placement], cluster: ClusterLoad) -> bool:
    """Return whether an unfinished reassignment should be redirected to the newer `placements`.

    It should if only the newer ones have a live majority. It also should if it gives a vote to a dead or draining
    node, and the newer ones do not, or if it leads to two voters and the newer ones to more.
    """
    if cluster.has_majority(placements) and not cluster.has_majority(assignment.placements):
        return True
    voting = {node for node, votes in placements if votes}
    if len(assignment.voters) == 2 < len(voting):
        return True
    return any(
        replica.votes and not cluster.is_healthy(replica.node) and replica.node not in voting
        for replica in assignment.target
    )


def _best_placement(assignment: Assignment, replicas: int | None, cluster: ClusterLoad) -> tuple[Move, bool]:
    """Return the best placement on the nodes available now, and whether moving to it is safe.

    If it is not safe, the move is deferred.
    """
    count = sum(cluster.replica_counts(replicas, cluster.size))  # voters plus learners
    current = assignment.nodes
    chosen = _choose_nodes(assignment, count, cluster)
    if not chosen:  # no node can take the group, so it stays
        is_safe = not cluster.absent  # reports it as deferred if a node that is down could take it
        return Move(list(assignment.placements), Reason.REPAIR), is_safe
    # The move's reason is that of the first change that applies: a forced change of nodes, a swap for balance, or
    # a new leader. If all its nodes are healthy, only the replication factor can force the group to change.
    default_reason = Reason.FACTOR if all(map(cluster.is_healthy, current)) else Reason.REPAIR
    reason: Reason | None = default_reason
    if set(chosen) == set(current):  # nothing has to move, so the balance may be improved
        chosen, reason = _best_swap(chosen, cluster)
    voters, _ = cluster.replica_counts(replicas, len(chosen))
    placements, leader_reason = _assign_roles(assignment, chosen, voters, cluster)
    if reason is None:  # `_best_swap` found no replica to move
        reason = leader_reason or default_reason
    return Move(placements, reason), _is_safe(assignment, placements, replicas, cluster)


def _choose_nodes(assignment: Assignment, count: int, cluster: ClusterLoad) -> list[int]:
    """Return up to `count` nodes: the group's healthy ones, then new ones, then its dead or draining ones."""
    current = assignment.nodes
    chosen = _kept(assignment, count, cluster)
    if len(chosen) < count:
        candidates = cluster.candidates(current)
        cluster.balance.prepare_candidates(candidates)
        with_room = [load for load in candidates if not cluster.has_its_share(load, for_repair=True)]
        for choices in (with_room, candidates):  # a copy matters more than a node's share
            unused = [load for load in choices if load.node not in chosen]
            chosen += [load.node for load in pick(count - len(chosen), unused, _loads(cluster, chosen))]
            if len(chosen) == count:
                break
    unhealthy = [node for node in current if not cluster.is_healthy(node) and cluster.may_keep(node)]
    unhealthy.sort(key=lambda node: node not in cluster.up)  # those that are up come first
    missing = count - len(chosen)
    return chosen + unhealthy[:missing]


def _is_safe(
    assignment: Assignment, placements: Sequence[Placement], replicas: int | None, cluster: ClusterLoad
) -> bool:
    """Return whether a move keeps a live majority, and enough live voters and copies (see the module's rule)."""
    chosen = {placement.node for placement in placements}
    # The wanted counts include the nodes that are down, since they may return.
    voters, learners = cluster.replica_counts(replicas, len(cluster.absent | chosen))
    live_before = len(cluster.up.intersection(assignment.nodes))
    live_after = len(cluster.up & chosen)
    keeps_copies = live_after >= min(voters + learners, live_before)
    return keeps_copies and _keeps_votes(assignment, placements, voters, cluster)


def _best_metadata_placement(assignment: Assignment, cluster: ClusterLoad) -> tuple[list[Placement], bool]:
    """Like `_best_placement`, for the metadata group.

    Every node has a replica, so this mainly chooses the voters.
    """
    nodes = [node for node in assignment.nodes if cluster.may_keep(node) or _needs_catalogue(node, cluster)]
    nodes += sorted(cluster.eligible - set(assignment.nodes))  # nodes reactivated after they began leaving
    current_voters = set(assignment.voters.values())
    first_shards = [node for node in nodes if node not in cluster.further_shards]  # one vote per host
    candidates = [node for node in first_shards if node in cluster.eligible or node in current_voters]
    if not candidates:  # no node can vote, so the group stays
        is_safe = not cluster.absent  # reports it as deferred if a node is down
        return list(assignment.placements), is_safe
    # The wanted number of voters includes the nodes that are down, since they may return.
    candidates_if_all_up = cluster.absent.intersection(first_shards).union(candidates)
    wanted_voters = len(_metadata_voters(candidates_if_all_up, current_voters, cluster, avoid=()))
    # A voter that is down may only be restarting, so first try to let it keep its vote. If the group would
    # then be too weak, try again without such voters.
    down = set(candidates) - cluster.up
    for avoid in ((), down):
        voting = _metadata_voters(candidates, current_voters, cluster, avoid)
        placements = [Placement(node, node in voting) for node in nodes]
        if _keeps_votes(assignment, placements, wanted_voters, cluster):
            return placements, True
    return placements, False


def _keeps_votes(
    assignment: Assignment, placements: Sequence[Placement], wanted: int, cluster: ClusterLoad
) -> bool:
    """Return whether a move keeps a live majority, and either `wanted` live voters or as many as before."""
    if cluster.has_majority(assignment.placements) and not cluster.has_majority(placements):
        return False
    before = sum(1 for node, votes in assignment.placements if votes and node in cluster.up)
    after = sum(1 for node, votes in placements if votes and node in cluster.up)
    return after >= min(wanted, before)


def _metadata_voters(
    candidates: Collection[int], current_voters: Collection[int], cluster: ClusterLoad, avoid: Collection[int]
) -> list[int]:
    """Choose the catalogue's voters, normally up to five.

    Take only the best three if they keep a majority after the loss of any one rack, and the five would not.
    """
    voters = _choose_voters(metadata_voters(len(candidates)), candidates, current_voters, cluster, avoid)
    fewer = voters[:RACK_SAFE_VOTERS]
    return fewer if _survives_rack_loss(fewer, cluster) and not _survives_rack_loss(voters, cluster) else voters


def _survives_rack_loss(voters: Sequence[int], cluster: ClusterLoad) -> bool:
    racks = Counter(load.rack for load in _loads(cluster, voters) if load.rack)
    return 2 * max(racks.values(), default=0) < len(voters)


def _choose_voters(
    count: int,
    nodes: Collection[int],
    current_voters: Collection[int],
    cluster: ClusterLoad,
    avoid: Collection[int],
) -> list[int]:
    """Choose nodes outside `avoid` first, then healthy nodes, then distinct racks, then current voters."""
    racks = {load.node: load.rack for load in _loads(cluster, nodes)}
    taken: Counter[str] = Counter()

    def rank(node: int) -> tuple[bool, bool, int, bool, bool, int]:
        voters_in_rack = taken[racks[node]] if racks.get(node) else 0
        return (  # the lowest wins, and False sorts before True
            node in avoid,
            not cluster.is_healthy(node),
            voters_in_rack,
            node not in current_voters,
            node not in cluster.up,
            node,
        )

    chosen: list[int] = []
    for _ in range(min(count, len(nodes))):
        best = min((node for node in nodes if node not in chosen), key=rank)
        chosen.append(best)
        taken[racks.get(best, "")] += 1
    return chosen


def _needs_catalogue(node: int, cluster: ClusterLoad) -> bool:
    """Return whether a leaving node needs its catalogue replica, for its partitions or its host's shards."""
    has_further_shards = node in cluster.further_shards.values()
    has_partitions = node in cluster.loads and cluster.loads[node].held > 1  # one replica is the catalogue's
    return has_further_shards or has_partitions


def _kept(assignment: Assignment, count: int, cluster: ClusterLoad) -> list[int]:
    """Return up to `count` healthy nodes that should keep their replicas.

    It prefers nodes that are up, then voters, and then the nodes with the fewest replicas.
    """
    healthy = [replica for replica in assignment.target if cluster.is_healthy(replica.node)]
    healthy.sort(
        key=lambda replica: (
            replica.node not in cluster.up,
            not replica.votes,
            cluster.loads[replica.node].replicas,
        )
    )
    return [replica.node for replica in healthy[:count]]


def _loads(cluster: ClusterLoad, nodes: Iterable[int]) -> list[NodeLoad]:
    return [cluster.loads[node] for node in nodes if node in cluster.loads]


class _Swap(NamedTuple):
    """A possible move of one replica from a donor node to a recipient. The best sorts first."""

    added_overlap: int
    """The change in the number of replicas that share a rack."""
    gain: Gain
    recipient_leaderships: int
    lot: int
    """A pseudo-random tie-breaker."""
    recipient: int
    donor_position: int
    """The donor's index in the group's list of nodes."""


def _best_swap(chosen: list[int], cluster: ClusterLoad) -> tuple[list[int], Reason | None]:
    """Replace at most one node, to improve rack spread or else the balance without worsening the spread."""
    if not cluster.may_balance:
        return chosen, None
    recipients = cluster.candidates(chosen)
    if cluster.rack_shares:
        recipients = [load for load in recipients if not cluster.has_its_share(load)]
    swaps = []
    for position, node in enumerate(chosen):
        if not cluster.is_healthy(node):
            continue
        donor = cluster.loads[node]
        others = [other for other in chosen if other != node]
        rack_counts = Counter(load.rack for load in _loads(cluster, others))
        for recipient in recipients:
            added_overlap = _rack_overlap_delta(recipient, donor, rack_counts)
            gain = None
            if added_overlap < 0:
                gain = Gain(_RACKS_GOAL, recipient.replicas - donor.replicas, Reason.RACKS)
            elif added_overlap == 0:
                gain = cluster.balance.of_replica_move(donor, recipient)
            if gain is not None:
                lot = cluster.balance.lot(recipient.node)
                swaps.append(_Swap(added_overlap, gain, recipient.preferred, lot, recipient.node, position))
    if not swaps:
        return chosen, None
    best = min(swaps)
    swapped = chosen.copy()
    swapped[best.donor_position] = best.recipient
    return swapped, best.gain.reason


def _rack_overlap_delta(recipient: NodeLoad, donor: NodeLoad, rack_counts: Mapping[str, int]) -> int:
    """Return the change in same-rack replicas if one moves from `donor` to `recipient`.

    `rack_counts` counts the group's other replicas. A recipient without a rack gives 0.
    """
    here = rack_counts.get(donor.rack, 0) if donor.rack else 0  # the other replicas in the donor's rack
    # The change is the number of other replicas in the recipient's rack, minus that in the donor's.
    return rack_counts.get(recipient.rack, 0) - here if recipient.rack else 0


def _assign_roles(
    assignment: Assignment, chosen: Sequence[int], voter_count: int, cluster: ClusterLoad
) -> tuple[list[Placement], Reason | None]:
    """Choose the voters and the leader preference order, keeping the current ones where possible.

    Also return the reason if the preferred leader changes only to improve the balance.
    """
    order = {node: number for number, node in enumerate(assignment.nodes)}
    current_voters = {replica.node for replica in assignment.target if replica.votes}
    # Healthy nodes come first, then current voters. Otherwise the order stays, with new nodes last.
    ranked = sorted(
        chosen,
        key=lambda node: (
            not cluster.is_healthy(node),
            node not in current_voters,
            order.get(node, len(order)),
            node,
        ),
    )
    if voter_count < len(chosen):
        voting = _choose_voters(voter_count, chosen, current_voters, cluster, avoid=set(chosen) - cluster.up)
        ranked.sort(key=lambda node: node not in voting)  # voters first
    leader, reason = _leader(assignment, ranked[:voter_count], cluster)
    ranked.remove(leader)
    return [Placement(node, number < voter_count) for number, node in enumerate([leader, *ranked])], reason


def _leader(assignment: Assignment, voters: Sequence[int], cluster: ClusterLoad) -> tuple[int, Reason | None]:
    """Choose the preferred leader. Also return the reason, if it changes only to improve the balance."""
    balance = cluster.balance
    candidates = [node for node in voters if cluster.is_healthy(node)] or list(voters)
    current = assignment.preferred
    if current not in candidates:  # the leader has to change

        def rank(node: int) -> tuple[int, ...]:
            return node not in cluster.up, *balance.rank_as_leader(node), _preferred(cluster, node), node

        return min(candidates, key=rank), None
    if not cluster.may_balance:
        return current, None
    # The current leader may stay, so change it only if that improves the balance.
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
    """Return how many groups have the node as their preferred leader."""
    return cluster.loads[node].preferred if node in cluster.loads else 0


def update_loads(assignment: Assignment, placements: Sequence[Placement], cluster: ClusterLoad) -> None:
    """Count a group as moved from `assignment` to `placements`."""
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
    # The preferred leadership moves to the first placement.
    for node, delta in ((assignment.preferred, -1), (placements[0].node, 1)):
        if node in cluster.loads:
            cluster.loads[node].preferred += delta
