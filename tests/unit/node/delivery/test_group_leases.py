"""Leases that take several records of a message group."""

from __future__ import annotations

import random

import pytest

from node.delivery.attributes import RecordAttributes
from node.delivery.record_state import LEASED, READY
from node.delivery.snapshot import restore_subscription, snapshot_subscription
from node.dispatch.lease_selector import LeaseSelector
from node.state.dedup import DedupTable
from replication.machine.interface import run_steps
from tests.sampling import sampled
from tests.unit.node.delivery.group_leases_helpers import queue_of


def receive(shared, lease_id, limit, now_ms=0, replica=None):
    selector = LeaseSelector(shared)
    ranges = selector.choose_groups(limit, shared.window.end, 100, now_ms)
    runs = shared.lease_groups(now_ms, lease_id, f"pull.{lease_id}", ranges, 10)
    selector.release(ranges)
    if replica is not None:
        assert replica.lease_groups(now_ms, lease_id, f"pull.{lease_id}", ranges, 10) == runs
    offsets = [offset for first, last, _ in runs for offset in range(first, last + 1)]
    assert len(offsets) == sum(last - first + 1 for first, last in ranges)
    return offsets


def test_receive_exhausts_one_group_before_the_next():
    shared = queue_of("ababab")
    assert receive(shared, 1, 4) == [0, 1, 2, 4]
    assert receive(shared, 2, 4) == []


def test_group_stays_locked_until_its_last_lease_ends():
    shared = queue_of("aaaa")
    assert receive(shared, 1, 3) == [0, 1, 2]
    shared.return_(0, [(1, 0, 0)])
    shared.ack(0, [(1, 1, 1)])
    assert receive(shared, 2, 10) == []
    assert shared.lease(0, 3, "1.1.1", [(0, 3)], 10) == []
    shared.ack(0, [(1, 2, 2)])
    assert receive(shared, 4, 10) == [0, 3]


def test_lease_stops_at_a_delayed_or_expired_record():
    for options in ({"deliver_at_ms": 50}, {"expires_at_ms": 5}):
        shared = queue_of("aa")
        shared.add_records(0, RecordAttributes(2, 2, group="a", **options))
        shared.add_records(0, RecordAttributes(3, 3, group="a"))
        assert receive(shared, 1, 10, now_ms=5) == [0, 1]


def test_lease_skips_records_behind_a_gap_in_its_ranges():
    assert queue_of("aaa").lease_groups(0, 1, "pull.1", [(0, 0), (2, 2)], 10) == [(0, 0, 1)]


@pytest.mark.parametrize("seed", sampled(range(20), range(6)))
def test_random_histories_keep_order_across_snapshots(seed):
    rng = random.Random(seed)
    groups = rng.choices("abcd", k=60)
    shared, replica = queue_of(groups), queue_of(groups)
    for now_ms in range(150):
        states = {
            offset: state for first, last, state in shared.window.runs() for offset in range(first, last + 1)
        }
        leased = [offset for offset, state in states.items() if state.kind == LEASED]
        free = [offset for offset in states if groups[offset] not in {groups[each] for each in leased}]
        assert all(states[offset].kind == READY for offset in free)
        assert shared.window.ready.count == len({groups[offset] for offset in free})
        if not leased or rng.random() < 0.3:
            limit = rng.randint(1, 6)
            found = receive(shared, now_ms, limit, now_ms, replica)
            assert len(found) == min(limit, len(free))
            for group in {groups[offset] for offset in found}:
                waiting = [offset for offset in free if groups[offset] == group]
                taken = [offset for offset in found if groups[offset] == group]
                assert taken == waiting[: len(taken)]
        else:
            offset, action = rng.choice(leased), rng.choice(["ack", "return_", "reject", "due", "drop", "trim"])
            for each in (shared, replica):
                if action == "due":
                    each.due(now_ms)
                elif action == "drop":
                    each.drop(now_ms, offset, max(0, offset - 3), leased=bool(seed % 2))
                elif action == "trim":
                    each.trim(min(leased) + 1)
                else:
                    getattr(each, action)(now_ms, [(states[offset].lease_id, offset, offset)])
        snapshot = run_steps(snapshot_subscription(replica))
        assert snapshot == run_steps(snapshot_subscription(shared))
        replica = run_steps(restore_subscription(snapshot))
        assert list(replica.window.ready) == list(shared.window.ready)


def test_original_message_id_survives_a_snapshot():
    table = DedupTable()
    table.record("plain", 3, 0, 100)
    table.record("tagged", 4, 0, 100, "first")
    assert table.record("tagged", 5, 1, 101, "second") == 4
    rows = run_steps(table.snapshot())
    assert list(rows[0]) == ["plain", 3, 100], "older nodes read three fields"
    restored = run_steps(DedupTable.restored(rows))
    assert [restored.original(each) for each in ("plain", "tagged", "other")] == [(3, ""), (4, "first"), None]
