"""Queue settings that change again before the previous change is committed."""

from __future__ import annotations

from collections.abc import Sequence
from types import SimpleNamespace
from typing import cast

import pytest

from cluster.admission.limits import NodePressure
from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.delivery.record_state import REJECTED
from node.partition.actor import Partition
from node.partition.context import PartitionContext
from node.raft_groups.leader_hints import LeaderHints
from node.records.entries import Command
from node.state.commands import dead_letters
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.errors import Overloaded
from replication.group.driver import Group
from replication.machine.interface import Entry, Proposal, Role, RoleChange
from replication.runtime.actor import Host
from replication.runtime.environment import NS_PER_MS, Clock, Tasks
from replication.runtime.promise import rejected
from replication.storage.log import GroupLog
from tests.unit.node.memory_log import MemoryLog, batch_entry, command_entry


class SlowGroup:
    """A fake Raft group that holds proposals until the test commits them."""

    leader_node, failure, group = 1, "", 1

    def __init__(self) -> None:
        self.term = 0
        self.full = False
        self.last = 0
        self.proposed: list[Entry] = []
        self.log: list[Entry] = []
        """Everything that was proposed."""

    def propose(self, proposals: Sequence[Proposal], term: int) -> int:
        if self.full:
            raise Overloaded("too much waits for a majority", reason="majority")
        first = self.last + 1
        for each in proposals:
            self.last += 1
            self.proposed.append(
                Entry(self.last, term, each.kind, each.base_offset, each.record_count, each.payload)
            )
        self.log += self.proposed[-len(proposals) :]
        return first

    def release(self) -> None:
        pass

    def expedite_election(self) -> None:
        pass


class Queue:
    """The one partition of a queue, led here."""

    def __init__(self, settings: QueueSettings) -> None:
        self.version = 1
        """The leader's catalogue version."""
        self._term = 0
        self.now_ms = 1
        clock = cast(
            Clock,
            SimpleNamespace(monotonic_ns=lambda: self.now_ms * NS_PER_MS, wall_ms=lambda: self.now_ms),
        )
        self.host = Host(clock, lambda actor, error: None)
        context = PartitionContext(
            self.host,
            clock,
            cast(Tasks, SimpleNamespace(spawn=lambda *_: None)),
            NodePressure(),
            lambda: True,
            LeaderHints(Catalogue()),
            lambda queue, group, batch: rejected(NotImplementedError()),
            catalogue_version=lambda: self.version,
        )
        self.group = SlowGroup()
        log = cast(GroupLog, MemoryLog(self.group.log))
        self.partition = Partition(context, self._topic(settings), 0, log)
        self.partition.driven_by(cast(Group, self.group))
        self.lead()

    def _topic(self, settings: QueueSettings) -> Topic:
        return Topic(1, "queue", "orders", settings, (1,), 0)

    def lead(self) -> None:
        """Start a new term as leader."""
        self._term += 1
        self.group.term = self._term
        self.partition.role_changed(RoleChange(self._term, Role.LEADER, ready=True))
        self.commit()

    def change(self, settings: QueueSettings) -> None:
        self.version += 1
        self.partition.apply_settings(self._topic(settings))
        self.turn()

    def turn(self) -> None:
        """Drain the partition's mailbox."""
        self.partition.drain()

    def commit(self) -> None:
        """Apply proposals until none are left."""
        self.turn()
        while self.group.proposed:
            entries, self.group.proposed = self.group.proposed, []
            self.partition.apply(entries)
            self.turn()


def test_change_reverted_before_commit_leaves_the_original_settings() -> None:
    first = QueueSettings(max_deliveries=3, dead_letter="failed")
    queue = Queue(first)
    state = queue.partition.state
    rules = state.shared[QUEUE_SUBSCRIPTION].rules
    assert (rules.dead_letters, state.outbox.target.queue) == (True, "failed")
    queue.change(QueueSettings())
    queue.change(first)
    queue.commit()
    assert state.shared[QUEUE_SUBSCRIPTION].rules == rules
    assert state.outbox.target.queue == "failed"


def test_change_is_retried_after_overload() -> None:
    queue = Queue(QueueSettings(dead_letter="failed"))
    queue.group.full = True
    queue.change(QueueSettings(max_deliveries=5, dead_letter="lost"))
    for _ in range(20):
        queue.turn()
    assert queue.partition.leader is not None
    assert len(queue.partition.leader.proposals.commands) == 2
    queue.group.full = False
    queue.commit()
    assert queue.partition.state.shared[QUEUE_SUBSCRIPTION].rules.max_deliveries == 5
    assert queue.partition.state.outbox.target.queue == "lost"


def test_dead_letters_without_a_target_are_discarded_in_steps(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dead_letters, "DISCARD_RUNS_MAX", 2)
    queue = Queue(QueueSettings(dead_letter="failed"))
    state = queue.partition.state
    state.apply(batch_entry(90, 0, *[b"x"] * 20))
    ((lease_id, _),) = state.apply(command_entry(91, 1, [Command.LEASE, "", "1.1.1", 100, [[0, 19]]]))
    state.apply(command_entry(92, 1, [Command.REJECT, "", [[lease_id, at, at] for at in range(0, 10, 2)]]))
    queue.change(QueueSettings())
    left = []
    while queue.group.proposed:
        entries, queue.group.proposed = queue.group.proposed, []
        queue.partition.apply(entries)
        left.append(state.outbox.records)
        queue.turn()
    assert left[-3:] == [3, 1, 0]
    assert state.backlog_records() == 15


def test_leader_with_a_stale_catalogue_does_not_revert_settings() -> None:
    before, now = QueueSettings(), QueueSettings(max_deliveries=3, dead_letter="failed")
    queue = Queue(before)
    queue.change(now)
    queue.commit()
    state = queue.partition.state
    state.outbox.add([(0, 0, REJECTED)], 1)
    queue.partition.role_changed(RoleChange(2, Role.FOLLOWER, ready=False))
    queue.change(before)  # the next leader's stale view
    queue.version = 1
    queue.lead()
    assert (state.outbox.records, state.outbox.target.queue) == (1, "failed")
    assert state.shared[QUEUE_SUBSCRIPTION].rules.max_deliveries == 3
    queue.change(now)
    queue.change(before)  # a real change this time
    queue.commit()
    assert (state.outbox.records, state.outbox.target.queue) == (0, "")
