"""Kafka's consumer protocol (KIP-848) on broker-assigned groups: one heartbeat joins, updates and leaves.

The member epoch is the member's generation. A heartbeat is replicated only if it changes the state, as the byte
HEARTBEAT_COMMAND followed by a MessagePack array.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from cluster.consumer_groups.assignor import TopicPartition
from cluster.consumer_groups.commands import JoinGroup, LeaveGroup
from cluster.consumer_groups.membership import (
    ChangedMembers,
    GroupMembership,
    KafkaProfile,
    Member,
    unknown_member_error,
)
from cluster.model.command_table import CommandUnknown
from plait.wire.errors import StaleGeneration

HEARTBEAT_COMMAND = 166
JOIN_EPOCH, LEAVE_EPOCH, SUSPEND_EPOCH = 0, -1, -2
"""Epochs with which a member joins, leaves, or stops but keeps its partitions for its instance id."""
SESSION_MS = 45_000
"""The session timeout, which the broker chooses in this protocol."""


class Heartbeat(msgspec.Struct, frozen=True, array_like=True):
    """None means that a field is unchanged."""

    group: str
    member: str
    epoch: int
    client: str = ""
    host: str = ""
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_ms: int | None = None
    topic_names: list[str] | None = None
    regex: str | None = None
    assignor: str | None = None
    owned: list[TopicPartition] | None = None
    topics: list[tuple[int, int]] | None = None
    """(topic id, partition count) of the topics that match the names or the regex. The member's node sets it."""
    log_time_ms: int = 0


class MemberStatus(msgspec.Struct, frozen=True, array_like=True):
    epoch: int
    partitions: list[TopicPartition] = []
    topic_names: list[str] = []
    regex: str = ""
    topics: list[tuple[int, int]] = []
    is_stable: bool = True
    """Whether the member owns exactly its target assignment."""


def encode_heartbeat(heartbeat: Heartbeat) -> bytes:
    return bytes((HEARTBEAT_COMMAND,)) + msgspec.msgpack.encode(heartbeat)


def decode_heartbeat(payload: bytes) -> Heartbeat:
    try:
        return msgspec.msgpack.decode(payload[1:], type=Heartbeat)
    except msgspec.DecodeError as error:
        raise CommandUnknown(f"invalid heartbeat command: {payload!r:.100}") from error


def status_if_unchanged(groups: GroupMembership, heartbeat: Heartbeat) -> MemberStatus | None:
    """Return the member's status, or None if the heartbeat must be replicated. Raises StaleGeneration."""
    if heartbeat.epoch == JOIN_EPOCH:
        return None
    member, profile = _find(groups, heartbeat)
    if heartbeat.epoch < 0 or heartbeat.topics is not None or _updated(profile, heartbeat) != profile:
        return None
    revoked = groups.revoked(heartbeat.group, heartbeat.member)
    if bool(revoked) != bool(profile.revoking_since_ms):
        return None
    if revoked and (_released(member, revoked, heartbeat) or _is_overdue(profile, heartbeat)):
        return None
    return _status(groups, heartbeat)


def apply_heartbeat(
    groups: GroupMembership, heartbeat: Heartbeat
) -> tuple[MemberStatus | StaleGeneration, ChangedMembers]:
    """Apply a heartbeat. Raises StaleGeneration or LimitReached without changing the state.

    The result is an error if the member was removed for exceeding its rebalance timeout.
    """
    name, member_id = heartbeat.group, heartbeat.member
    groups.before_change(name)
    leave = LeaveGroup(name, member_id, False, heartbeat.log_time_ms)
    if heartbeat.epoch == JOIN_EPOCH:
        changed = _join(groups, heartbeat)
    elif heartbeat.epoch > 0:
        member, profile = _find(groups, heartbeat)
        changed = _update(groups, heartbeat, member, profile)
    else:
        _, profile = _find(groups, heartbeat)
        if heartbeat.epoch == LEAVE_EPOCH or profile.instance_id is None:
            return MemberStatus(heartbeat.epoch), groups.leave(leave)
        profile.is_suspended = True
        return MemberStatus(heartbeat.epoch), groups.release(name, member_id, groups.revoked(name, member_id))

    member, profile = _member(groups, heartbeat)
    released = _released(member, groups.revoked(name, member_id), heartbeat)
    changed += groups.release(name, member_id, released)
    if not groups.revoked(name, member_id):
        profile.revoking_since_ms = 0
    elif released or not profile.revoking_since_ms:
        profile.revoking_since_ms = heartbeat.log_time_ms
    elif _is_overdue(profile, heartbeat):
        error = StaleGeneration(
            f"{member_id} of group {name} did not release its partitions within {profile.rebalance_ms:,} ms and "
            "was removed: join again",
            reason="fenced_epoch",
        )
        return error, changed + groups.leave(leave)
    return _status(groups, heartbeat), changed


def _join(groups: GroupMembership, heartbeat: Heartbeat) -> ChangedMembers:
    """Add a member, which takes the place of a suspended member with the same instance id."""
    previous = _instance_owner(groups, heartbeat)
    if previous is not None and previous[0] != heartbeat.member and not previous[1].is_suspended:
        raise StaleGeneration(
            f"another member of group {heartbeat.group} has the instance id {heartbeat.instance_id!r}; nothing "
            "was done: give each consumer its own instance id, or wait until that member's session expires",
            reason="unreleased_instance",
        )
    profile = _updated(KafkaProfile(heartbeat.host, heartbeat.instance_id), heartbeat)
    command = _join_command(heartbeat, heartbeat.client, heartbeat.topics or [])
    return groups.join(command, profile, previous[0] if previous is not None else "")[1]


def _update(
    groups: GroupMembership, heartbeat: Heartbeat, member: Member, profile: KafkaProfile
) -> ChangedMembers:
    updated = _updated(profile, heartbeat)
    if updated == profile and heartbeat.topics is None:
        return []
    topics = heartbeat.topics if heartbeat.topics is not None else [(topic, 0) for topic in member.topics]
    return groups.join(_join_command(heartbeat, member.client, topics), updated)[1]


def _join_command(heartbeat: Heartbeat, client: str, topics: list[tuple[int, int]]) -> JoinGroup:
    return JoinGroup(heartbeat.group, heartbeat.member, client, tuple(topics), SESSION_MS, heartbeat.log_time_ms)


def _updated(profile: KafkaProfile, heartbeat: Heartbeat) -> KafkaProfile:
    fields = ("rack_id", "rebalance_ms", "topic_names", "regex", "assignor")
    return replace(profile, **{name: value for name in fields if (value := getattr(heartbeat, name)) is not None})


def _released(member: Member, revoked: list[TopicPartition], heartbeat: Heartbeat) -> list[TopicPartition]:
    """Return the revoked partitions that the member has given up, or was never told about.

    A client does not acknowledge a partition that was granted and revoked between two of its heartbeats.
    """
    owned = set(revoked if heartbeat.owned is None else heartbeat.owned)
    return [each for each in revoked if each not in owned or member.held[each] > heartbeat.epoch]


def _is_overdue(profile: KafkaProfile, heartbeat: Heartbeat) -> bool:
    return heartbeat.log_time_ms - profile.revoking_since_ms > profile.rebalance_ms


def _instance_owner(groups: GroupMembership, heartbeat: Heartbeat) -> tuple[str, KafkaProfile] | None:
    group = groups.group(heartbeat.group)
    if group is not None and heartbeat.instance_id is not None:
        for member_id, member in group.members.items():
            if member.kafka is not None and member.kafka.instance_id == heartbeat.instance_id:
                return member_id, member.kafka
    return None


def _member(groups: GroupMembership, heartbeat: Heartbeat) -> tuple[Member, KafkaProfile]:
    group = groups.group(heartbeat.group)
    member = group.members.get(heartbeat.member) if group is not None else None
    if member is not None and member.kafka is not None:
        return member, member.kafka
    if _instance_owner(groups, heartbeat) is not None:
        raise StaleGeneration(
            f"another member of group {heartbeat.group} has the instance id {heartbeat.instance_id!r}; nothing "
            "was done: give each consumer its own instance id",
            reason="fenced_instance",
        )
    raise unknown_member_error(heartbeat.group, heartbeat.member)


def _find(groups: GroupMembership, heartbeat: Heartbeat) -> tuple[Member, KafkaProfile]:
    """Return the sender of a heartbeat. An earlier epoch is valid, because the member learns epochs by polling."""
    member, profile = _member(groups, heartbeat)
    if heartbeat.epoch > member.generation or (heartbeat.epoch > 0 and profile.is_suspended):
        raise StaleGeneration(
            f"{heartbeat.member} of group {heartbeat.group} does not have epoch {heartbeat.epoch}; nothing was "
            "done: give up all partitions and join again",
            reason="fenced_epoch",
        )
    return member, profile


def _status(groups: GroupMembership, heartbeat: Heartbeat) -> MemberStatus:
    member, profile = _member(groups, heartbeat)
    group = groups.group(heartbeat.group)
    assert group is not None
    assigned = list(groups.assigned(heartbeat.group, heartbeat.member).partitions)
    topics = [(topic, group.partitions[topic]) for topic in member.topics]
    is_stable = len(member.held) == len(assigned) == group.target_counts[heartbeat.member]
    return MemberStatus(member.generation, assigned, profile.topic_names, profile.regex, topics, is_stable)
