"""Applies the rebalancing rules to the catalogue's Raft groups, given the nodes that are up.

A group's *factor* is its replication factor.

On each host, a partition belongs on one shard, derived from its number and the id of its topic's first group.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import cached_property

from msgspec.structs import replace

from cluster.catalogue.comparisons import Mismatch
from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.catalogue.topics import Topic
from cluster.model.features import LEVEL_11
from cluster.model.nodes import Node
from cluster.model.topic_settings import REPLICAS_MAX, pinned_node
from cluster.placement import rebalance
from cluster.placement.assignment import Assignment, Placement, Replica
from cluster.placement.balance import TopicSpread
from cluster.placement.placer import pick
from cluster.placement.reasons import Reason
from cluster.placement.rebalance import Move
from cluster.placement.requested import plan_return
from cluster.placement.usage import Survey
from plait.common.plural import name_nodes
from plait.wire.errors import BadRequest


class ReplicaPlans:
    """Plans from the node states and loads at its creation. Create a new one after the catalogue has changed."""

    def __init__(
        self, catalogue: Catalogue, is_up: Callable[[int], bool], leaving: int = 0, survey: Survey | None = None
    ) -> None:
        """`leaving` is a host to treat as if its removal had begun. `survey` has the nodes' measured usage."""
        self._catalogue = catalogue
        nodes = [replace(node, state="leaving") if node.host_id == leaving else node for node in catalogue.nodes()]
        self._nodes = nodes
        up = [node.node_id for node in nodes if is_up(node.node_id)]
        self.cluster = self._cluster_load(nodes, up)
        self.down = sorted({node.host_id for node in nodes if node.node_id not in self.cluster.up})
        """The hosts that are down, or have a shard that is."""
        self._host_count = self.cluster.size
        self._deferred: dict[tuple[tuple[Replica, ...], int | None], bool] = {}
        """Caches `is_deferred`, by (target replicas, replication factor)."""
        self._dropped_hosts: dict[tuple[tuple[Replica, ...], int | None], set[int]] = {}
        """Caches part of `hosts_to_leave`, by the same key."""
        self._wanted: dict[tuple[tuple[Replica, ...], int | None], int] = {}
        """Caches `wanted_replicas`, by the same key."""
        self._waiting_for_rack: dict[tuple[Replica, ...], bool] = {}  # caches `waits_for_rack`
        self._spreads: dict[int, TopicSpread] = {}  # by topic id
        if survey is not None:
            self.cluster.balance = replace(self.cluster.balance, survey=survey)

    def plan_move(self, group: int, assignment: Assignment) -> Move | None:
        """Return where a group should move, or None to leave it. Later plans count it as moved."""
        mismatch = self._catalogue.comparisons.mismatches.get(group)
        if mismatch is not None and self._holds_for_repair(assignment, mismatch):
            return _promote(assignment, mismatch.kept_node)
        if group == METADATA_GROUP:
            placements = rebalance.plan_metadata_reassignment(assignment, self.cluster)
            return None if placements is None else Move(placements, Reason.FACTOR)
        topic_partition = self._catalogue.partition_of(group)
        if topic_partition is None:
            return None
        topic, partition = topic_partition
        # An exclusive queue with one replica stays on its owner's node, as long as that node is healthy.
        owner_node = pinned_node(topic.settings)  # 0, which is never healthy, for any other queue or topic
        is_pinned = self.cluster.is_healthy(owner_node)
        stays_as_placed = self._keeps_manual_placement(assignment)
        is_paused = bool(self._catalogue.settings.moves_paused)
        may_return = bool(assignment.displaced) and self._has_requested_voters(assignment) and not is_paused
        if is_pinned or (stays_as_placed and not may_return):
            return None
        self.cluster.balance = replace(self.cluster.balance, group=group, topic=self._spread_of(topic))
        if may_return and (move := plan_return(assignment, self.cluster, self._catalogue.host_of)):
            return move
        if stays_as_placed:
            return None
        # While replicas differ, a move could delete the only right one.
        self.cluster.may_balance = not assignment.requested and not is_paused and mismatch is None
        return rebalance.plan_move(
            assignment, self._factor(group), self.cluster, first_group=topic.groups[0], partition=partition
        )

    def _holds_for_repair(self, assignment: Assignment, mismatch: Mismatch) -> bool:
        """Return whether a group stays on its nodes, until they have the replica that an administrator chose."""
        return mismatch.kept_node in assignment.nodes and all(map(self.cluster.is_healthy, assignment.nodes))

    def _spread_of(self, topic: Topic) -> TopicSpread:
        if topic.topic_id not in self._spreads:
            looked_up = [self._catalogue.assignments.get(group) for group in topic.groups]
            assignments = [assignment for assignment in looked_up if assignment is not None]
            self._spreads[topic.topic_id] = TopicSpread(self._catalogue.hosts_by_node(), assignments)
        return self._spreads[topic.topic_id]

    def requested_placement(self, assignment: Assignment, nodes: Sequence[int]) -> list[Placement]:
        """Return the placement on the nodes that an administrator named. Raises BadRequest."""
        cluster = self.cluster
        host_of = self._catalogue.host_of
        hosts = set(map(host_of, nodes))
        if not 0 < len(nodes) <= REPLICAS_MAX or len(hosts) < len(nodes):
            raise BadRequest(f"name 1 to {REPLICAS_MAX} nodes on distinct hosts, not {list(nodes)!r:.100}")
        for node in nodes:
            if not cluster.is_healthy(node):
                raise BadRequest(
                    f"node {node} is unknown, dead or draining; choose from {sorted(cluster.healthy)}"
                )
        # If only two nodes are named, add a third (see `_requested_factor`), preferably one that has a replica.
        others = [cluster.loads[node] for node in sorted(cluster.healthy) if host_of(node) not in hosts]
        with_replica = [load for load in others if load.node in assignment.nodes]
        reachable = [load for load in others if load.node in cluster.up]
        missing = self._requested_factor(len(nodes)) - len(nodes)
        added = pick(missing, with_replica or reachable, existing=[cluster.loads[node] for node in nodes])
        added_nodes = [load.node for load in added]
        return [Placement(node, votes=True) for node in (*nodes, *added_nodes)]

    def lacks_replicas(self, group: int, assignment: Assignment, in_sync: Collection[int]) -> bool:
        """Return whether a group is *under-replicated*. Every report of that uses this one definition."""
        return len(in_sync) < self.wanted_replicas(group, assignment)

    def wanted_replicas(self, group: int, assignment: Assignment) -> int:
        """Return how many replicas the group would be given if every node were up.

        So a shortfall always ends by itself, or with the return of a node. Of the catalogue, only voters count.
        """
        if group == METADATA_GROUP:
            placements = rebalance.plan_metadata_reassignment(assignment, self._with_all_up)
            return sum(placement.votes for placement in placements or assignment.placements)
        factor = self._factor(group)
        key = assignment.target, factor
        if key not in self._wanted:
            on_shards, cluster = self._on_its_shards(group, assignment, self._with_all_up)
            self._wanted[key] = rebalance.count_after_move(on_shards, factor, cluster)
        return self._wanted[key]

    @cached_property
    def _with_all_up(self) -> rebalance.ClusterLoad:
        nodes = [replace(node, dead=False) for node in self._nodes]
        return self._cluster_load(nodes, up=[node.node_id for node in nodes])

    def _cluster_load(self, nodes: Sequence[Node], up: Collection[int]) -> rebalance.ClusterLoad:
        catalogue = self._catalogue
        loads = catalogue.assignments.node_loads(nodes)
        pair_votes = catalogue.features_used >= LEVEL_11
        return rebalance.ClusterLoad(nodes, loads, up, catalogue.settings.default_replicas, pair_votes=pair_votes)

    def is_deferred(self, group: int, assignment: Assignment) -> bool:
        """Return whether a change of a group's replicas waits for one of the nodes in `down`."""
        if not self.down:
            return False
        if assignment.is_moving:
            return not self.cluster.has_majority(assignment.placements)
        if group == METADATA_GROUP:
            return rebalance.is_metadata_deferred(assignment, self.cluster)
        if self._keeps_manual_placement(assignment):
            return False
        assignment, cluster = self._on_its_shards(group, assignment, self.cluster)
        factor = self._factor(group)
        # The key can leave out the chosen shards: outside the target, only whether a host has a live one matters.
        key = assignment.target, factor
        if key not in self._deferred:
            self._deferred[key] = rebalance.is_deferred(assignment, factor, cluster)
        return self._deferred[key]

    def hosts_to_leave(self, group: int, assignment: Assignment) -> set[int]:
        """Return the hosts that a partition is leaving, or has to leave and can leave now."""
        if not self.cluster.has_majority(assignment.placements):
            return set()
        host_of = self._catalogue.host_of
        leaving = {host_of(replica.node) for replica in assignment.leaving}
        if all(map(self.cluster.is_healthy, assignment.nodes)):
            return leaving
        on_shards, cluster = self._on_its_shards(group, assignment, self.cluster)
        factor = self._factor(group)
        key = on_shards.target, factor
        if key not in self._dropped_hosts:
            cluster.may_balance = False
            staying = rebalance.nodes_after_move(on_shards, factor, cluster)
            self._dropped_hosts[key] = set(map(host_of, on_shards.nodes)).difference(map(host_of, staying))
        return leaving | self._dropped_hosts[key]

    def _on_its_shards(
        self, group: int, assignment: Assignment, cluster: rebalance.ClusterLoad
    ) -> tuple[Assignment, rebalance.ClusterLoad]:
        """On each host, consider only the shard that the group's partition belongs on."""
        topic_partition = self._catalogue.partition_of(group)
        if topic_partition is None:
            return assignment, cluster
        topic, partition = topic_partition
        return cluster.for_partition(assignment, first_group=topic.groups[0], partition=partition)

    def waits_for_rack(self, assignment: Assignment) -> bool:
        """Return whether a group would spread over more racks if the hosts of a lost rack were back."""
        if not self.cluster.rack_shares or assignment.requested:
            return False
        if assignment.target not in self._waiting_for_rack:
            self._waiting_for_rack[assignment.target] = rebalance.waits_for_rack(assignment, self.cluster)
        return self._waiting_for_rack[assignment.target]

    def _keeps_manual_placement(self, assignment: Assignment) -> bool:
        """Return whether an administrator placed a group, and it needs no repair."""
        if assignment.requested == 0:  # not placed manually
            return False
        return self._has_requested_voters(assignment) and all(map(self.cluster.is_healthy, assignment.nodes))

    def _has_requested_voters(self, assignment: Assignment) -> bool:
        return len(assignment.voters) == self._requested_factor(assignment.requested)

    def _requested_factor(self, replicas: int) -> int:
        """Return the replication factor for a manual placement.

        Two becomes three, because a Raft group of two cannot survive the loss of a node.
        """
        return 3 if replicas == 2 and self._host_count >= 3 else replicas

    def _factor(self, group: int) -> int | None:
        """Return a group's replication factor, or None for the cluster's default."""
        assignment = self._catalogue.assignment(group)
        if assignment is not None and assignment.requested != 0:  # a manual placement has its own count
            return self._requested_factor(assignment.requested)
        topic_partition = self._catalogue.partition_of(group)
        if topic_partition is None:
            return None
        topic, _ = topic_partition
        return self._catalogue.replication_factor(topic.settings, self._host_count)


def _promote(assignment: Assignment, node: int) -> Move | None:
    """Give a node's replica a vote, so that it can lead. Return None if it has one."""
    if node in assignment.voters.values():
        return None
    placements = [Placement(each.node, each.votes or each.node == node) for each in assignment.target]
    return Move(placements, Reason.REPAIR)


def describe_down(nodes: Sequence[int]) -> str:
    """Return "node 3 is down" or "nodes 3, 4 are down"."""
    return f"{name_nodes(nodes)} {'is' if len(nodes) == 1 else 'are'} down"
