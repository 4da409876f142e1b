"""Message traces: recorded events and the limits of the history."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings

from node.delivery import history as history_module
from node.delivery.attributes import RecordAttributes
from node.delivery.history import HISTORY_MS
from node.delivery.record_state import DEAD_LETTER_PENDING, LEASED
from node.delivery.redrive_locks import lock_for_redrive, unlock_from_redrive
from node.partition.browse.trace import trace_record
from node.state.machine import PartitionState
from tests.partition_commands import Command
from tests.unit.node.delivery.attributes_model import DONE
from tests.unit.node.delivery.attributes_model_helpers import HISTORIES, History
from tests.unit.node.memory_log import batch_entry, command_entry

LEASE_MS = 100


class Queue:
    """A queue's replicated state, and the entries that made it."""

    def __init__(self, records: int = 10) -> None:
        self.state = PartitionState(is_queue=True)
        self.index = 0
        self.state.apply(batch_entry(self._next(), 0, *[b"x"] * records))

    def _next(self) -> int:
        self.index += 1
        return self.index

    def do(self, stamp_ms: int, *command: Any) -> Any:
        return self.state.apply(command_entry(self._next(), stamp_ms, list(command)))[0]

    def lease(self, stamp_ms: int, first: int, last: int, consumer: str = "1.1.1") -> int:
        lease_id, _ = self.do(stamp_ms, Command.LEASE, "", consumer, LEASE_MS, [[first, last]])
        return int(lease_id)

    def tell(self, offset: int, now_ms: int) -> dict[str, Any]:
        return trace_record(self.state.shared[""], offset, now_ms)

    def words(self, offset: int, now_ms: int) -> list[tuple[int, str]]:
        return [(each["at_ms"], each["what"]) for each in self.tell(offset, now_ms)["events"]]


def test_trace_lists_every_delivery_until_the_ack() -> None:
    queue = Queue()
    assert queue.tell(3, 10) == {"state": "ready", "events": [], "known_since_ms": 0, "acks_since_ms": 0}
    first = queue.lease(10, 0, 5)
    queue.do(20, Command.RETURN, "", [[first, 3, 3]], 30)
    assert queue.tell(3, 20)["state"] == "delayed"
    queue.do(50, Command.DUE)
    queue.lease(60, 3, 3, "2.1.7")
    assert queue.tell(3, 60)["state"] == "leased"
    queue.do(70, Command.CONSUMER_GONE, "2.1.7")
    queue.lease(80, 3, 3)
    queue.do(180, Command.DUE)
    last = queue.lease(190, 3, 3)
    queue.do(200, Command.ACK, "", [[last, 3, 3]])
    found = queue.tell(3, 200)
    assert found["state"] == "acked"
    assert [(each["at_ms"], each["what"], each["consumer"], each["deliveries"]) for each in found["events"]] == [
        (10, "leased", "1.1.1", 1),
        (20, "returned", "1.1.1", 1),
        (60, "leased", "2.1.7", 2),
        (70, "consumer-gone", "2.1.7", 2),
        (80, "leased", "1.1.1", 3),
        (180, "lease-ended", "1.1.1", 3),
        (190, "leased", "1.1.1", 4),
        (200, "acked", "1.1.1", 4),
    ]
    assert found["events"][1]["until_ms"] == 50


def test_trace_shows_dead_letter_reason_and_move() -> None:
    queue = Queue()
    queue.do(1, Command.CONFIGURE, "", [1, True, False])
    lease = queue.lease(10, 0, 1)
    queue.do(20, Command.RETURN, "", [[lease, 0, 0]], 0)
    queue.do(20, Command.REJECT, "", [[lease, 1, 1]])
    assert queue.tell(0, 20)["state"] == "dead-letter"
    queue.do(30, Command.DEAD_LETTERED, "", 0, 0)
    found = queue.tell(0, 30)
    assert found["state"] == "moved"
    assert [(each["what"], each.get("why")) for each in found["events"]] == [
        ("leased", None),
        ("returned", None),
        ("given-up", "max-deliveries"),
        ("moved", None),
    ]
    assert queue.tell(1, 30)["events"][1]["why"] == "rejected"


def test_trace_shows_claims_purges_and_redrives() -> None:
    queue = Queue()
    lease = queue.lease(10, 0, 4)
    queue.do(15, Command.ACK, "", [[lease, 0, 0]])
    queue.do(20, Command.CLAIM, "", "1.1.2", LEASE_MS, [[1, 1]], 5, 10, True)
    queue.do(30, Command.PURGE, "", 0, 8, False)
    found = queue.tell(1, 30)
    assert found["state"] == "leased"
    assert [(each["at_ms"], each["what"], each["consumer"]) for each in found["events"]] == [
        (10, "leased", "1.1.1"),
        (20, "claimed", "1.1.1"),
        (20, "leased", "1.1.2"),
    ]
    assert queue.tell(0, 30)["state"] == "acked"
    assert queue.words(5, 30) == [(30, "dropped")]
    assert queue.tell(8, 30)["state"] == "ready"
    lock_for_redrive(queue.state.shared[""], 8, 9)
    queue.state.shared[""].finish_dead_letters(8, 8)
    unlock_from_redrive(queue.state.shared[""], 9, 9)
    assert [each["what"] for each in queue.tell(8, 30)["events"]] == ["taken-back", "moved"]
    assert [each["what"] for each in queue.tell(9, 30)["events"]] == ["taken-back", "stayed"]


def test_trace_shows_drop_reason() -> None:
    queue = Queue()
    lease = queue.lease(10, 0, 0)
    queue.do(20, Command.REJECT, "", [[lease, 0, 0]])
    queue.do(30, Command.DROP, "", 2, 10)
    queue.state.shared[""].add_records(30, RecordAttributes(10, 10, expires_at_ms=40))
    queue.state.next_offset = 11
    queue.do(40, Command.DUE)
    queue.state.shared[""].skip(11, 11)
    assert (queue.tell(0, 50)["state"], queue.tell(0, 50)["events"][-1]["why"]) == ("dropped", "rejected")
    assert queue.words(2, 50) == [(30, "dropped")]
    assert queue.words(3, 50) == []
    assert queue.tell(10, 50)["events"] == [{"at_ms": 40, "what": "dropped", "why": "expired"}]
    assert queue.tell(11, 50)["state"] == "duplicate"


def test_trace_reports_truncated_history(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history_module, "HISTORY_EVENTS_MAX", 3)
    queue = Queue(20)
    lease = queue.lease(10, 0, 19)
    for offset in range(0, 10, 2):  # each an event of its own
        queue.do(20 + offset, Command.ACK, "", [[lease, offset, offset]])
    assert queue.words(0, 30) == []
    assert queue.tell(0, 30) == {"state": "gone", "events": [], "known_since_ms": 0, "acks_since_ms": 25}
    assert queue.words(8, 30) == [(10, "leased"), (28, "acked")]
    for offset in range(1, 9, 2):
        queue.do(30 + offset, Command.RETURN, "", [[lease, offset, offset]], 0)
    assert queue.tell(1, 40)["known_since_ms"] == 34
    assert queue.words(7, 40) == [(10, "leased"), (37, "returned")]
    assert queue.words(7, 40 + HISTORY_MS) == [], "it is too long ago"
    assert queue.tell(7, 40 + HISTORY_MS)["known_since_ms"] == 40


def test_restored_replica_reports_when_its_history_starts() -> None:
    queue = Queue()
    lease = queue.lease(10, 0, 9)
    queue.do(20, Command.ACK, "", [[lease, 0, 4]])
    late = Queue()
    late.state.restore(queue.state.snapshot())
    assert late.state.snapshot() == queue.state.snapshot()
    assert late.tell(0, 30) == {"state": "gone", "events": [], "known_since_ms": 20, "acks_since_ms": 20}
    late.index = queue.index
    for each in (queue, late):
        each.do(30, Command.ACK, "", [[lease, 5, 9]])
    assert late.words(5, 30) == queue.words(5, 30) == [(10, "leased"), (30, "acked")]


def test_adjacent_records_share_an_event() -> None:
    queue = Queue(100)
    for offset in range(100):
        queue.do(offset, Command.DROP, "", 1, 100)
    assert len(queue.state.shared[""].history._others) == 1
    assert queue.words(7, 100) == [(99, "dropped")]
    queue = Queue(100)
    lease = queue.lease(0, 0, 99)
    for offset in range(100):
        queue.do(offset * 20, Command.ACK, "", [[lease, offset, offset]])
    assert len(queue.state.shared[""].history._acked) == 2
    assert [queue.words(offset, 2_000)[-1] for offset in (7, 51)] == [(1_000, "acked"), (1_980, "acked")]


@given(history=HISTORIES)
@settings(max_examples=100, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_final_trace_state_matches_the_model(history: Any) -> None:
    state = History()
    for command, a, b in history:
        command(state, a, b)
        state.steady.history.now_ms = state.stamp
        state.steady.new_dead_letters.clear()
    for offset, cell in enumerate(state.model.cells):
        found = trace_record(state.steady, offset, state.stamp)
        if cell.kind == DONE:
            assert found["state"] in ("acked", "dropped", "moved", "duplicate", "gone")
        elif cell.kind == LEASED:
            assert found["events"][-1]["consumer"] == cell.consumer
            assert found["events"][-1]["deliveries"] == cell.deliveries
        elif cell.kind == DEAD_LETTER_PENDING:
            why = "taken-back" if offset in state.redriven else "given-up"
            assert (found["state"], found["events"][-1]["what"]) == ("dead-letter", why)
        else:
            assert found["state"] in ("ready", "waiting", "delayed", "expired")
        leased = [each["deliveries"] for each in found["events"] if each["what"] == "leased"]
        assert leased == sorted(leased)
