"""The error texts of rejects in replicated state."""

from node.state.dead_letter_outbox import ERRORS_BYTES_MAX, SHORT_ERROR_BYTES, Outbox
from node.state.machine import PartitionState
from tests.partition_commands import Command
from tests.unit.node.state.subscriptions_helpers import STRICT, Topic


def test_error_survives_a_snapshot_and_adds_no_field_if_empty():
    topic = Topic()
    topic.do(Command.CREATE_SUBSCRIPTION, "a", 5, 0, STRICT, False)
    lease = topic.lease("a", 0, 3)
    topic.do(Command.REJECT, "a", [[lease, 0, 0]])
    for offset, error in ((1, "one"), (2, "one"), (3, "two")):
        topic.do(Command.REJECT, "a", [[lease, offset, offset]], error)
    restored = PartitionState(is_queue=False)
    restored.restore(topic.state.snapshot())
    waiting = restored.topic_subscriptions["a"].outbox.snapshot()[1]
    assert waiting == [[0, 0, 4, 1], [1, 2, 4, 1, "one"], [3, 3, 4, 1, "two"]]


def test_errors_are_cut_short_while_the_outbox_holds_too_much_text():
    outbox, error = Outbox(), "x" * 2_048
    full = ERRORS_BYTES_MAX // len(error)
    for offset in range(full):
        outbox.add([(offset, offset, 4)], offset, error)
    for each in (Outbox.restored(outbox.snapshot()), outbox):
        each.add([(full, full, 4)], full, error)
        assert each.complete(0, 0)
        each.pop()
        each.add([(full + 1, full + 1, 4)], full, error)
        last_full, short, later = (entry[-1] for entry in each.snapshot()[1][-3:])
        assert last_full == later == error
        assert 0 < len(short) <= SHORT_ERROR_BYTES
