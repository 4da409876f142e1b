"""Describes a coordinator partition's groups of all types, for Kafka's admin requests and `plait group`.

In a *classic* group, a Kafka client assigns the partitions. In an *assigned* group, the broker does.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct

from cluster.catalogue.topics import Topic
from cluster.consumer_groups.kafka.classic import EMPTY, STABLE, ClassicGroup, ClassicGroups
from cluster.consumer_groups.membership import GroupMembership
from node.coordinator.offsets import OffsetStore

EMPTY_GROUP_MS = 600_000
"""How long a classic group that has neither members nor offsets is still reported."""


class MemberReport(Struct, frozen=True):
    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    metadata: bytes
    """This and `assignment` are empty unless the group is stable."""
    assignment: bytes


class GroupReport(Struct, frozen=True):
    name: str
    is_classic: bool
    """False if the broker assigns the partitions. A name with only offsets counts as an empty classic group."""
    state: str
    protocol_type: str
    protocol: str
    topics: list[str]
    """The topics to which members of a classic group subscribe."""
    topic_ids: list[int]
    """The topics in which the group has offsets or partitions assigned by the broker."""
    members: list[MemberReport]
    """The members of a classic group. Empty in a list of all groups."""


StagedTopics = Mapping[str, set[int]]
"""By group, the topics in which it has offsets in open transactions. As in Kafka, those make a group exist."""


def report_groups(
    classic: ClassicGroups,
    assigned: GroupMembership,
    offsets: OffsetStore,
    staged: StagedTopics,
    name: str,
    now_ms: int,
) -> list[GroupReport]:
    """Report one group if it exists, or all groups if `name` is empty."""
    names = [name] if name else group_names(classic, assigned, offsets, staged)
    reports = (
        report_group(classic, assigned, offsets, staged, group_name, now_ms, with_members=bool(name))
        for group_name in names
    )
    return [report for report in reports if report is not None]


def group_names(
    classic: ClassicGroups, assigned: GroupMembership, offsets: OffsetStore, staged: StagedTopics
) -> list[str]:
    return sorted({*classic.names(), *assigned.names(), *offsets.names(), *staged})


def report_group(
    classic: ClassicGroups,
    assigned: GroupMembership,
    offsets: OffsetStore,
    staged: StagedTopics,
    name: str,
    now_ms: int,
    *,
    with_members: bool,
) -> GroupReport | None:
    topic_ids = sorted({*offsets.topic_ids(name), *staged.get(name, ())})
    broker_assigned = assigned.group(name)
    if broker_assigned is not None:
        topic_ids = sorted({*topic_ids, *broker_assigned.partitions})
        return GroupReport(
            name,
            is_classic=False,
            state=broker_assigned.state,
            protocol_type="consumer",
            protocol="",
            topics=[],
            topic_ids=topic_ids,
            members=[],
        )
    group = classic.group(name) or ClassicGroup()  # a name with only offsets counts as an empty classic group
    is_unused = group.state == EMPTY and not topic_ids  # it has neither members nor offsets
    if is_unused and now_ms >= group.emptied_ms + EMPTY_GROUP_MS:
        return None
    members = _report_members(group) if with_members else []
    protocol = group.protocol if group.state == STABLE else ""
    return GroupReport(
        name,
        is_classic=True,
        state=group.state,
        protocol_type=group.protocol_type,
        protocol=protocol,
        topics=group.topics,
        topic_ids=topic_ids,
        members=members,
    )


def _report_members(group: ClassicGroup) -> list[MemberReport]:
    return [
        MemberReport(
            member_id,
            member.profile.instance_id,
            member.profile.client_id,
            member.profile.client_host,
            dict(member.profile.protocols)[group.protocol] if group.state == STABLE else b"",
            member.assignment.opaque if group.state == STABLE else b"",
        )
        for member_id, member in group.members.items()
    ]


def describe_for_sdk(
    name: str, group: ClassicGroup, offsets: OffsetStore, find_topic: Callable[[str | int], Topic | None]
) -> dict[str, Any]:
    """Describe a group that the broker does not assign, in the form that `Coordinator.describe` returns."""
    members = [
        {
            "member": member_id,
            "client": member.profile.client_id,
            "session_ms": member.profile.session_ms,
            "joined_ms": member.joined_ms,
            "generation": group.generation,
        }
        for member_id, member in sorted(group.members.items())
    ]
    owners: dict[tuple[str, int], str] = {}  # member id by (topic name, partition)
    for member_id, member in group.members.items():
        for topic_name, numbers in member.assignment.partitions.items():
            for number in numbers:
                owners[topic_name, number] = member_id
    topics = []
    for topic in topics_of(name, group, offsets, find_topic):
        stored = dict(offsets.positions(name, topic.topic_id))
        partitions = []
        for number in range(len(topic.groups)):  # a topic has one Raft group for each partition
            owner = owners.get((topic.name, number), "")
            position = stored.get(number, -1)  # the committed offset, or -1 if there is none
            # `meant_for` is the target owner. A classic group has no target apart from its current assignment.
            partitions.append({"partition": number, "member": owner, "meant_for": owner, "position": position})
        topics.append([topic.topic_id, partitions])
    return {"name": name, "members": members, "topics": topics}


def topics_of(
    name: str, group: ClassicGroup, offsets: OffsetStore, find_topic: Callable[[str | int], Topic | None]
) -> list[Topic]:
    """Return the existing topics to which a group subscribes or in which it has offsets."""
    keys: list[str | int] = [*group.topics, *offsets.topic_ids(name)]
    by_id = {topic.topic_id: topic for topic in map(find_topic, keys) if topic is not None}
    return [topic for topic in by_id.values() if topic.kind == "topic"]
