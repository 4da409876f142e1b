"""Coordinator RPCs for consumer groups and committed offsets.

`positions` are (partition, offset) pairs. A seek gives a stream subscription a new `seek_epoch`. A commit names
the epoch that its reader knows, so that it cannot undo a seek that the reader has missed. ANY_SEEK skips that
check.

`@rpc` takes a request's wire number and its encoding. A `Header` encoding sends the request's fields in the
header, except for the one that its `payload` names (see encodings.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from cluster.consumer_groups.commands import CommitAsMember, JoinGroup, encode_group_command
from cluster.consumer_groups.membership import MemberAssignment
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.offsets import ANY_SEEK, CommitOffsets, ForgetSubscription, encode_command
from node.coordinator.seek_watchers import Position
from node.rpc.base import (
    CoordinatorRead,
    CoordinatorRpc,
    rpc,
)
from node.rpc.encodings import CBOR, HEADER, HEADER_NO_RESULT, Header
from plait.wire.native.frames import decode_plain, encode_plain
from replication.peers.channels import Response
from replication.runtime.promise import Promise

OffsetsBySubscription = dict[str, dict[int, int]]
"""Committed offsets as {subscription: {partition: offset}}."""


class _AssignmentRpc(CoordinatorRpc[MemberAssignment]):
    """Base class for RPCs that return a group member's partition assignment."""

    @classmethod
    def encode_response(cls, result: MemberAssignment) -> Response:
        return [result.generation], [encode_plain([list(partition) for partition in result.partitions])]

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> MemberAssignment:
        generation = fields[0]
        partitions = tuple((topic, partition) for topic, partition in decode_plain(bytes(payload)))
        return MemberAssignment(generation, partitions)


_COMMIT_ENCODING = Header(payload="positions", omits_default=True, result="empty")


@rpc(6, _COMMIT_ENCODING, idempotent=False)
class CommitOffsetsRpc(CoordinatorRpc[None]):
    """Commit a stream subscription's offsets. Not idempotent: a retry could overwrite a later commit."""

    subscription: str
    topic_id: int
    positions: Sequence[tuple[int, int]]
    seek_epoch: int = ANY_SEEK

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        command = _encode_commit(coordinator, self.subscription, self.topic_id, self.positions, self.seek_epoch)
        return coordinator.replica.submit(command)


@rpc(7, HEADER, read_only=True)
class FetchOffsetsRpc(CoordinatorRead[OffsetsBySubscription]):
    """Read the committed offsets of a topic's subscriptions."""

    subscription: str
    """An empty name selects all subscriptions on this coordinator."""
    topic_id: int

    def read(self, coordinator: Coordinator) -> OffsetsBySubscription:
        store = coordinator.state.positions
        if self.subscription:
            # Raises while an open transaction may still change these offsets.
            coordinator.state.transactions.staged.check_decided(self.subscription, self.topic_id)
            return {self.subscription: dict(store.positions(self.subscription, self.topic_id))}
        return store.of_topic(self.topic_id)

    @classmethod
    def encode_response(cls, result: OffsetsBySubscription) -> Response:
        rows = [[name, [list(pair) for pair in stored.items()]] for name, stored in result.items()]
        return [], [encode_plain(rows)]

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> OffsetsBySubscription:
        return {name: dict(map(tuple, stored)) for name, stored in decode_plain(bytes(payload))}


@rpc(480, CBOR, since=11, read_only=True)
class FindUnreadRpc(CoordinatorRead[int | None]):
    """Return the lowest offset of a topic's first partition that some group here still needs, or None.

    A connected reader or member that has not committed yet, or whose start is pending, needs everything.
    """

    topic_id: int
    topic: str

    def read(self, coordinator: Coordinator) -> int | None:
        state = coordinator.state
        readers = set(state.positions.subscriptions(self.topic_id))
        readers.update(coordinator.seek_watchers.subscriptions(self.topic_id))
        for name in state.groups.names():
            group = state.groups.group(name)
            if group is not None and self.topic_id in group.partitions:
                readers.add(name)
        for name in state.classic.names():
            classic = state.classic.group(name)
            if classic is not None and self.topic in classic.topics:
                readers.add(name)
        commits = (state.positions.committed(name, self.topic_id, partition=0) for name in readers)
        return min((offset for offset, _ in (commit or (0, 0) for commit in commits)), default=None)


@rpc(8, Header(payload="topics"))
class JoinGroupRpc(_AssignmentRpc):
    """Join or rejoin a consumer group."""

    group: str
    member: str
    client: str
    topics: Sequence[tuple[int, int]]
    """(topic id, partition count) of each subscribed topic."""
    session_ms: int

    def execute(self, coordinator: Coordinator) -> Promise[MemberAssignment]:
        log_time_ms = coordinator.wall_ms()
        return coordinator.join(
            JoinGroup(self.group, self.member, self.client, tuple(self.topics), self.session_ms, log_time_ms)
        )


@rpc(9, HEADER, read_only=True)
class HeartbeatRpc(_AssignmentRpc):
    """Renew a group member's session and long-poll for its assignment. See `Coordinator.heartbeat`."""

    group: str
    member: str
    acknowledged: int
    """The generation whose assignment the member has adopted."""
    known_generation: int
    """The long poll waits for as long as the generation equals this one."""
    max_wait_ms: int

    def execute(self, coordinator: Coordinator) -> Promise[MemberAssignment]:
        return coordinator.heartbeat(
            self.group, self.member, self.acknowledged, self.known_generation, self.max_wait_ms
        )


@rpc(10, HEADER_NO_RESULT)
class LeaveGroupRpc(CoordinatorRpc[None]):
    group: str
    member: str

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        return coordinator.leave(self.group, self.member)


@rpc(11, _COMMIT_ENCODING, idempotent=False)
class MemberCommitRpc(CoordinatorRpc[None]):
    """Commit offsets as a group member. Not idempotent: a retry could overwrite a later commit."""

    group: str
    member: str
    generation: int
    topic_id: int
    positions: Sequence[tuple[int, int]]
    seek_epoch: int = ANY_SEEK

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        commit = _encode_commit(coordinator, self.group, self.topic_id, self.positions, self.seek_epoch)
        command = CommitAsMember(self.group, self.member, self.generation, commit)
        return coordinator.replica.submit(encode_group_command(command))


@rpc(12, HEADER, read_only=True)
class DescribeGroupsRpc(CoordinatorRead[list[dict[str, Any]]]):
    """Describe one consumer group, or summarize all of the coordinator's groups if `group` is empty."""

    group: str

    def read(self, coordinator: Coordinator) -> list[dict[str, Any]]:
        return coordinator.describe(self.group)


@rpc(37, HEADER, read_only=True)
class WatchSeekRpc(CoordinatorRpc[Position]):
    """Read a stream subscription's offsets, long-polling for a seek newer than `known_epoch`."""

    subscription: str
    topic_id: int
    known_epoch: int
    max_wait_ms: int

    def execute(self, coordinator: Coordinator) -> Promise[Position]:
        return coordinator.position(self.subscription, self.topic_id, self.known_epoch, self.max_wait_ms)

    @classmethod
    def encode_response(cls, result: Position) -> Response:
        return [result.seek_epoch], [encode_plain([list(pair) for pair in result.offsets])]

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> Position:
        seek_epoch = fields[0]
        return Position(seek_epoch, [(partition, offset) for partition, offset in decode_plain(bytes(payload))])


@rpc(38, Header(payload="positions", result="empty"), idempotent=False)
class SeekStreamRpc(CoordinatorRpc[None]):
    """Seek a stream subscription, overriding concurrent commits. Empty `positions` deletes its offsets.

    Not idempotent: a retry would undo the progress made since the first attempt.
    """

    subscription: str
    topic_id: int
    positions: Sequence[tuple[int, int]]

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        name = self.subscription
        topic_id = self.topic_id
        positions = tuple(self.positions)
        if not positions:
            return coordinator.replica.submit(encode_command(ForgetSubscription(name, topic_id)))
        command = CommitOffsets(name, topic_id, positions, coordinator.wall_ms(), is_seek=True)
        return coordinator.replica.submit(encode_command(command))


def _encode_commit(
    coordinator: Coordinator,
    subscription: str,
    topic_id: int,
    positions: Sequence[tuple[int, int]],
    seek_epoch: int,
) -> bytes:
    log_time_ms = coordinator.wall_ms()
    return encode_command(CommitOffsets(subscription, topic_id, tuple(positions), log_time_ms, seek_epoch))
