"""Purge and redrive commands applied to a queue's state."""

from __future__ import annotations

import cbor2

from node.delivery.attributes import RecordAttributes
from node.delivery.purge import PURGE_RUNS_MAX, SWEEP_RUNS_MAX
from node.delivery.subscription import Settled
from node.state.machine import SNAPSHOT_VERSION, PartitionState
from node.state.redrive import TARGET_DELETED, Redrive
from plait.wire.errors import InUse
from tests.partition_commands import Command
from tests.unit.node.state.handlers_helpers import Log


def test_purge_skips_leased_and_later_records() -> None:
    log = Log()
    lease = log.lease("1.1.1", 2, 3)
    assert log.purge(8) == 6
    assert log.live == [2, 3, 8, 9]
    assert log.purge(8) == 0
    assert log.purge(99, leased=True) == 4
    assert log.live == []
    assert log.apply(Command.ACK, "", [[lease, 2, 2]]) == Settled(0, [(2, 2)])


def test_purge_keeps_pending_dead_letters() -> None:
    log = Log()
    log.apply(Command.DEAD_LETTER, "", 2, 10)
    assert log.purge(10, leased=True) == 8
    assert log.live == [0, 1]
    log.apply(Command.DEAD_LETTERED, "", 0, 1)
    assert log.live == []


ORDER = ["token", "", "", "", 1 << 60]


def test_redrive_skips_leased_records_and_finishes_when_all_are_moved() -> None:
    log = Log()
    log.lease("1.1.1", 1, 1)
    assert log.apply(Command.REDRIVE, "", ORDER) == 10
    log.apply(Command.REDRIVE_STEP, "", 1, 0, 4, [["a", [[0, 1]]], ["b", [[2, 2]]]], [["why", 1]])
    redrive = log.state.redrive
    assert (redrive.scan_offset, redrive.remaining, redrive.waiting, redrive.stayed) == (4, 8, 2, {"why": 1})
    assert log.state.backlog_records() == 8
    log.apply(Command.REDRIVE_STEP, "", 1, 0, 4, [["a", [[3, 3]]]], [])
    assert redrive.waiting == 2, "a repeated step is ignored"
    log.apply(Command.REDRIVEN, "", 1, "b", 2, 2)
    log.apply(Command.REDRIVEN, "", 1, "b", 2, 2)
    log.apply(Command.REDRIVE_STEP, "", 1, 4, 10, [["a", [[4, 9]]]], [])
    assert (redrive.moved, redrive.waiting, redrive.outboxes["a"].moved, redrive.is_finished) == (1, 7, 0, False)
    log.apply(Command.REDRIVEN, "", 1, "a", 0, 0)
    log.apply(Command.REDRIVEN, "", 1, "a", 4, 9)
    assert (redrive.moved, redrive.is_finished, redrive.outboxes) == (8, True, {})
    assert log.live == [1, 3]


def test_redrive_start_is_idempotent_and_exclusive() -> None:
    log = Log()
    assert log.apply(Command.REDRIVE, "", [*ORDER[:4], 3]) == 3
    assert log.apply(Command.REDRIVE, "", [*ORDER[:4], 3]) == 3
    refusal = log.apply(Command.REDRIVE, "", ["other", *ORDER[1:]])
    assert isinstance(refusal, InUse)
    log.apply(Command.REDRIVE_STEP, "", 1, 0, 10, [["a", [[0, 9]]]], [])
    assert (log.state.redrive.waiting, log.live) == (3, list(range(10)))
    log.apply(Command.REDRIVEN, "", 1, "a", 0, 2)
    assert log.apply(Command.REDRIVE, "", ["other", *ORDER[1:]]) == 7
    assert log.state.redrive.producer_id(5) != Redrive(1).producer_id(5)


def test_stopped_redrive_requeues_unsent_records() -> None:
    log = Log()
    log.apply(Command.REDRIVE, "", ORDER)
    log.apply(Command.REDRIVE_STEP, "", 1, 0, 6, [["a", [[0, 1], [4, 5]]], ["b", [[2, 2]]]], [])
    log.apply(Command.REDRIVE_STOP, "")
    log.apply(Command.REDRIVE_STEP, "", 1, 6, 8, [["a", [[6, 7]]]], [])
    assert (log.state.redrive.waiting, log.state.redrive.status()["state"]) == (3, "running")
    assert log.apply(Command.LEASE, "", "1.1.1", 60_000, [[0, 9]])[1] == [(3, 9, 1)]
    log.apply(Command.REDRIVEN, "", 1, "a", 0, 1)
    log.apply(Command.REDRIVEN, "", 1, "b", 2, 2)
    assert log.state.redrive.status()["state"] == "stopped"
    assert (log.state.redrive.moved, log.live) == (3, [3, 4, 5, 6, 7, 8, 9])


def test_records_stay_when_the_redrive_target_is_deleted() -> None:
    log = Log()
    log.return_(log.lease("1.1.1", 0, 1), 0, 1)
    log.apply(Command.REDRIVE, "", ORDER)
    log.apply(Command.REDRIVE_STEP, "", 1, 0, 10, [["a/0/7", [[0, 4]]], ["b/0/8", [[5, 9]]]], [])
    log.apply(Command.REDRIVEN, "", 1, "a/0/7", 0, 0)
    log.apply(Command.REDRIVE_BACK, "", 1, "a/0/7")
    log.apply(Command.REDRIVE_BACK, "", 1, "a/0/7")
    log.apply(Command.REDRIVEN, "", 1, "a/0/7", 1, 4)
    log.apply(Command.REDRIVEN, "", 1, "b/0/8", 5, 9)
    redrive = log.state.redrive
    assert (redrive.is_finished, redrive.moved, redrive.waiting, redrive.stayed) == (
        True,
        6,
        0,
        {TARGET_DELETED: 4},
    )
    assert (log.live, log.state.backlog_records()) == ([1, 2, 3, 4], 4)
    assert log.apply(Command.LEASE, "", "1.1.1", 60_000, [[0, 9]])[1] == [(1, 1, 2), (2, 4, 1)]


def test_purge_of_a_fragmented_window_takes_several_steps() -> None:
    log = Log(4 * PURGE_RUNS_MAX + SWEEP_RUNS_MAX)
    records = log.state.next_offset
    for offset in range(0, records, 2):
        log.lease("1.1.1", offset, offset)
    gone, at, over = log.apply(Command.PURGE, "", 0, records, False)
    assert 0 < gone < PURGE_RUNS_MAX
    assert (at < records, over) == (True, False)
    assert log.purge(records) == records // 2 - gone
    assert log.purge(records, leased=True) == records // 2
    assert (log.live, log.state.start_offset) == ([], records)


def test_records_returned_by_a_redrive_keep_their_delay() -> None:
    log = Log(4)
    shared = log.state.shared[""]
    log.apply(Command.RETURN, "", [[log.lease("1.1.1", 0, 1), 0, 1]], 50)
    shared.add_records(100, RecordAttributes(4, 5, deliver_at_ms=170))
    log.state.next_offset = 6
    log.apply(Command.REDRIVE, "", ORDER)
    assert shared.window.free_ranges(0, 5) == [(0, 5)]
    log.apply(Command.REDRIVE_STEP, "", 1, 0, 6, [["a/0/7", [[0, 0], [4, 4]]], ["b/0/8", [[1, 1], [5, 5]]]], [])
    assert log.state.redrive.waiting == 4
    log.apply(Command.REDRIVEN, "", 1, "a/0/7", 0, 0)
    log.apply(Command.REDRIVEN, "", 1, "a/0/7", 4, 4)
    log.apply(Command.REDRIVE_BACK, "", 1, "b/0/8")
    assert (log.live, shared.window.free_ranges(0, 5)) == ([1, 2, 3, 5], [(1, 3), (5, 5)])
    for stamp_ms, delayed in ((149, 2), (150, 1), (169, 1), (170, 0)):
        log.apply(Command.DUE, stamp_ms=stamp_ms)
        assert shared.summary().delayed == delayed


def test_redrive_survives_a_snapshot_and_changes_its_version_only_when_used() -> None:
    log = Log()
    assert cbor2.loads(log.state.snapshot())[0] == SNAPSHOT_VERSION - 1
    log.apply(Command.REDRIVE, "", ORDER)
    log.apply(Command.REDRIVE_STEP, "", 1, 0, 4, [["a", [[0, 1]]], ["b", [[2, 2]]]], [["why", 1]])
    log.apply(Command.REDRIVEN, "", 1, "a", 0, 0)
    restored = PartitionState(is_queue=True)
    restored.restore(log.state.snapshot())
    assert restored.snapshot() == log.state.snapshot()
    assert restored.redrive.status() == log.state.redrive.status()
    assert restored.redrive.outboxes["a"].moved == 1
