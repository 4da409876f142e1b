"""An idle leader quiesces only while it has a quorum."""

from __future__ import annotations

from replication.machine.interface import Role
from tests.unit.replication.raft.damage_helpers import leading


def test_an_idle_leader_steps_down_when_its_followers_are_down():
    core, _ = leading()
    for progress in core.progress.values():
        core.node_down(core.now_ns, progress.node)
    while core.role is Role.LEADER:
        assert not core.asleep
        core.tick(core.heartbeat_due_ns)
        core.take()
