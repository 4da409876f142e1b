"""The classic consumer group protocol: JoinGroup, SyncGroup, Heartbeat and LeaveGroup."""

from __future__ import annotations

from typing import Any

from gateways.kafka.consumer_protocol import CONSUMER, assigned_partitions, subscribed_topics
from gateways.kafka.errors import Code, Scope
from gateways.kafka.protocol_switch import should_retry_join
from gateways.kafka.schemas.classic_groups import HEARTBEAT, JOIN_GROUP, LEAVE_GROUP, SYNC_GROUP
from gateways.kafka.session import Handlers, Request, Response
from node.broker.kafka.classic_groups import Assignment, Caller, MemberProfile
from plait.wire.errors import LimitReached, PlaitError, SettingInvalid

MEMBER_ID_PREFIX_CHARACTERS = 200
_REASONS = {
    "": Code.NONE,
    "fenced_instance": Code.FENCED_INSTANCE_ID,
    "illegal_generation": Code.ILLEGAL_GENERATION,
    "inconsistent_protocol": Code.INCONSISTENT_GROUP_PROTOCOL,
    "rebalancing": Code.REBALANCE_IN_PROGRESS,
    "unknown_member": Code.UNKNOWN_MEMBER_ID,
}


def group_error_code(request: Request, error: PlaitError) -> Code:
    """Return the code for an error of a classic group's coordinator."""
    if isinstance(error, LimitReached):
        request.broker.names.error(error)  # counts the limit
        return Code.GROUP_MAX_SIZE_REACHED
    if isinstance(error, SettingInvalid):
        return Code.INVALID_SESSION_TIMEOUT
    return _REASONS.get(error.reason) or request.code(error, Scope.GROUP)


async def join_group(request: Request) -> Response:
    body, groups = request.body, request.broker.classic_groups
    is_new, profile = not body.member_id, _profile(request)
    prefix = (body.group_instance_id or request.client_id or "")[:MEMBER_ID_PREFIX_CHARACTERS]
    member_id = body.member_id or f"{prefix}-{request.session.env.random.randbytes(16).hex()}"
    try:
        if is_new and body.group_instance_id is None and request.version >= 4:
            await groups.issue_id(body.group_id, member_id).wait()
            return {"error_code": Code.MEMBER_ID_REQUIRED, "member_id": member_id}
        joined = await groups.join(body.group_id, member_id, is_new, profile).wait()
    except PlaitError as error:
        code = group_error_code(request, error)
        if body.protocol_type == CONSUMER and await should_retry_join(request, error, profile.topics):
            code = Code.COORDINATOR_LOAD_IN_PROGRESS
        return {"error_code": code, "member_id": body.member_id}
    response = {
        "generation_id": joined.generation,
        "protocol_type": body.protocol_type,
        "protocol_name": joined.protocol,
        "leader": joined.leader,
        "skip_assignment": bool(joined.replaced_leader),
        "member_id": member_id,
        "members": [
            {"member_id": each, "group_instance_id": instance_id, "metadata": metadata}
            for each, instance_id, metadata in joined.members
        ],
    }
    if (
        joined.replaced_leader and request.version < 9
    ):  # without `skip_assignment`, only a follower does not assign
        response |= {"leader": joined.replaced_leader, "members": []}
    return response


def _profile(request: Request) -> MemberProfile:
    body = request.body
    protocols = [(each.name, bytes(each.metadata)) for each in body.protocols]
    return MemberProfile(
        instance_id=body.group_instance_id,
        client_id=request.client_id or "",
        client_host=request.session.peer_host,
        session_ms=body.session_timeout_ms,
        rebalance_ms=body.rebalance_timeout_ms if body.rebalance_timeout_ms > 0 else body.session_timeout_ms,
        protocol_type=body.protocol_type,
        protocols=protocols,
        topics=sorted(subscribed_topics(protocols[0][1])) if protocols and body.protocol_type == CONSUMER else [],
    )


async def sync_group(request: Request) -> Response:
    body = request.body
    assignments = {
        each.member_id: Assignment(bytes(each.assignment), assigned_partitions(each.assignment))
        for each in body.assignments
    }
    try:
        synced = await request.broker.classic_groups.sync(body.group_id, _caller(body), assignments).wait()
    except PlaitError as error:
        return {"error_code": group_error_code(request, error)}
    if body.protocol_type not in (None, synced.protocol_type) or body.protocol_name not in (None, synced.protocol):
        return {"error_code": Code.INCONSISTENT_GROUP_PROTOCOL}
    return {
        "protocol_type": synced.protocol_type,
        "protocol_name": synced.protocol,
        "assignment": synced.assignment,
    }


async def heartbeat(request: Request) -> Response:
    try:
        await request.broker.classic_groups.heartbeat(request.body.group_id, _caller(request.body)).wait()
    except PlaitError as error:
        return {"error_code": group_error_code(request, error)}
    return {}


def _caller(body: Any) -> Caller:
    return Caller(body.member_id, body.group_instance_id, body.generation_id)


async def leave_group(request: Request) -> Response:
    body, is_batch = request.body, request.version >= 3
    members = [(each.member_id, each.group_instance_id) for each in body.members]
    reasons = await request.broker.classic_groups.leave(
        body.group_id, members if is_batch else [(body.member_id, None)]
    ).wait()
    if not is_batch:
        return {"error_code": _REASONS[reasons[0]]}
    return {
        "members": [
            {"member_id": member_id, "group_instance_id": instance_id, "error_code": _REASONS[reason]}
            for (member_id, instance_id), reason in zip(members, reasons, strict=True)
        ]
    }


HANDLERS: Handlers = {
    JOIN_GROUP: join_group,
    SYNC_GROUP: sync_group,
    HEARTBEAT: heartbeat,
    LEAVE_GROUP: leave_group,
}
