"""Liveness phase of a Raft group simulation.

After the faults are healed, every operation must complete. Each group must elect a leader, reach its target
membership, converge, release its resources and quiesce. A missed deadline is reported with the cluster's state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

import trio

from node.comparison.verdict import GroupHashes, ReplicaHash, judge
from replication.machine.interface import Role, gather_steps, run_steps

if TYPE_CHECKING:
    from tests.sim.cluster.member import Member
    from tests.sim.cluster.world import World

LOOK_S = 0.05
"""Interval between checks of a condition."""
LIVE_ELECTIONS = 40
"""Number of election timeouts within which the cluster must recover."""
LIVE_S = 10.0
"""Extra recovery time for restarts, replacements and work delayed by a full disk."""
REST_S = 6.0
"""Time within which idle groups must quiesce."""
SETTLE_ROUNDS = 5
"""Most times that the groups may have to recover, because further damage was found."""


class Ending:
    """The liveness phase of one run."""

    def __init__(self, world: World, answered: trio.Event) -> None:
        self._world = world
        self._answered = answered

    async def run(self) -> None:
        """Heal the faults, wait for recovery and check the result."""
        self._world.heal()
        # A read or the scrubber may find old damage only while the groups come to rest. Its repair is awaited too.
        for _ in range(SETTLE_ROUNDS):
            if not await self._settle():
                return
            if self._is_all_whole():
                self._judge()
                return
        self._world.events.violation(f"the groups do not stay whole: {self._why()}")

    async def _settle(self) -> bool:
        """Wait until the groups have recovered and come to rest. Return False after reporting a violation."""
        world = self._world
        live_s = LIVE_S + LIVE_ELECTIONS * world.plan.shape.election_ms / 1_000
        with trio.move_on_after(live_s) as limit:
            await self._answered.wait()
            await self._until(self._is_all_whole)
        if limit.cancelled_caught:
            world.events.violation(f"not alive {live_s:.0f} s after everything was healed: {self._why()}")
            return False
        world.events.note("alive")
        if world.plan.shape.sleeps:
            with trio.move_on_after(REST_S) as limit:
                await self._until(lambda: all(_rests(member) for member in self._all()))
            if limit.cancelled_caught:
                awake = [f"{box} {member.group.name}" for box, member in self._places() if not _rests(member)]
                world.events.violation(f"idle groups do not quiesce: {awake}")
                return False
        else:
            await trio.sleep(0.5)
        return True

    async def _until(self, true: Callable[[], bool]) -> None:
        while not true():  # noqa: ASYNC110 - several conditions must hold at once, and none has an event
            await trio.sleep(LOOK_S)

    def _places(self) -> Iterator[tuple[str, Member]]:
        for box in self._world.boxes:
            for member in box.member_of.values():
                yield box.name, member

    def _all(self) -> list[Member]:
        return [member for _, member in self._places()]

    def _is_all_whole(self) -> bool:
        return all(self._is_whole(group) for group in self._world.checkers)

    def _is_whole(self, group: int) -> bool:
        world = self._world
        if any(box.life is None or not box.life.started or box.must_go for box in world.boxes):
            return False
        if not world.members.is_settled(group):
            return False
        members = [box.member_of[group] for box in world.boxes if group in box.member_of]
        if len(members) != len(world.members.wanted[group]):
            return False
        if any(member.log.damage is not None for member in members):
            return False
        applied = {(member.group.applied_index, member.machine.chain) for member in members}
        return len(applied) == 1 and all(not member.group.failure for member in members)

    def _judge(self) -> None:
        world = self._world
        for group, checker in world.checkers.items():
            machines = {box.name: box.member_of[group].machine for box in world.boxes if group in box.member_of}
            checker.finish(machines)
            self._compare_replicas(group)
        for name, member in self._places():
            self._check_idle(name, member)
            core = member.group.core
            assert core is not None, "a recovered member must have a core"
            first = member.log.snapshot_index + 1
            entries = member.log.cached(first, 1 << 30) if first <= member.log.last_index else []
            member.checker.stands(entries or [], member.log.term_at(first - 1))
        for box in world.boxes:
            assert box.life is not None, "every host must be up"
            held = box.life.holds()
            if held:
                world.events.violation(f"{box.name} holds at the end: {held}")

    def _compare_replicas(self, group: int) -> None:
        """This layer has no catalogue to run a comparison, so ask the replicas directly."""
        members = [box.member_of[group] for box in self._world.boxes if group in box.member_of]
        index = max(member.group.applied_index for member in members)
        hashes = []
        for node, member in enumerate(members, 1):
            (state,) = run_steps(gather_steps([member.group.state_at(index).result()]))
            hashes.append(ReplicaHash(member.replica, node, digest=state))
        if judge(GroupHashes(leader=1, index=index, replicas=hashes)).outcome != "equal":
            self._world.events.violation(f"comparison of replicas: group {group} differs at {index}")

    def _check_idle(self, name: str, member: Member) -> None:
        held = member.holds()
        if held:
            self._world.events.violation(f"{name} {member.group.name} holds at the end: {held}")

    def _why(self) -> str:
        """Describe the cluster's state for a failure message."""
        world = self._world
        found: list[str] = [] if self._answered.is_set() else ["operations are not answered"]
        for box in world.boxes:
            if box.life is None or not box.life.started:
                found.append(f"{box.name} is not up")
        for group in world.checkers:
            if self._is_whole(group):
                continue
            wanted = [box.name for box in world.members.wanted[group]]
            found.append(f"group {group} wants {wanted}, settled: {world.members.is_settled(group)}")
            for box in world.boxes:
                if group in box.member_of:
                    found.append(f"{box.name}: {_standing(box.member_of[group])}")
        return "; ".join(found)


def _rests(member: Member) -> bool:
    """Whether the replica has no pending timer, because it has quiesced or is the only member."""
    core = member.group.core
    return core is not None and (core.asleep or core.next_deadline_ns() is None)


def _standing(member: Member) -> str:
    group, core = member.group, member.group.core
    if core is None or group.role is Role.FENCED:
        return f"replica {member.replica} is fenced: {group.failure}"
    return (
        f"replica {member.replica} {core.role.value} term={core.term} leader={core.leader}"
        f" log={core.log.snapshot_index}..{core.log.last_index} commit={core.commit} applied={group.applied_index}"
        f" members={core.membership} asleep={core.asleep}"
        f" damaged={core.damaged} removed={core.removed} installing={core.installing is not None}"
    )
