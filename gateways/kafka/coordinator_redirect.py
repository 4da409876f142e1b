"""Sends the clients of a slow host to their new coordinator.

Every node forwards group and transaction requests, so a client would otherwise stay with the first node that it
was given. Only regular requests are refused, which clients expect to meet a coordinator that has moved.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any

from gateways.kafka.errors import Code
from gateways.kafka.session import Handler, Request, Response
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise

REDIRECTED = (
    "Heartbeat",
    "ConsumerGroupHeartbeat",
    "ShareGroupHeartbeat",
    "OffsetCommit",
    "TxnOffsetCommit",
    "EndTxn",
)


def redirect_or_answer(
    handler: Handler, request: Request
) -> Response | Promise[Any] | Awaitable[Response | None] | None:
    if request.session.should_move and _may_refuse(request) and _has_moved(request):
        request.session.should_move = False  # a client that cannot reach the other node is served again
        return _refusal(request)
    return handler(request)


def _may_refuse(request: Request) -> bool:
    """A member that leaves would not try again. A commit is refused only to a client without heartbeats."""
    match request.api.name:
        case "ConsumerGroupHeartbeat" | "ShareGroupHeartbeat":
            return bool(request.body.member_epoch > 0)
        case "OffsetCommit":
            return bool(request.body.generation_id_or_member_epoch < 0)
    return True


def _has_moved(request: Request) -> bool:
    topology, listener = request.broker.topology, request.session.options.listener
    key = request.body.transactional_id if request.api.name == "EndTxn" else request.body.group_id
    try:
        coordinator = topology.coordinator(key, listener)
    except PlaitError:
        return False
    is_reachable = any(each.node_id == coordinator for each in topology.endpoints(listener))
    return is_reachable and coordinator != topology.node_id


def _refusal(request: Request) -> Response:
    error = {"error_code": Code.NOT_COORDINATOR}
    if request.api.name not in ("OffsetCommit", "TxnOffsetCommit"):
        return error
    topics = []
    for topic in request.body.topics:
        partitions = [{"partition_index": each.partition_index, **error} for each in topic.partitions]
        row = {"name": topic.name, "partitions": partitions}
        if request.api.name == "OffsetCommit":
            row["topic_id"] = topic.topic_id
        topics.append(row)
    return {"topics": topics}
