"""Replies for a node that does not answer take bounded memory."""

from unittest.mock import Mock

from node.broker.exchanges.temporary_sender import TemporarySender
from node.routing.accumulator import WAITING_BYTES_MAX, WaitingMessage
from plait.wire.errors import Overloaded


def test_a_publisher_is_paused_or_refused_only_for_the_full_queue():
    context, flow = Mock(**{"metadata.incarnation": 1, "metadata.catalogue.topic.return_value": None}), Mock()
    sender = TemporarySender(context, Mock(**{"deliver.return_value": False}), None)

    def put(queue, flow=None):
        sender.put(queue, message := WaitingMessage("client", b"", None, b"\0", WAITING_BYTES_MAX // 2, flow))
        return message

    kept = [put("full"), put("full"), put("full", flow)]
    assert isinstance(put("full").error, Overloaded)
    assert list(sender.waiting["full"]) == kept
    assert [call.args[1] for call in flow.on_wait.call_args_list] == kept[2:]
    assert not put("other").done
