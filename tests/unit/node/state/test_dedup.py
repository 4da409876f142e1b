"""Deduplication ids are kept for their window, identically on every replica."""

from __future__ import annotations

import pytest

from node.state import dedup
from node.state.dedup import DedupTable
from replication.machine.interface import run_steps
from replication.machine.snapshot_rows import unpack_rows


def test_id_is_a_duplicate_until_its_window_ends() -> None:
    table = DedupTable()
    assert table.record("a", 3, 1_000, 1_500) is None
    assert table.record("a", 4, 1_499, 2_000) == 3
    assert table.record("a", 5, 1_500, 2_000) is None
    assert table.record("a", 6, 1_501, 2_001) == 5


def test_expired_ids_are_removed_and_the_rest_restored_in_order() -> None:
    table = DedupTable()
    for number in range(5):
        table.record(f"id {number}", number, 100 + number, 110 + number)
    table.expire(112)
    assert len(table) == 2
    again = run_steps(DedupTable.restored(run_steps(table.snapshot())))
    assert list(unpack_rows(run_steps(again.snapshot()))) == [("id 3", 3, 113), ("id 4", 4, 114)]
    assert again.record("id 4", 9, 113, 200) == 4
    assert len(again) == 1


def test_short_window_expires_behind_a_longer_one() -> None:
    table = DedupTable()
    table.record("long", 0, 100, 1_000)
    table.record("short", 1, 100, 110)
    assert table.record("short", 2, 110, 120) is None
    assert table.record("long", 3, 999, 2_000) == 0


def test_expiry_is_incremental(monkeypatch: pytest.MonkeyPatch) -> None:
    """Expiring half a million ids at once would block the event loop."""
    monkeypatch.setattr(dedup, "EXPIRE_IDS_MAX", 3)
    table = DedupTable()
    for number in range(9):
        table.record(f"id {number}", number, 100, 110)
    assert table.record("id 5", 20, 200, 300) is None, "the id is still stored but has expired"
    again = run_steps(DedupTable.restored(run_steps(table.snapshot())))
    for each in (table, again):
        assert [len(each), each.record("other", 21, 201, 301), len(each)] == [6, None, 4]
        assert [each.record("id 5", 22, 202, 302), len(each)] == [20, 2]
    assert run_steps(again.snapshot()) == run_steps(table.snapshot())
