"""What should move: replicas off nodes that are dead or to go, onto nodes that have less; and who is to lead.

    assignment, wanted replicas, fleet ──> better places, or none

One decision for one group, from what is known now; the loads that it changes are counted at once, so that those
that are taken one after the other do not all choose the same node. Pure: node/metadata/controller.py asks, and proposes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from cluster.model.nodes import Node
from cluster.placement.assignment import Assignment, Place
from cluster.placement.placer import REPLICAS_DEFAULT, Site, metadata_voters, pick, shape

UNEVEN = 2
"""Difference in replicas, or in groups led, from which it is worth moving one."""


class Fleet:
    """The nodes of one moment, as places for replicas."""

    def __init__(
        self,
        nodes: Sequence[Node],
        sites: Iterable[Site],
        up: Collection[int],
        default_replicas: int = REPLICAS_DEFAULT,
    ) -> None:
        """`up`: the nodes that are heard of. `default_replicas`: of groups for which nobody says how many."""
        self._default_replicas = default_replicas
        self.sites = {site.node: site for site in sites}
        self._states = {node.node_id: node.state for node in nodes}
        self.whole = {node.node_id for node in nodes if node.state == "active" and not node.dead}
        """Those whose replicas may stay where they are."""
        self.takers = {node for node in self.whole if node in up}
        """Those that may be given replicas."""

    @property
    def size(self) -> int:
        """Nodes that count: those that are to go for good do not."""
        return sum(state != "leaving" for state in self._states.values())

    def shape(self, replicas: int | None, nodes: int) -> tuple[int, int]:
        """(voters, learners) of a group, when so many are wanted (None: no matter) and there are so many nodes."""
        return shape(replicas, nodes, self._default_replicas)

    def may_keep(self, node: int) -> bool:
        """Whether a replica may stay on a node if it can go nowhere else."""
        return self._states.get(node, "leaving") != "leaving"

    def is_whole(self, node: int) -> bool:
        """Whether it is to have replicas, and lead."""
        return node in self.whole

    def free(self, beside: Collection[int]) -> list[Site]:
        """Where one more replica may go."""
        return [self.sites[node] for node in sorted(self.takers) if node not in beside]


def improved(assignment: Assignment, replicas: int | None, fleet: Fleet) -> list[Place] | None:
    """Better places for a group of which so many replicas are wanted (None: no matter); or None."""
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
    """Whether a group on its way is to vote on a node that died, or is to go, and by these places would not."""
    voting = {node for node, votes in places if votes}
    return any(
        each.votes and not fleet.is_whole(each.node) and each.node not in voting for each in assignment.wanted
    )


def metadata_places(assignment: Assignment, fleet: Fleet) -> list[Place] | None:
    """Better places for the catalogue: every node has it, some vote; None: it is well placed."""
    nodes = [node for node in assignment.nodes if fleet.may_keep(node) or _is_needed(node, fleet)]
    nodes += sorted(fleet.takers - set(assignment.nodes))  # taken back after they were told to leave
    able = [node for node in nodes if node in fleet.takers or node in assignment.voters.values()]
    ranked = sorted(able, key=lambda node: _rank(assignment, node, fleet))
    voting = set(ranked[: metadata_voters(len(able))])
    places = [Place(node, node in voting) for node in nodes]
    return None if places == list(assignment.places) or not voting else places


def _is_needed(node: int, fleet: Fleet) -> bool:
    """A node that leaves keeps the catalogue until it has nothing else."""
    return node in fleet.sites and fleet.sites[node].held > 1


def _rank(assignment: Assignment, node: int, fleet: Fleet) -> tuple[bool, bool, int]:
    """Those first that may vote on the catalogue rather than others: whole ones, then those that do already."""
    return not fleet.is_whole(node), node not in assignment.voters.values(), node


def _kept(assignment: Assignment, count: int, fleet: Fleet) -> list[int]:
    """Of the nodes that have replicas those that are to keep them, as many as are wanted."""
    good = [each for each in assignment.wanted if fleet.is_whole(each.node)]
    good.sort(key=lambda each: (not each.votes, fleet.sites[each.node].replicas))
    return [each.node for each in good[:count]]


def _sites(fleet: Fleet, nodes: Iterable[int]) -> list[Site]:
    return [fleet.sites[node] for node in nodes if node in fleet.sites]


def _evened(chosen: list[int], fleet: Fleet) -> list[int]:
    """The same nodes, or one of them exchanged: for one in a rack that has less of the group, or else for one that
    has less and shares its rack with no more of them."""
    free = fleet.free(chosen)
    best: tuple[tuple[int, int, int, int], int] | None = None  # how good an exchange is, and the node that goes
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
    """How many more of a group share a rack with its replica when that goes there; a rack without a name, as of a
    node that was not started with one yet, is no reason to go."""
    here = crowd.get(giver.rack, 0) if giver.rack else 0
    return crowd.get(taker.rack, 0) - here if taker.rack else 0


def _ordered(assignment: Assignment, chosen: Sequence[int], voters: int, fleet: Fleet) -> list[Place]:
    """Who votes, and in which order they are to lead: as it was, as far as that is good."""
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
