"""Faults specific to Raft groups: membership changes, node replacement and write bursts."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

import trio

from plait.wire.errors import NotLeader, Overloaded, PlaitError
from replication.runtime.promise import Promise
from tests.sim.cluster.checkers import GroupChecker, Operation, has_durably
from tests.sim.cluster.nemesis import Nemesis
from tests.sim.cluster.plan import PlannedFault
from tests.sim.crash import Survival

if TYPE_CHECKING:
    from tests.sim.cluster.node import GroupBox
    from tests.sim.cluster.world import World

BURST = 25
"""Number of concurrent operations in a burst."""
BURST_CLIENT = 1_000
"""Number of the first client of a burst; each has one operation."""
RESTORE_MS = 50
"""How long a node is down while its disk is restored from a copy."""


class GroupNemesis(Nemesis):
    """Injects the faults of one Raft group run."""

    _world: World

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._bursts = 0
        self._kinds |= {
            "old disk": self._old_disk,
            "restored disk": self._restored_disk,
            "empty disk": self._empty_disk,
            "move": self._move,
            "grow": self._grow,
            "shrink": self._shrink,
            "isolated change": self._isolated_change,
            "transfer": self._transfer,
            "burst": self._burst,
        }

    def _group_box(self, fault: PlannedFault) -> GroupBox:
        return self._world.boxes[fault.node % len(self._world.boxes)]

    def _old_disk(self, fault: PlannedFault, random: Random) -> bool:
        box = self._group_box(fault)
        return self._may_lose(box) and box.go_back(fault.for_ms, random)

    def _restored_disk(self, fault: PlannedFault, random: Random) -> bool:
        """Copy a running node's disk and restore it later. The fault counts only when the copy is restored.

        The copy has every incarnation that peers saw, so no handshake detects it. Only a leader can, from missing
        entries.
        """
        box = self._group_box(fault)
        life, standing = box.life, _standing(box)
        if life is None or life.dead or box.doubtful or not standing:
            return False
        image = box.disk.copy(random).crash(Survival.NOTHING, random)

        def put_back() -> None:
            same = box.life is life and not life.dead and _standing(box) == standing
            if same and not self._any_doubtful() and self._may_lose(box) and self._all_have_what_it_has(box):
                self._world.events.fault(fault.kind, fault)
                box.restore(image, box.past, RESTORE_MS)

        self._after(fault, put_back)
        return False

    def _all_have_what_it_has(self, box: GroupBox) -> bool:
        """Whether all voters have this host's entries. Raft cannot recover if a majority depended on them."""
        return all(
            has_durably(self._world.cores[group].get(voter), member.log.last_index, member.log.last_term)
            for group, member in box.member_of.items()
            for voters in member.group.membership.voter_sets()
            for voter in voters
        )

    def _empty_disk(self, fault: PlannedFault, random: Random) -> bool:
        box = self._group_box(fault)
        if not self._may_lose(box) or box.life is None:
            return False
        box.replace(fault.for_ms)
        return True

    # ---- members

    def _move(self, fault: PlannedFault, random: Random) -> bool:
        wanted = self._world.members.wanted[self._world.group(fault.other)]
        others = [box for box in self._world.boxes if box not in wanted]
        if not others or self._any_doubtful():
            return False
        wanted.remove(random.choice(wanted))
        wanted.append(random.choice(others))
        return True

    def _grow(self, fault: PlannedFault, random: Random) -> bool:
        wanted = self._world.members.wanted[self._world.group(fault.other)]
        others = [box for box in self._world.boxes if box not in wanted]
        if not others or self._any_doubtful():
            return False
        wanted.append(random.choice(others))
        return True

    def _shrink(self, fault: PlannedFault, random: Random) -> bool:
        wanted = self._world.members.wanted[self._world.group(fault.other)]
        if len(wanted) < 2 or self._any_doubtful():
            return False
        wanted.remove(random.choice(wanted))
        return True

    def _isolated_change(self, fault: PlannedFault, random: Random) -> bool:
        """Cut off a leader just before it removes a voter, so that its successor's log reverts the change."""
        leader = self._world.leader_box(fault.other)
        if leader is None or not self._shrink(fault, random):
            return False
        others = [box.name for box in self._world.boxes if box is not leader]
        outgoing = [(leader.name, other) for other in others]
        incoming = [(other, leader.name) for other in others]
        self._break(fault, outgoing + incoming)
        return True

    def _any_doubtful(self) -> bool:
        return any(box.doubtful for box in self._world.boxes)

    def _transfer(self, fault: PlannedFault, random: Random) -> bool:
        leader = self._world.members.leader(self._world.group(fault.other))
        if leader is None:
            return False
        others = [replica for replica in leader.group.membership.voters if replica != leader.replica]
        if not others:
            return False
        events = self._world.events

        async def hand_over() -> None:
            with trio.move_on_after(3):
                try:
                    await leader.group.transfer(random.choice(others)).wait()
                    events.reached("leadership transferred")
                except PlaitError as error:
                    events.note("transfer", leader.group.name, error.code)

        self._world.nursery.start_soon(hand_over)
        return True

    # ---- load

    def _burst(self, fault: PlannedFault, random: Random) -> bool:
        """Submit many operations to one leader at once, each from its own client and without retries."""
        group = self._world.group(fault.other)
        leader, checker = self._world.members.leader(group), self._world.checkers[group]
        if leader is None:
            return False
        for _ in range(BURST):
            self._bursts += 1
            operation = checker.begin(BURST_CLIENT + self._bursts, 1)
            attempt = checker.attempt(operation)
            filling = random.randbytes(random.randrange(4_000))
            try:
                promise = leader.submit(operation.client, 1, attempt, filling, 1, 0)
            except (NotLeader, Overloaded):
                checker.refused(operation, attempt)
                self._world.events.reached("refused for overload")
                continue
            self._world.nursery.start_soon(self._await_one, checker, operation, promise)
        return True

    async def _await_one(self, checker: GroupChecker, operation: Operation, promise: Promise[int]) -> None:
        try:
            checker.acknowledge(operation, await promise.wait())
        except PlaitError:
            self._world.events.reached("outcome unknown")


def _standing(box: GroupBox) -> list[tuple[int, ...]] | None:
    """Return the terms, votes and memberships that the host's replicas must keep, or None if any is unsynced."""
    found: list[tuple[int, ...]] = []
    for group, member in box.member_of.items():
        core = member.group.core
        if core is None or core.held or core.durable_term < core.term or core.stable_index < core.membership_index:
            return None
        found.append((group, core.replica, core.term, core.vote, core.membership_index))
    return found
