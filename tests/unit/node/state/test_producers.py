"""Idempotent producers: each batch is stored once and in order, despite retries."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.state import producers
from node.state.producers import (
    NEW,
    PRODUCER_IDLE_MS_MAX,
    SEQUENCES,
    Duplicate,
    InFlight,
    ProducerTable,
    SpeculativeProducers,
)
from plait.wire.errors import OutcomeUnknown, ProducerFenced, SequenceOutOfOrder
from replication.machine.interface import run_steps


@dataclass(frozen=True)
class Header:
    base_sequence: int
    count: int = 10
    producer_epoch: int = 0
    producer_id: int = 7


def table_of(*batches: tuple[int, int]) -> ProducerTable:
    """Producer 7, epoch 0: (first sequence, count) of its batches, from offset 100 on."""
    table = ProducerTable()
    offset = 100
    for first, count in batches:
        table.record(7, 0, first, count, offset, 1_000)
        offset += count
    return table


def test_batches_in_order_are_new() -> None:
    table = table_of((0, 10), (10, 5))
    assert table.check(7, 0, 15, 3) is NEW


def test_retry_of_a_recent_batch_gets_its_original_offset() -> None:
    table = table_of(*((10 * n, 10) for n in range(6)))
    assert [table.check(7, 0, 10 * n, 10) for n in range(1, 6)] == [Duplicate(100 + 10 * n) for n in range(1, 6)]
    with pytest.raises(SequenceOutOfOrder):
        table.check(7, 0, 0, 10)


def test_sequence_gap_or_overlap_is_out_of_order() -> None:
    table = table_of((0, 10))
    for first, count in ((11, 10), (0, 9), (5, 10), (9, 1)):
        with pytest.raises(SequenceOutOfOrder) as caught:
            table.check(7, 0, first, count)
        assert caught.value.details["expected"] == 10


def test_sequences_wrap_around() -> None:
    table = ProducerTable()
    table.record(7, 0, SEQUENCES - 4, 4, 0, 0)
    assert table.check(7, 0, 0, 1) is NEW
    table = ProducerTable()
    table.record(7, 0, SEQUENCES - 4, 10, 0, 0)  # wraps around
    assert table.check(7, 0, 6, 1) is NEW
    assert table.check(7, 0, SEQUENCES - 4, 10) == Duplicate(0)


def test_a_new_epoch_begins_with_zero_and_fences_the_old_one() -> None:
    table = table_of((0, 10))
    with pytest.raises(SequenceOutOfOrder):
        table.check(7, 1, 10, 1)
    assert table.check(7, 1, 0, 10) is NEW  # not a duplicate of epoch 0's first batch
    table.record(7, 1, 0, 10, 110, 1_000)
    with pytest.raises(ProducerFenced):
        table.check(7, 0, 10, 1)
    with pytest.raises(ProducerFenced):
        table.check(7, 0, 0, 10)


def test_unknown_producer_may_start_at_any_sequence() -> None:
    assert ProducerTable().check(7, 3, 12_345, 1) is NEW


def test_idle_producers_expire() -> None:
    table = ProducerTable()
    table.record(1, 0, 0, 1, 0, 0)
    table.record(2, 0, 0, 1, 1, 5)
    table.record(1, 0, 1, 1, 2, 10)
    assert table.expire(PRODUCER_IDLE_MS_MAX + 4) == 0
    assert table.expire(PRODUCER_IDLE_MS_MAX + 5) == 1
    assert (table.get(1) is not None, table.get(2)) == (True, None)
    table.record(3, 0, 0, 1, 3, PRODUCER_IDLE_MS_MAX + 10)
    assert len(table) == 1


@pytest.mark.parametrize(("known", "kept"), [(2, 2), (3, 3), (4, 3)])
def test_the_table_is_bounded(monkeypatch: pytest.MonkeyPatch, known: int, kept: int) -> None:
    monkeypatch.setattr(producers, "PRODUCERS_MAX", 3)
    table = ProducerTable()
    for number in range(known):
        table.record(number, 0, 0, 1, number, 0)
    assert len(table) == kept
    assert table.get(known - 1) is not None


@given(
    st.lists(st.tuples(st.integers(1, 4), st.integers(0, 2), st.integers(1, 5), st.integers(0, 50)), max_size=40)
)
def test_restored_table_behaves_identically(steps: list[tuple[int, int, int, int]]) -> None:
    table = ProducerTable()
    restored = ProducerTable()
    offset = stamp = 0
    for producer_id, epoch, count, later in steps:
        stamp += later * PRODUCER_IDLE_MS_MAX // 60
        for each in (table, restored):
            each.record(producer_id, epoch, offset % 7, count, offset, stamp)
        assert run_steps(restored.snapshot()) == run_steps(table.snapshot())
        restored = run_steps(ProducerTable.restored(run_steps(restored.snapshot())))
        offset += count
    assert run_steps(restored.snapshot()) == run_steps(table.snapshot())


def test_a_table_of_the_first_format_is_read() -> None:
    table = run_steps(ProducerTable.restored([1, [[7, 3, 1_000, 0, 9, 100, 10, 19, 110]]]))
    assert table.check(7, 3, 0, 10) == Duplicate(100)
    assert table.check(7, 3, 20, 1) is NEW


def test_a_table_of_a_newer_format_is_refused() -> None:
    with pytest.raises(ValueError, match="format 3"):
        run_steps(ProducerTable.restored([3, []]))


def test_in_flight_batches_advance_the_sequence() -> None:
    table = table_of((0, 10))
    leader = SpeculativeProducers(table)
    leader.begin(Header(10), 110)
    leader.begin(Header(20), 120)
    assert leader.find(Header(30)) is None
    assert leader.find(Header(10)) == InFlight((7, 0, 10))
    assert leader.find(Header(0)) == Duplicate(100)
    with pytest.raises(SequenceOutOfOrder):
        leader.begin(Header(31), 130)
    assert leader.check(Header(30)) is NEW


def test_applied_batch_is_no_longer_in_flight() -> None:
    table = ProducerTable()
    leader = SpeculativeProducers(table)
    leader.begin(Header(0), 0)
    leader.begin(Header(10), 10)
    table.record(7, 0, 0, 10, 0, 0)
    assert leader.find(Header(0)) == Duplicate(0)
    assert leader.find(Header(10)) == InFlight((7, 0, 10))
    assert len(leader) == 1
    table.record(7, 0, 10, 10, 10, 0)
    assert len(leader) == 0
    assert leader.check(Header(20)) is NEW


def test_duplicate_is_never_proposed() -> None:
    table = table_of((0, 10))
    leader = SpeculativeProducers(table)
    leader.begin(Header(10), 110)
    for again in (Header(0), Header(10)):
        with pytest.raises(OutcomeUnknown):
            leader.begin(again, 120)
    assert len(leader) == 1


def test_in_flight_epoch_fences_the_old_one() -> None:
    leader = SpeculativeProducers(table_of((0, 10)))
    leader.begin(Header(0, producer_epoch=1), 110)
    with pytest.raises(ProducerFenced):
        leader.begin(Header(10), 120)
    leader.begin(Header(10, producer_epoch=1), 120)


def test_new_term_discards_in_flight_batches() -> None:
    leader = SpeculativeProducers(table_of((0, 10)))
    leader.begin(Header(10), 110)
    leader.reset()
    assert leader.find(Header(10)) is None
    leader.begin(Header(10), 110)


def test_withdrawn_batch_is_forgotten() -> None:
    speculative = SpeculativeProducers(table_of((0, 10)))
    speculative.begin(Header(10), 110)
    speculative.begin(Header(20), 120)
    speculative.withdraw()
    assert speculative.find(Header(20)) is None
    assert isinstance(speculative.find(Header(10)), InFlight)
    speculative.begin(Header(20), 120)
    speculative.withdraw()
    speculative.withdraw()
    assert len(speculative) == 0
    speculative.begin(Header(10), 110)


def test_producers_that_may_still_retry_exceed_the_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(producers, "PRODUCERS_MAX", 2)
    monkeypatch.setattr(producers, "RETRYING_PRODUCERS_MAX", 4)
    table = ProducerTable()
    for number in range(5):
        table.record(number, 0, 0, 1, number, 0, keeps_retrying=True)
    assert table.ids() == [1, 2, 3, 4]
    for number in (5, 6):
        table.record(number, 0, 0, 1, number, producers.RETRY_MS, keeps_retrying=True)
    assert table.ids() == [5, 6]
