"""Shifting whole tables gives the same result as shifting each stored time."""

from random import Random

import pytest

from cluster.model.time_shift import TimeShift
from node.delivery.inflight_window import InflightWindow
from node.delivery.record_state import DELAYED, RecordState
from node.state.dedup import DedupTable
from node.structures.deadline_index import DeadlineIndex
from replication.machine.interface import run_steps

pytestmark = pytest.mark.parametrize("shift", [TimeShift.rewind(60, 30), TimeShift(30, 30)])


def scattered_times():
    random = Random(1)
    return {offset: random.randrange(100) for offset in range(1_000) if random.random() < 0.9}


@pytest.mark.parametrize("first", [0, 600, 5_000])
def test_deadlines_move_from_an_offset_on(shift, first):
    index, expected = DeadlineIndex(), DeadlineIndex()
    for offset, time_ms in scattered_times().items():
        index.add(offset, offset, time_ms)
        expected.add(offset, offset, shift.of(time_ms) if offset >= first else time_ms)
    for each in (index, expected):
        each.suspend(700, 710)
    before, begun = run_steps(index.snapshot()), index.snapshot()
    index.shift_times(first, shift)
    assert len(index) == len(expected)
    assert run_steps(index.snapshot()) == run_steps(expected.snapshot())
    assert list(index.pop_due(200)) == list(expected.pop_due(200))
    assert run_steps(begun) == before


def test_retries_become_due_in_their_new_order(shift):
    window, expected = InflightWindow(), InflightWindow()
    for offset, time_ms in scattered_times().items():
        window.enter(offset, offset, RecordState(DELAYED, 1, 40, time_ms))
        expected.enter(offset, offset, RecordState(DELAYED, 1, shift.of(40), shift.of(time_ms)))
    window.shift_times(shift)
    while run := expected.first_due(200):
        assert window.first_due(200) == run
        for each in (window, expected):
            each.leave(*run)
            each.finish(*run[:2])
    assert window.next_requeue_ms() is None


def test_deduplication_ids_follow_only_later_shifts(shift):
    table, expected = DedupTable(), DedupTable()
    table.record("old", 0, 0, 100)
    table.shift_times(shift.of)
    table.record("new", 1, 0, 200)
    table.shift_times(shift.of)
    until_ms = shift.of(shift.of(100))
    expected.record("old", 0, 0, until_ms)
    expected.record("new", 1, 0, shift.of(200))
    assert run_steps(table.snapshot()) == run_steps(expected.snapshot())
    assert table.record("old", 2, until_ms - 1, 500) == 0
    assert table.record("old", 3, until_ms, 500) is None
