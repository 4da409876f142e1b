"""Finds the partitions that have no leader or too few replicas, from the catalogue and the leaders' reports."""

from __future__ import annotations

from collections import defaultdict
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
NO_LEADER = "no leader"
TOO_FEW_REPLICAS = "too few replicas"
MOVE_DEFERRED = "move deferred"
"""The partition should move, but that waits for a node that is down."""
PROBLEMS = (NO_LEADER, TOO_FEW_REPLICAS, MOVE_DEFERRED)
"""In order of severity."""

CaughtUp = Sequence[Collection[int]]
"""A pair of node lists: those with a Raft group's caught-up voters, and those with its caught-up learners."""
Leaderships = Mapping[int, CaughtUp]
"""One node's report: the caught-up replicas of each Raft group that it leads with a majority."""


def caught_up(leader: Group, now_ns: int) -> CaughtUp:
    """Return the nodes of a group's voters and learners that do not lag.

    While the voters change by joint consensus, the old (`outgoing`) ones count.
    """
    followers = leader.followers() if leader.lagging(now_ns) else []
    lagging = [follower.replica for follower in followers if not follower.caught_up]
    membership = leader.membership
    voters = membership.outgoing or membership.voters
    return [
        [node for replica, node in voters.items() if replica not in lagging],
        [node for replica, node in membership.learners.items() if replica not in lagging],
    ]


def _in_sync(group: int, assignment: Assignment, reported: CaughtUp) -> set[int]:
    """Return the nodes whose replicas count. A learner does not on a node that should have a voter."""
    voters, learners = reported
    if group == METADATA_GROUP or not learners:  # in the catalogue's own Raft group, only voters count
        return set(voters)
    intended_learners = set(learners).difference(assignment.voters.values())
    return intended_learners.union(voters)


class LeaderHealth:
    """Judges the Raft groups that this node leads as `PartitionHealth` does. Create one for each report."""

    def __init__(self, catalogue: Catalogue, is_up: Callable[[int], bool]) -> None:
        self._catalogue = catalogue
        self._plans = ReplicaPlans(catalogue, is_up)

    def is_under_replicated(self, replica: Group, now_ns: int) -> bool:
        assignment = self._catalogue.assignment(replica.group)
        if not replica.ready or assignment is None:
            return False
        in_sync = _in_sync(replica.group, assignment, caught_up(replica, now_ns))
        return self._plans.lacks_replicas(replica.group, assignment, in_sync)


class PartitionHealth:
    """Checks all Raft groups against one set of reports. Create one for each status request."""

    def __init__(
        self,
        catalogue: Catalogue,
        up: Collection[int],
        reports: Mapping[int, Leaderships],
        local_replica: Callable[[int], Group | None],
        hung: Collection[int],
    ) -> None:
        """`reports` maps each node to its report. `hung` has the nodes whose disks hang.

        A node that is up has no report if it has answered too late.
        """
        self._catalogue = catalogue
        self._up = set(up)
        self._replicating = self._up.difference(hung)
        self._stalled: set[int] = set()
        """While any disk hangs: the nodes that cannot write, because they are hung or down."""
        if hung:
            self._stalled = {node.node_id for node in catalogue.nodes()} - self._replicating
        self._unreported = self._up - reports.keys()
        self._led: dict[int, CaughtUp] = {}
        for leaderships in reports.values():
            self._led.update(leaderships)
        self._local_replica = local_replica
        self._plans = ReplicaPlans(catalogue, self._is_up)

    async def summary(self, clock: Clock) -> dict[str, Any]:
        """Return the totals and the worst partitions, as fields of the cluster's status."""
        totals = dict.fromkeys(PROBLEMS, 0)
        rows: dict[str, list[dict[str, Any]]] = {problem: [] for problem in PROBLEMS}
        async for group, assignment in paced(clock, list(self._catalogue.assignments.items())):
            if self._catalogue.group_is_deleted(group):
                continue
            nodes = {replica.node for replica in (*assignment.target, *assignment.leaving)}
            in_sync = self._replicating & self._reported_in_sync(group, assignment, nodes)
            problems = []
            if not self._has_leader(group, assignment):
                problems.append(NO_LEADER)
                in_sync = set()  # only a leader can tell: a replica on a running node may be fenced or far behind
            elif self._plans.lacks_replicas(group, assignment, in_sync):
                problems.append(TOO_FEW_REPLICAS)
            if self._plans.is_deferred(group, assignment) or self._plans.waits_for_rack(assignment):
                problems.append(MOVE_DEFERRED)
            if not problems:
                continue
            for problem in problems:
                totals[problem] += 1
            listed = rows[problems[0]]  # a partition is listed once, under its worst problem
            if len(listed) < LISTED_UNHEALTHY:
                name = partition_name(self._catalogue, group)
                wanted = self._plans.wanted_replicas(group, assignment)
                row = {"replicas": sorted(nodes), "in_sync": sorted(in_sync), "wanted": wanted}
                listed.append({"partition": name, "problems": problems, **row})
        deferred = totals[MOVE_DEFERRED]
        return {
            "leaderless": totals[NO_LEADER],
            "under_replicated": totals[TOO_FEW_REPLICAS],
            "deferred_moves": deferred,
            "deferral": describe_down(self._plans.down) if deferred else "",
            "unhealthy": [row for problem in PROBLEMS for row in rows[problem]][:LISTED_UNHEALTHY],
        }

    def _is_up(self, node: int) -> bool:
        return node in self._up

    def _has_leader(self, group: int, assignment: Assignment) -> bool:
        # If a majority cannot write, the group counts as leaderless, although its leader has not noticed. This is
        # judged only while none of its replicas are moving.
        if self._stalled and not assignment.is_moving and not assignment.has_majority_without(self._stalled):
            return False
        return group in self._led or self._may_have_unreported_leader(group, assignment)

    def _reported_in_sync(self, group: int, assignment: Assignment, assigned: set[int]) -> set[int]:
        """Return the nodes that the leader reports as caught up. Without a report, assume all `assigned` nodes."""
        return _in_sync(group, assignment, self._led[group]) if group in self._led else assigned

    def _may_have_unreported_leader(self, group: int, assignment: Assignment) -> bool:
        """Return whether a node that is up but sent no report may lead the group.

        A local replica knows the leader. Without one, it is enough that the group could have elected such a node.
        """
        local = self._local_replica(group)
        if local is not None and not local.failure:
            return local.leader_node in self._unreported and local.has_quorum(self._is_up)
        could_lead = not self._unreported.isdisjoint(assignment.voters.values())
        return could_lead and self._plans.cluster.has_majority(assignment.placements)


async def find_needed_hosts(catalogue: Catalogue, up: Collection[int], clock: Clock) -> dict[int, dict[str, int]]:
    """Return the status fields of each host without which a Raft group would lose its majority."""
    needed: defaultdict[int, dict[str, int]] = defaultdict(dict)
    async for group, assignment in paced(clock, list(catalogue.assignments.items())):
        voters = assignment.voters.values()
        running = [node for node in voters if node in up]
        has_bare_majority = len(running) == len(voters) // 2 + 1
        if not has_bare_majority or catalogue.group_is_deleted(group):
            continue
        for host in map(catalogue.host_of, running):
            if group == METADATA_GROUP:
                needed[host]["is_needed_by_cluster"] = True
            else:
                needed[host]["needed_by_partitions"] = needed[host].get("needed_by_partitions", 0) + 1
    return needed
