"""The transaction coordinator's response to a commit that races with the next transaction."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

from cluster.transactions.table import Decision
from node.coordinator.group_coordinator import Coordinator
from plait.wire.errors import Unavailable
from replication.group.driver import Group
from replication.machine.interface import Role, RoleChange
from replication.runtime.actor import Host, Promise
from replication.runtime.environment import Clock
from tests.unit.node.partition.test_settings_barrier import SlowGroup


class Leader:
    """A coordinator leader. The test decides when participants acknowledge markers."""

    def __init__(self) -> None:
        clock = cast(Clock, SimpleNamespace(monotonic_ns=lambda: 1, wall_ms=lambda: 1))
        self.told: list[Promise[None]] = []
        self.coordinator = Coordinator(
            Host(clock, lambda actor, error: None),
            "coordinators/0",
            lambda name, group: Unavailable("it is not led here"),
            lambda group, leads: None,
            clock.wall_ms,
            lambda topic_id: 1,
            self._tell,
        )
        self.group = SlowGroup()
        self.coordinator.replica.driven_by(cast(Group, self.group))
        self.coordinator.replica.role_changed(RoleChange(1, Role.LEADER, ready=True))

    def _tell(self, *_: Any) -> Promise[None]:
        self.told.append(Promise())
        return self.told[-1]

    def turn(self) -> None:
        for actor in (self.coordinator.replica, self.coordinator.transactions):
            if actor.mailbox_size:
                actor.drain()

    def commit(self) -> None:
        """Apply all proposed entries in one batch."""
        self.turn()
        entries, self.group.proposed = self.group.proposed, []
        self.coordinator.replica.apply(entries)
        self.turn()


def test_commit_succeeds_when_the_next_transaction_begins_immediately() -> None:
    leader = Leader()
    deciding = leader.coordinator.transactions
    begun = deciding.begin("billing", 7, 10_000)
    leader.commit()
    deciding.join("billing", *begun.result(), (5,))
    leader.commit()
    ended = deciding.end("billing", *begun.result(), True, "")
    leader.commit()
    assert (len(leader.told), ended.done) == (1, False)
    leader.told[0].resolve(None)
    following = deciding.begin("billing", 8, 10_000)
    leader.commit()
    assert following.result().epoch == 1
    assert (ended.done, ended.value) == (True, Decision(True, "", True))
    assert not deciding._unconfirmed
