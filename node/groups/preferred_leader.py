"""Leader balancing: transfer leaderships that belong on another node.

A group moves back to its preferred leader once that node is up. The catalogue moves away from a node that is
draining or leaving. A node that is low on disk space transfers all its leaderships immediately; publishes wait for
the transfer (cluster/admission/partition.py), so producers see only a delay.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from node.groups.controlled_shutdown import choose_heir
from replication.group.driver import Group
from replication.runtime.actor import Actor, Host, Promise

LOOK_AFTER_MS = 500
"""Delay before rebalancing after a change, which lets a newly started node settle."""
LOOK_AGAIN_MS = 500
"""Initial interval between rounds of leadership transfers."""
RELIEF_AGAIN_MS = 50
"""Initial interval between transfer rounds while this node is low on disk space."""
LOOK_AGAIN_MAX_MS = 16_000
"""Maximum backoff between transfer rounds."""
TRANSFERS = 64
"""Maximum leadership transfers per round."""


class Leading(Actor):
    """Transfers misplaced leaderships to other nodes. Idle while none are misplaced."""

    def __init__(
        self,
        host: Host,
        catalogue: Catalogue,
        node_id: int,
        may_lead: Callable[[int], bool],
        leaving: dict[int, None],
        *,
        spreads: bool,
    ) -> None:
        """`may_lead` returns whether a peer can take over leadership now.

        The balancer fills `leaving` with the groups it will transfer for lack of disk space. `use_preferred`
        enables transfers to preferred leaders.
        """
        super().__init__(host, "leading")
        self._catalogue = catalogue
        self._node_id = node_id
        self._may_lead = may_lead
        self._spreads = spreads
        self._leaving = leaving
        self._short = False
        self._given: dict[int, int] = {}  # transfers offered, by node
        self._wrong = 0  # misplaced leaderships in the previous round
        self._led: dict[int, Group] = {}
        self._pause_ms = LOOK_AGAIN_MS

    def standing(self, group: Group, leads: bool) -> None:
        """Record whether this node leads `group`."""
        if leads:
            self._led[group.group] = group
            self.look()
        else:
            self._led.pop(group.group, None)
            self._leaving.pop(group.group, None)

    def look(self) -> None:
        """Schedule a balancing round after nodes or assignments have changed."""
        self._note_leaving()
        self._pause_ms = RELIEF_AGAIN_MS if self._short else LOOK_AGAIN_MS
        self._look_in(0 if self._short else LOOK_AFTER_MS)

    def relieve(self, short: bool) -> None:
        """Rebalance after any node's disk alarm changes. `low_disk` is this node's state."""
        self._short = short
        self.look()

    def stop(self) -> None:
        """Stop balancing. Controlled shutdown transfers the remaining leaderships."""
        super().stop()
        self._leaving.clear()

    def handle(self, messages: list[Any]) -> None:
        """Run one round of leadership transfers."""
        self._note_leaving()
        wrong = [(group, replica) for group in self._led.values() if (replica := self._heir(group))]
        for group, replica in wrong[:TRANSFERS]:
            group.transfer(replica).then(_ignore)
        if wrong or self._leaving:
            self._look_in(self._pause_ms)
            if not self._short or len(wrong) >= self._wrong:
                self._pause_ms = min(2 * self._pause_ms, LOOK_AGAIN_MAX_MS)
        self._wrong = len(wrong)

    def _note_leaving(self) -> None:
        """While disk space is low, list the groups that another node could lead, possibly after catching up."""
        self._leaving.clear()
        if self._short and not self.stopped:
            able = [number for number, group in self._led.items() if self._others(group)]
            self._leaving.update(dict.fromkeys(able))

    def _others(self, group: Group) -> bool:
        """Return whether the group has a voter on another node that can take over leadership."""
        voters = group.membership.voters
        return any(node != self._node_id and self._may_lead(node) for node in voters.values())

    def _heir(self, group: Group) -> int:
        """Return the replica to transfer leadership to, or 0 to keep it."""
        if self._short:
            heir = choose_heir(group, self._may_lead, self._given)
            if heir is None or not heir.caught_up:
                return 0  # keep leading until a follower has caught up
            self._given[heir.node] = self._given.get(heir.node, 0) + 1
            return heir.replica
        return self._preferred(group) if self._spreads else 0

    def _preferred(self, group: Group) -> int:
        """Return the replica on the group's preferred node, or 0 if a transfer is unnecessary or impossible."""
        if group.group == METADATA_GROUP:
            return self._catalogues_heir(group)
        assignment = self._catalogue.assignment(group.group)
        if (
            assignment is None
            or assignment.preferred == self._node_id
            or not self._is_active(assignment.preferred)
        ):
            return 0
        replica = next(each.replica for each in assignment.wanted if each.node == assignment.preferred)
        return replica if replica in group.membership.voters else 0

    def _catalogues_heir(self, group: Group) -> int:
        """Return a replica to take over the catalogue if this node is draining or leaving, otherwise 0."""
        own = self._catalogue.node(self._node_id)
        if own is None or own.state == "active":
            return 0
        heir = choose_heir(group, self._is_active, self._given)
        return heir.replica if heir is not None else 0

    def _is_active(self, number: int) -> bool:
        """Return whether a peer is in the active state and can take over leadership."""
        node = self._catalogue.node(number)
        return node is not None and node.state == "active" and self._may_lead(number)

    def _look_in(self, wait_ms: int) -> None:
        when_ns = self.host.clock.monotonic_ns() + wait_ms * 1_000_000
        sooner = self.alarm_ns is None or (self._short and when_ns < self.alarm_ns)
        if self._led and sooner and not self.stopped:
            self.host.alarm(when_ns, self, None)


def _ignore(_: Promise[None]) -> None:
    """Ignore a transfer's result. The next round retries failed transfers."""
