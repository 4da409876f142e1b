"""Examples of shared subscription behaviour. test_subscription_model.py covers combinations."""

from __future__ import annotations

import pytest

from node.delivery import inflight_window, record_state, subscription
from node.delivery.attributes import RecordAttributes
from node.delivery.overflow import dead_letter_oldest, drop_oldest
from node.delivery.purge import PURGE_RUNS_MAX, purge
from node.delivery.record_state import NEVER_MS, OVERFLOW
from node.delivery.snapshot import restore_subscription, snapshot_subscription
from node.delivery.subscription import SharedSubscription
from node.dispatch.lease_selector import LeaseSelector
from replication.machine.interface import run_steps

A, B = "1.1.1", "1.1.2"


def test_leased_records_are_done_when_they_are_acknowledged() -> None:
    queue = SharedSubscription()
    assert queue.lease(100, 1, A, [(0, 9)], 30_000) == [(0, 9, 1)]
    assert queue.ack(200, [(1, 0, 9)]) == (10, [])
    assert (queue.window.floor, queue.window.end, queue.window.range_count) == (10, 10, 0)
    assert queue.backlog_records(15) == 5


def test_the_floor_stays_at_the_first_record_that_is_not_done() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 30_000)
    queue.ack(200, [(1, 1, 9)])
    assert queue.window.floor == 0
    assert queue.live_ranges(12) == [(0, 0), (10, 11)]


def test_requeued_record_keeps_its_position() -> None:
    queue = SharedSubscription()
    selector = LeaseSelector(queue)
    queue.lease(100, 1, A, [(0, 9)], 30_000)
    queue.return_(150, [(1, 4, 5)])
    assert selector.choose(3, 20) == [(4, 5), (10, 10)]


def test_delivery_count_and_first_delivery_time_are_tracked() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 1)], 30_000)
    queue.return_(150, [(1, 0, 1)])
    assert queue.lease(200, 2, B, [(0, 1)], 30_000) == [(0, 1, 2)]
    (listed,) = queue.pending(260)
    assert (listed.consumer, listed.deliveries, listed.idle_ms, listed.first_delivery_ms) == (B, 2, 60, 100)


def test_uncounted_requeue_restores_the_initial_state() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 30_000)
    queue.return_(150, [(1, 0, 9)], count_delivery=False)
    assert run_steps(snapshot_subscription(queue)) == run_steps(snapshot_subscription(SharedSubscription()))


def test_expired_lease_is_requeued_only_by_a_due_command() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    assert queue.next_deadline_ms() == 150
    assert queue.due(149) == 0
    assert queue.ack(151, [(1, 0, 0)]) == (1, [])  # late, but not yet redelivered
    assert queue.due(151) == 9
    assert queue.window.ready_within() == [(1, 9)]
    assert queue.next_deadline_ms() is None


def test_a_lease_without_deadline_never_expires() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 0)], NEVER_MS)
    assert queue.next_deadline_ms() is None
    assert queue.due(1 << 50) == 0


def test_stale_lease_cannot_settle_redelivered_records() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    queue.due(150)
    queue.lease(160, 2, B, [(0, 9)], 50)
    for settle in (queue.ack, queue.return_):
        assert settle(170, [(1, 0, 9)]) == (0, [(0, 9)])
    assert queue.extend(170, [(1, 0, 9)], 1_000) == (0, [(0, 9)])
    assert queue.leased_by(B) == 10
    assert queue.next_deadline_ms() == 210


def test_ack_reports_lost_ranges() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    queue.ack(110, [(1, 3, 4)])
    assert queue.ack(120, [(1, 0, 12)]) == (8, [(3, 4), (10, 12)])
    assert queue.ack(130, [(1, 5, 6), (7, 7, 8)]) == (0, [(5, 8)])


def test_ack_accepts_a_huge_range() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    assert queue.ack(110, [(1, 0, (1 << 62))]) == (10, [(10, 1 << 62)])


def test_extending_moves_the_deadline_of_just_those_records() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    assert queue.extend(120, [(1, 0, 4)], 500) == (5, [])
    assert queue.due(200) == 5
    assert queue.window.ready_within() == [(5, 9)]
    assert queue.next_deadline_ms() == 620
    queue.extend(210, [(1, 0, 0)], 0)
    assert queue.next_deadline_ms() == 210


def test_consumer_disconnect_requeues_its_leases() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 4)], 50)
    queue.lease(100, 2, B, [(5, 9)], 50)
    queue.lease(100, 3, A, [(10, 14)], 50)
    queue.ack(110, [(1, 2, 2)])
    assert queue.consumers() == [A, B]
    assert queue.consumer_gone(120, A) == 9
    assert queue.consumers() == [B]
    assert queue.window.ready_within() == [(0, 1), (3, 4), (10, 14)]


def test_delayed_requeue_becomes_available_when_due() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    queue.return_(110, [(1, 0, 9)], delay_ms=1_000)
    assert queue.lease(200, 2, B, [(0, 9)], 50) == []
    assert queue.next_deadline_ms() == 1_110
    assert queue.due(1_110) == 10
    assert queue.lease(1_200, 3, B, [(0, 9)], 50) == [(0, 9, 2)]


def test_lease_skips_unavailable_records() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    queue.return_(110, [(1, 3, 4)])
    assert queue.lease(120, 2, B, [(2, 12)], 50) == [(3, 4, 2), (10, 12, 1)]


def test_records_skipped_by_a_lease_stay_available() -> None:
    queue = SharedSubscription()
    assert queue.lease(100, 2, A, [(10, 19)], 50) == [(10, 19, 1)]
    assert queue.window.ready_within() == [(0, 9)]
    assert queue.lease(100, 3, A, [(0, 9)], 50) == [(0, 9, 1)]


def test_active_lease_id_cannot_be_reused() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    assert queue.lease(100, 1, B, [(10, 19)], 50) == []
    assert queue.window.end == 10


def test_drop_oldest_skips_leased_records() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 4)], 50)
    assert drop_oldest(queue, 110, 3, 20) == 3
    assert queue.live_ranges(20) == [(0, 4), (8, 19)]
    assert queue.ack(120, [(1, 0, 4)]) == (5, [])


def test_drop_removes_leased_records_only_on_request() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 4)], 50)
    queue.return_(105, [(1, 0, 1)])
    assert queue.drop(110, last=19) == 17
    assert queue.live_ranges(20) == [(2, 4)]
    assert queue.drop(110, last=19, leased=True) == 3
    assert (queue.window.floor, queue.window.end) == (20, 20)
    assert queue.ack(120, [(1, 2, 4)]) == (0, [(2, 4)])


def test_purge_of_delayed_messages_takes_one_step() -> None:
    queue, records = SharedSubscription(), 40 * PURGE_RUNS_MAX
    for offset in range(records):
        queue.add_records(
            100, RecordAttributes(offset, offset, deliver_at_ms=1_000 + 7 * offset % 500, priority=offset % 3)
        )
    queue.due(1_000)
    assert queue.lease(1_000, 1, A, [(0, 0)], 50) == [(0, 0, 1)]
    assert purge(queue, 1_000, 0, records, leased=False) == (records - 1, records)
    assert queue.live_ranges(records) == [(0, 0)]
    assert queue.garbage
    assert queue.next_deadline_ms() == 1_050


def test_partial_purge_resumes_where_it_stopped() -> None:
    queue, records = SharedSubscription(), 40 * PURGE_RUNS_MAX
    for offset in range(records):
        queue.add_records(100, RecordAttributes(offset, offset, priority=offset % 3, expires_at_ms=5_000 + offset))
    gone, at = purge(queue, 1_000, 0, records // 2, leased=False)
    assert 0 < gone == at <= 2 * PURGE_RUNS_MAX
    while at < records // 2:
        some, at = purge(queue, 1_000, at, records // 2, leased=False)
        gone += some
    assert gone == records // 2
    assert queue.live_ranges(records) == [(records // 2, records - 1)]


def test_dead_letters_stay_live_until_moved() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 4)], 50)
    queue.return_(105, [(1, 1, 2)])
    assert dead_letter_oldest(queue, 110, 4, 20) == 4
    assert queue.new_dead_letters == [(1, 2, OVERFLOW), (5, 6, OVERFLOW)]
    assert queue.lease(120, 2, B, [(0, 7)], 50) == [(7, 7, 1)]
    assert queue.drop(125, last=19, leased=True) == 16
    assert queue.live_ranges(20) == [(1, 2), (5, 6)]
    assert queue.finish_dead_letters(1, 5) == 3
    assert queue.finish_dead_letters(6, 6) == 1
    assert queue.backlog_records(20) == 0


def test_trim_removes_records_before_the_log_start() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    assert queue.trim(5) == 5
    assert queue.ack(110, [(1, 0, 9)]) == (5, [(0, 4)])
    assert queue.trim(25) == 15
    assert (queue.window.floor, queue.window.end) == (25, 25)
    assert queue.trim(3) == 0


def test_seeking_back_delivers_again_and_ends_every_lease() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    queue.seek(5)
    assert queue.consumers() == []
    assert queue.ack(110, [(1, 5, 9)]) == (0, [(5, 9)])
    assert queue.lease(120, 2, A, [(5, 6)], 50) == [(5, 6, 1)]


def test_full_window_leases_only_requeued_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inflight_window, "WINDOW_RANGES_MAX", 3)
    queue = SharedSubscription()
    selector = LeaseSelector(queue)
    for lease_id in range(3):
        queue.lease(100, lease_id, A, [(lease_id, lease_id)], 50)
    assert queue.window.free_capacity() == 0
    assert queue.lease(100, 9, A, [(3, 3)], 50) == []
    assert (selector.available(100), selector.choose(5, 100)) == (0, [])
    queue.return_(110, [(1, 1, 1)])
    assert (selector.available(100), selector.choose(5, 100)) == (1, [(1, 1)])
    selector.reset()
    queue.ack(120, [(0, 0, 0)])
    assert selector.choose(5, 100) == [(1, 1), (3, 6)]


def test_the_window_is_bounded_in_records_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inflight_window, "WINDOW_RECORDS_MAX", 10)
    queue = SharedSubscription()
    assert LeaseSelector(queue).choose(100, 100) == [(0, 9)]
    assert queue.lease(100, 1, A, [(0, 50)], 50) == [(0, 9, 1)]
    assert queue.lease(100, 2, A, [(10, 10)], 50) == []
    queue.ack(110, [(1, 4, 4)])
    assert queue.lease(120, 3, A, [(10, 50)], 50) == [(10, 10, 1)]


def test_expired_leases_are_requeued_in_bounded_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscription, "DUE_RUNS_MAX", 4)
    queue = SharedSubscription()
    for lease_id in range(10):
        queue.lease(100, lease_id, A, [(2 * lease_id, 2 * lease_id + 1)], 50 - lease_id)
    turns = []
    while (due_ms := queue.next_deadline_ms()) is not None and due_ms <= 150:
        turns.append(queue.due(150))
    assert turns == [8, 8, 4]
    assert queue.summary().returned == 20


def test_restored_replica_expires_leases_in_the_same_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscription, "DUE_RUNS_MAX", 2)
    steady = SharedSubscription()
    steady.lease(100, 1, A, [(0, 19)], 50)
    steady.extend(100, [(1, 2, 3)], 90)  # later, in the middle of what the lease's first deadline covers
    steady.extend(100, [(1, 8, 12)], 90)
    steady.extend(100, [(1, 11, 14)], 50)  # and back, reaching further
    steady.extend(100, [(1, 10, 10)], 50)
    restored = run_steps(restore_subscription(run_steps(snapshot_subscription(steady))))
    while steady.window.leased_count:
        assert steady.due(200) == restored.due(200)
        assert run_steps(snapshot_subscription(steady)) == run_steps(snapshot_subscription(restored))
    assert restored.window.leased_count == 0


def test_memory_is_independent_of_backlog_size() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 49)], 50)
    assert queue.backlog_records(5_000_000) == 5_000_000
    assert queue.window.range_count == 1


def test_ranges_of_one_state_are_one_run() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    queue.lease(100, 2, A, [(10, 19)], 50)
    queue.return_(110, [(1, 0, 9)])
    queue.return_(110, [(2, 10, 19)])
    assert queue.window.runs() == [(0, 19, record_state.RecordState(record_state.READY, 1, 100))]


def test_equal_states_have_equal_snapshots() -> None:
    one, other = SharedSubscription(), SharedSubscription()
    one.lease(100, 1, A, [(0, 9)], 50)
    one.ack(110, [(1, 0, 4)])
    other.lease(100, 1, A, [(0, 9)], 50)
    for offset in (3, 0, 4, 2, 1):
        other.ack(105 + offset, [(1, offset, offset)])
    assert run_steps(snapshot_subscription(one)) == run_steps(snapshot_subscription(other))


def test_a_snapshot_of_a_newer_format_is_refused() -> None:
    with pytest.raises(ValueError, match="format 4"):
        run_steps(restore_subscription([4, 0, [], []]))


def test_pending_lists_by_offset_and_in_bounded_pages() -> None:
    queue = SharedSubscription()
    for lease_id in range(5):
        queue.lease(100, lease_id, A if lease_id % 2 else B, [(2 * lease_id, 2 * lease_id)], 50)
    assert [(each.first, each.consumer) for each in queue.pending(100, limit=2)] == [(0, B), (2, A)]
    assert [each.first for each in queue.pending(100, first=3, consumer=A)] == [6]
    assert queue.summary()[:5] == (0, 9, 5, 4, 0)


def test_new_leader_selects_requeued_records_first() -> None:
    queue = SharedSubscription()
    queue.lease(100, 1, A, [(0, 9)], 50)
    queue.return_(110, [(1, 2, 5)])
    assert LeaseSelector(queue).choose(2, 10) == [(2, 3)]  # reserved by the previous leader
    again = LeaseSelector(queue)
    again.reset()
    assert again.available(12) == 6
    assert again.choose(10, 12) == [(2, 5), (10, 11)]
    assert again.reserved_count == 6
    again.release([(2, 5), (10, 11)])  # the grant is cancelled
    assert again.choose(1, 12) == [(2, 2)]


def test_only_a_lease_that_asks_for_it_has_a_large_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leases in an older log must be cut short as they were when it was written."""
    monkeypatch.setattr(inflight_window, "WINDOW_RECORDS_MAX", 10)
    queue = SharedSubscription()
    assert queue.lease(100, 1, A, [(0, 19)], 30_000) == [(0, 9, 1)]
    assert queue.lease(100, 2, A, [(10, 19)], 30_000, large=True) == [(10, 19, 1)]


def test_a_long_message_group_keeps_its_order() -> None:
    queue = SharedSubscription()
    for offset in range(200):
        queue.add_records(1, RecordAttributes(offset, offset, group="g"))
    for offset in range(200):
        assert queue.lease(100, offset, A, [(0, 199)], 30_000) == [(offset, offset, 1)]
        queue.ack(100, [(offset, offset, offset)])
