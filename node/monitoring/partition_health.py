"""Finds the partitions that have no leader or too few replicas, from the catalogue and the leaders' reports."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.catalogue.replica_plans import ReplicaPlans, describe_down
from cluster.placement.assignment import Assignment
from node.raft_groups.outages import partition_name
from replication.group.driver import Group
from replication.runtime.environment import Clock
from replication.runtime.pacing import paced

LISTED_UNHEALTHY = 30
"""Maximum unhealthy partitions that the status names. The totals count all of them."""
PROBLEMS = ("no leader", "too few replicas", "move deferred")
"""In order of severity."""

CaughtUp = Sequence[Collection[int]]
"""The nodes of a Raft group's caught-up voters, and those of its caught-up learners."""
Leaderships = Mapping[int, CaughtUp]
"""By Raft group, for those that a node leads with a majority."""


def caught_up(leader: Group, lagging: Collection[int]) -> CaughtUp:
    """Report on a group, given its lagging replicas. A new voter counts once the old voters are not needed."""
    membership = leader.membership
    voters = membership.outgoing or membership.voters
    members = voters, membership.learners
    return [[node for replica, node in each.items() if replica not in lagging] for each in members]


class PartitionHealth:
    """Judges every Raft group once."""

    def __init__(
        self,
        catalogue: Catalogue,
        up: Collection[int],
        reports: Mapping[int, Leaderships],
        local_replica: Callable[[int], Group | None],
        hung: Collection[int],
    ) -> None:
        """`reports` is by node. It lacks the nodes that are up but run an older version or answered too late."""
        self._catalogue = catalogue
        self._up = set(up)
        self._replicating = self._up.difference(hung)
        self._stalled = {node.node_id for node in catalogue.nodes()} - self._replicating if hung else set()
        self._unreported = self._up - reports.keys()
        self._led: dict[int, CaughtUp] = {}
        for each in reports.values():
            self._led.update(each)
        self._local_replica = local_replica
        self._plans = ReplicaPlans(catalogue, self._up.__contains__)

    async def summary(self, clock: Clock) -> dict[str, Any]:
        """Return the totals and the worst partitions, as fields of the cluster's status."""
        totals = dict.fromkeys(PROBLEMS, 0)
        rows: dict[str, list[dict[str, Any]]] = {problem: [] for problem in PROBLEMS}
        async for group, assignment in paced(clock, list(self._catalogue.assignments.items())):
            if self._catalogue.group_is_deleted(group):
                continue
            nodes = {each.node for each in (*assignment.target, *assignment.leaving)}
            in_sync = self._replicating & self._reported_in_sync(group, assignment, nodes)
            wanted = self._plans.wanted_replicas(group)
            has_leader = group in self._led or self._may_have_unreported_leader(group, assignment)
            if self._stalled and assignment.settled:  # a leader does not notice that a majority cannot write
                has_leader &= assignment.has_majority_without(self._stalled)
            found = (
                not has_leader,
                has_leader and len(in_sync) < wanted,
                self._plans.is_deferred(group, assignment),
            )
            if not any(found):
                continue
            problems = [problem for problem, applies in zip(PROBLEMS, found, strict=True) if applies]
            for problem in problems:
                totals[problem] += 1
            if len(worst := rows[problems[0]]) < LISTED_UNHEALTHY:
                name = partition_name(self._catalogue, group)
                row = {"replicas": sorted(nodes), "in_sync": sorted(in_sync), "wanted": wanted}
                worst.append({"partition": name, "problems": problems, **row})
        leaderless, under_replicated, deferred = totals.values()
        return {
            "leaderless": leaderless,
            "under_replicated": under_replicated,
            "deferred_moves": deferred,
            "deferral": describe_down(self._plans.down) if deferred else "",
            "unhealthy": [row for problem in PROBLEMS for row in rows[problem]][:LISTED_UNHEALTHY],
        }

    def _reported_in_sync(self, group: int, assignment: Assignment, assigned: set[int]) -> set[int]:
        """An assigned replica may not have joined yet. A learner does not count where a voter is wanted."""
        if group not in self._led:
            return assigned
        voters, learners = self._led[group]
        if group == METADATA_GROUP or not learners:
            return set(voters)
        return set(learners).difference(assignment.voters.values()).union(voters)

    def _may_have_unreported_leader(self, group: int, assignment: Assignment) -> bool:
        """Judge by the local replica or, without one, by whether the group could have elected such a node."""
        local = self._local_replica(group)
        if local is not None and not local.failure:
            return local.leader_node in self._unreported and local.has_quorum(self._up.__contains__)
        could_lead = not self._unreported.isdisjoint(assignment.voters.values())
        return could_lead and self._plans.cluster.has_majority(assignment.placements)
