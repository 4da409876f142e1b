"""Rack-aware replica placement.

Placement prefers nodes that are up, so that a new group can start, then distinct racks, then the fewest
replicas of the same topic, and then the fewest in all.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from hashlib import blake2b
from operator import attrgetter

from msgspec import Struct

from cluster.placement.assignment import Placement

REPLICAS_DEFAULT = 3
"""Replication factor when neither the topic nor the cluster sets one."""
METADATA_VOTERS_MAX = 5
"""Maximum voters in the metadata group. All other nodes are learners."""
_BY_LEADERSHIPS = attrgetter("down", "topic_on_node", "topic_on_host", "preferred", "replicas", "lot", "node")
_BY_LOAD = attrgetter("is_full", "topic_on_node", "topic_on_host", "replicas", "preferred", "lot", "node")
"""The sort keys of a `NodeLoad` for choosing a leader, and for choosing a replica's node. The lowest wins."""


class NodeLoad(Struct):
    """A candidate node for replicas, with its rack and load."""

    node: int
    rack: str
    replicas: int
    """Number of replicas assigned to the node, excluding those being removed."""
    preferred: int
    """Number of groups that prefer the node as leader."""
    held: int = 0
    """Number of replicas on the node, including those being removed."""
    down: bool = False
    """Whether the node is down or has never started. Such nodes are chosen last."""
    is_full: bool = False
    """Whether the group being placed would give the disk more than its share."""
    topic_on_node: int = 0
    topic_on_host: int = 0
    """The replicas of the topic being placed that are on this node, and on all nodes of its server."""
    lot: int = 0
    """A pseudo-random tie-breaker, so that a node does not share all its groups with the same two others."""


def draw_lot(group: int, node: int) -> int:
    """Return a pseudo-random number that breaks ties between nodes.

    Replicas of the catalogue must agree on this, so it can never change.
    """
    return int.from_bytes(blake2b(b"%d %d" % (group, node), digest_size=4).digest())


def pick_leader(loads: Iterable[NodeLoad]) -> NodeLoad:
    return min(loads, key=_BY_LEADERSHIPS)


def replica_counts(
    replicas: int | None, nodes: int, default: int = REPLICAS_DEFAULT, *, pair_votes: bool = False
) -> tuple[int, int]:
    """Return (voters, learners) for a replication factor (None for the default) and a node count.

    The voter count is odd unless an even factor is requested and can be met. With `pair_votes`, both of two
    replicas vote too. Losing either node then stops the group, but nothing is confirmed that only one disk has.
    """
    target = replicas or default
    count = max(1, min(target, nodes))
    is_explicit_and_met = count == target and replicas is not None
    if is_explicit_and_met or (count == 2 and pair_votes):
        return count, 0
    if count % 2 == 0:  # one replica becomes a learner, which leaves an odd number of voters
        return count - 1, 1
    return count, 0


def metadata_voters(nodes: int) -> int:
    voters, _ = replica_counts(METADATA_VOTERS_MAX, nodes)
    return voters


def place(
    replicas: int | None,
    loads: Sequence[NodeLoad],
    default: int = REPLICAS_DEFAULT,
    voter: NodeLoad | None = None,
    *,
    pair_votes: bool = False,
) -> list[Placement]:
    """Place a new group's replicas, preferred leader first, and add them to the nodes' loads.

    `voter`, if given, gets one of the voting replicas.
    """
    voters, learners = replica_counts(replicas, len(loads), default, pair_votes=pair_votes)
    if voter is None:
        chosen = pick(voters + learners, loads, existing=())
    else:
        others = [load for load in loads if load is not voter]
        chosen = [voter, *pick(voters + learners - 1, others, existing=[voter])]
    leader = pick_leader(chosen[:voters])
    chosen.remove(leader)
    chosen.insert(0, leader)
    leader.preferred += 1
    for load in chosen:
        load.replicas += 1
    return [Placement(load.node, votes=number < voters) for number, load in enumerate(chosen)]


def pick(count: int, loads: Iterable[NodeLoad], existing: Iterable[NodeLoad]) -> list[NodeLoad]:
    """Pick up to `count` nodes, spread across racks together with the `existing` replicas."""
    ranked = sorted(loads, key=_BY_LOAD)
    rack_counts: dict[str, int] = {}
    for load in existing:
        rack_counts[load.rack] = rack_counts.get(load.rack, 0) + 1
    chosen = _spread(count, [load for load in ranked if not load.down], rack_counts)
    if len(chosen) < count:
        chosen += _spread(count - len(chosen), [load for load in ranked if load.down], rack_counts)
    return chosen


def _spread(count: int, ranked: list[NodeLoad], rack_counts: dict[str, int]) -> list[NodeLoad]:
    """Take nodes in order from racks without a replica, then from racks with one, and so on.

    For example, with the ranking a1, a2, b1 in the unused racks a and b, the order is a1, b1, a2.

    `rack_counts` has the replicas per rack, and is raised for each node examined. A node without a rack counts
    as alone in its rack.
    """
    # rounds[n] has the nodes whose rack would already hold n replicas when they are taken.
    rounds: defaultdict[int, list[NodeLoad]] = defaultdict(list)
    for load in ranked:
        in_rack = rack_counts.get(load.rack, 0) if load.rack else 0
        rack_counts[load.rack] = in_rack + 1
        rounds[in_rack].append(load)
        if in_rack == 0 and len(rounds[0]) == count:  # enough nodes in unused racks
            return rounds[0]
    in_order = []
    for in_rack in sorted(rounds)[:count]:  # each round has a node, so `count` rounds are enough
        in_order += rounds[in_rack]
    return in_order[:count]
