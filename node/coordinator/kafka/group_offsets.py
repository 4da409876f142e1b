"""Kafka clients' offset commands, which span topics. They come from classic and KIP-848 groups alike.

A command is the byte GROUP_OFFSETS_COMMAND followed by a MessagePack array.

Rule: offsets expire only while their group has no members. DeleteGroupOffsets skips the topics that members read.
"""

from __future__ import annotations

from typing import Protocol

import msgspec
from msgspec import Struct

from cluster.consumer_groups.assignor import TopicPartition
from cluster.consumer_groups.kafka.classic import ClassicGroups
from cluster.consumer_groups.membership import GroupMembership
from cluster.model.command_table import CommandUnknown
from node.coordinator.offsets import NO_ANNOTATION, CommitOffsets, OffsetStore, decode_command, encode_command
from node.coordinator.pending_offsets import CoordinatedTransactions
from plait.wire.errors import InUse, NotFound

GROUP_OFFSETS_COMMAND = 165
NO_EPOCH = -1
NO_OFFSET = -1


class CoordinatorParts(Protocol):
    """Implemented by `CoordinatorState`."""

    positions: OffsetStore
    groups: GroupMembership
    """The groups whose partitions the broker assigns."""
    classic: ClassicGroups
    """The groups whose partitions a Kafka client assigns."""
    transactions: CoordinatedTransactions


class GroupOffset(msgspec.Struct, frozen=True, array_like=True):
    topic_id: int
    partition: int
    offset: int
    """The next offset to read. Committing a negative one deletes the stored offset."""
    leader_epoch: int = NO_EPOCH
    metadata: str = ""


class FetchedOffsets(Struct, frozen=True):
    offsets: list[GroupOffset]
    unstable: list[TopicPartition]
    """The partitions for which an open transaction has staged an offset."""


class CommitGroupOffsets(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Commit offsets in several topics, all or none."""

    group: str
    member: str
    generation: int
    """The classic generation or the member epoch. Negative if the client is not a member."""
    instance_id: str | None
    commits: list[bytes]
    """One encoded CommitOffsets for each topic."""
    log_time_ms: int
    supersedes: bool = False
    """Whether the offsets replace those that open transactions have staged.

    Replay only: it is False in logs from below feature level 7.
    """


class DeleteGroupOffsets(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Delete offsets, except in topics that the group subscribes to."""

    group: str
    topics: list[tuple[int, str, list[int]]]
    """(topic id, topic name with its namespace, partitions)."""


_DECODER = msgspec.msgpack.Decoder(CommitGroupOffsets | DeleteGroupOffsets)


def encode_group_offsets(command: CommitGroupOffsets | DeleteGroupOffsets) -> bytes:
    return bytes((GROUP_OFFSETS_COMMAND,)) + msgspec.msgpack.encode(command)


def encode_commits(group: str, offsets: list[GroupOffset], log_time_ms: int) -> list[bytes]:
    """Encode one commit for each topic. Raises like `encode_command`."""
    by_topic: dict[int, list[GroupOffset]] = {}
    for offset in offsets:
        by_topic.setdefault(offset.topic_id, []).append(offset)
    return [
        encode_command(
            CommitOffsets(
                group,
                topic_id,
                tuple((row.partition, row.offset) for row in rows),
                log_time_ms,
                annotations=tuple((row.leader_epoch, row.metadata) for row in rows),
            )
        )
        for topic_id, rows in by_topic.items()
    ]


def apply_group_offsets(state: CoordinatorParts, payload: bytes) -> list[int] | None:
    """Apply a command. A deletion returns the ids of the topics that it skipped because the group reads them."""
    try:
        command = _DECODER.decode(payload[1:])
    except msgspec.DecodeError as error:
        raise CommandUnknown(f"invalid group offsets command: {payload!r:.100}") from error
    if isinstance(command, DeleteGroupOffsets):
        return _delete(state, command)
    commits = [commit for commit in map(decode_command, command.commits) if isinstance(commit, CommitOffsets)]
    partitions = [(commit.topic_id, partition) for commit in commits for partition, _ in commit.positions]
    # Check that the client may commit. The rules depend on whether the broker assigns the group's partitions.
    if state.groups.group(command.group) is not None:
        state.groups.check_epoch(command.group, command.member, command.generation, partitions)
    else:
        transactional = False
        state.classic.check_commit(
            command.group, command.member, command.generation, command.instance_id, transactional
        )
    state.positions.check_capacity(*commits)
    for commit in commits:
        state.positions.store(commit)
        if command.supersedes:
            state.transactions.staged.supersede(commit)
    # Each commit also drives the expiry of unused groups' offsets.
    state.positions.expire(command.log_time_ms, lambda name: _is_in_use(state, name))
    return None


def _is_in_use(state: CoordinatorParts, group: str) -> bool:
    return state.groups.group(group) is not None or state.classic.has_members(group)


def _delete(state: CoordinatorParts, command: DeleteGroupOffsets) -> list[int]:
    """Delete a group's offsets, except in the topics that its members read. Return the ids of those topics."""
    name = command.group
    group = state.groups.group(name)
    classic = state.classic.group(name)
    if group is None and classic is None and not state.positions.has(name):
        raise NotFound(f"group {name} does not exist; nothing was deleted")
    if classic is not None and classic.members and classic.protocol_type != "consumer":
        raise InUse(f"group {name} has members that may read any topic; nothing was deleted: stop them first")
    classic_topics = set(classic.topics if classic is not None else ())
    kept = []
    for topic_id, topic_name, partitions in command.topics:
        # A classic group knows its topics by name, and the other kind by id.
        if topic_name in classic_topics or (group is not None and topic_id in group.partitions):
            kept.append(topic_id)
        else:
            # In a commit with annotations, which is a Kafka client's, a negative offset deletes the stored one.
            positions = tuple((partition, NO_OFFSET) for partition in partitions)
            annotations = (NO_ANNOTATION,) * len(positions)
            state.positions.store(CommitOffsets(name, topic_id, positions, log_time_ms=0, annotations=annotations))
    return kept


def fetch_group_offsets(state: CoordinatorParts, group: str, topic_ids: list[int] | None) -> FetchedOffsets:
    """Return a group's offsets in some topics, or in all if `topic_ids` is None."""
    store = state.positions
    offsets = stored_offsets(store, group, store.topic_ids(group) if topic_ids is None else topic_ids)
    return FetchedOffsets(offsets, sorted(state.transactions.staged.unstable(group)))


def stored_offsets(
    store: OffsetStore, group: str, topic_ids: list[int], pending: bool = False
) -> list[GroupOffset]:
    """Return a group's offsets.

    `pending` includes the negative placeholders of partitions whose start offset has not been looked up yet.
    """
    offsets = []
    for topic_id in dict.fromkeys(topic_ids):
        for partition, offset in store.positions(group, topic_id, pending=pending):
            leader_epoch, metadata = store.annotation(group, topic_id, partition)
            offsets.append(GroupOffset(topic_id, partition, offset, leader_epoch, metadata))
    return offsets
