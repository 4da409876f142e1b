"""Checks that no change of voters takes a live majority from a Raft group that had one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

import trio

from replication.machine.interface import Role
from replication.raft.core import RaftCore

if TYPE_CHECKING:
    from tests.sim.cluster.brokers.fleet import FleetWorld

LOOK_S = 0.05
UNNOTICED_S = 2.5
"""How long a leader may count on a node whose process has ended, if it has not been told that the node is down."""


class MembershipChecker:
    """Judges each joint membership when a leader appends it."""

    def __init__(self, world: FleetWorld) -> None:
        self._world = world
        self._seen_s: dict[int, float] = {}
        """When each node's process was last seen running."""

    async def run(self) -> None:
        while True:
            self._look()
            await trio.sleep(LOOK_S)

    def watch(self, group: int, core: RaftCore) -> None:
        inner, judged = core.observer, core.membership_index
        assert inner is not None, "every core is watched"

        def observe(name: str, arguments: tuple[object, ...]) -> None:
            nonlocal judged
            inner(name, arguments)
            if core.membership_index != judged:
                judged = core.membership_index
                if core.role is Role.LEADER and core.membership.joint:
                    self._judge(group, core)

        core.observer = observe

    def _look(self) -> set[int]:
        running = {box.node_id for box in self._world.boxes if box.life is not None and not box.life.dead}
        self._seen_s |= dict.fromkeys(running, trio.current_time())
        return running

    def _judge(self, group: int, core: RaftCore) -> None:
        running, members, now_s = self._look(), core.membership, trio.current_time()
        down = {
            node
            for node, seen_s in self._seen_s.items()
            if node not in running and (node in core.down or now_s - seen_s > UNNOTICED_S)
        }
        if not down.isdisjoint(members.members().values()):
            self._world.events.reached("voters changed while a node was down")
        if _has_majority(members.outgoing, down) and not _has_majority(members.voters, down):
            self._world.events.violation(
                f"group {group} changes its voters from the nodes {sorted(members.outgoing.values())} to "
                f"{sorted(members.voters.values())}, while {sorted(down)} are down"
            )


def _has_majority(voters: Mapping[int, int], down: set[int]) -> bool:
    return 2 * sum(node not in down for node in voters.values()) > len(voters)
