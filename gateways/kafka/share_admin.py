"""Describes share groups, and describes, alters and deletes their offsets."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any

from gateways.kafka.errors import Code, KafkaError, Scope
from gateways.kafka.group_admin import authorized_operations
from gateways.kafka.schemas.share_groups import (
    ALTER_SHARE_GROUP_OFFSETS,
    DELETE_SHARE_GROUP_OFFSETS,
    DESCRIBE_SHARE_GROUP_OFFSETS,
    SHARE_GROUP_DESCRIBE,
)
from gateways.kafka.session import Handlers, Request, Response
from gateways.kafka.share_heartbeat import assigned
from gateways.kafka.topics import Topics
from node.broker.kafka.share_groups import Position, ShareGroup
from plait.wire.errors import PermissionDenied, PlaitError

NO_POSITION = Position(start_offset=-1, lag=-1)


async def share_group_describe(request: Request) -> Response:
    async def describe(name: str) -> Response:
        group = _existing(name, await request.broker.share_groups.describe(name, with_members=True))
        # A member has one "place" per topic: its rank among the topic's subscribers, which decides its partitions.
        members = [
            {
                "member_id": member.member,
                "rack_id": member.rack_id,
                "member_epoch": max(1, member.epoch),
                "client_id": member.client,
                "client_host": f"/{member.host}",
                "subscribed_topic_names": [place.topic for place in places],
                "assignment": {"topic_partitions": list(assigned(request, places))},
            }
            for member, places in group.members
        ]
        # The group has no epoch of its own, so report the highest of its members.
        epoch = max([1, *(member.epoch for member, _ in group.members)])
        return {
            "group_state": group.state,
            "group_epoch": epoch,
            "assignment_epoch": epoch,
            "assignor_name": "simple",
            "members": members,
            **authorized_operations(request, name),
        }

    names = dict.fromkeys(request.body.group_ids)
    return {"groups": [{"group_id": name} | await _outcome(request, describe(name)) for name in names]}


async def describe_share_group_offsets(request: Request) -> Response:
    groups = request.broker.share_groups
    topics = request.session.state(Topics)

    async def describe(wanted: Any) -> Response:
        group = await groups.describe(wanted.group_id)
        if wanted.topics is not None:
            asked = {topic.topic_name: topic.partitions for topic in wanted.topics}
        else:  # the request asks for all of the group's topics
            asked = {name: None for name in (group.topics if group else ()) if topics.get(name)}
        return {"topics": [await of_topic(wanted.group_id, name, numbers) for name, numbers in asked.items()]}

    async def of_topic(group: str, name: str, numbers: list[int] | None) -> Response:
        """Describe the partitions `numbers`, or with None, all in which the group has a position."""
        try:
            view = topics.get(name)  # None if the topic does not exist
            failure = {}
            positions = await groups.positions(group, name).wait() if view else {}
        except PermissionDenied as error:
            view = None
            positions = {}
            failure = request.failure(error, Scope.TOPIC)
        if numbers is None:
            numbers = list(positions)
        partitions = []
        for number in numbers:
            epoch = -1
            if view and number in positions:
                _, epoch = topics.leader(view, number)
            position = positions.get(number, NO_POSITION)
            partitions.append({"partition_index": number, "leader_epoch": epoch, **position._asdict(), **failure})
        result: Response = {"topic_name": name, "partitions": partitions}
        if view:
            result["topic_id"] = topics.uuid(view)
        return result

    by_name = {group.group_id: group for group in request.body.groups}
    return {
        "groups": [
            {"group_id": name} | await _outcome(request, describe(group)) for name, group in by_name.items()
        ]
    }


async def alter_share_group_offsets(request: Request) -> Response:
    groups = request.broker.share_groups
    group = request.body.group_id

    async def seek(topic: str, wanted: Any) -> None:
        if wanted.partition_index < 0 or wanted.start_offset < 0:
            raise KafkaError(Code.INVALID_REQUEST, "a partition and an offset cannot be negative")
        await groups.seek(group, topic, wanted.partition_index, wanted.start_offset)

    await groups.describe(group, "read")  # checks the permission
    responses = []
    for topic in request.body.topics:
        partitions = [
            {"partition_index": partition.partition_index}
            | await _outcome(request, seek(topic.topic_name, partition), Scope.ADMIN)
            for partition in topic.partitions
        ]
        responses.append(_identify(request, topic.topic_name) | {"partitions": partitions})
    return {"responses": responses}


async def delete_share_group_offsets(request: Request) -> Response:
    groups = request.broker.share_groups
    group = request.body.group_id
    _existing(group, await groups.describe(group, "delete"))
    return {
        "responses": [
            _identify(request, name) | await _outcome(request, groups.delete_offsets(group, name), Scope.ADMIN)
            for name in dict.fromkeys(topic.topic_name for topic in request.body.topics)
        ]
    }


def _existing(name: str, group: ShareGroup | None) -> ShareGroup:
    if group is None:
        raise KafkaError(Code.GROUP_ID_NOT_FOUND, f"there is no share group {name!r:.300}")
    return group


def _identify(request: Request, name: str) -> Response:
    view = request.broker.topology.listed(name, "describe")
    return {"topic_name": name} | ({"topic_id": request.session.state(Topics).uuid(view)} if view else {})


async def _outcome(request: Request, work: Awaitable[Response | None], scope: Scope = Scope.GROUP) -> Response:
    """Return the response fields that `work` gives, or those that report its error."""
    try:
        return await work or {}
    except (KafkaError, PlaitError) as error:
        return request.failure(error, scope)


HANDLERS: Handlers = {
    SHARE_GROUP_DESCRIBE: share_group_describe,
    DESCRIBE_SHARE_GROUP_OFFSETS: describe_share_group_offsets,
    ALTER_SHARE_GROUP_OFFSETS: alter_share_group_offsets,
    DELETE_SHARE_GROUP_OFFSETS: delete_share_group_offsets,
}
