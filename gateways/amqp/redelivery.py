"""The `redelivered` flag and the `x-delivery-count` header."""

from __future__ import annotations

from gateways.amqp.message import Envelope
from gateways.amqp.scope import Scope
from plait.wire.amqp.properties import with_headers


def mark_redelivery(scope: Scope, queue: str, envelope: Envelope, deliveries: int) -> tuple[bool, bytes]:
    """Return the flag and the properties of a delivery. A classic queue's clients expect no header.

    A quorum queue's first delivery of a dead letter shows how often it was rejected in quorum queues.
    """
    count = deliveries - 1
    if not count and envelope.deaths and _is_quorum(scope, queue):
        rejections = (each for each in envelope.deaths if each.reason == "rejected")
        count = sum(each.count for each in rejections if _is_quorum(scope, each.name or each.queue))
    if count and scope.broker.topology.counts_deliveries(queue):
        return True, with_headers(envelope.properties, {"x-delivery-count": count})
    return count > 0, envelope.properties


def _is_quorum(scope: Scope, queue: str) -> bool:
    rules = scope.broker.topology.rules(queue)
    return rules is not None and rules.is_quorum
