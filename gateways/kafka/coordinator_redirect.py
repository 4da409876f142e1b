"""Sends the clients of a slow host to their new coordinator.

Every node forwards group and transaction requests, so a client would otherwise stay with the first node that it
was given. One of its requests is answered with NOT_COORDINATOR, which makes it look the coordinator up again.
Only the recurring requests in REDIRECTED are used for that, because clients expect the error there.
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
    """Run the handler, or redirect the client once if this host was found slow (`should_move`)."""
    if request.session.should_move and _may_refuse(request) and _coordinator_has_moved(request):
        # Refuse only once, so that a client which cannot reach the other node is still served here.
        request.session.should_move = False
        return _refusal(request)
    return handler(request)


def _may_refuse(request: Request) -> bool:
    """Return whether this request is suitable for the redirect."""
    match request.api.name:
        case "ConsumerGroupHeartbeat" | "ShareGroupHeartbeat":
            return bool(request.body.member_epoch > 0)  # a member that is leaving would not try again
        case "OffsetCommit":
            # Only a client outside a group, which sends no heartbeats, needs to be redirected by its commit.
            return bool(request.body.generation_id_or_member_epoch < 0)
    return True


def _coordinator_has_moved(request: Request) -> bool:
    topology = request.broker.topology
    listener = request.session.options.listener
    key = request.body.transactional_id if request.api.name == "EndTxn" else request.body.group_id
    try:
        coordinator = topology.coordinator(key, listener)
    except PlaitError:
        return False
    is_reachable = any(endpoint.node_id == coordinator for endpoint in topology.endpoints(listener))
    return is_reachable and coordinator != topology.node_id


def _refusal(request: Request) -> Response:
    error = {"error_code": Code.NOT_COORDINATOR}
    if request.api.name not in ("OffsetCommit", "TxnOffsetCommit"):
        return error
    topics = []
    for topic in request.body.topics:
        partitions = [{"partition_index": partition.partition_index, **error} for partition in topic.partitions]
        row = {"name": topic.name, "partitions": partitions}
        if request.api.name == "OffsetCommit":
            row["topic_id"] = topic.topic_id
        topics.append(row)
    return {"topics": topics}
