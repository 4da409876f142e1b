"""Leader balancing: transfer leaderships that belong on another node.

An *ordinary* transfer moves a Raft group's leadership to the node that cluster/placement/leaders.py prefers, once
that node accepts (leadership_offers.py). The catalogue has no preferred leader. Its leadership only moves off a
node that is draining or leaving.

In three *urgent* cases, this node gives up all its leaderships:

- It is low on disk space. It transfers them without asking the peers. Publishes wait for the transfer
  (cluster/admission/partition.py), so producers see only a delay.
- Its link to a peer is broken, so that peer could not forward requests to it. The leaderships go to the *bridges*:
  the nodes that reach both.
- Its host is slow (node/slow_hosts). The leaderships go to hosts that are not slow.

A slow host still gets leaderships from a node that is low on space, lacks a link or is leaving, because a slow
leader is better than none.

While the setting `moves_paused` is set, an ordinary transfer starts only if this node or its replica has to leave.

In every case, a transfer starts only to a replica that has caught up, and only if none is running for the group.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import cache, partial
from itertools import islice
from typing import Any, NamedTuple

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.placement.leaders import choose_leader, reason_to_move
from cluster.placement.reasons import PAUSABLE_FOR_LEADERS, LeaderReason
from node.raft_groups.controlled_shutdown import choose_successor
from node.raft_groups.leader_moves import MoveLeader, move_unrecorded
from plait.common.backoff import Backoff
from replication.group.driver import Group
from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.promise import Promise, resolved

BALANCE_DELAY_MS = 500
"""Delay before rebalancing after a change, which lets a newly started node settle."""
BALANCE_INTERVAL_MS = 500
"""Initial interval between rounds of leadership transfers."""
URGENT_INTERVAL_MS = 50
"""Initial interval between transfer rounds while this node gives up all its leaderships."""
BACKOFF_MAX_MS = 16_000
"""Maximum backoff between transfer rounds."""
TRANSFERS = 64
"""Maximum leadership transfers per round and node."""


class _Transfer(NamedTuple):
    group: Group
    replica: int
    """The replica that should take over."""


class LeaderBalancer(Actor):
    """Moves Raft leaderships to their preferred nodes, and off this node when others would serve better."""

    def __init__(
        self,
        scheduler: ActorScheduler,
        catalogue: Catalogue,
        node_id: int,
        may_lead: Callable[[int], bool],
        leaving: dict[int, None],
        *,
        use_preferred: bool,
        offer: Callable[[int], Promise[bool]] = lambda node: resolved(True),
        is_slow: Callable[[int], bool] = lambda node: False,
        wait_ms: Callable[[int], int] = lambda node: 0,
        move_leader: MoveLeader = move_unrecorded,
    ) -> None:
        """`may_lead` returns whether a peer can take over leadership now.

        `leaving` is an output: the balancer fills it with the groups it will transfer for lack of disk space.
        Admission reads it as `pressure.transferring`, and makes publishes to those groups wait.

        `use_preferred` enables transfers to preferred leaders. `offer` asks whether a peer should take over.
        `wait_ms` returns how long a slow or newly restarted peer would still decline ordinary transfers.
        """
        super().__init__(scheduler, "leading")
        self._catalogue = catalogue
        self._node_id = node_id
        self._may_lead = may_lead
        self._use_preferred = use_preferred
        self._low_disk_groups = leaving
        self._offer = offer
        self._is_slow = is_slow
        self._wait_ms = wait_ms
        self._move_leader = move_leader
        self._low_disk = False
        self._bridges: Collection[int] = ()
        self._urgent_choices: dict[int, int] = {}  # how often each node was chosen for an urgent transfer
        self._previous_misplaced_count = 0  # misplaced leaderships in the previous round
        self._led: dict[int, Group] = {}
        self._gained: dict[int, Group] | None = None
        """The leaderships gained since the last round, or None if the next round must check all."""
        self._backoff = Backoff(BALANCE_INTERVAL_MS, BACKOFF_MAX_MS)

    def on_leadership(self, group: Group, leads: bool) -> None:
        if leads:
            self._led[group.group] = group
            if self._gained is not None:
                self._gained[group.group] = group
            self._schedule_round()
        else:
            if self._gained is not None:
                self._gained.pop(group.group, None)
            self._led.pop(group.group, None)
            self._low_disk_groups.pop(group.group, None)

    def reconcile(self) -> None:
        """Schedule a balancing round after nodes or assignments have changed."""
        self._gained = None
        self._schedule_round()

    def review(self, groups: Iterable[int]) -> None:
        """Like `reconcile`, after a change that concerns only these groups."""
        for number in groups:
            if number in self._led:
                self.on_leadership(self._led[number], leads=True)  # the next round checks it like a new one

    def _schedule_round(self) -> None:
        self._update_low_disk_groups()
        self._restart_backoff()
        self._schedule_in(0 if self._is_urgent else BALANCE_DELAY_MS)

    def _restart_backoff(self) -> None:
        first_ms = URGENT_INTERVAL_MS if self._is_urgent else BALANCE_INTERVAL_MS
        self._backoff = Backoff(first_ms, BACKOFF_MAX_MS)

    @property
    def _is_urgent(self) -> bool:
        """Whether this node should give up all its leaderships."""
        return self._low_disk or bool(self._bridges) or self._is_slow(self._node_id)

    def on_bridges(self, bridges: Collection[int]) -> None:
        """Hand all leaderships to these peers, which reach nodes that this one does not."""
        self._bridges = bridges
        self.reconcile()

    def on_disk_alarm(self, low_disk: bool) -> None:
        """Rebalance after any node's disk alarm changes. `low_disk` is this node's state."""
        self._low_disk = low_disk
        self.reconcile()

    def stop(self) -> None:
        """Stop balancing. Controlled shutdown transfers the remaining leaderships."""
        super().stop()
        self._low_disk_groups.clear()

    def handle(self, messages: list[Any]) -> None:
        """Run one round of leadership transfers."""
        self._update_low_disk_groups()
        groups = self._led if self._gained is None else self._gained
        # Many groups ask about the same few nodes, so cache the answers for this round.
        wait_ms = cache(self._wait_ms)
        is_healthy = cache(self.is_healthy)
        misplaced = []
        for group in groups.values():
            if replica := self._successor(group, wait_ms, is_healthy):
                transfer = _Transfer(group, replica)
                if not self._is_paused(transfer):
                    misplaced.append(transfer)
        misplaced.sort(key=lambda transfer: transfer.group.quiesced)  # busy groups first: clients wait for them
        # While work is left, the next round checks all leaderships (None). Otherwise it checks only the new ones.
        self._gained = None if misplaced or self._is_urgent else {}
        if self._low_disk:
            self._transfer(misplaced)  # publishes are waiting, so the peers are not asked first
        else:
            self._offer_all(misplaced)
        has_progressed = len(misplaced) < self._previous_misplaced_count
        must_hand_over = self._is_urgent and bool(self._led)
        if misplaced or self._low_disk_groups or must_hand_over:
            if has_progressed:
                self._restart_backoff()
            self._schedule_in(self._backoff.next())
        self._previous_misplaced_count = len(misplaced)

    def _offer_all(self, misplaced: list[_Transfer]) -> None:
        by_node: dict[int, list[_Transfer]] = {}
        for transfer in misplaced:
            node = transfer.group.membership.members()[transfer.replica]
            by_node.setdefault(node, []).append(transfer)
        for node, transfers in by_node.items():
            self._offer(node).then(partial(self._on_answer, transfers))

    def _on_answer(self, transfers: list[_Transfer], accepted: Promise[bool]) -> None:
        if accepted.value and not self.stopped:
            self._transfer([transfer for transfer in transfers if not self._is_paused(transfer)])

    def _is_paused(self, transfer: _Transfer) -> bool:
        if not self._catalogue.settings.moves_paused:
            return False
        return self._reason(transfer.group, transfer.replica) in PAUSABLE_FOR_LEADERS

    def _transfer(self, transfers: list[_Transfer]) -> None:
        """Start up to TRANSFERS transfers, skipping groups whose transfer from an earlier round still runs."""
        is_slow = self._is_slow(self._node_id)
        ready = (transfer for transfer in transfers if self._can_transfer(transfer.group, transfer.replica))
        for group, replica in islice(ready, TRANSFERS):
            assert not group.is_transferring, "a running transfer must not be redirected"
            reason = self._reason(group, replica)
            self._move_leader(group, replica, reason, is_slow=is_slow)  # a later round retries a failure
            if is_slow:
                self._schedule_in(URGENT_INTERVAL_MS)

    def _can_transfer(self, group: Group, replica: int) -> bool:
        if group.is_transferring:
            return False
        target = next((follower for follower in group.followers() if follower.replica == replica), None)
        if target is None or not target.caught_up:
            return False
        # A follower can count as caught up while older entries are still to be sent to it (`has_backlog`). A
        # transfer would stop publishes until they have been sent, which is worth it only in an urgent case.
        return self._is_urgent or not target.has_backlog

    def _update_low_disk_groups(self) -> None:
        """While disk space is low, list the groups that another node could lead, possibly after catching up."""
        self._low_disk_groups.clear()
        if self._low_disk and not self.stopped:
            eligible = [number for number, group in self._led.items() if self._has_candidate(group)]
            self._low_disk_groups.update(dict.fromkeys(eligible))

    def _has_candidate(self, group: Group) -> bool:
        """Return whether the group has a voter on another node that can take over leadership."""
        voters = group.membership.voters
        return any(node != self._node_id and self._may_lead(node) for node in voters.values())

    def _successor(self, group: Group, wait_ms: Callable[[int], int], is_healthy: Callable[[int], bool]) -> int:
        """Return the replica to transfer leadership to, or 0 to keep it."""
        if self._is_urgent:
            successor = choose_successor(group, self._serves_better, self._urgent_choices, wait_ms)
            if successor is None or not successor.caught_up:
                return 0  # keep leading until a follower has caught up
            self._urgent_choices[successor.node] = self._urgent_choices.get(successor.node, 0) + 1
            return successor.replica
        if not self._use_preferred:
            return 0
        return self._chosen(group, is_healthy)  # an ordinary transfer

    def _reason(self, group: Group, successor: int) -> LeaderReason:
        """Return why `_successor` has chosen a replica."""
        if self._low_disk:
            return LeaderReason.LOW_DISK
        if self._bridges:
            return LeaderReason.BROKEN_LINK
        if self._is_slow(self._node_id):
            return LeaderReason.SLOW_HOST
        goals = self._catalogue.leader_goals(group.group)
        own = self._catalogue.node(self._node_id)
        target = self._catalogue.node(group.membership.voters.get(successor, 0))
        if goals is None or own is None or target is None:  # the catalogue's own group, or a node was removed
            return LeaderReason.DRAIN
        return reason_to_move(goals, own, target)

    def _serves_better(self, node: int) -> bool:
        """Return whether a peer is an acceptable successor in the current urgent case."""
        if self._low_disk:
            return self._may_lead(node)
        if self._bridges:
            return node in self._bridges and self._may_lead(node)
        return self.is_healthy(node)

    def is_healthy(self, node: int) -> bool:
        """Return whether a node, which may be this one, is fit to lead."""
        return self._is_active(node) and not self._is_slow(node)

    def _chosen(self, group: Group, is_healthy: Callable[[int], bool]) -> int:
        """Return the target of an ordinary (not urgent) transfer, or 0 if one is unnecessary or impossible.

        That is the preferred leader's replica. The catalogue's leadership only moves off a node that is not
        active.
        """
        if group.group == METADATA_GROUP:
            return self._catalogue_successor(group)
        goals = self._catalogue.leader_goals(group.group)
        if goals is None:
            return 0
        node = choose_leader(goals, is_healthy, self._node_id)
        if node == self._node_id:
            return 0
        assignment = self._catalogue.assignment(group.group)
        assert assignment is not None, "a group with leader goals has an assignment"
        replica = next(assigned.replica for assigned in assignment.target if assigned.node == node)
        return replica if replica in group.membership.voters else 0

    def _catalogue_successor(self, group: Group) -> int:
        """Return a replica to take over the catalogue if this node is draining or leaving, otherwise 0."""
        own = self._catalogue.node(self._node_id)
        if own is None or own.state == "active":
            return 0
        successor = choose_successor(group, self._is_active, self._urgent_choices, self._wait_ms)
        return successor.replica if successor is not None else 0

    def _is_active(self, number: int) -> bool:
        """Return whether a node is in the active state and, if it is a peer, can take over leadership."""
        node = self._catalogue.node(number)
        if node is None or node.state != "active":
            return False
        return number == self._node_id or self._may_lead(number)

    def _schedule_in(self, wait_ms: int) -> None:
        when_ns = self.scheduler.clock.monotonic_ns() + wait_ms * 1_000_000
        sooner = self.alarm_ns is None or when_ns < self.alarm_ns
        if self._led and sooner and not self.stopped:
            self.scheduler.alarm(when_ns, self, None)
