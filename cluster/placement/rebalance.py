"""Rebalancing: move replicas off dead or draining nodes, and even out replicas and leaders.

The controller plans one group at a time. Each plan updates the node loads immediately, so that consecutive plans
do not all choose the same node.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from cluster.model.nodes import Node
from cluster.placement.assignment import Assignment, Place
from cluster.placement.placer import REPLICAS_DEFAULT, Site, metadata_voters, pick, shape

UNEVEN = 2
"""Minimum difference in replica or leader count that justifies a move."""


class Fleet:
    """The state and load of all nodes during one rebalancing pass."""

    def __init__(
        self,
        nodes: Sequence[Node],
        sites: Iterable[Site],
        up: Collection[int],
        default_replicas: int = REPLICAS_DEFAULT,
    ) -> None:
        """`up` lists the reachable nodes. `default_replicas` applies to groups without a replication factor."""
        self._default_replicas = default_replicas
        self.sites = {site.node: site for site in sites}
        self._states = {node.node_id: node.state for node in nodes}
        self.whole = {node.node_id for node in nodes if node.state == "active" and not node.dead}
        """Nodes that are active and not declared dead. Their replicas may stay."""
        self.takers = {node for node in self.whole if node in up}
        """Healthy, reachable nodes, which may receive new replicas."""

    @property
    def size(self) -> int:
        """Number of nodes that are not leaving."""
        return sum(state != "leaving" for state in self._states.values())

    def shape(self, replicas: int | None, nodes: int) -> tuple[int, int]:
        """Return (voters, learners) for a replication factor (None for the default) and a node count."""
        return shape(replicas, nodes, self._default_replicas)

    def may_keep(self, node: int) -> bool:
        """Return whether a node may keep a replica that cannot move elsewhere."""
        return self._states.get(node, "leaving") != "leaving"

    def is_whole(self, node: int) -> bool:
        """Return whether a node may host replicas and lead."""
        return node in self.whole

    def free(self, beside: Collection[int]) -> list[Site]:
        """Return the nodes that can receive a replica, other than the `existing` ones."""
        return [self.sites[node] for node in sorted(self.takers) if node not in beside]


def improved(assignment: Assignment, replicas: int | None, fleet: Fleet) -> list[Place] | None:
    """Return a better placement for a group, or None to leave it. `replicas` is None for the default factor."""
    voters, learners = fleet.shape(replicas, fleet.size)
    now = assignment.nodes
    chosen = _kept(assignment, voters + learners, fleet)
    chosen += [site.node for site in pick(voters + learners - len(chosen), fleet.free(now), _sites(fleet, chosen))]
    spare = [node for node in now if not fleet.is_whole(node) and fleet.may_keep(node)]
    chosen += spare[: voters + learners - len(chosen)]
    if not chosen:
        return None
    if set(chosen) == set(now):
        chosen = _evened(chosen, fleet)
    places = _ordered(assignment, chosen, fleet.shape(replicas, len(chosen))[0], fleet)
    if places == list(assignment.places):
        return None
    _count(assignment, places, fleet)
    return places


def is_hopeless(assignment: Assignment, places: Sequence[Place], fleet: Fleet) -> bool:
    """Return whether the current target has a voter on an unhealthy node that the new placement avoids."""
    voting = {node for node, votes in places if votes}
    return any(
        each.votes and not fleet.is_whole(each.node) and each.node not in voting for each in assignment.wanted
    )


def metadata_places(assignment: Assignment, fleet: Fleet) -> list[Place] | None:
    """Return a better placement for the metadata group, which spans all nodes, or None to leave it."""
    nodes = [node for node in assignment.nodes if fleet.may_keep(node) or _is_needed(node, fleet)]
    nodes += sorted(fleet.takers - set(assignment.nodes))  # nodes reactivated after they began leaving
    able = [node for node in nodes if node in fleet.takers or node in assignment.voters.values()]
    ranked = sorted(able, key=lambda node: _rank(assignment, node, fleet))
    voting = set(ranked[: metadata_voters(len(able))])
    places = [Place(node, node in voting) for node in nodes]
    return None if places == list(assignment.places) or not voting else places


def _is_needed(node: int, fleet: Fleet) -> bool:
    """Return whether a leaving node still hosts partitions and so needs its catalogue replica."""
    return node in fleet.sites and fleet.sites[node].held > 1


def _rank(assignment: Assignment, node: int, fleet: Fleet) -> tuple[bool, bool, int]:
    """Return the sort key for metadata voters: healthy nodes first, then current voters."""
    return not fleet.is_whole(node), node not in assignment.voters.values(), node


def _kept(assignment: Assignment, count: int, fleet: Fleet) -> list[int]:
    """Return up to `count` healthy nodes that should keep their replicas."""
    good = [each for each in assignment.wanted if fleet.is_whole(each.node)]
    good.sort(key=lambda each: (not each.votes, fleet.sites[each.node].replicas))
    return [each.node for each in good[:count]]


def _sites(fleet: Fleet, nodes: Iterable[int]) -> list[Site]:
    return [fleet.sites[node] for node in nodes if node in fleet.sites]


def _evened(chosen: list[int], fleet: Fleet) -> list[int]:
    """Replace at most one node, to improve rack spread or else to even out load without worsening the spread."""
    free = fleet.free(chosen)
    best: tuple[tuple[int, int, int, int], int] | None = None  # (rank of the swap, node to replace)
    for node in chosen:
        if not fleet.is_whole(node):
            continue
        crowd = Counter(site.rack for site in _sites(fleet, (other for other in chosen if other != node)))
        for site in free:
            closer, less = _closer(site, fleet.sites[node], crowd), fleet.sites[node].replicas - site.replicas
            rank = closer, -less, site.preferred, site.node
            if (closer < 0 or (closer == 0 and less >= UNEVEN)) and (best is None or rank < best[0]):
                best = rank, node
    if best is None:
        return chosen
    (_, _, _, taker), giver = best
    return [taker if node == giver else node for node in chosen]


def _closer(taker: Site, giver: Site, crowd: Mapping[str, int]) -> int:
    """Return how many more replicas would share the moved replica's rack. Moving to an unlabelled node gives 0."""
    here = crowd.get(giver.rack, 0) if giver.rack else 0
    return crowd.get(taker.rack, 0) - here if taker.rack else 0


def _ordered(assignment: Assignment, chosen: Sequence[int], voters: int, fleet: Fleet) -> list[Place]:
    """Choose the voters and the leader preference order, keeping the current ones where possible."""
    order = {node: number for number, node in enumerate(assignment.nodes)}
    voted = {each.node for each in assignment.wanted if each.votes}
    ranked = sorted(
        chosen, key=lambda node: (not fleet.is_whole(node), node not in voted, order.get(node, len(order)), node)
    )
    first = _leader(assignment, ranked[:voters], fleet)
    ranked.remove(first)
    return [Place(node, number < voters) for number, node in enumerate([first, *ranked])]


def _leader(assignment: Assignment, voters: Sequence[int], fleet: Fleet) -> int:
    able = [node for node in voters if fleet.is_whole(node)] or list(voters)
    least = min(able, key=lambda node: (_preferred(fleet, node), node))
    now = assignment.preferred
    if now in able and _preferred(fleet, now) - _preferred(fleet, least) < UNEVEN:
        return now
    return least


def _preferred(fleet: Fleet, node: int) -> int:
    return fleet.sites[node].preferred if node in fleet.sites else 0


def _count(assignment: Assignment, places: Sequence[Place], fleet: Fleet) -> None:
    for site in _sites(fleet, assignment.nodes):
        site.replicas -= 1
    for site in _sites(fleet, [place.node for place in places]):
        site.replicas += 1
    for node, one in ((assignment.preferred, -1), (places[0].node, 1)):
        if node in fleet.sites:
            fleet.sites[node].preferred += one
