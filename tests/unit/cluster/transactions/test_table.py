"""The coordinator's table of transactions: what each command comes to, and what is forgotten when.

How it works together with partitions is tests/unit/node/state/test_transactions_model.py's.
"""

from __future__ import annotations

import pytest

from cluster.model.commands import CommandUnknown
from cluster.transactions import table as transactions
from cluster.transactions.commands import (
    BeginTransaction,
    EndTransaction,
    FinishTransaction,
    JoinTransaction,
    decode_transaction_command,
    encode_transaction_command,
)
from cluster.transactions.fences import LATE_MS, Fences
from cluster.transactions.table import (
    EPOCH_MAX,
    FENCED,
    OUTCOMES_KEPT,
    TRANSACTION_IDLE_MS_MIN,
    Decision,
    ProducerEpoch,
    TransactionTable,
)
from plait.wire.errors import BadRequest, LimitReached, OutcomeUnknown, ProducerFenced, TransactionAborted
from replication.machine.interface import run_steps

W = "worker"


def begin(table: TransactionTable, name: str = W, now_ms: int = 1, fresh: int = 7) -> ProducerEpoch | None:
    begun = table.apply(BeginTransaction(name, fresh, 5_000, now_ms))
    assert begun is None or isinstance(begun, ProducerEpoch)
    return begun


def end(table: TransactionTable, begun: ProducerEpoch, committed: bool, why: str = "") -> Decision:
    decision = table.apply(EndTransaction(W, *begun, committed, why, 2))
    assert isinstance(decision, Decision)
    return decision


def test_a_decision_stands_and_is_carried_out_before_the_next_begins() -> None:
    table = TransactionTable()
    first = begin(table)
    assert first == (7, 0)
    table.apply(JoinTransaction(W, *first, (3, 4), 1))
    assert end(table, first, True) == (True, "", False)
    assert end(table, first, False) == (True, "", False)
    assert begin(table) is None
    table.apply(FinishTransaction(W, *first, 2))
    assert begin(table) == (7, 1)
    assert end(table, first, False) == (True, "", True)


def test_one_that_has_been_nowhere_ends_at_once() -> None:
    table = TransactionTable()
    first = begin(table)
    assert first is not None
    assert end(table, first, False, "it was asked for") == (False, "it was asked for", True)
    assert not table.active


def test_beginning_gives_up_what_was_left_behind_and_fences_who_has_it() -> None:
    table = TransactionTable()
    first = begin(table)
    assert first is not None
    table.apply(JoinTransaction(W, *first, (3,), 1))
    assert begin(table) is None
    assert end(table, first, True) == (False, FENCED, False)
    with pytest.raises(ProducerFenced):
        table.apply(JoinTransaction(W, *first, (4,), 1))
    table.apply(FinishTransaction(W, *first, 2))
    assert begin(table) == (7, 1)
    with pytest.raises(ProducerFenced):
        table.apply(JoinTransaction(W, *first, (4,), 1))
    assert end(table, first, True) == (False, FENCED, True)


def test_whoever_joins_after_the_end_is_told_why_it_ended() -> None:
    table = TransactionTable()
    first = begin(table)
    assert first is not None
    end(table, first, False, "its time was over")
    with pytest.raises(TransactionAborted, match="its time was over"):
        table.apply(JoinTransaction(W, *first, (4,), 1))


def test_the_outcomes_of_the_last_ones_are_known() -> None:
    table = TransactionTable()
    begun = []
    for number in range(OUTCOMES_KEPT + 2):
        made = begin(table)
        assert made is not None
        begun.append(made)
        end(table, made, number % 2 == 0)
    assert [end(table, each, True).committed for each in begun[1:]] == [n % 2 == 0 for n in range(1, len(begun))]
    with pytest.raises(OutcomeUnknown):
        end(table, begun[0], True)


def test_an_id_goes_on_with_another_producer_when_its_epochs_are_used_up() -> None:
    table = TransactionTable()
    first = begin(table)
    assert first is not None
    table._by_name[W].epoch = EPOCH_MAX
    end(table, ProducerEpoch(7, EPOCH_MAX), True)
    assert begin(table, fresh=8) == (8, 0)


def test_ids_that_nobody_uses_are_forgotten_and_too_many_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, "TRANSACTION_IDS_MAX", 2)
    table = TransactionTable()
    made = begin(table)
    assert made is not None
    end(table, made, True)
    begin(table, "other")
    with pytest.raises(LimitReached):
        begin(table, "third", now_ms=TRANSACTION_IDLE_MS_MIN)
    assert begin(table, "third", now_ms=TRANSACTION_IDLE_MS_MIN + 10) is not None
    assert table.names() == ["other", "third"]


def test_one_that_goes_on_for_long_keeps_nobody_from_being_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, "TRANSACTION_IDS_MAX", 3)
    table = TransactionTable()
    begin(table, "slow")
    for number in range(9):
        name, now_ms = f"once-{number}", 1 + number * TRANSACTION_IDLE_MS_MIN
        made = begin(table, name, now_ms, fresh=10 + number)
        assert made is not None
        table.apply(EndTransaction(name, *made, True, "", now_ms))
        other = run_steps(TransactionTable.restored(run_steps(table.snapshot())))
        assert run_steps(other.snapshot()) == run_steps(table.snapshot())
        table = other
    assert table.names() == ["slow", "once-7", "once-8"]


def test_who_was_forgotten_begins_as_somebody_else_and_what_is_late_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transactions, "TRANSACTION_IDS_MAX", 1)
    table = TransactionTable()
    first = begin(table)
    assert first is not None
    end(table, first, True)
    begin(table, "other", now_ms=TRANSACTION_IDLE_MS_MIN + 10)
    with pytest.raises(TransactionAborted):
        table.apply(JoinTransaction(W, *first, (4,), 1))
    with pytest.raises(OutcomeUnknown):
        end(table, first, True)
    table.restore(TransactionTable())
    assert begin(table, fresh=9) == (9, 0)
    with pytest.raises(ProducerFenced):
        table.apply(JoinTransaction(W, *first, (4,), 1))


def test_a_transaction_has_a_bounded_number_of_partitions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, "TRANSACTION_GROUPS_MAX", 3)
    table = TransactionTable()
    made = begin(table)
    assert made is not None
    table.apply(JoinTransaction(W, *made, (1, 2, 3), 1))
    table.apply(JoinTransaction(W, *made, (3, 1), 1))
    with pytest.raises(BadRequest):
        table.apply(JoinTransaction(W, *made, (4,), 1))


def test_what_has_ended_begins_nowhere_as_long_as_it_could() -> None:
    fences = Fences()
    assert fences.check_open(10, 7, 0, 50) is None
    fences.end(10, 7, 0, 50)
    assert fences.check_open(10, 7, 0, 50) is not None
    assert fences.check_open(10, 7, 1, 90) is None
    fences.end(60, 8, 0, 100)
    assert len(fences) == 1, "the first could not come any more"
    assert fences.check_open(60, 7, 0, 50) is not None


def test_an_end_that_is_remembered_for_long_has_no_others_remembered_for_longer() -> None:
    """Else one transaction with a long time limit would fill the table of ends, and nobody began another one."""
    fences = Fences()
    for stamp_ms in range(5_000):
        long = stamp_ms % 1_000 == 0
        fences.end(stamp_ms, stamp_ms, 0, stamp_ms + (1_000_000 if long else 100))
    assert len(fences) < 250
    assert fences.check_open(5_000, 0, 0, 1_000_000) is not None
    snapshot = run_steps(fences.snapshot())
    assert run_steps(run_steps(Fences.restored(snapshot)).snapshot()) == snapshot


def test_where_the_clock_is_ahead_one_may_begin_by_that_clock_and_its_end_is_remembered_as_long() -> None:
    hour_ms = 3_600_000
    fences = Fences()
    refused = fences.check_open(hour_ms, 7, 0, 50)
    assert refused is not None
    until_ms = refused.details["clock_ms"] + LATE_MS
    assert fences.check_open(hour_ms + 5, 7, 0, until_ms) is None
    fences.end(hour_ms + 9, 7, 0, 50)
    for late_ms in (9, LATE_MS, LATE_MS + 1):
        fences.end(hour_ms + late_ms, 100 + late_ms, 0, 50)
        refused = fences.check_open(hour_ms + late_ms, 7, 0, until_ms)
        assert refused is not None, f"it would begin {late_ms} ms later, and nobody would end it"


def test_a_command_that_is_not_known_is_not_skipped() -> None:
    command = JoinTransaction(W, 7, 1, (3, 4), 5)
    assert decode_transaction_command(encode_transaction_command(command)) == command
    with pytest.raises(CommandUnknown):
        decode_transaction_command(bytes((45, 0x81, 0x18, 99)))
    with pytest.raises(CommandUnknown):
        decode_transaction_command(bytes((45, 0x82, 0x01, 0x01)))
