"""SortedInts behaves like a set, across block boundaries."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.structures import sorted_ints
from node.structures.sorted_ints import SortedInts
from replication.machine import snapshot_rows
from replication.machine.interface import run_steps

STEPS = st.lists(st.tuples(st.booleans(), st.integers(0, 60), st.integers(0, 9)), max_size=80)


@pytest.fixture(autouse=True)
def _small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_ints, "BLOCK_NUMBERS_MAX", 4)
    monkeypatch.setattr(snapshot_rows, "SORT_CHUNK_KEYS", 5)


@given(st.sets(st.integers(0, 60)), STEPS)
def test_sorted_ints_match_a_set(slow: set[int], steps: list[tuple[bool, int, int]]) -> None:
    fast = run_steps(SortedInts.build(sorted(slow, reverse=True)))
    for is_new, number, span in steps:
        if is_new:
            fast.add(number)
            slow.add(number)
        else:
            fast.remove(number, number + span)
            slow -= set(range(number, number + span + 1))
        assert fast.first == min(slow, default=None)
    while slow:
        lowest = min(slow)
        assert fast.first == lowest
        fast.remove(lowest, lowest)
        slow.remove(lowest)
    assert fast.first is None
