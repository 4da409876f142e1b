"""Queue settings that change again before the previous change is committed."""

from __future__ import annotations

import pytest

from cluster.model.topic_settings import QueueSettings
from node.delivery.record_state import REJECTED
from node.state.commands import dead_letters
from node.state.machine import QUEUE_SUBSCRIPTION
from replication.machine.interface import Role, RoleChange
from tests.partition_commands import Command
from tests.unit.node.memory_log import batch_entry, command_entry
from tests.unit.node.partition.settings_barrier_helpers import Queue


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
