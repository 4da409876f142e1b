"""How long a sender keeps the unacknowledged batches of a client that has left."""

from unittest.mock import Mock

import pytest

from node.partition.publish import PUBLISH_WAIT_MS
from node.routing.ordered_publisher import OrderedPublisher
from node.routing.publish_forwarder import FlowControl
from plait.wire.batch import encode_batch, read_header
from plait.wire.errors import Overloaded
from replication.runtime.environment import NS_PER_MS


@pytest.mark.parametrize(
    ("has_progress", "memory_percent", "is_dropped"), [(True, 0, False), (False, 0, True), (True, 100, True)]
)
def test_batches_outlast_their_deadline_while_earlier_ones_are_stored(has_progress, memory_percent, is_dropped):
    forwarder, batch = Mock(), encode_batch([b"x"], 1_000)
    forwarder.now_ns.return_value, forwarder.pressure.memory_percent = 0, memory_percent
    publisher, flow = OrderedPublisher(forwarder), FlowControl(lambda error, promise: None, unacknowledged=True)
    promises = [publisher.publish(flow, 1, "t/0", batch, read_header(batch), "client", 1_000) for _ in range(2)]
    for promise in promises:
        promise.abandon()
    forwarder.now_ns.return_value = 10 * PUBLISH_WAIT_MS * NS_PER_MS
    first, second = (call.args[2].promise for call in forwarder.send.call_args_list)
    refusal = Overloaded("full", reason="producer_queue", retry_after_ms=10)
    first.complete(Mock() if has_progress else refusal)
    second.reject(refusal)
    publisher._senders[1, "client"].handle([])
    assert (promises[1].error is refusal, forwarder.send.call_count) == (is_dropped, 2 if is_dropped else 3)
