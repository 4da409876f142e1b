"""Shared subscriptions on a topic partition are independent, and identical on all replicas."""

from __future__ import annotations

from itertools import pairwise

import cbor2
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.catalogue import topics
from cluster.model.topic_settings import TopicSettings
from node.partition.retention.topic_retention import trim_commands
from node.state.compaction import pack_ranges
from node.state.machine import SNAPSHOT_VERSION, PartitionState
from node.structures.ranges import normalize
from tests.partition_commands import Command
from tests.unit.node.state.subscriptions_helpers import PLAIN, STRICT, Topic


def test_subscriptions_have_independent_positions() -> None:
    topic = Topic()
    assert topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, PLAIN, False)
    assert topic.do(Command.CREATE_SUBSCRIPTION, "b", 6, 7, PLAIN, False)
    topic.do(Command.ACK, "a", [[topic.lease("a", 0, 3), 0, 2]])
    assert (topic.left("a"), topic.left("b")) == ([(3, 9)], [(7, 9)])
    topic.publish(2)
    assert (topic.left("a"), topic.left("b")) == ([(3, 11)], [(7, 11)])
    assert topic.state.live_entries() == [(0, 11)], "a topic keeps acknowledged records"


def test_start_offset_is_clamped_to_the_log() -> None:
    topic = Topic()
    topic.do(Command.TRIM, 4)
    topic.do(Command.CREATE_SUBSCRIPTION, "first", 5, 0, PLAIN, False)
    topic.do(Command.CREATE_SUBSCRIPTION, "last", 6, 1 << 62, PLAIN, False)
    assert (topic.left("first"), topic.left("last")) == ([(4, 9)], [])


def test_stale_commands_do_not_affect_a_recreated_subscription() -> None:
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, STRICT, False)
    assert not topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 9, PLAIN, False), "a retry is ignored"
    lease = topic.lease("a", 0, 0)
    assert topic.do(Command.CREATE_SUBSCRIPTION, "a", 8, 2, STRICT, False)
    assert topic.left("a") == [(2, 9)]
    assert topic.do(Command.ACK, "a", [[lease, 0, 9]]).records == 0
    assert not topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, PLAIN, False)
    assert topic.do(Command.SEEK, "a", 5, 0) is None
    assert not topic.do(Command.DELETE_SUBSCRIPTION, "a", 5)
    topic.do(Command.REJECT, "a", [[topic.lease("a", 2, 2), 2, 2]])
    assert not topic.do(Command.TOPIC_DEAD_LETTERED, "a", 5, 2, 2)
    assert topic.do(Command.TOPIC_DEAD_LETTERED, "a", 8, 2, 2)
    assert topic.do(Command.DELETE_SUBSCRIPTION, "a", 8)
    assert topic.state.shared == {}


def test_seek_back_redelivers_and_invalidates_leases() -> None:
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, PLAIN, False)
    topic.do(Command.ACK, "a", [[topic.lease("a", 0, 4), 0, 3]])
    held = topic.lease("a", 5, 6)
    assert topic.do(Command.SEEK, "a", 5, 2) == 2
    assert topic.left("a") == [(2, 9)]
    assert topic.do(Command.ACK, "a", [[held, 5, 6]]).lost == [(5, 6)]
    _, runs = topic.do(Command.LEASE, "a", "1.1.2", 100, [[2, 9]])
    assert runs == [(2, 9, 1)], "delivery counts are reset"
    assert topic.do(Command.SEEK, "a", 5, 1 << 62) == 10
    assert topic.left("a") == []


def test_dead_letter_rules_and_outboxes_are_per_subscription() -> None:
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "strict", 5, 0, STRICT, False)
    topic.do(Command.CREATE_SUBSCRIPTION, "patient", 6, 0, PLAIN, False)
    for name in ("strict", "patient"):
        for _ in range(2):
            topic.do(Command.RETURN, name, [[topic.lease(name, 0, 0), 0, 0]], 0)
    subscribed = topic.state.topic_subscriptions
    assert (subscribed["strict"].outbox.records, subscribed["patient"].outbox.records) == (1, 0)
    assert subscribed["strict"].delivery_state(0).deliveries == 2
    assert topic.state.outbox.records == 0
    topic.do(Command.TRIM, 5)
    assert topic.state.start_offset == 0, "it is still to be moved to the dead-letter queue"
    assert topic.do(Command.TOPIC_DEAD_LETTERED, "strict", 5, 0, 0)
    topic.do(Command.TRIM, 5)
    assert topic.state.start_offset == 5


def test_retention_trims_in_flight_records_in_steps() -> None:
    topic = Topic(records=0)
    for _ in range(10):
        topic.publish(100)
    for number, name in enumerate("ab"):
        topic.do(Command.CREATE_SUBSCRIPTION, name, 5 + number, 0, STRICT, False)
        lease_id = topic.lease(name, 0, 899)
        topic.do(Command.ACK, name, [[lease_id, each, each] for each in range(0, 900, 2)])
    topic.do(Command.REJECT, "a", [[topic.state.shared["a"].window.runs()[0][2].lease_id, 3, 3]])
    there = topics.Topic(1, "topic", "events", TopicSettings(retention_ms=5), (1,), 0)
    seen = [topic.state.shared["b"].window.range_count]
    for command in trim_commands(there, topic.state, log_time_ms=100):
        topic.do(*command)
        seen.append(topic.state.shared["b"].window.range_count)
    assert max(before - after for before, after in pairwise(seen)) <= 50
    assert topic.state.start_offset == 1_000
    assert trim_commands(there, topic.state, log_time_ms=100) == []


def test_pending_dead_letters_delay_retention_up_to_a_limit() -> None:
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "strict", 5, 0, STRICT, False)
    topic.do(Command.REJECT, "strict", [[topic.lease("strict", 1, 1), 1, 1]])
    topic.do(Command.REJECT, "strict", [[topic.lease("strict", 5, 5), 5, 5]])
    topic.do(Command.TRIM_DEAD_LETTERS, 8, 1)
    assert topic.state.start_offset == 1
    topic.do(Command.TRIM_DEAD_LETTERS, 8, 4)
    outbox = topic.state.topic_subscriptions["strict"].outbox
    assert (topic.state.start_offset, list(outbox.ranges())) == (5, [(5, 5)])
    assert topic.state.topic_subscriptions["strict"].trimmed_records == 5
    restored = PartitionState(is_queue=False)
    restored.restore(topic.state.snapshot())
    assert restored.topic_subscriptions["strict"].outbox.epoch == outbox.epoch == 1


def test_retention_counts_trimmed_unacked_records() -> None:
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, PLAIN, False)
    topic.do(Command.ACK, "a", [[topic.lease("a", 0, 4), 0, 3]])
    topic.do(Command.TRIM, 7)
    assert topic.state.topic_subscriptions["a"].trimmed_records == 3, (
        "one that was leased, and two that never were"
    )
    assert topic.left("a") == [(7, 9)]


def test_filter_removes_non_matching_records_even_if_leased() -> None:
    """The leader selected the records before it learned of the new subscription."""
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, PLAIN, True)
    lease = topic.lease("a", 4, 5)
    topic.do(Command.FILTER, "a", 5, 0, 10, [[0, 4], [6, 9]])
    assert topic.do(Command.RETURN, "a", [[lease, 4, 5]], 0).lost == [(4, 4)]
    assert topic.left("a") == [(5, 5)]


def test_filter_removes_only_non_matching_records() -> None:
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 2, PLAIN, True)
    assert topic.do(Command.FILTER, "a", 5, 2, 8, [[2, 3], [5, 5]])
    assert topic.state.topic_subscriptions["a"].filtered_until == 8
    assert topic.left("a") == [(4, 4), (6, 9)]
    assert not topic.do(Command.FILTER, "a", 5, 2, 8, [[4, 4]]), "a repeated step is ignored"
    topic.do(Command.SEEK, "a", 5, 0)
    assert not topic.do(Command.FILTER, "a", 5, 8, 10, [[8, 9]]), "the step predates the seek"
    assert topic.left("a") == [(0, 9)]
    topic.do(Command.TRIM, 6)
    assert topic.state.topic_subscriptions["a"].filtered_until == 6


def test_snapshot_without_subscriptions_keeps_the_older_version() -> None:
    topic = Topic()
    assert cbor2.loads(topic.state.snapshot())[0] == SNAPSHOT_VERSION - 1
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, PLAIN, False)
    assert cbor2.loads(topic.state.snapshot())[0] == SNAPSHOT_VERSION
    topic.do(Command.DELETE_SUBSCRIPTION, "a", 5)
    assert cbor2.loads(topic.state.snapshot())[0] == SNAPSHOT_VERSION - 1


STEPS = st.lists(
    st.tuples(st.integers(0, 8), st.integers(0, 12), st.integers(0, 4), st.booleans()), min_size=5, max_size=40
)


@given(STEPS)
@settings(deadline=None)
def test_backlog_matches_the_model_across_restores(
    steps: list[tuple[int, int, int, bool]],
) -> None:
    """The model: a set of offsets for each subscription."""
    topic = Topic(4)
    model: dict[str, set[int]] = {}
    for number, (what, a, b, restore) in enumerate(steps):
        name, end = "ab"[a % 2], topic.state.next_offset
        subscribed = topic.state.topic_subscriptions.get(name)
        own = subscribed.subscription_id if subscribed is not None else -1
        start = topic.state.start_offset
        place = min(max(a, start), end)
        if what == 0:
            topic.publish(b)
            for each in model.values():
                each.update(range(end, end + b))
        elif what == 1 and topic.do(Command.CREATE_SUBSCRIPTION, name, number, a, PLAIN, b % 2 == 1):
            model[name] = set(range(place, end))
        elif what == 2 and topic.do(Command.DELETE_SUBSCRIPTION, name, own):
            del model[name]
        elif what == 3 and topic.do(Command.SEEK, name, own, a) is not None:
            model[name] = set(range(place, end))
        elif what == 4:
            topic.do(Command.TRIM, a)
            gone = set(range(max(start, min(a, end))))
            for each in model.values():
                each.difference_update(gone)
        elif what == 5 and subscribed is not None and subscribed.filtered_until <= end:
            behind = min(subscribed.filtered_until + b, end)
            unwanted = [offset for offset in range(subscribed.filtered_until, behind) if offset % 3]
            ranges = normalize((offset, offset) for offset in unwanted)
            assert topic.do(
                Command.FILTER, name, own, subscribed.filtered_until, behind, [list(each) for each in ranges]
            )
            model[name].difference_update(unwanted)
        elif what >= 6 and name in model and start < end:
            until = min(subscribed.filtered_until, end) if subscribed is not None else end
            first, last = min(a, until - 1), min(a + b, until - 1)
            lease_id, runs = topic.do(Command.LEASE, name, "1.1.1", 100, [[first, last]])
            for low, high, _ in runs if what > 6 else ():
                topic.do(Command.ACK, name, [[lease_id, low, high]])
                assert model[name].issuperset(range(low, high + 1))
                model[name].difference_update(range(low, high + 1))
        if restore:
            snapshot = topic.state.snapshot()
            topic.state = PartitionState(is_queue=False)
            topic.state.restore(snapshot)
            assert topic.state.snapshot() == snapshot
        assert model == {
            each: {offset for low, high in topic.left(each) for offset in range(low, high + 1)}
            for each in topic.state.shared
        }


@pytest.mark.parametrize("how", ["sought", "recreated"])
@pytest.mark.parametrize("committed", [True, False])
def test_seek_or_recreation_invalidates_transactional_acks(how: str, committed: bool) -> None:
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, PLAIN, False)
    for producer_id in (7, 8):
        topic.do(Command.BEGIN_TRANSACTION, producer_id, 0, 1_000)
    lease = topic.lease("a", 2, 3)
    assert topic.do(Command.ACK_IN_TRANSACTION, 7, 0, "a", [[lease, 2, 3]]).records == 2
    if how == "sought":
        topic.do(Command.SEEK, "a", 5, 0)
    else:
        topic.do(Command.DELETE_SUBSCRIPTION, "a", 5)
        topic.do(Command.CREATE_SUBSCRIPTION, "a", 6, 0, PLAIN, False)
    assert topic.do(Command.ACK_IN_TRANSACTION, 7, 0, "a", [[lease, 2, 3]]).lost == [(2, 3)]
    again = topic.lease("a", 2, 3, "1.1.2")
    assert topic.do(Command.ACK_IN_TRANSACTION, 8, 0, "a", [[again, 2, 3]]).records == 2
    topic.do(Command.END_TRANSACTION, 7, 0, committed, 1_000)
    assert topic.state.shared["a"].window.ready_within(2, 3) == [], "they are the other transaction's"
    topic.do(Command.END_TRANSACTION, 8, 0, not committed, 1_000)
    assert topic.left("a") == ([(0, 9)] if committed else [(0, 1), (4, 9)])


def test_compaction_keeps_leased_records_and_pending_dead_letters() -> None:
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, STRICT, False)
    topic.do(Command.REJECT, "a", [[topic.lease("a", 1, 1), 1, 1]])
    lease = topic.lease("a", 4, 5)
    topic.do(Command.COMPACT, pack_ranges([(1, 2), (4, 6)]))
    assert list(topic.state.live_entries()) == [(0, 1), (3, 5), (7, 9)]
    topic.do(Command.ACK, "a", [[lease, 4, 4]])
    topic.do(Command.REJECT, "a", [[lease, 5, 5]])
    assert list(topic.state.live_entries()) == [(0, 1), (3, 3), (5, 5), (7, 9)], (
        "offset 5 is a pending dead letter"
    )
    topic.do(Command.SEEK, "a", 5, 7)
    assert list(topic.state.live_entries()) == [(0, 1), (3, 3), (5, 5), (7, 9)], (
        "pending dead letters survive a seek"
    )
    for offset in (1, 5):
        assert topic.do(Command.TOPIC_DEAD_LETTERED, "a", 5, offset, offset)
    assert list(topic.state.live_entries()) == [(0, 0), (3, 3), (7, 9)]
    assert topic.state.backlog_records() == 5


def test_lease_skips_a_whole_compaction_gap() -> None:
    topic = Topic(1_000)
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, PLAIN, False)
    topic.do(Command.COMPACT, pack_ranges([(1, 500), (600, 700)]))
    assert topic.do(Command.LEASE, "a", "1.1.1", 100, [[0, 0]])[1] == [(0, 0, 1)]
    assert topic.left("a") == [(0, 0), (501, 999)]
    assert topic.do(Command.LEASE, "a", "1.1.1", 100, [[1, 1]])[1] == []
    assert topic.do(Command.LEASE, "a", "1.1.1", 100, [[501, 650]])[1] == [(501, 599, 1)]
    assert topic.left("a") == [(0, 0), (501, 599), (701, 999)]
