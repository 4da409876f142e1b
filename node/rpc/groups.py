"""Coordinator RPCs for consumer groups and committed offsets."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Self

from cluster.consumer_groups.commands import CommitAsMember, JoinGroup, encode_group_command
from cluster.consumer_groups.membership import MemberAssignment
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.offsets import ANY_SEEK, CommitOffsets, ForgetSubscription, encode_command
from node.coordinator.seek_watchers import Position
from node.rpc.base import BaseRpc, CoordinatorRpc, VoidRpc, linearizable_read
from plait.wire.frames import decode_plain, encode_plain
from replication.peers.channels import Response
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer

OffsetsBySubscription = dict[str, dict[int, int]]
"""Committed offsets as {subscription: {partition: offset}}."""


class _AssignmentRpc(CoordinatorRpc[MemberAssignment]):
    """Base class for RPCs that return a group member's partition assignment."""

    @staticmethod
    def encode_response(result: MemberAssignment) -> Response:
        return [result.generation], [encode_plain([list(partition) for partition in result.partitions])]

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> MemberAssignment:
        return MemberAssignment(
            fields[0], tuple((topic, number) for topic, number in decode_plain(bytes(payload)))
        )


class OffsetsRpc(CoordinatorRpc[None]):
    """Base class for RPCs that send (partition, offset) pairs as the payload and other fields in the header."""

    positions: Sequence[tuple[int, int]]

    def fields(self) -> list[Any]:
        return [value for value in BaseRpc.fields(self) if value is not self.positions]

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain([list(position) for position in self.positions])]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        positions = [(number, offset) for number, offset in decode_plain(bytes(payload))]
        at = [each.name for each in dataclasses.fields(cls)].index("positions")  # type: ignore[arg-type]  # all are dataclasses
        return cls(*[*fields[:at], positions, *fields[at:]])


class _CommitRpc(VoidRpc, OffsetsRpc):
    """Base class for offset commits. Omits `seek_epoch` if it is the default, so older nodes can decode them."""

    seek_epoch: int

    def fields(self) -> list[Any]:
        fields = OffsetsRpc.fields(self)
        return fields if self.seek_epoch != ANY_SEEK else fields[:-1]


@dataclass(frozen=True, slots=True)
class CommitOffsetsRpc(_CommitRpc):
    """Commit a stream subscription's offsets. Not idempotent: a retry could overwrite a later commit."""

    KIND: ClassVar[int] = 6
    IDEMPOTENT: ClassVar[bool] = False
    subscription: str
    topic_id: int
    positions: Sequence[tuple[int, int]]
    seek_epoch: int = ANY_SEEK

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        command = _encode_commit(coordinator, self.subscription, self.topic_id, self.positions, self.seek_epoch)
        return coordinator.replica.submit(command)


@dataclass(frozen=True, slots=True)
class FetchOffsetsRpc(CoordinatorRpc[OffsetsBySubscription]):
    """Read the committed offsets of a topic's subscriptions."""

    KIND: ClassVar[int] = 7
    READ_ONLY: ClassVar[bool] = True
    subscription: str
    """An empty name selects all subscriptions on this coordinator."""
    topic_id: int

    def execute(self, coordinator: Coordinator) -> Promise[OffsetsBySubscription]:
        def read() -> OffsetsBySubscription:
            positions = coordinator.state.positions
            if self.subscription:
                coordinator.state.transactions.staged.check_decided(self.subscription, self.topic_id)
                return {self.subscription: dict(positions.positions(self.subscription, self.topic_id))}
            return positions.of_topic(self.topic_id)

        return linearizable_read(coordinator.replica.read_index(), read)

    @staticmethod
    def encode_response(result: OffsetsBySubscription) -> Response:
        rows = [[name, [list(each) for each in stored.items()]] for name, stored in result.items()]
        return [], [encode_plain(rows)]

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> OffsetsBySubscription:
        return {name: dict(map(tuple, stored)) for name, stored in decode_plain(bytes(payload))}


@dataclass(frozen=True, slots=True)
class JoinGroupRpc(_AssignmentRpc):
    """Join or rejoin a consumer group."""

    KIND: ClassVar[int] = 8
    group: str
    member: str
    client: str
    topics: Sequence[tuple[int, int]]
    session_ms: int

    def execute(self, coordinator: Coordinator) -> Promise[MemberAssignment]:
        log_time_ms = coordinator.wall_ms()
        return coordinator.join(
            JoinGroup(self.group, self.member, self.client, tuple(self.topics), self.session_ms, log_time_ms)
        )

    def fields(self) -> list[Any]:
        return [self.group, self.member, self.client, self.session_ms]

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain([list(topic) for topic in self.topics])]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> JoinGroupRpc:
        group, member, client, session_ms = fields
        topics = [(topic, count) for topic, count in decode_plain(bytes(payload))]
        return cls(group, member, client, topics, session_ms)


@dataclass(frozen=True, slots=True)
class HeartbeatRpc(_AssignmentRpc):
    """Renew a group member's session and long-poll for its assignment. See `Coordinator.heartbeat`."""

    KIND: ClassVar[int] = 9
    READ_ONLY: ClassVar[bool] = True
    group: str
    member: str
    acknowledged: int
    known_generation: int
    max_wait_ms: int

    @property
    def wait_ms(self) -> int:
        return self.max_wait_ms

    def execute(self, coordinator: Coordinator) -> Promise[MemberAssignment]:
        return coordinator.heartbeat(
            self.group, self.member, self.acknowledged, self.known_generation, self.max_wait_ms
        )


@dataclass(frozen=True, slots=True)
class LeaveGroupRpc(VoidRpc, CoordinatorRpc[None]):
    KIND: ClassVar[int] = 10
    group: str
    member: str

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        return coordinator.leave(self.group, self.member)


@dataclass(frozen=True, slots=True)
class MemberCommitRpc(_CommitRpc):
    """Commit offsets as a group member. Not idempotent: a retry could overwrite a later commit."""

    KIND: ClassVar[int] = 11
    IDEMPOTENT: ClassVar[bool] = False
    group: str
    member: str
    generation: int
    topic_id: int
    positions: Sequence[tuple[int, int]]
    seek_epoch: int = ANY_SEEK

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        positions = _encode_commit(coordinator, self.group, self.topic_id, self.positions, self.seek_epoch)
        command = CommitAsMember(self.group, self.member, self.generation, positions)
        return coordinator.replica.submit(encode_group_command(command))


@dataclass(frozen=True, slots=True)
class DescribeGroupsRpc(CoordinatorRpc[list[dict[str, Any]]]):
    """Describe one consumer group, or summarize all of the coordinator's groups if `group` is empty."""

    KIND: ClassVar[int] = 12
    READ_ONLY: ClassVar[bool] = True
    group: str

    def execute(self, coordinator: Coordinator) -> Promise[list[dict[str, Any]]]:
        return linearizable_read(coordinator.replica.read_index(), lambda: coordinator.describe(self.group))


@dataclass(frozen=True, slots=True)
class WatchSeekRpc(CoordinatorRpc[Position]):
    """Read a stream subscription's offsets, long-polling for a seek newer than `known_epoch`."""

    KIND: ClassVar[int] = 37
    READ_ONLY: ClassVar[bool] = True
    subscription: str
    topic_id: int
    known_epoch: int
    max_wait_ms: int

    @property
    def wait_ms(self) -> int:
        return self.max_wait_ms

    def execute(self, coordinator: Coordinator) -> Promise[Position]:
        return coordinator.position(self.subscription, self.topic_id, self.known_epoch, self.max_wait_ms)

    @staticmethod
    def encode_response(result: Position) -> Response:
        return [result.seek_epoch], [encode_plain([list(each) for each in result.offsets])]

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> Position:
        return Position(fields[0], [(number, at) for number, at in decode_plain(bytes(payload))])


@dataclass(frozen=True, slots=True)
class SeekStreamRpc(VoidRpc, OffsetsRpc):
    """Seek a stream subscription, overriding concurrent commits. Empty `positions` deletes its offsets.

    Not idempotent: a retry would undo the progress made since the first attempt.
    """

    KIND: ClassVar[int] = 38
    IDEMPOTENT: ClassVar[bool] = False
    subscription: str
    topic_id: int
    positions: Sequence[tuple[int, int]]

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        name, topic_id, positions = self.subscription, self.topic_id, tuple(self.positions)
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
