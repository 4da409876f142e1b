"""How transactions interact with expiry, seeks and retention in one partition."""

from __future__ import annotations

from dataclasses import replace

import pytest

from cluster.model.topic_settings import TopicSettings
from node.delivery.attributes import RecordAttributes
from node.partition.browse.trace import trace_record
from node.state import transactions
from node.state.transactions import LEVEL_6_LIMITS
from node.structures.run_map import HIGHEST_OFFSET
from plait.wire.batch import BatchBuilder, read_header
from plait.wire.batch.header import transactional
from plait.wire.errors import BadRequest, TransactionAborted
from tests.partition_commands import Command
from tests.sampling import sampled
from tests.unit.node.state.transactions_helpers import UNTIL_MS, Log

RULES = [0, False, False]


def test_delayed_message_expires_while_locked_by_a_transaction() -> None:
    log = Log(is_queue=True)
    log.begin(1, producer_id=7)
    log.publish(1, producer_id=7, attributes=(RecordAttributes(0, 0, deliver_at_ms=100, expires_at_ms=50),))
    log.command(60, Command.DUE)
    log.end(70, 7, committed=True)
    log.command(100, Command.DUE)
    assert log.state.backlog_records() == 0


def test_seek_releases_transactional_acks() -> None:
    """Two transactions ack the same record. Ending the first must not release the second's lock."""
    log = Log(is_queue=False)
    log.command(1, Command.CREATE_SUBSCRIPTION, "eu", 1, 0, RULES, False)
    log.publish(1)
    for producer_id in (7, 8):
        log.begin(2, producer_id)
        lease_id, runs = log.command(2, Command.LEASE, "eu", "1.1.1", 10_000, [[0, 0]])
        assert runs == [(0, 0, 1)]
        take = (Command.ACK_IN_TRANSACTION, producer_id, 0, "eu", [[lease_id, 0, 0]])
        assert log.command(2, *take) == (1, [])
        if producer_id == 7:
            log.command(3, Command.SEEK, "eu", 1, 0)
            assert log.command(3, *take) == (0, [(0, 0)]), "the seek invalidated the lease"
    log.end(4, 7, committed=True)
    log.end(5, 8, committed=False)
    assert log.state.shared["eu"].window.ready_within() == [(0, 0)]


def test_record_attributes_count_toward_the_range_limit() -> None:
    """Ending the transaction visits each range on the event loop."""
    log = Log(is_queue=True)
    log.begin(1, producer_id=7)
    attributes = tuple(RecordAttributes(at, at, dedup=f"{at}", dedup_until_ms=50) for at in range(3))
    log.publish(1, 3, producer_id=7, attributes=attributes)
    assert log.state.transactions.open[7].range_count == 4
    builder = BatchBuilder(producer_id=7, producer_epoch=0, base_sequence=3)
    builder.append(b"x", timestamp_ms=1)
    header = read_header(bytes(transactional(builder.build())))
    log.state.transactions.check("orders/0", header, LEVEL_6_LIMITS.ranges - 4)
    with pytest.raises(BadRequest):
        log.state.transactions.check("orders/0", header, LEVEL_6_LIMITS.ranges - 3)


def test_retried_ack_does_not_count_toward_the_range_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, "LEVEL_6_LIMITS", replace(LEVEL_6_LIMITS, ranges=3))
    log = Log(is_queue=True)
    log.publish(1, 8)
    log.begin(1, producer_id=7)
    lease_id, _ = log.command(1, Command.LEASE, "", "1.1.1", 10_000, [[0, 7]])
    take = (Command.ACK_IN_TRANSACTION, 7, 0, "", [[lease_id, 0, 0], [lease_id, 2, 2]])
    for _ in range(2):  # the first response was lost
        assert log.command(1, *take) == (2, [])
    more = log.command(1, *take[:-1], [[lease_id, 4, 4], [lease_id, 6, 6]])
    assert isinstance(more, BadRequest)


@pytest.mark.parametrize("is_queue", [True, False])
def test_large_transaction_ends_in_steps_and_survives_snapshots(is_queue: bool) -> None:
    log, count = Log(is_queue), 300
    for producer_id in (7, 8):
        assert log.command(1, Command.BEGIN_TRANSACTION, producer_id, 0, UNTIL_MS, True) is None
    attributes = tuple(
        RecordAttributes(at, at, 5 + at % 2, dedup=f"{at}", dedup_until_ms=50) for at in range(count)
    )
    log.publish(1, count, producer_id=7, attributes=attributes if is_queue else ())
    for number in range(3):
        log.publish(1, producer_id=8, sequence=number)
        log.publish(1, producer_id=7, sequence=count + number)
    for producer_id, committed in ((8, False), (7, True)):
        while log.command(9, Command.END_TRANSACTION, producer_id, 0, committed, UNTIL_MS, 70):
            pass
    state = log.state
    assert (state.transactions.held_records, state.last_stable_offset) == (0, count + 6)
    if is_queue:
        assert state.backlog_records() == count + 3
    else:
        assert list(state.transactions.aborted) == [(count + at, count + at) for at in (0, 2, 4)]


def test_overlapping_ack_ranges_are_applied_once() -> None:
    """No client input may produce an entry that fails to apply, which would stop every replica."""
    log = Log(is_queue=True)
    log.publish(1, 8)
    log.begin(1, producer_id=7)
    lease_id, _ = log.command(1, Command.LEASE, "", "1.1.1", 10_000, [[0, 7]])
    items = [[lease_id, 4, 7], [lease_id, 0, 5], [lease_id, 0, 5]]
    assert log.command(1, Command.ACK_IN_TRANSACTION, 7, 0, "", items)[1] == []
    log.end(1, 7, committed=True)
    assert log.state.backlog_records() == 0


def test_new_subscription_traces_aborted_records() -> None:
    log = Log(is_queue=False)
    log.begin(1, producer_id=7)
    log.publish(1, producer_id=7)
    log.end(1, 7, committed=False)
    log.publish(1, producer_id=7, sequence=1)  # accepted before the leader saw the abort
    log.command(1, Command.CREATE_SUBSCRIPTION, "eu", 1, 0, RULES, False)
    assert [trace_record(log.state.shared["eu"], offset, 1)["state"] for offset in (0, 1)] == [
        "aborted",
        "aborted",
    ]


def in_pieces(pieces: int, is_queue: bool = True) -> Log:
    """Build a transaction with `pieces` published ranges and as many acknowledged ranges."""
    log = Log(is_queue)
    log.publish(1, 2 * pieces)
    if not is_queue:
        log.command(1, Command.CREATE_SUBSCRIPTION, "eu", 1, 0, RULES, False)
    name = "" if is_queue else "eu"
    log.begin(1, producer_id=7)
    lease_id, _ = log.command(1, Command.LEASE, name, "1.1.1", 10_000, [[0, 2 * pieces - 1]])
    items = [[lease_id, at, at] for at in range(0, 2 * pieces, 2)]
    assert log.command(1, Command.ACK_IN_TRANSACTION, 7, 0, name, items) == (pieces, [])
    for number in range(pieces):
        option = RecordAttributes(0, 0, deliver_at_ms=500, priority=number % 3) if is_queue else None
        log.publish(1, producer_id=7, sequence=number, attributes=(option,) if option is not None else ())
        log.publish(1)
    return log


@pytest.mark.parametrize("is_queue", sampled([True, False], [True]))
@pytest.mark.parametrize("committed", [True, False])
def test_fragmented_transaction_ends_in_steps(is_queue: bool, committed: bool) -> None:
    log, other = in_pieces(60, is_queue), in_pieces(60, is_queue)
    name = "" if is_queue else "eu"
    steps = 0
    is_more = True
    while is_more:
        before = set(log.state.shared[name].window.runs())
        is_more = log.command(2, Command.END_TRANSACTION, 7, 0, committed, UNTIL_MS, 10)
        assert len(before - set(log.state.shared[name].window.runs())) <= 30, "a run and its neighbours, ten times"
        steps += 1
    assert steps > 12
    assert not other.command(2, Command.END_TRANSACTION, 7, 0, committed, UNTIL_MS)
    assert log.state.snapshot() == other.state.snapshot(), "same result as a single step"
    assert not log.state.transactions.held_records


def test_ending_transaction_accepts_no_more_work() -> None:
    log = in_pieces(5, is_queue=False)
    assert log.command(2, Command.END_TRANSACTION, 7, 0, True, UNTIL_MS, 1)
    assert isinstance(log.command(2, Command.BEGIN_TRANSACTION, 7, 0, UNTIL_MS), TransactionAborted)
    assert isinstance(log.command(2, Command.ACK_IN_TRANSACTION, 7, 0, "eu", []), TransactionAborted)
    late = log.state.next_offset
    log.publish(2, producer_id=7, sequence=5)  # accepted before the end began
    while log.command(2, Command.END_TRANSACTION, 7, 0, False, UNTIL_MS, 1):
        pass  # the first decision wins
    assert list(log.state.transactions.aborted) == [(late, late)]
    assert log.state.last_stable_offset == late + 1


def test_retention_stops_at_the_last_stable_offset() -> None:
    log = Log(is_queue=False)
    log.publish(1_000)
    log.begin(1_000, producer_id=7)
    log.publish(1_000, producer_id=7)
    log.publish(1_000)
    keeps = TopicSettings(retention_ms=500, retention_bytes=1)
    assert log.state.retention_point(keeps, 5_000) == 1
    log.end(5_000, 7, committed=True)
    assert log.state.retention_point(keeps, 5_000) == 3


@pytest.mark.parametrize("how", ["begins", "seeks"])
def test_subscription_at_the_end_gets_records_committed_later(how: str) -> None:
    log = Log(is_queue=False)
    log.publish(1)
    log.begin(1, producer_id=7)
    log.publish(1, producer_id=7)
    log.command(1, Command.CREATE_SUBSCRIPTION, "eu", 1, HIGHEST_OFFSET if how == "begins" else 0, RULES, False)
    if how == "seeks":
        assert log.command(1, Command.SEEK, "eu", 1, HIGHEST_OFFSET) == 1
    log.end(1, 7, committed=True)
    assert log.command(1, Command.LEASE, "eu", "1.1.1", 10_000, [[0, 1]])[1] == [(1, 1, 1)]
