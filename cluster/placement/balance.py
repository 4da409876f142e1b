"""Judges whether moving one replica, or one leadership, would balance the cluster.

The goals are in order. A move must serve one, and harm none that comes before it:

1. Load: no disk is much fuller than the others, and no core much busier (usage.py).
2. The partition's topic is spread evenly over the nodes.
3. It is spread evenly over the hosts that have equally many shards.
4. The nodes have equally many replicas and leaderships.

Each move therefore improves the cluster in this order, so moves come to an end.

A move goes from a *donor* node to a *recipient*.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from cluster.model.nodes import Node
from cluster.placement.assignment import Assignment
from cluster.placement.placer import NodeLoad, draw_lot
from cluster.placement.reasons import Reason
from cluster.placement.spread import TopicCounts
from cluster.placement.usage import Survey

_LOAD_GOAL = 1
_TOPIC_ON_NODES_GOAL = 2
_TOPIC_ON_HOSTS_GOAL = 3
_TOTALS_GOAL = 4

COUNT_GAP = 2
"""Minimum difference between two counts that justifies a move."""
TOPIC_REPLICAS_GAP = 3
"""The same for one topic's replicas, which can differ by two when they are first placed."""
COUNT_GAP_PERCENT = 5
"""Added to COUNT_GAP, as a share of the count. Spreading each topic leaves the totals a little uneven."""


class Gain(NamedTuple):
    """What a move achieves. The best sorts first: the earliest goal, and then the widest gap."""

    goal: int
    negated_gap: float
    """The recipient's count or load minus the donor's."""
    reason: Reason


class TopicSpread:
    """Where one topic's replicas and preferred leaders are."""

    def __init__(self, host_of: Mapping[int, int], assignments: Sequence[Assignment]) -> None:
        replica_nodes = []
        for assignment in assignments:
            replica_nodes += assignment.nodes
        self.replicas = TopicCounts(host_of, replica_nodes)
        self.leaders = TopicCounts(host_of, [assignment.target[0].node for assignment in assignments])

    def move(self, before: Sequence[int], after: Sequence[int]) -> None:
        """Count a partition as moved. Both arguments list its nodes, with the preferred leader first."""
        for nodes, count in ((before, -1), (after, 1)):
            self.leaders.add(nodes[0], count)
            for node in nodes:
                self.replicas.add(node, count)


class Balance(Struct, frozen=True):
    """Judges the moves of one partition, the Raft group `group`."""

    nodes: Mapping[int, Node]
    survey: Survey
    """The measured use of disks and cores."""
    group: int = 0
    topic: TopicSpread | None = None
    """None until a partition is chosen. Goals 2 and 3 are then ignored."""

    def of_replica_move(self, donor: NodeLoad, recipient: NodeLoad) -> Gain | None:
        """Return the gain of moving the partition's replica, or None if it should stay."""
        disks = self.survey.disks
        donor_host = self.nodes[donor.node].host_id
        recipient_host = self.nodes[recipient.node].host_id
        if disks.relieves(self.group, donor_host, recipient_host):
            # A disk's level is the share of it that is in use. The recipient's includes the moved replica.
            recipient_level = disks.level_with(self.group, recipient_host)
            return Gain(_LOAD_GOAL, recipient_level - disks.level(donor_host), Reason.DISK)
        gain = self._gain_in_totals(donor.replicas, recipient.replicas)
        if self.topic is not None:
            gain = self._judge_spread(gain, self.topic.replicas, donor.node, recipient.node, TOPIC_REPLICAS_GAP)
        return gain if gain is not None and disks.allows(self.group, recipient_host) else None

    def of_leader_move(self, donor: NodeLoad, recipient: NodeLoad) -> Gain | None:
        """Return the gain of changing the partition's preferred leader, or None if it should stay."""
        cores = self.survey.cores
        if cores.relieves(self.group, donor.node, recipient.node):
            return Gain(_LOAD_GOAL, cores.level(recipient.node) - cores.level(donor.node), Reason.TRAFFIC)
        gain = self._gain_in_totals(donor.preferred, recipient.preferred)
        if self.topic is not None:
            gain = self._judge_spread(gain, self.topic.leaders, donor.node, recipient.node, COUNT_GAP)
        return gain if gain is not None and cores.allows(self.group, recipient.node) else None

    def rank_as_leader(self, node: int) -> tuple[bool, int]:
        """Return a sort key for choosing a new preferred leader.

        Nodes with spare CPU come first, and then those that lead the fewest of the topic's partitions.
        """
        topic_leaders = self.topic.leaders.on_node(node) if self.topic is not None else 0
        is_busy = not self.survey.cores.has_room(self.group, node)
        return is_busy, topic_leaders

    def prepare_candidates(self, loads: Iterable[NodeLoad]) -> None:
        """Fill in what `placer.pick` needs to choose a node for a missing replica."""
        for load in loads:
            load.is_full = not self.survey.disks.has_room(self.group, self.nodes[load.node].host_id)
            load.lot = self.lot(load.node)
            if self.topic is not None:
                self.topic.replicas.copy_to([load])  # the topic's replica counts on the node and its host

    def lot(self, node: int) -> int:
        """Return a pseudo-random number that breaks ties between nodes. Without `topic`, it is 0 for all nodes."""
        return draw_lot(self.group, node) if self.topic is not None else 0

    def _gain_in_totals(self, on_donor: int, on_recipient: int) -> Gain | None:
        min_gap = COUNT_GAP
        if self.topic is not None:  # topics are being spread, which leaves the totals a little uneven
            min_gap += on_donor * COUNT_GAP_PERCENT // 100
        return _gain_from_counts(_TOTALS_GOAL, on_donor, on_recipient, min_gap, Reason.COUNTS)

    def _judge_spread(
        self, totals_gain: Gain | None, counts: TopicCounts, donor: int, recipient: int, min_gap: int
    ) -> Gain | None:
        """Judge a move by goals 2 and 3.

        Return None if it harms one, its gain if it serves one, and `totals_gain` if it does neither.
        """
        compared = [(_TOPIC_ON_NODES_GOAL, counts.on_node(donor), counts.on_node(recipient))]
        shards = self.nodes[donor].shards
        has_equal_shards = shards == self.nodes[recipient].shards
        if shards > 1 and has_equal_shards:
            compared.append((_TOPIC_ON_HOSTS_GOAL, counts.on_host(donor), counts.on_host(recipient)))
        for goal, on_donor, on_recipient in compared:
            if on_donor <= on_recipient:  # the move would widen the gap
                return None
            if gain := _gain_from_counts(goal, on_donor, on_recipient, min_gap, Reason.TOPIC):
                return gain
        if totals_gain is None or has_equal_shards:
            return totals_gain
        # Goal 3 does not compare these two hosts, but it compares each with others. If the move made those less
        # even, goal 3 would undo it, and the partition would move in a circle.
        is_donor_below_mean = self._above_equal_hosts(counts, donor) < 0
        is_recipient_above_mean = self._above_equal_hosts(counts, recipient) > 0
        return None if is_donor_below_mean or is_recipient_above_mean else totals_gain

    def _above_equal_hosts(self, counts: TopicCounts, node: int) -> float:
        """Return how far the count of a node's host is above the mean of the hosts with equally many shards."""
        shards = self.nodes[node].shards
        if shards == 1:  # goal 3 leaves such hosts to goal 2
            return 0
        hosts = {other.host_id for other in self.nodes.values() if other.shards == shards}
        mean = sum(counts.on_host(host) for host in hosts) / len(hosts)
        return counts.on_host(node) - mean


def _gain_from_counts(goal: int, on_donor: int, on_recipient: int, min_gap: int, reason: Reason) -> Gain | None:
    if on_donor - on_recipient < min_gap:
        return None
    return Gain(goal, on_recipient - on_donor, reason)
