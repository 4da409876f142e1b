"""ShareGroupHeartbeat. A member's epoch only tells it that its assignment has changed."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from gateways.kafka.classic_groups import group_error_code
from gateways.kafka.errors import Code
from gateways.kafka.schemas.share_groups import SHARE_GROUP_HEARTBEAT
from gateways.kafka.session import Handlers, Request, Response, Session
from gateways.kafka.share_sessions import EPOCH_MAX
from gateways.kafka.topics import Topics
from node.broker.kafka.share_groups import Place, ShareMember
from plait.wire.errors import PlaitError

SURPLUS_MAX = 3
"""How many times its share a member may read before it loses partitions. Clients cannot acknowledge the records
of a partition that they lose, and each member that joins would otherwise shift the partitions of all the others.
"""
_REASONS = {"inconsistent_protocol": Code.GROUP_ID_NOT_FOUND}


class _LastHeartbeat:
    """What a connection's member last sent and received, so that a new coordinator need not ask it again."""

    def __init__(self, _: Session) -> None:
        self.group = ""
        self.member: ShareMember | None = None
        self.assignment: list[Response] = []


async def share_group_heartbeat(request: Request) -> Response:
    body, groups, last = request.body, request.broker.share_groups, request.session.state(_LastHeartbeat)
    names = None if body.subscribed_topic_names is None else sorted(set(body.subscribed_topic_names))
    client, host = request.client_id or "", request.session.peer_host
    member = ShareMember(body.member_id, body.member_epoch, client, host, body.rack_id or None, names)
    known = last.member if last.group == body.group_id and body.member_epoch > 0 else None
    if known is not None and known.member == member.member:
        member = replace(
            member, rack_id=member.rack_id or known.rack_id, topics=known.topics if names is None else names
        )
    else:
        known = None
    try:
        places = await groups.heartbeat(body.group_id, member)
        interval_ms = groups.member_configs(body.group_id).number("share.heartbeat.interval.ms")
    except PlaitError as error:
        code = _REASONS.get(error.reason) or group_error_code(request, error)
        return {"error_code": code, "error_message": request.message(error)}
    response = {"member_id": member.member, "member_epoch": member.epoch, "heartbeat_interval_ms": interval_ms}
    assignment = [{key: each[key] for key in ("topic_id", "partitions")} for each in assigned(request, places)]
    before = {each["topic_id"]: each["partitions"] for each in last.assignment} if known else {}
    for each in assignment:
        both = {*each["partitions"], *before.get(each["topic_id"], ())}
        if len(both) <= SURPLUS_MAX * len(each["partitions"]):
            each["partitions"] = sorted(both)
    if member.epoch >= 0 and (known is None or known.epoch != member.epoch or assignment != last.assignment):
        member = replace(member, epoch=member.epoch % EPOCH_MAX + 1)
        response |= {"member_epoch": member.epoch, "assignment": {"topic_partitions": assignment}}
    last.group, last.assignment = body.group_id, assignment
    last.member = replace(member, topics=[each.topic for each in places]) if member.epoch > 0 else None
    return response


def assigned(request: Request, places: list[Place]) -> Iterator[Response]:
    """Yield a member's partitions of each topic or queue that exists."""
    uuid = request.session.state(Topics).uuid
    for place in places:
        if (view := request.broker.topology.listed(place.topic, "describe")) is not None:
            yield {
                "topic_id": uuid(view),
                "topic_name": view.name,
                "partitions": place.partitions(view.partitions),
            }


HANDLERS: Handlers = {SHARE_GROUP_HEARTBEAT: share_group_heartbeat}
