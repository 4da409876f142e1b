"""The transaction coordinator's table: command results and expiry.

tests/unit/node/state/test_transactions_model.py covers its interaction with partitions.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from cluster.consumer_groups.limits import LIMITS
from cluster.model.command_table import CommandUnknown
from cluster.transactions import table as transactions
from cluster.transactions.commands import (
    BeginAttempt,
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
from plait.wire.errors import LimitReached, OutcomeUnknown, ProducerFenced, TransactionAborted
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


def test_earlier_attempt_of_the_same_client_is_refused_after_a_snapshot() -> None:
    table, client = TransactionTable(), 5 << 32
    assert table.apply(BeginAttempt(W, 7, 5_000, 1, "", client + 2)) == (7, 0)
    table = run_steps(TransactionTable.restored(run_steps(table.snapshot())))
    with pytest.raises(ProducerFenced):
        table.apply(BeginAttempt(W, 8, 5_000, 1, "", client + 1))
    assert table.apply(BeginAttempt(W, 8, 5_000, 1, "", client + 3)) == (7, 1)
    assert table.apply(BeginAttempt(W, 8, 5_000, 1, "", (4 << 32) + 1)) == (7, 2)


def test_decision_is_final_and_completes_before_the_next_transaction() -> None:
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


def test_empty_transaction_ends_immediately() -> None:
    table = TransactionTable()
    first = begin(table)
    assert first is not None
    assert end(table, first, False, "it was asked for") == (False, "it was asked for", True)
    assert not table.active


def test_begin_aborts_and_fences_the_previous_transaction() -> None:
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


def test_join_after_end_reports_the_reason() -> None:
    table = TransactionTable()
    first = begin(table)
    assert first is not None
    end(table, first, False, "its time was over")
    with pytest.raises(TransactionAborted, match="its time was over"):
        table.apply(JoinTransaction(W, *first, (4,), 1))


def test_recent_outcomes_are_retained() -> None:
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


def test_epoch_exhaustion_assigns_a_new_producer_id() -> None:
    table = TransactionTable()
    first = begin(table)
    assert first is not None
    table._by_name[W].epoch = EPOCH_MAX
    end(table, ProducerEpoch(7, EPOCH_MAX), True)
    assert begin(table, fresh=8) == (8, 0)


def test_idle_ids_expire_and_id_count_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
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


def test_long_transaction_does_not_block_id_expiry(monkeypatch: pytest.MonkeyPatch) -> None:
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


def test_expired_id_gets_a_new_producer_and_late_requests_are_rejected(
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
    monkeypatch.setattr(TransactionTable, "limits", replace(LIMITS, transaction_partitions=3))
    table = TransactionTable()
    made = begin(table)
    assert made is not None
    table.apply(JoinTransaction(W, *made, (1, 2, 3), 1))
    table.apply(JoinTransaction(W, *made, (3, 1), 1))
    with pytest.raises(LimitReached):
        table.apply(JoinTransaction(W, *made, (4,), 1))


def test_ended_transaction_is_fenced_while_it_could_still_begin() -> None:
    fences = Fences()
    assert fences.check_open(10, 7, 0, 50) is None
    fences.end(10, 7, 0, 50)
    assert fences.check_open(10, 7, 0, 50) is not None
    assert fences.check_open(10, 7, 1, 90) is None
    fences.end(60, 8, 0, 100)
    assert len(fences) == 1, "the first could not come any more"
    assert fences.check_open(60, 7, 0, 50) is not None


def test_long_lived_fence_does_not_delay_expiry_of_others() -> None:
    """Otherwise one transaction with a long timeout would fill the fence table and block new transactions."""
    fences = Fences()
    for stamp_ms in range(5_000):
        long = stamp_ms % 1_000 == 0
        fences.end(stamp_ms, stamp_ms, 0, stamp_ms + (1_000_000 if long else 100))
    assert len(fences) < 250
    assert fences.check_open(5_000, 0, 0, 1_000_000) is not None
    snapshot = run_steps(fences.snapshot())
    assert run_steps(run_steps(Fences.restored(snapshot)).snapshot()) == snapshot


def test_begin_and_fence_expiry_allow_for_a_fast_clock() -> None:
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
