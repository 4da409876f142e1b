"""Coordinator RPCs for Kafka clients' offsets and for Kafka's consumer protocol. They need feature level 6."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Self, TypeVar

from msgspec import msgpack
from msgspec.structs import replace

from cluster.consumer_groups.assignor import TopicPartition
from cluster.consumer_groups.heartbeats import Heartbeat, MemberStatus, encode_heartbeat, status_if_unchanged
from cluster.consumer_groups.membership import Group, KafkaProfile
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.group_offsets import (
    CommitGroupOffsets,
    DeleteGroupOffsets,
    FetchedOffsets,
    GroupOffset,
    encode_commits,
    encode_group_offsets,
    fetch_group_offsets,
)
from node.rpc.base import CoordinatorRpc, linearizable_read
from replication.peers.channels import Response
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer

T = TypeVar("T")


class _PackedRpc(CoordinatorRpc[T]):
    """Base class for RPCs whose request and result are MessagePack payloads."""

    def fields(self) -> list[Any]:
        return []

    def payload(self) -> Sequence[Buffer]:
        return [msgpack.encode(self)]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        return msgpack.decode(payload, type=cls)

    @staticmethod
    def encode_response(result: Any) -> Response:
        return [], [msgpack.encode(result)]

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> Any:
        return msgpack.decode(payload)


@dataclass(frozen=True, slots=True)
class CommitGroupOffsetsRpc(_PackedRpc[object]):
    """Not idempotent: a retry could overwrite a later commit."""

    KIND: ClassVar[int] = 165
    IDEMPOTENT: ClassVar[bool] = False
    group: str
    member: str
    generation: int
    instance_id: str | None
    offsets: list[GroupOffset]

    def execute(self, coordinator: Coordinator) -> Promise[object]:
        now_ms = coordinator.wall_ms()
        commits = encode_commits(self.group, self.offsets, now_ms)
        command = CommitGroupOffsets(self.group, self.member, self.generation, self.instance_id, commits, now_ms)
        return coordinator.replica.submit(encode_group_offsets(command))


@dataclass(frozen=True, slots=True)
class FetchGroupOffsetsRpc(_PackedRpc[FetchedOffsets]):
    KIND: ClassVar[int] = 166
    READ_ONLY: ClassVar[bool] = True
    group: str
    topic_ids: list[int] | None

    def execute(self, coordinator: Coordinator) -> Promise[FetchedOffsets]:
        return linearizable_read(
            coordinator.replica.read_index(),
            lambda: fetch_group_offsets(coordinator.state, self.group, self.topic_ids),
        )

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> FetchedOffsets:
        return msgpack.decode(payload, type=FetchedOffsets)


@dataclass(frozen=True, slots=True)
class DeleteGroupOffsetsRpc(_PackedRpc[list[int]]):
    KIND: ClassVar[int] = 167
    IDEMPOTENT: ClassVar[bool] = False
    command: DeleteGroupOffsets

    def execute(self, coordinator: Coordinator) -> Promise[list[int]]:
        return coordinator.replica.submit(encode_group_offsets(self.command))


@dataclass(frozen=True, slots=True)
class ConsumerHeartbeatRpc(_PackedRpc[MemberStatus]):
    KIND: ClassVar[int] = 168
    heartbeat: Heartbeat

    def execute(self, coordinator: Coordinator) -> Promise[MemberStatus]:
        heartbeat = replace(self.heartbeat, log_time_ms=coordinator.wall_ms())
        promise: Promise[MemberStatus] = Promise()

        def replicate_change(read: Promise[MemberStatus | None]) -> None:
            if read.error is not None:
                promise.reject(read.error)
            elif (status := read.result()) is not None:
                promise.resolve(status)
            else:
                coordinator.replica.submit(encode_heartbeat(heartbeat)).then(promise.complete_from)

        promise.then(lambda _: coordinator.renew_session(heartbeat.group, heartbeat.member))
        linearizable_read(
            coordinator.replica.read_index(), lambda: status_if_unchanged(coordinator.state.groups, heartbeat)
        ).then(replicate_change)
        return promise

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> MemberStatus:
        return msgpack.decode(payload, type=MemberStatus)


@dataclass(frozen=True, slots=True)
class MemberDescription:
    member: str
    client: str
    epoch: int
    topic_ids: list[int]
    owned: list[TopicPartition]
    target: list[TopicPartition]
    kafka: KafkaProfile | None
    """None for a native member."""


@dataclass(frozen=True, slots=True)
class GroupDescription:
    state: str
    assignor: str
    members: list[MemberDescription]


@dataclass(frozen=True, slots=True)
class DescribeConsumerGroupRpc(_PackedRpc[GroupDescription | None]):
    """Describe a broker-assigned group. The result is None if it has no members."""

    KIND: ClassVar[int] = 169
    READ_ONLY: ClassVar[bool] = True
    group: str

    def execute(self, coordinator: Coordinator) -> Promise[GroupDescription | None]:
        def read() -> GroupDescription | None:
            group = coordinator.state.groups.group(self.group)
            return _describe(group) if group is not None else None

        return linearizable_read(coordinator.replica.read_index(), read)

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> GroupDescription | None:
        result: GroupDescription | None = msgpack.decode(payload, type=GroupDescription | None)
        return result


def _describe(group: Group) -> GroupDescription:
    targets: dict[str, list[TopicPartition]] = {name: [] for name in group.members}
    for partition, name in sorted(group.targets.items()):
        targets[name].append(partition)
    members = [
        MemberDescription(
            name, each.client, each.generation, list(each.topics), sorted(each.held), targets[name], each.kafka
        )
        for name, each in sorted(group.members.items())
    ]
    return GroupDescription(group.state, group.assignor, members)


RPCS = (
    CommitGroupOffsetsRpc,
    FetchGroupOffsetsRpc,
    DeleteGroupOffsetsRpc,
    ConsumerHeartbeatRpc,
    DescribeConsumerGroupRpc,
)
