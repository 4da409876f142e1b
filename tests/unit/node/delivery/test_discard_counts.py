"""Discard counters in a partition's replicated state."""

from __future__ import annotations

from typing import Any

import cbor2
import pytest

from node.records.entries import KIND_COMMANDS
from node.state.compaction import pack_ranges
from node.state.machine import PartitionState
from replication.machine.interface import Entry
from tests.partition_commands import Command
from tests.unit.node.memory_log import batch_entry
from tests.unit.node.state.subscriptions_helpers import PLAIN, STRICT, Topic


def subscribed(rules: list[Any] = PLAIN) -> Topic:
    """Ten records, of which subscription "a" has acknowledged offset 1."""
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, rules, False)
    topic.do(Command.ACK, "a", [[topic.lease("a", 1, 1), 1, 1]])
    return topic


def totals(topic: Topic) -> dict[str, dict[str, int]]:
    """The counters as a replica restored from a snapshot has them."""
    restored = PartitionState(is_queue=False)
    restored.restore(topic.state.snapshot())
    assert restored.snapshot() == topic.state.snapshot()
    return restored.discards.snapshot()


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ([Command.TRIM, 4], {"a": {"retention": 3}}),
        ([Command.SEEK, "a", 5, 6], {"a": {"seek": 5}}),
        ([Command.SEEK, "a", 5, 0], {}),
    ],
)
def test_acknowledged_records_are_not_counted(command: list[Any], expected: dict[str, Any]) -> None:
    topic = subscribed()
    topic.do(*command)
    assert totals(topic) == expected


def test_compacted_and_undecodable_records_are_counted_once() -> None:
    topic = subscribed()
    topic.do(Command.COMPACT, pack_ranges([(3, 6)]))
    lease = topic.lease("a", 2, 4)
    for _ in range(2):
        topic.do(Command.DROP_UNDECODABLE, "a", [[lease, 2, 2]])
    assert totals(topic) == {"a": {"compacted": 4, "undecodable": 1}}
    assert topic.left("a") == [(0, 0), (7, 9)]


@pytest.mark.parametrize(
    ("seek", "expected"), [(None, {"retention": 9}), (0, {"retention": 10}), (10, {"retention": 2, "seek": 7})]
)
def test_dead_letters_lost_to_retention_are_counted_once(seek: int | None, expected: dict[str, int]) -> None:
    topic = subscribed(STRICT)
    topic.do(Command.REJECT, "a", [[topic.lease("a", 2, 3), 2, 3]])
    assert totals(topic) == {}
    if seek is not None:
        topic.do(Command.SEEK, "a", 5, seek)
    topic.do(Command.TRIM_DEAD_LETTERS, 10, 10)
    assert totals(topic) == {"a": expected}


@pytest.mark.parametrize(
    "command", [[Command.DELETE_SUBSCRIPTION, "a", 5], [Command.CREATE_SUBSCRIPTION, "a", 6, 0, PLAIN, False]]
)
def test_deleted_subscription_reports_its_backlog_and_loses_its_totals(command: list[Any]) -> None:
    topic = subscribed()
    topic.do(Command.TRIM, 4)
    topic.do(*command)
    assert totals(topic) == {}
    assert topic.state.discards.unreported == {("a", "retention"): 3, ("a", "deleted"): 6}


def test_entries_and_snapshots_keep_their_format_below_feature_level_6() -> None:
    state = PartitionState(is_queue=True)
    state.apply(batch_entry(1, 0, b"a", b"b"))
    payload = cbor2.dumps([1, 1, [[Command.PURGE, "", 0, 2, False]]])
    state.apply(Entry(2, 1, KIND_COMMANDS, 0, 0, payload))
    assert (cbor2.loads(payload)[0], cbor2.loads(state.snapshot())[0]) == (1, 3)
    assert state.discards.unreported == {("", "purged"): 2}
