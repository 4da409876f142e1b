"""Replica reassignment: change the membership of locally led groups to match the catalogue.

New replicas join as learners and catch up at a throttled rate. The voters then change by joint consensus, and the
leader reports completion to the catalogue. Each step follows from the group's current membership, so a new leader
resumes an interrupted reassignment.

A local replica that has lost acknowledged data asks the catalogue for a replacement until it gets one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import structlog

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.model.commands import Command, Reassign, WentOver
from cluster.placement.assignment import Assignment
from replication.group.driver import Group
from replication.raft.follower_lag import Follower
from replication.runtime.actor import Actor, Host, Promise

_logger = structlog.get_logger("plait.node")

LOOK_AGAIN_MS = 100
"""Interval between checks of unfinished reassignments."""
RENEW_AGAIN_MS = 1_000
"""Interval between requests to replace a lost replica."""
STEPS = 32
"""Maximum groups advanced per round."""
NEARLY_ALL_ENTRIES = 1_024
"""Maximum lag at which a learner that has reached its target index counts as caught up."""


class Moving(Actor):
    """Drives the membership changes of the groups this node leads. Idle while none are pending."""

    def __init__(
        self, host: Host, catalogue: Catalogue, node_id: int, submit: Callable[[Command], Promise[Any]]
    ) -> None:
        """`submit` sends a command to the catalogue's leader."""
        super().__init__(host, "moving")
        self._catalogue = catalogue
        self._node_id = node_id
        self._submit = submit
        self._led: dict[int, Group] = {}
        self._open: dict[int, None] = {}  # groups whose membership may differ from their assignment
        self._asked: dict[int, None] = {}  # groups with a step in flight
        self._lost: dict[int, int] = {}  # local replicas to replace, by group
        self._newcomers: dict[int, Newcomers] = {}  # by group

    def standing(self, group: Group, leads: bool) -> None:
        """Record whether this node leads `group`, and request a replacement if its replica is lost."""
        if leads:
            self._led[group.group] = group
            self.placed(group.group)
        else:
            self._led.pop(group.group, None)
            self._open.pop(group.group, None)
            if self._newcomers.pop(group.group, None) is not None:
                group.pace(())
        if group.lost and group.group != METADATA_GROUP and self._lost.get(group.group) != group.replica:
            _logger.warning("replica is lost and asks for another in its place", group=group.group)
            self._lost[group.group] = group.replica
            self._look_in(0)

    def placed(self, group: int) -> None:
        """Schedule a check of a group whose assignment may have changed."""
        if group in self._led:
            self._open[group] = None
            self._look_in(0)

    def handle(self, messages: list[Any]) -> None:
        """Advance pending reassignments and replacements by one step."""
        for number in list(self._newcomers):
            if self._catalogue.assignment(number) is not None:
                self._watch(self._led[number])
            else:  # the topic was deleted
                del self._newcomers[number]
        for group in [group for group in self._open if group not in self._asked][:STEPS]:
            assignment, led = self._catalogue.assignment(group), self._led.get(group)
            if assignment is None or led is None:
                self._open.pop(group, None)
            elif self._is_there(led, assignment):
                self._open.pop(group, None)
                if not assignment.settled:
                    self._ask(group, self._submit(WentOver(group, assignment.epoch, 0)), again=True)
            else:
                del self._open[group]  # move to the back, so a stuck group does not starve others
                self._open[group] = None
                self._step(led, assignment)
        for group in [group for group in self._lost if group not in self._asked][:STEPS]:
            self._renew(group)
        if self._open or self._newcomers:
            self._look_in(LOOK_AGAIN_MS)
        elif self._lost:
            self._look_in(RENEW_AGAIN_MS)

    def _renew(self, group: int) -> None:
        assignment, lost = self._catalogue.assignment(group), self._lost.pop(group)
        own = assignment.replica_on(self._node_id) if assignment is not None else None
        if assignment is None or own is None or own.replica != lost:
            return  # already replaced or unassigned
        if len(assignment.wanted) + len(assignment.leaving) == 1:
            return  # there is no other replica to recover from
        self._lost[group] = lost
        if own in assignment.wanted:
            places = [[node, int(votes)] for node, votes in assignment.places]
            self._ask(group, self._submit(Reassign(group, assignment.epoch, places, [self._node_id], 0)))

    def _watch(self, group: Group) -> None:
        """Update the learners' progress and throttle those that are still catching up."""
        newcomers = self._newcomers[group.group]
        newcomers.look(group.followers())
        group.pace(newcomers.on_their_way)
        if not newcomers.on_their_way and group.group not in self._open:
            del self._newcomers[group.group]

    def _waits(self, group: Group, entering: Sequence[int]) -> bool:
        """Track the `entering` replicas and return whether any of them is still catching up."""
        if not entering or group.group == METADATA_GROUP:  # the catalogue is small, and joining nodes need it
            return False
        newcomers = self._newcomers.setdefault(group.group, Newcomers())
        newcomers.add(entering)
        self._watch(group)
        return any(replica in newcomers.on_their_way for replica in entering)

    @staticmethod
    def _is_there(group: Group, assignment: Assignment) -> bool:
        """Return whether the group's committed membership matches its assignment."""
        members = group.membership
        same = members.voters == assignment.voters and members.learners == assignment.learners
        return same and not members.joint and group.members_committed

    def _step(self, group: Group, assignment: Assignment) -> None:
        members = group.membership
        if members.joint or not group.members_committed:
            return
        voters, learners = assignment.voters, assignment.learners
        missing = {
            replica: node for replica, node in {**voters, **learners}.items() if replica not in members.members()
        }
        if missing:  # add new replicas as learners first
            self._ask(group.group, group.change_membership(members.voters, {**members.learners, **missing}))
        entering = [*missing, *(replica for replica in members.learners if replica in voters)]
        if not self._waits(group, entering) and not missing:  # if rejected, the next round retries
            self._ask(group.group, group.change_membership(voters, learners))

    def _ask(self, group: int, asked: Promise[Any], *, again: bool = False) -> None:
        self._asked[group] = None

        def done(_: Promise[Any]) -> None:
            self._asked.pop(group, None)
            if again and asked.error is not None and group in self._led:
                self._open[group] = None
                self._look_in(LOOK_AGAIN_MS)

        asked.then(done)

    def _look_in(self, wait_ms: int) -> None:
        when_ns = self.host.clock.monotonic_ns() + wait_ms * 1_000_000
        wanted = (self._open or self._newcomers or self._lost) and not self.stopped
        if wanted and (self.alarm_ns is None or when_ns < self.alarm_ns):
            self.host.alarm(when_ns, self, None)


class Newcomers:
    """Tracks the catch-up of one group's learners in rounds, as in section 4.2.1 of the Raft thesis.

    Each round targets the leader's last index at the start of that round.
    """

    def __init__(self) -> None:
        self._goals: dict[int, int | None] = {}  # target index by replica, None until known
        self._arrived: dict[int, None] = {}

    @property
    def on_their_way(self) -> tuple[int, ...]:
        """The learners that have not caught up yet."""
        return tuple(self._goals)

    def add(self, replicas: Iterable[int]) -> None:
        """Start tracking learners. Those already tracked keep their progress."""
        for replica in replicas:
            if replica not in self._arrived:
                self._goals.setdefault(replica, None)

    def look(self, followers: Iterable[Follower]) -> None:
        """Update progress from the leader's view of its followers. Drop promoted and removed replicas."""
        known = {each.replica: each for each in followers if not each.voter}
        for replica in [replica for replica in (*self._goals, *self._arrived) if replica not in known]:
            self._goals.pop(replica, None)
            self._arrived.pop(replica, None)
        for replica, goal in list(self._goals.items()):
            follower = known[replica]
            self._goals[replica] = goal = _next_goal(follower, goal)
            if follower.index >= goal:
                del self._goals[replica]
                self._arrived[replica] = None


def _next_goal(follower: Follower, goal: int | None) -> int:
    """Return a learner's target index, starting a new round if it reached the target but still lags."""
    if goal is None or (follower.index >= goal and follower.lag_entries > NEARLY_ALL_ENTRIES):
        return follower.index + follower.lag_entries
    return goal
