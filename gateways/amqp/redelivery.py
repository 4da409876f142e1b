"""The `redelivered` flag and the `x-delivery-count` header."""

from __future__ import annotations

from gateways.amqp.message import Envelope
from gateways.amqp.scope import Scope
from plait.wire.amqp.properties import with_headers


def mark_redelivery(scope: Scope, queue: str, envelope: Envelope, deliveries: int) -> tuple[bool, bytes]:
    """Return the `redelivered` flag and the properties for a delivery. `deliveries` includes this one.

    The properties get `x-delivery-count` only if the queue counts deliveries, which a classic queue does not.
    """
    count = deliveries - 1
    # On a dead letter's first delivery from a quorum queue, count how often quorum queues had it rejected before.
    if not count and envelope.deaths and _is_quorum(scope, queue):
        rejections = (death for death in envelope.deaths if death.reason == "rejected")
        # `death.name` is the queue's name within its namespace. If it is empty, `death.queue` is used instead.
        count = sum(death.count for death in rejections if _is_quorum(scope, death.name or death.queue))
    if count and scope.broker.topology.counts_deliveries(queue):
        return True, with_headers(envelope.properties, {"x-delivery-count": count})
    return count > 0, envelope.properties


def _is_quorum(scope: Scope, queue: str) -> bool:
    rules = scope.broker.topology.rules(queue)
    return rules is not None and rules.is_quorum
