"""Ids are remembered as long as their windows last, the same on every replica."""

from __future__ import annotations

import pytest

from node.state import dedup
from node.state.dedup import DedupTable
from replication.machine.interface import run_steps
from replication.machine.snapshot_rows import unpack_rows


def test_an_id_is_known_until_its_window_is_over() -> None:
    table = DedupTable()
    assert table.record("a", 3, 1_000, 1_500) is None
    assert table.record("a", 4, 1_499, 2_000) == 3
    assert table.record("a", 5, 1_500, 2_000) is None
    assert table.record("a", 6, 1_501, 2_001) == 5


def test_what_is_over_is_forgotten_and_the_rest_is_restored_in_order() -> None:
    table = DedupTable()
    for number in range(5):
        table.record(f"id {number}", number, 100 + number, 110 + number)
    table.expire(112)
    assert len(table) == 2
    again = run_steps(DedupTable.restored(run_steps(table.snapshot())))
    assert list(unpack_rows(run_steps(again.snapshot()))) == [("id 3", 3, 113), ("id 4", 4, 114)]
    assert again.record("id 4", 9, 113, 200) == 4
    assert len(again) == 1


def test_a_longer_window_in_front_keeps_others_and_none_is_known_too_long() -> None:
    table = DedupTable()
    table.record("long", 0, 100, 1_000)
    table.record("short", 1, 100, 110)
    assert table.record("short", 2, 110, 120) is None
    assert table.record("long", 3, 999, 2_000) == 0


def test_after_a_pause_few_are_forgotten_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Half a million at once would hold up everybody."""
    monkeypatch.setattr(dedup, "EXPIRE_IDS_MAX", 3)
    table = DedupTable()
    for number in range(9):
        table.record(f"id {number}", number, 100, 110)
    assert table.record("id 5", 20, 200, 300) is None, "it is remembered still, and means nothing any more"
    again = run_steps(DedupTable.restored(run_steps(table.snapshot())))
    for each in (table, again):
        assert [len(each), each.record("other", 21, 201, 301), len(each)] == [6, None, 4]
        assert [each.record("id 5", 22, 202, 302), len(each)] == [20, 2]
    assert run_steps(again.snapshot()) == run_steps(table.snapshot())
