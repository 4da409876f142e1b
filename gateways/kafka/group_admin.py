"""DescribeGroups, ListGroups and DeleteGroups."""

from __future__ import annotations

from gateways.kafka.acls import operation_bits
from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.schemas.classic_groups import DELETE_GROUPS, DESCRIBE_GROUPS, LIST_GROUPS
from gateways.kafka.session import Handlers, Request, Response
from node.broker.kafka.classic_groups import GroupReport
from plait.wire.errors import NotFound, PlaitError

SHARE = "share"
GROUP_OPERATIONS = ("read", "delete", "describe", "describe_configs", "alter_configs")


def authorized_operations(request: Request, group: str) -> Response:
    """Report what the ACLs allow, or without any on the group, what a reader of its topics may do."""
    if not request.body.include_authorized_operations:
        return {}
    acls = {each: request.broker.topology.acl("group", each, group) for each in GROUP_OPERATIONS}
    allowed = [each for each in acls if acls[each]] or [
        each for each in GROUP_OPERATIONS[:3] if acls[each] is None
    ]
    return {"authorized_operations": operation_bits(allowed)}


async def describe_groups(request: Request) -> Response:
    groups = []
    async for name in request.pacer.each(dict.fromkeys(request.body.groups)):
        try:
            found = _describe(request, name, await request.broker.classic_groups.describe(name).wait())
        except (KafkaError, PlaitError) as error:
            found = request.failure(error)
        groups.append({"group_id": name, "group_state": "Dead", **found})
    return {"groups": groups}


def _describe(request: Request, name: str, report: GroupReport | None) -> Response:
    if report is None or not report.is_classic:
        if request.version < 6:
            return {}
        problem = "does not exist" if report is None else "is not a classic group; use ConsumerGroupDescribe"
        raise KafkaError(Code.GROUP_ID_NOT_FOUND, f"group {name} {problem}")
    return {
        "group_state": report.state,
        "protocol_type": report.protocol_type,
        "protocol_data": report.protocol,
        "members": [
            {
                "member_id": each.member_id,
                "group_instance_id": each.instance_id,
                "client_id": each.client_id,
                "client_host": f"/{each.client_host}",
                "member_metadata": each.metadata,
                "member_assignment": each.assignment,
            }
            for each in report.members
        ],
        **authorized_operations(request, name),
    }


async def list_groups(request: Request) -> Response:
    """List only the groups that this node coordinates, because clients ask every node and join the lists."""
    states = {each.strip().lower() for each in request.body.states_filter}
    types = {each.lower() for each in request.body.types_filter}
    try:
        reports = await request.broker.classic_groups.coordinated_here()
        shares = await request.broker.share_groups.coordinated_here() if not types or SHARE in types else []
    except PlaitError as error:
        if error.retriable or error.unknown:  # there is no coordinator to look up again
            return {"error_code": Code.COORDINATOR_LOAD_IN_PROGRESS}
        raise
    groups = []
    async for each in request.pacer.each(reports):
        kind = "classic" if each.is_classic else "consumer"
        if (not states or each.state.lower() in states) and (not types or kind in types):
            row = {"protocol_type": each.protocol_type, "group_state": each.state, "group_type": kind}
            groups.append({"group_id": each.name, **row})
    async for share in request.pacer.each(shares):
        if not states or share.state.lower() in states:
            row = {"protocol_type": SHARE, "group_state": share.state, "group_type": SHARE}
            groups.append({"group_id": share.name, **row})
    return {"groups": groups}


async def delete_groups(request: Request) -> Response:
    results = []
    for name in dict.fromkeys(request.body.groups_names):
        code = Code.NONE
        try:
            try:
                await request.broker.classic_groups.delete(name).wait()
            except NotFound:
                await request.broker.share_groups.delete(name)
        except PlaitError as error:
            code = request.code(error)
        results.append({"group_id": name, "error_code": code})
    return {"results": results}


HANDLERS: Handlers = {DESCRIBE_GROUPS: describe_groups, LIST_GROUPS: list_groups, DELETE_GROUPS: delete_groups}
