"""The deadline index: per-record deadlines, queried by offset and by time."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from node.structures import sorted_ints
from node.structures.deadline_index import DeadlineIndex
from replication.machine.interface import run_steps

SPAN = 40
STEPS = st.lists(
    st.tuples(
        st.sampled_from(["add", "remove", "due", "again", "restore"]), st.integers(0, SPAN), st.integers(0, 9)
    ),
    max_size=60,
)


@pytest.fixture(autouse=True)
def tight(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_ints, "BLOCK_NUMBERS_MAX", 4)


@given(STEPS)
@settings(max_examples=300, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_deadline_index_matches_a_dict(steps: list[tuple[str, int, int]]) -> None:
    table, slow = DeadlineIndex(), dict[int, int]()
    following = 0
    for step, a, b in steps:
        if step == "add":
            first = following
            following += 1 + b % 3
            table.add(first, following - 1, a)
            slow |= dict.fromkeys(range(first, following), a)
        elif step == "remove":
            table.remove(a, a + b)
            for offset in range(a, a + b + 1):
                slow.pop(offset, None)
        elif step == "again":
            table.resume(a, a + b)
        elif step == "restore":
            snapshot = run_steps(table.snapshot())
            table = run_steps(DeadlineIndex.restored(snapshot))
            assert run_steps(table.snapshot()) == snapshot
        else:
            told = {offset for first, last in table.pop_due(a) for offset in range(first, last + 1)}
            late = {offset for offset, when in slow.items() if when <= a}
            assert told == late, "every due record is returned"
            for offset in late:
                table.remove(offset, offset)
                del slow[offset]
        there = table.within(0, 10**6)
        assert {offset: when for first, last, when in there for offset in range(first, last + 1)} == slow
        assert table.records == len(slow)
        assert all(table.at(offset) == slow.get(offset) for offset in range(following + 2))
        assert table.next_ms() == min(slow.values(), default=None)


def test_due_ranges_pop_once_in_deadline_and_offset_order() -> None:
    table = DeadlineIndex()
    for first, last, when in ((0, 4, 9), (5, 5, 3), (6, 7, 9), (9, 9, 20)):
        table.add(first, last, when)
    assert table.next_ms() == 3
    assert list(table.pop_due(9)) == [(5, 5), (0, 4), (6, 7)]
    assert list(table.pop_due(9)) == []
    assert (table.next_ms(), table.records) == (20, 9)
    table.resume(6, 6)
    assert list(table.pop_due(9)) == [(6, 7)]


def test_remainder_of_a_split_run_stays_due() -> None:
    table = DeadlineIndex()
    table.add(0, 9, 5)
    table.remove(0, 3)
    table.remove(6, 6)
    found: list[Any] = list(table.pop_due(5))
    assert found == [(4, 5), (7, 9)]


def test_suspended_range_keeps_its_deadline_but_is_not_due() -> None:
    table = DeadlineIndex()
    table.add(0, 9, 5)
    table.add(10, 10, 7)
    table.suspend(0, 3)
    table.resume(4, 4)
    assert list(table.peek_due(9)) == [(4, 9), (10, 10)]
    table.suspend(10, 10)
    table.remove_suspended(0, 1)
    assert (table.next_ms(), table.at(1), table.at(10), table.records) == (5, None, 7, 9)
    table.resume(2, 3)
    assert list(table.pop_due(9)) == [(2, 9), (4, 9)]


@pytest.mark.parametrize("data", [b"123", (1).to_bytes(8, "little")])
def test_invalid_snapshot_is_rejected(data: bytes) -> None:
    with pytest.raises(ValueError):  # noqa: PT011 - whatever it says
        run_steps(DeadlineIndex.restored(data))
