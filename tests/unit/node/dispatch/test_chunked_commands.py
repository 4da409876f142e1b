"""Expensive commands run in bounded steps, one log entry each, even across leader changes."""

from __future__ import annotations

from typing import Any

import pytest

from node.delivery.attributes import RecordAttributes
from node.delivery.snapshot import snapshot_subscription
from node.delivery.subscription import SharedSubscription
from node.dispatch.command_chunks import (
    FIRST_STEP_RUNS,
    STEPS_PER_ROUND_MAX,
    QueuedCommand,
    enqueue,
    enqueue_all,
    pack_entries,
)
from node.records.entries import decode_commands, encode_commands
from node.state.commands.declaration import ENTRY_RANGES_MAX
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.structures.ranges import normalize
from node.structures.run_map import BLOCK_BOUNDARIES_MAX
from plait.wire.errors import NotLeader
from replication.machine.interface import run_steps
from tests.partition_commands import Command
from tests.unit.node.memory_log import batch_entry, command_entry

PIECES = 1_500
STAMP_MS = 10


class Leader:
    """Proposes queued commands in rounds. Two replicas apply each entry, one of them freshly restored."""

    def __init__(self, is_queue: bool = True) -> None:
        self.state = PartitionState(is_queue)
        self.commands: list[QueuedCommand] = []
        self.index = 0
        self.changed: list[int] = []
        """Runs of records whose state has changed, by entry."""
        self.turns = 0
        self.answers: list[Any] = []

    def do(self, *command: Any, stamp_ms: int = STAMP_MS) -> Any:
        self.index += 1
        return self.state.apply(command_entry(self.index, stamp_ms, list(command)))[0]

    def enqueue_command(self, *command: Any) -> None:
        enqueue(self.commands, list(command), self.answers.append)

    def turn(self) -> None:
        commands, self.commands[:] = list(self.commands), []
        self.turns += 1
        for part in pack_entries(commands, self.state.cost):
            self.index += 1
            entry = command_entry(self.index, STAMP_MS, *[command for command, _ in part])
            before, other = self._pieces(), PartitionState(self.state.is_queue)
            other.restore(self.state.snapshot())
            results = self.state.apply(entry)
            assert other.apply(entry) == results
            assert other.snapshot() == self.state.snapshot()
            self.changed.append(len(before ^ self._pieces()))
            for (_, waiter), result in zip(part, results, strict=True):
                waiter(result)

    def finish(self) -> None:
        while self.commands:
            self.turn()

    def _pieces(self) -> set[Any]:
        return {(name, run) for name, shared in self.state.shared.items() for run in shared.window.runs()}


def scattered(consumers: int = 1) -> Leader:
    """Consumers hold every other record of a queue, each a run of its own."""
    leader = Leader()
    records = 2 * PIECES
    leader.state.apply(batch_entry(1, 0, *[b"x"] * records))
    leader.index = 1
    share = records // consumers
    for number in range(consumers):
        first = number * share
        lease_id, _ = leader.do(Command.LEASE, "", f"1.1.{number}", 1_000, [[first, first + share - 1]])
        leader.do(Command.ACK, "", [[lease_id, at, at] for at in range(first, first + share, 2)])
    assert leader.state.shared[""].window.range_count == PIECES
    return leader


def is_back(leader: Leader) -> bool:
    shared = leader.state.shared[QUEUE_SUBSCRIPTION]
    return (
        shared.window.ready_within() == normalize((at, at) for at in range(1, 2 * PIECES, 2))
        and not shared.consumers()
    )


def test_consumer_disconnect_requeues_in_steps() -> None:
    leader = scattered()
    leader.enqueue_command(Command.CONSUMER_GONE, "1.1.0")
    leader.turn()
    assert leader.answers == [], "no result until everything is requeued"
    leader.finish()
    assert leader.answers == [None]
    assert is_back(leader)
    assert max(leader.changed) <= 2 * ENTRY_RANGES_MAX, "a changed run counts twice: old and new"
    assert leader.turns < 8, "steps are proposed together where there are many"


def test_node_restart_requeues_in_steps() -> None:
    leader = scattered(consumers=30)
    leader.enqueue_command(Command.NODE_RESTARTED, 1, 2)
    leader.finish()
    assert (leader.answers, is_back(leader)) == ([None], True)
    assert max(leader.changed) <= 2 * ENTRY_RANGES_MAX


def test_lease_expiry_requeues_in_steps() -> None:
    leader = scattered()
    leader.do(Command.EXTEND, "", [[leader.state.shared[""].window.runs()[0][2].lease_id, 0, 2 * PIECES]], 0)
    leader.enqueue_command(Command.DUE)
    leader.finish()
    assert (leader.answers, is_back(leader)) == ([None], True)
    assert max(leader.changed) <= 2 * ENTRY_RANGES_MAX


def test_delayed_messages_become_ready_in_steps() -> None:
    leader = Leader()
    shared = leader.state.shared[QUEUE_SUBSCRIPTION]
    for at in range(400):
        shared.add_records(0, RecordAttributes(at, at, deliver_at_ms=1 + at % 7, priority=at % 3))
    leader.state.next_offset = 400
    leader.enqueue_command(Command.DUE)
    leader.finish()
    assert shared.summary().returned + 400 - shared.window.end == 400
    assert max(leader.changed) <= 3 * ENTRY_RANGES_MAX, "a run, and its neighbours"


@pytest.mark.parametrize("option", [{"priority": 1}, {"group": "a"}, {"expires_at_ms": 900}])
def test_record_attributes_count_toward_step_cost(option: dict[str, Any]) -> None:
    """The records form one leased range, but each needs separate work."""
    leader = Leader()
    shared = leader.state.shared[QUEUE_SUBSCRIPTION]
    for at in range(3 * ENTRY_RANGES_MAX):
        own = {name: f"{at}" if name == "group" else value + at % 2 for name, value in option.items()}
        shared.add_records(0, RecordAttributes(at, at, **own))
    leader.state.next_offset = 3 * ENTRY_RANGES_MAX
    leader.do(Command.LEASE, "", "1.1.1", 1_000, [[0, 3 * ENTRY_RANGES_MAX - 1]])
    leader.enqueue_command(Command.CONSUMER_GONE, "1.1.1")
    leader.turn()
    assert shared.summary().returned in (FIRST_STEP_RUNS, FIRST_STEP_RUNS + 1)
    leader.turn()
    assert shared.summary().returned <= FIRST_STEP_RUNS + ENTRY_RANGES_MAX + 2
    leader.finish()
    assert leader.answers == [None]
    assert not shared.window.leased_count


def test_steps_resume_after_a_leader_change() -> None:
    """The caller retries at the new leader, which does not know about earlier steps."""
    leader = scattered()
    leader.enqueue_command(Command.CONSUMER_GONE, "1.1.0")
    leader.turn()
    leader.turn()
    leader.commands[-1][1](NotLeader("another one leads"))
    assert isinstance(leader.answers.pop(), NotLeader)
    leader.commands.clear()
    leader.enqueue_command(Command.CONSUMER_GONE, "1.1.0")
    leader.finish()
    assert (leader.answers, is_back(leader)) == ([None], True)


def test_small_commands_share_entries_and_report_one_result() -> None:
    commands: list[QueuedCommand] = []
    answers: list[Any] = []
    enqueue_all(commands, [[Command.CONSUMER_GONE, f"1.1.{n}"] for n in range(25)], answers.append)
    parts = list(pack_entries(commands, lambda *_: 1))
    assert [len(part) for part in parts] == [10, 10, 5]
    for _, waiter in commands:
        assert answers == []
        waiter(False)
    assert answers == [None]
    enqueue_all(commands, [], answers.append)
    assert answers == [None, None]


def test_one_failed_command_fails_the_group() -> None:
    commands: list[QueuedCommand] = []
    answers: list[Any] = []
    enqueue_all(commands, [[Command.CONSUMER_GONE, "1.1.1"], [Command.CONSUMER_GONE, "1.1.2"]], answers.append)
    error = NotLeader("another one leads")
    commands[0][1](error)
    commands[1][1](False)
    assert answers == [error]


def test_steps_per_round_double_up_to_the_limit() -> None:
    commands: list[QueuedCommand] = []
    enqueue(commands, [Command.DUE], lambda _: None)
    sizes = []
    for _ in range(8):
        sizes.append((len(commands), commands[0][0][-1]))
        told = commands[-1][1]
        commands.clear()
        told(True)
    assert sizes[0] == (1, FIRST_STEP_RUNS)
    assert sizes[1:] == [(min(1 << n, STEPS_PER_ROUND_MAX), ENTRY_RANGES_MAX) for n in range(7)]


def test_step_command_round_trips() -> None:
    commands: list[QueuedCommand] = []
    enqueue(commands, [Command.DUE], lambda _: None)
    assert decode_commands(encode_commands(1, [commands[0][0]]))[1] == [[Command.DUE_STEP, FIRST_STEP_RUNS]]


def test_stepwise_requeue_equals_single_requeue() -> None:
    for most in (1, 3, 1_000):
        one, other = SharedSubscription(), SharedSubscription()
        for each in (one, other):
            for number in range(4):
                each.lease(1, number, f"1.1.{number % 2}", [(number, number + 20), (40 + number, 60)], 100)
            each.ack(2, [(0, 5, 5), (1, 21, 21), (2, 22, 22)])
        count = one.consumer_gone(3, "1.1.0")
        held = other.leased_by("1.1.0")
        while runs := other.requeue_consumer(3, "1.1.0", most):
            assert runs <= most
        assert count == held
        assert run_steps(snapshot_subscription(one)) == run_steps(snapshot_subscription(other))


def test_incremental_snapshot_captures_the_state_at_its_start() -> None:
    leader = Leader()
    shared = leader.state.shared[QUEUE_SUBSCRIPTION]
    records = 5_000
    for at in range(records):
        shared.add_records(
            0, RecordAttributes(at, at, deliver_at_ms=20 + at % 7, priority=at % 3, expires_at_ms=900 + at)
        )
        leader.state.dedup.record(f"{at}", at, 0, 1_000)
    leader.state.next_offset = records
    expected = leader.state.snapshot()
    steps, count = leader.state.frozen(), 0
    snapshot = None
    while snapshot is None:
        try:
            next(steps)
        except StopIteration as end:
            snapshot = end.value
        count += 1
        leader.do(Command.DUE_STEP, 10, stamp_ms=30)
        leader.state.dedup.record(f"new {count}", 0, 0, 1_000)
    assert snapshot == expected != leader.state.snapshot()
    assert count > 3 * records // BLOCK_BOUNDARIES_MAX, "blocks of each table one by one"
