"""REDELIVER, compared with a model of a subscription's unsettled offsets."""

from hypothesis import given
from hypothesis import strategies as st

from node.state.compaction import pack_ranges
from node.state.machine import PartitionState
from node.state.redrive import NO_SUBSCRIPTION, ORIGINAL_REMOVED
from plait.wire.errors import Unavailable
from tests.partition_commands import Command
from tests.unit.node.state.subscriptions_helpers import PLAIN, STRICT, Topic

OFFSETS = st.integers(0, 9)
ACTIONS = st.sampled_from(["ack", "ack", "redeliver", "redeliver", "retry", "seek", "trim", "restore"])


@given(st.lists(st.tuples(ACTIONS, OFFSETS, st.lists(OFFSETS, min_size=1, max_size=4)), max_size=30))
def test_each_step_reopens_its_records_once(actions):
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 5, STRICT, False)
    topic.do(Command.CREATE_SUBSCRIPTION, "other", 6, 10, PLAIN, False)
    unsettled, start, last = set(range(5, 10)), 0, None
    for sequence, (action, offset, offsets) in enumerate(actions):
        if action == "ack" and offset in unsettled:
            lease, runs = topic.do(Command.LEASE, "a", "1.1.1", 100, [[offset, offset]])
            assert runs == [(offset, offset, 1)]
            topic.do(Command.ACK, "a", [[lease, offset, offset]])
            unsettled.remove(offset)
        elif action == "redeliver":
            refusals = [[index, ORIGINAL_REMOVED] for index, each in enumerate(offsets) if each < start]
            last = (Command.REDELIVER, 5, 17, [1, sequence], offsets), refusals
            unsettled |= set(offsets)
        elif action == "seek":
            topic.do(Command.SEEK, "a", 5, offset)
            unsettled = set(range(offset, 10))
        elif action == "trim":
            topic.do(Command.TRIM, offset)
            start = max(start, offset)
        elif action == "restore":
            snapshot, topic.state = topic.state.snapshot(), PartitionState(is_queue=False)
            topic.state.restore(snapshot)
            assert topic.state.snapshot() == snapshot
        if action in ("redeliver", "retry") and last:
            assert topic.do(*last[0]) == last[1]
        unsettled -= set(range(start))
        assert {each for first, end in topic.left("a") for each in range(first, end + 1)} == unsettled
        assert topic.left("other") == []


def test_redelivery_waits_until_the_dead_letter_has_left_the_outbox():
    topic = Topic(1)
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, STRICT, False)
    topic.do(Command.REJECT, "a", [[topic.lease("a", 0, 0), 0, 0]])
    assert isinstance(topic.do(Command.REDELIVER, 5, 17, [1, 0], [0]), Unavailable)
    topic.do(Command.TOPIC_DEAD_LETTERED, "a", 5, 0, 0)
    assert topic.do(Command.REDELIVER, 5, 17, [1, 0], [0]) == []
    assert topic.left("a") == [(0, 0)]


def test_compacted_records_stale_steps_and_deleted_subscriptions_are_refused():
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 10, STRICT, False)
    topic.do(Command.COMPACT, pack_ranges([(2, 3)]))
    assert topic.do(Command.REDELIVER, 5, 17, [2, 0], [1, 3]) == [[1, ORIGINAL_REMOVED]]
    assert isinstance(topic.do(Command.REDELIVER, 5, 17, [1, 64], [7]), Unavailable)
    assert topic.do(Command.REDELIVER, 4, 17, [2, 0], [7]) == [[0, NO_SUBSCRIPTION]]
    assert topic.left("a") == [(1, 1)]
