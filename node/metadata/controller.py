"""The cluster controller: detects dead nodes, removes drained ones and rebalances replicas.

The controller writes the decisions of cluster/placement/rebalance.py to the catalogue, and each group's leader
carries them out (node/raft_groups/reassignment.py). It has no durable state; a new catalogue leader scans all
groups again. Before that it takes a *survey* of the hosts' disk and CPU load (load_survey.py). Without one, it
would undo the moves that were made to balance the load.

A host's id is the node id of its first shard.

Rule: a node is removed only once it is leaving and has no replicas. A move begins only in a group that has a
majority of its replicas up.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import structlog

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.catalogue.replica_plans import ReplicaPlans
from cluster.model.commands import Command, Reassign, RemoveNode, SetLiveness
from cluster.model.move_commands import ExplainedMove
from cluster.model.nodes import Node
from cluster.placement.assignment import Assignment
from cluster.placement.reasons import EXPLANATIONS, Reason
from cluster.placement.rebalance import Move, is_obsolete
from cluster.placement.usage import Survey, no_survey
from node.raft_groups.outages import partition_name
from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.environment import NS_PER_MS
from replication.runtime.promise import Promise, resolved

_logger = structlog.get_logger("plait.controller")

SCAN_GROUPS = 200
"""Maximum Raft groups checked for rebalancing before the controller yields to other work."""
SCAN_CHOICES = 1_200
"""Maximum (group, host) pairs in one such chunk. Each host is considered for each group."""
SCAN_INTERVAL_MS = 50
"""Pause between chunks of a rebalancing scan."""
LIVENESS_INTERVAL_MS = 500
"""Interval between checks of unreachable nodes and unfinished reassignments."""
COMMANDS_MAX = 32
"""Maximum controller commands in flight."""


@dataclass(frozen=True, slots=True)
class ControllerSettings:
    dead_after_ms: int | None = None
    """Time until an unreachable node is declared dead and its replicas move. None uses the cluster setting."""
    survey_ms: int = 30_000
    """Interval between surveys of the hosts' disk and CPU load."""


class Controller(Actor):
    """Manages node liveness and replica placement. Active only on the catalogue's leader."""

    def __init__(
        self,
        scheduler: ActorScheduler,
        catalogue: Catalogue,
        node_id: int,
        is_up: Callable[[int], bool],
        submit: Callable[[Command], Promise[Any]],
        settings: ControllerSettings,
        take_survey: Callable[[Survey, int], Promise[Survey]] = lambda previous, percent: resolved(previous),
    ) -> None:
        """`submit` sets a command's time and proposes it to the local catalogue replica."""
        super().__init__(scheduler, "controller")
        self._catalogue = catalogue
        self._node_id = node_id
        self._is_up = is_up
        self._submit = submit
        self._settings = settings
        self._take_survey = take_survey
        self._survey = no_survey()
        self._surveyed_ns: int | None = None
        self._surveyed_hosts: set[tuple[int, int]] = set()  # `_hosts_wholly_up` when the last survey began
        self._is_surveying = False
        self._leads = False
        self._in_flight = 0
        self._liveness_in_flight: set[int] = set()  # nodes whose change of liveness is in flight
        self._unreachable: dict[int, int] = {}  # monotonic ns at which each node became unreachable
        self._unscanned: Iterator[int] | None = None  # groups remaining in this scan
        self._rescan = False  # the cluster changed after the scan began
        self._urgent = False
        """Whether the catalogue's own group and the unfinished moves must be checked again, ahead of the scan."""

    def on_leadership(self, leads: bool) -> None:
        """Restart or stop the controller when this node gains or loses the catalogue's leadership."""
        self._leads = leads
        self._unreachable.clear()
        self._survey = no_survey()
        self._surveyed_ns = None
        self._unscanned = None
        self.reconcile()

    def reconcile(self) -> None:
        """Schedule a scan of all Raft groups for replicas that should move to other nodes."""
        self._rescan = True
        self._urgent = True
        if self._leads:
            self._schedule_in(0)

    def handle(self, messages: list[Any]) -> None:
        """Check node liveness and the next chunk of groups, and submit the resulting commands."""
        if not self._leads or not self._catalogue.cluster_id:
            return
        now_ns = self.scheduler.clock.monotonic_ns()
        self._check_nodes(now_ns)
        if len(self._catalogue.nodes()) == 1:  # replicas have nowhere to move
            self._unscanned = None
            self._rescan = False
            self._surveyed_ns = None
        elif self._in_flight == 0:
            self._survey_if_due(now_ns)
            self._check_groups()
        # Run again soon during a scan, less soon while a node is down or a move runs, and else at the next survey.
        if self._unscanned is not None or self._rescan or self._in_flight:
            self._schedule_in(SCAN_INTERVAL_MS)
        elif self._unreachable or self._catalogue.assignments.moving:
            self._schedule_in(LIVENESS_INTERVAL_MS)
        elif self._surveyed_ns is not None:
            survey_age_ms = (now_ns - self._surveyed_ns) // NS_PER_MS
            self._schedule_in(self._settings.survey_ms - survey_age_ms)

    # Nodes

    def _check_nodes(self, now_ns: int) -> None:
        """Declare nodes dead or alive, and remove leaving nodes that hold no more replicas."""
        for node_id in [node_id for node_id in self._unreachable if self._catalogue.node(node_id) is None]:
            del self._unreachable[node_id]
        for node in self._catalogue.nodes():
            is_dead = self._is_dead(node, now_ns)
            has_ever_started = node.incarnation > 0
            if self._catalogue.is_removable(node):
                _logger.info("node is removed", node=node.node_id, name=node.name)
                self._propose(RemoveNode(node.node_id))
            elif is_dead != node.dead and has_ever_started and node.node_id not in self._liveness_in_flight:
                _logger.warning("node is dead" if is_dead else "node is back", node=node.node_id, name=node.name)
                self._declare(node, is_dead)

    def _declare(self, node: Node, is_dead: bool) -> None:
        self._liveness_in_flight.add(node.node_id)
        pending = self._propose(SetLiveness(node.node_id, node.incarnation, is_dead))
        pending.then(lambda _: self._liveness_in_flight.discard(node.node_id))

    def _is_dead(self, node: Node, now_ns: int) -> bool:
        if self._is_up(node.node_id):
            self._unreachable.pop(node.node_id, None)
            return False
        since_ns = self._unreachable.setdefault(node.node_id, now_ns)
        # A node that was declared dead stays so until it is up, even if this controller has only just taken over.
        return node.dead or now_ns - since_ns >= self._dead_after_ms() * 1_000_000

    def _dead_after_ms(self) -> int:
        override_ms = self._settings.dead_after_ms
        return override_ms if override_ms is not None else self._catalogue.settings.dead_after_s * 1_000

    # Load

    def _survey_if_due(self, now_ns: int) -> None:
        percent = self._catalogue.settings.load_imbalance_percent  # None turns off balancing by load
        if percent is None:
            self._survey = no_survey()
            self._surveyed_ns = None
            return
        hosts = self._hosts_wholly_up()
        is_due = self._surveyed_ns is None or now_ns - self._surveyed_ns >= self._settings.survey_ms * NS_PER_MS
        if is_due:
            self._surveyed_ns = now_ns
        # A new host is surveyed at once, because its disk may be too small for an equal share of the replicas.
        has_new_host = not hosts.issubset(self._surveyed_hosts)
        if (is_due or has_new_host) and not self._is_surveying:
            self._is_surveying = True
            self._surveyed_hosts = hosts
            self._take_survey(self._survey, percent).then(self._on_survey)

    def _hosts_wholly_up(self) -> set[tuple[int, int]]:
        """Return the (id, number of shards) of each host whose shards have all started and are reachable."""
        up = [
            node
            for node in self._catalogue.nodes()
            if node.incarnation > 0 and node.node_id not in self._unreachable
        ]
        shards_up = Counter([node.host_id for node in up])
        # `shards_up` is keyed by host id, which is the first shard's node id. So each host is listed only once.
        return {(node.node_id, node.shards) for node in up if shards_up.get(node.node_id, 0) >= node.shards}

    def _on_survey(self, taken: Promise[Survey]) -> None:
        self._is_surveying = False
        if taken.value is None or not self._leads:
            return
        before = self._survey
        self._survey = taken.value
        # If the old survey refused a move for lack of room, that move may be possible now.
        if before.disks.has_refused or before.cores.has_refused:
            self._rescan = True
        if self._survey.disks.has_overload() or self._survey.cores.has_overload():
            self._rescan = True
        self._schedule_in(0)

    def _scan_order(self) -> list[int]:
        """Return all Raft groups. During an overload the heaviest come first, so that few moves end it."""
        heavy: list[int] = []
        for usage in (self._survey.cores, self._survey.disks):
            if usage.has_overload():
                heavy += [group for group, _ in Counter(usage.amounts).most_common()]
        all_groups = [group for group, _ in self._catalogue.assignments.items()]
        return list(dict.fromkeys(heavy + all_groups))  # keeps each group's first occurrence

    # Groups

    def _check_groups(self) -> None:
        """Run the urgent checks, and then the scan's next chunk.

        Each runs only while no command is in flight, so that it sees the results of the earlier ones.
        """
        if self._urgent:
            self._urgent = False
            self._rebalance(METADATA_GROUP, self._plans())
            self._redirect_stuck_moves()
        if self._in_flight == 0 and not self._is_surveying:
            self._scan_groups()

    def _scan_groups(self) -> None:
        """Check the next chunk of groups. At the limit on moves, the scan pauses and keeps its position."""
        assignments = self._catalogue.assignments
        moves_left = min(self._catalogue.settings.moves - len(assignments.moving), COMMANDS_MAX)
        if self._unscanned is None:
            if not self._rescan:
                return
            self._rescan = False
            self._unscanned = iter(self._scan_order())
        plans = self._plans()
        groups_per_chunk = min(SCAN_GROUPS, SCAN_CHOICES // plans.cluster.size)
        for _ in range(groups_per_chunk):
            if moves_left <= 0:  # continue from this group later, and then scan all groups once more
                self._rescan = True
                return
            group = next(self._unscanned, None)
            if group is None:
                self._unscanned = None
                return
            if self._rebalance(group, plans):
                moves_left -= 1

    def _redirect_stuck_moves(self) -> None:
        """Redirect reassignments that cannot finish because a target node is down or leaving."""
        plans = self._plans()
        for group in list(self._catalogue.assignments.moving):
            assignment = self._catalogue.assignment(group)
            if self._in_flight >= COMMANDS_MAX:
                self._urgent = True  # check the remaining groups in a later step
            elif assignment is not None:
                move = plans.plan_move(group, assignment)
                if move is not None and is_obsolete(assignment, move.placements, plans.cluster):
                    self._reassign(group, assignment, move)

    def _rebalance(self, group: int, plans: ReplicaPlans) -> bool:
        """Move a group's replicas if they have a better place. Return whether a move was proposed."""
        assignment = self._catalogue.assignment(group)
        # A group without a majority cannot move, and would only use up the limit on moves.
        if assignment is None or assignment.is_moving or not plans.cluster.has_majority(assignment.placements):
            return False
        move = plans.plan_move(group, assignment)
        if move is not None:
            self._reassign(group, assignment, move)
        return move is not None

    def _reassign(self, group: int, assignment: Assignment, move: Move) -> None:
        nodes = [place.node for place in move.placements]
        if assignment.requested and move.reason is not Reason.REQUEST:
            _logger.warning("a requested placement needs repair", group=group, old=assignment.nodes, new=nodes)
        _logger.info(
            "group is assigned anew",
            group=group,
            partition=partition_name(self._catalogue, group),
            old=assignment.nodes,
            nodes=nodes,
            reason=move.reason.value,
            why=EXPLANATIONS[move.reason],
        )
        self._survey.count_as_moved(group, assignment.nodes, nodes, self._catalogue.host_of)
        places = [[node, int(votes)] for node, votes in move.placements]
        # ExplainedMove is a Reassign that also records its reason. `_submit` fills in `log_time_ms`.
        if group == METADATA_GROUP:
            self._propose(Reassign(group, assignment.epoch, places, renew=[], log_time_ms=0))
        else:
            self._propose(
                ExplainedMove(group, assignment.epoch, places, renew=[], log_time_ms=0, reason=move.reason.value)
            )

    def _plans(self) -> ReplicaPlans:
        return ReplicaPlans(self._catalogue, self._is_up, survey=self._survey)

    # Commands

    def _propose(self, command: Command) -> Promise[Any]:
        self._in_flight += 1

        def done(pending: Promise[Any]) -> None:
            self._in_flight -= 1
            if pending.error is not None:
                self._rescan = True
                self._urgent = True
            if self._leads:
                self._schedule_in(SCAN_INTERVAL_MS)

        promise = self._submit(command)
        promise.then(done)
        return promise

    def _schedule_in(self, wait_ms: int) -> None:
        when_ns = self.scheduler.clock.monotonic_ns() + wait_ms * 1_000_000
        if not self.stopped and (self.alarm_ns is None or when_ns < self.alarm_ns):
            self.scheduler.alarm(when_ns, self, None)
