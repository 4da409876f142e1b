"""Rack-aware replica placement.

Placement prefers nodes that are up, so that a new group can start, then distinct racks, then the lowest load.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from cluster.placement.assignment import Place

REPLICAS_DEFAULT = 3
"""Replication factor when neither the topic nor the cluster sets one."""
METADATA_VOTERS_MAX = 5
"""Maximum voters in the metadata group. All other nodes are learners."""


@dataclass(slots=True)
class Site:
    """A candidate node for replicas, with its rack and load."""

    node: int
    rack: str
    replicas: int
    """Number of target replicas on the node."""
    preferred: int
    """Number of groups that prefer the node as leader."""
    held: int = 0
    """Number of target and leaving replicas on the node."""
    down: bool = False
    """Whether the node is down or has never started. Such nodes are chosen last."""


def shape(wanted: int | None, nodes: int, default: int = REPLICAS_DEFAULT) -> tuple[int, int]:
    """Return (voters, learners) for a replication factor (None for the default) and a node count.

    The voter count is odd unless an even factor is requested and can be met. With two voters, losing either node
    would stop the group.
    """
    target = wanted or default
    there = max(1, min(target, nodes))
    if there == target and wanted is not None:
        return there, 0
    return (there, 0) if there % 2 else (there - 1, 1)


def metadata_voters(nodes: int) -> int:
    """Return the number of metadata voters for a cluster of this size."""
    return shape(METADATA_VOTERS_MAX, nodes)[0]


def place(wanted: int | None, sites: Sequence[Site], default: int = REPLICAS_DEFAULT) -> list[Place]:
    """Place a new group's replicas, preferred leader first, and add them to the nodes' loads."""
    voters, learners = shape(wanted, len(sites), default)
    chosen = pick(voters + learners, sites, ())
    leader = min(chosen[:voters], key=lambda site: (site.down, site.preferred, site.replicas, site.node))
    chosen.remove(leader)
    chosen.insert(0, leader)
    leader.preferred += 1
    for site in chosen:
        site.replicas += 1
    return [Place(site.node, number < voters) for number, site in enumerate(chosen)]


def pick(count: int, sites: Iterable[Site], beside: Iterable[Site]) -> list[Site]:
    """Pick up to `count` nodes, spread across racks together with the `existing` replicas."""
    left = list(sites)
    crowd: dict[str, int] = {}
    for site in beside:
        crowd[site.rack] = crowd.get(site.rack, 0) + bool(site.rack)
    chosen: list[Site] = []
    while left and len(chosen) < count:
        best = min(left, key=partial(_rank, crowd))
        crowd[best.rack] = crowd.get(best.rack, 0) + bool(best.rack)
        left.remove(best)
        chosen.append(best)
    return chosen


def _rank(crowd: Mapping[str, int], site: Site) -> tuple[bool, int, int, int, int]:
    return site.down, crowd.get(site.rack, 0), site.replicas, site.preferred, site.node
