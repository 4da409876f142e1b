"""AMQP length limits and cancelled consumers at the leader, with uncommitted entries, snapshots and upgrades."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.model.topic_settings import settings_from
from node.delivery.lease_owners import NO_DEADLINE_MS
from node.delivery.record_state import Blame, Loss
from node.dispatch.consumer import Consumer
from node.partition import length_limit
from node.partition.mailbox import Alarm, ConsumersGone, Submit
from node.partition.publish import BatchKind, Publish
from node.records.entries import KIND_BATCH, decode_commands
from node.state.commands.priorities import finish_priorities
from node.state.commands.queues import evict, set_sizes
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.structures.run_map import RunMap
from plait.wire.batch import BatchBuilder, read_header
from plait.wire.headers.delivery import TTL
from plait.wire.queue_arguments import AMQP_PRIORITY, parse_declaration
from tests.partition_commands import Command
from tests.unit.node.partition.settings_barrier_helpers import Queue


class AmqpQueue(Queue):
    def __init__(self, arguments):
        declaration = parse_declaration("q", "/", arguments, durable=True, auto_delete=False)
        super().__init__(settings_from("queue", declaration.settings()))
        self.state = self.partition.state
        self.window = self.state.shared[QUEUE_SUBSCRIPTION].window
        self.held = []
        """The (lease id, first, last) of the deliveries."""
        self.partition.post(Submit(finish_priorities()))  # the job of a task, and this queue runs none
        self.commit()

    def publish(self, sizes, priority=0, ttl_ms=None):
        builder = BatchBuilder()
        headers = [("plait.priority", b"%d" % min(9, priority)), (AMQP_PRIORITY, b"%d" % priority)]
        if ttl_ms is not None:
            headers.append((TTL, b"%d" % ttl_ms))
        for size in sizes:
            builder.append(b"x" * size, headers=headers, timestamp_ms=1)
        batch = builder.build()
        publish = Publish(batch, read_header(batch), "c", kind=BatchKind.DIVISIBLE)
        self.partition.post(publish)
        self.turn()
        return publish.promise

    def consume(self, prefetch, name="1.1.1"):
        def deliver(runs):
            self.held += [(each.lease_id, each.run.first_offset, each.run.last_offset) for each in runs]

        consumer = Consumer(name, QUEUE_SUBSCRIPTION, prefetch, NO_DEADLINE_MS, deliver, lambda error: None)
        self.partition.dispatcher.add(consumer, self.state.shared[QUEUE_SUBSCRIPTION])
        self.partition.schedule_turn()

    def submit(self, kind, *arguments):
        self.partition.post(Submit([kind, QUEUE_SUBSCRIPTION, *arguments]))
        self.turn()

    def ready(self):
        ranges = self.window.free_ranges(0, self.state.next_offset - 1)
        return [offset for first, last in ranges for offset in range(first, last + 1)]

    def restored(self):
        copy = PartitionState(is_queue=True)
        copy.restore(self.state.snapshot())
        assert copy.snapshot() == self.state.snapshot()
        return copy.shared[QUEUE_SUBSCRIPTION].window


STEPS = st.one_of(
    st.tuples(
        st.just("publish"), st.lists(st.integers(0, 9), min_size=1, max_size=5), st.sampled_from([0, 0, 200])
    ),
    st.tuples(st.sampled_from(["ack", "requeue", "commit", "purge", "fail", "lead"])),
)


@settings(max_examples=300)
@given(st.lists(STEPS, max_size=25), st.sampled_from(["classic", "quorum"]), st.integers(0, 3))
def test_drop_head_restores_both_limits_and_loses_nothing_uncounted(steps, kind, prefetch):
    queue = AmqpQueue({"x-max-length": 4, "x-max-length-bytes": 20, "x-max-priority": 255, "x-queue-type": kind})
    queue.consume(prefetch)
    sizes, acks = [], []
    for name, *arguments in steps:
        if name == "publish":
            if queue.publish(*arguments).error is None:
                sizes += arguments[0]
        elif name == "ack" and queue.held:
            acks.append(Submit([Command.ACK, QUEUE_SUBSCRIPTION, [queue.held.pop(0)]]))
            queue.partition.post(acks[-1])
        elif name == "requeue" and queue.held:
            queue.submit(Command.RETURN, [queue.held.pop()], 0)
        elif name == "purge":
            queue.submit(Command.PURGE, 0, queue.state.next_offset, False)
        elif name == "fail":
            queue.group.full = not queue.group.full
        elif name == "lead":
            queue.commit()
            queue.lead()
            queue.consume(prefetch)
        else:
            queue.commit()
    queue.group.full = False
    queue.partition.schedule_turn()
    queue.commit()
    ready = queue.ready()
    assert len(ready) <= 4
    assert sum(sizes[offset] for offset in ready) == queue.window.ready_bytes == queue.restored().ready_bytes <= 20
    assert not queue.window.reserved
    acked = sum(each.promise.value.records for each in acks if each.promise.value)
    discarded = sum(queue.state.discards.snapshot().get(QUEUE_SUBSCRIPTION, {}).values())
    assert len(ready) + queue.window.leased_count + acked + discarded == len(sizes)


def test_eviction_keeps_the_reservations_of_uncommitted_leases():
    queue = AmqpQueue({"x-max-length": 2})
    queue.consume(1)
    for _ in range(6):
        queue.publish([1])
    queue.commit()
    assert (queue.window.leased_count, queue.ready()) == (1, [4, 5])
    assert [first for _, first, _ in queue.held] == [0]
    evicted = [each for entry in queue.group.log for each in commands_of(entry) if each[0] == Command.EVICT]
    assert [each[2] for each in evicted] == [[[1, 1]], [[2, 2]], [[3, 3]]]


@pytest.mark.parametrize("alarm_before_commit", [True, False])
def test_a_message_that_is_too_large_and_has_expired_leaves_as_overflow(alarm_before_commit):
    queue = AmqpQueue({"x-max-length-bytes": 5, "x-message-ttl": 0, "x-max-priority": 5})
    for size in (1, 9):
        queue.publish([size], priority=1)  # its place in the queue is known only after the commit
        queue.now_ms += 5
        if alarm_before_commit:
            queue.partition.post(Alarm())
            queue.turn()
        entries, queue.group.proposed = queue.group.proposed, []
        queue.partition.apply(entries)
        queue.partition.post(Alarm())
        queue.commit()
    assert queue.state.discards.snapshot() == {QUEUE_SUBSCRIPTION: {"expired": 1, "overflow": 1}}


def commands_of(entry):
    return [] if entry.kind == KIND_BATCH else decode_commands(entry.payload)[1]


def test_admission_counts_uncommitted_batches_leases_and_acks():
    queue = AmqpQueue({"x-max-length-bytes": 10, "x-overflow": "reject-publish"})
    queue.consume(1)
    sent = [queue.publish([size]) for size in (9, 6, 5, 4, 1)]
    queue.commit()
    assert [each.error is None for each in sent] == [True, True, False, True, False]
    queue.partition.post(Submit([Command.ACK, QUEUE_SUBSCRIPTION, [queue.held.pop()]]))
    sent = [queue.publish([size]) for size in (6, 1)]
    queue.commit()
    assert [each.error is None for each in sent] == [True, False]


def test_the_size_table_stops_growing_at_its_limit(monkeypatch):
    monkeypatch.setattr(length_limit, "SIZE_RUNS_MAX", 4)
    queue = AmqpQueue({"x-max-length-bytes": 1_000})
    for _ in range(10):
        queue.publish([2, 8])
        queue.commit()
    assert (len(queue.window.attributes.sizes.runs), queue.window.ready_bytes) == (5, 100)


def test_a_new_leader_does_not_wait_for_a_cancelled_single_active_consumer():
    queue = AmqpQueue({"x-single-active-consumer": True})
    queue.consume(1)
    queue.publish([1, 1])
    queue.commit()
    (first,) = queue.held
    queue.partition.post(ConsumersGone(["1.1.1"], loss=Loss(Blame.KEEP, *first[:2])))
    queue.commit()
    assert queue.restored().cancelled.keys() == {"1.1.1"}
    queue.lead()
    queue.consume(1, "1.1.2")
    queue.commit()
    assert [offset for _, offset, _ in queue.held] == [0, 1]
    queue.submit(Command.ACK, [first])
    queue.commit()
    assert not queue.window.cancelled


@given(st.lists(st.dictionaries(st.integers(0, 11), st.integers(1, 2)), max_size=3), st.sets(st.integers(0, 9)))
@settings(max_examples=30)
def test_a_late_size_counts_once_and_only_for_a_stored_record(rounds, evicted):
    queue, expected = AmqpQueue({}), {}
    queue.publish([1] * 10)
    queue.commit()
    commands = [evict(QUEUE_SUBSCRIPTION, [(each, each)], False) for each in evicted]
    for sizes in rounds:
        runs = RunMap()
        for offset, size_bytes in sizes.items():
            runs.assign(offset, offset, size_bytes)
        commands.append(set_sizes(QUEUE_SUBSCRIPTION, list(runs)))
        expected = {offset: sizes[offset] for offset in sizes.keys() - evicted - {10, 11}} | expected
    for command in commands:
        queue.partition.post(Submit(command))
        queue.commit()
    assert list(map(queue.window.attributes.sizes.runs.get, range(12))) == list(map(expected.get, range(12)))
    assert queue.window.ready_bytes == sum(expected.values())


@pytest.mark.parametrize("limit", [{"x-max-length": 2}, {"x-max-length-bytes": 2}])
@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("prefetch", [0, 1])
def test_earlier_batches_with_a_ttl_of_zero_leave_exactly_the_limit(limit, commits, prefetch):
    queue = AmqpQueue(limit | {"x-overflow": "reject-publish"})
    queue.consume(prefetch)
    for _ in range(4):
        assert queue.publish([1], ttl_ms=1).error is None
        if commits:
            queue.commit()
    assert [queue.publish([1]).error is None for _ in range(3)] == [True, True, False]
    assert queue.publish([1], ttl_ms=1).error is not None


def test_a_withdrawn_batch_does_not_pass_its_ttl_of_zero_to_the_next():
    queue = AmqpQueue({"x-max-length": 1, "x-overflow": "reject-publish"})
    queue.group.full = True
    assert queue.publish([1], ttl_ms=1).error is not None
    queue.group.full = False
    assert [queue.publish([1]).error is None for _ in range(2)] == [True, False]


def test_uncommitted_results_take_up_no_room():
    queue = AmqpQueue({"x-max-length": 1, "x-overflow": "reject-publish"})
    queue.publish([1])
    queue.consume(prefetch=1)
    queue.commit()
    queue.partition.post(Submit([Command.ACK, QUEUE_SUBSCRIPTION, queue.held], outcomes=[b"result"]))
    queue.turn()
    fitting, surplus = queue.publish([1]), queue.publish([1, 1, 1])
    queue.commit()
    assert (fitting.error, surplus.error is None) == (None, False)


def test_outcomes_under_an_ended_lease_are_not_stored():
    queue = AmqpQueue({})
    ack = Submit([Command.ACK, QUEUE_SUBSCRIPTION, [(7, 0, 0)]], outcomes=[b"result"])
    queue.partition.post(ack)
    queue.commit()
    assert (ack.promise.value.lost, queue.state.next_offset) == ([(0, 0)], 0)
