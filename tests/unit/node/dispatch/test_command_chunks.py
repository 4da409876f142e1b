"""Commands are split to bound the ranges per log entry, and their results are merged."""

from __future__ import annotations

from typing import Any

import pytest

from node.delivery.subscription import Settled
from node.dispatch import command_chunks
from node.dispatch.command_chunks import QueuedCommand, Waiter, pack_entries
from node.state.machine import PartitionState
from plait.wire.errors import OutcomeUnknown
from tests.partition_commands import Command
from tests.unit.node.memory_log import batch_entry, command_entry


@pytest.fixture(autouse=True)
def _small_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command_chunks, "ENTRY_RANGES_MAX", 3)


def one(subscription: str, first: int, last: int) -> int:
    """Every range costs the same."""
    return 1


def chunks_of(command: list[Any], waiter: Waiter) -> list[QueuedCommand]:
    return [each for part in pack_entries([(command, waiter)], one) for each in part]


def ignore(_: Any) -> None: ...


def lease(ranges: int) -> list[Any]:
    return [Command.LEASE, "", "1.1.1", 100, [(at * 2, at * 2) for at in range(ranges)]]


def test_large_settlement_is_split_and_reports_one_result() -> None:
    answers: list[Any] = []
    items = [[7, at * 2, at * 2] for at in range(8)]
    parts = chunks_of([Command.RETURN, "", items, 50], answers.append)
    assert [command for command, _ in parts] == [
        [Command.RETURN, "", items[:3], 50],
        [Command.RETURN, "", items[3:6], 50],
        [Command.RETURN, "", items[6:], 50],
    ]
    results = [Settled(3, []), Settled(1, [(6, 6), (8, 8)]), Settled(1, [(9, 12)])]
    for (_, told), result in zip(parts, results, strict=True):
        assert answers == []
        told(result)
    assert answers == [Settled(5, [(6, 6), (8, 12)])]


def test_one_failed_chunk_fails_the_command() -> None:
    answers: list[Any] = []
    parts = chunks_of([Command.ACK, "", [[7, at * 2, at * 2] for at in range(8)]], answers.append)
    unknown = OutcomeUnknown("who knows")
    for (_, told), result in zip(parts, [Settled(3, []), unknown, Settled(2, [])], strict=True):
        told(result)
    assert answers == [unknown]


@pytest.mark.parametrize("command", [lease(9), [Command.ACK, "", [[7, 1, 2]]], [Command.DUE]])
def test_other_commands_are_not_split(command: list[Any]) -> None:
    assert chunks_of(command, ignore) == [(command, ignore)]


def test_commands_share_an_entry_up_to_the_range_limit() -> None:
    due, ack = [Command.DUE], [Command.ACK, "", [[7, 1, 2], [7, 4, 5]]]
    commands = [lease(1), lease(1), due, ack, lease(2), lease(9), due, due, due, due]
    entries = [
        [command for command, _ in part] for part in pack_entries([(each, ignore) for each in commands], one)
    ]
    assert entries == [[lease(1), lease(1), due], [ack], [lease(2)], [lease(9)], [due, due, due], [due]]
    assert list(pack_entries([], one)) == []


def test_expensive_unsplittable_command_gets_its_own_entry() -> None:
    """Clients can send any number of these at once."""
    take = [Command.ACK_IN_TRANSACTION, 7, 0, "", [[7, at, at] for at in (0, 2, 4)]]
    claim = [Command.CLAIM, "", "1.1.1", 100, [], 0, 10_000, True]
    purge = [Command.PURGE, "", 0, 10, False]
    commands = [take, take, claim, claim, purge, [Command.DUE]]
    entries = [
        [command for command, _ in part] for part in pack_entries([(each, ignore) for each in commands], one)
    ]
    assert entries == [[each] for each in commands]


def test_ranges_are_weighted_by_cost() -> None:
    """A range costs more when its records have different attributes."""
    ack = [Command.ACK, "", [[7, 0, 0], [7, 2, 3], [7, 5, 9], [7, 11, 11]]]
    entries = list(pack_entries([(ack, ignore), (lease(1), ignore)], lambda _, first, last: last - first + 1))
    items = [[item for command, _ in part for item in command[2]] for part in entries[:-1]]
    assert items == [[[7, 0, 0], [7, 2, 3]], [[7, 5, 9]]]
    assert [command[0] for command, _ in entries[-1]] == [Command.ACK, Command.LEASE]


def test_fragmented_range_is_split() -> None:
    """A consumer acks every other message, then requeues the rest with two overlapping ranges."""
    state = PartitionState(is_queue=True)
    state.apply(batch_entry(1, 0, *[b"x"] * 40))
    ((lease_id, _),) = state.apply(command_entry(2, 1, [Command.LEASE, "", "1.1.1", 100, [[0, 29]]]))
    state.apply(command_entry(3, 1, [Command.ACK, "", [[lease_id, each, each] for each in range(0, 30, 2)]]))
    answers: list[Any] = []
    command = [Command.RETURN, "", [[lease_id, 0, 39], [lease_id, 5, 1 << 62]], 0]
    entries = list(pack_entries([(command, answers.append)], state.cost, state.split_item))
    for number, part in enumerate(entries, 4):
        before = state.shared[""].window.leased_count
        results = state.apply(command_entry(number, 1, *[command for command, _ in part]))
        assert before - state.shared[""].window.leased_count <= 3
        for (_, told), result in zip(part, results, strict=True):
            told(result)
    lost = [(each, each) for each in range(0, 30, 2)]
    assert answers == [Settled(15, [*lost, (30, 1 << 62)])]
