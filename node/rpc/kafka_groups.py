"""Coordinator RPCs for Kafka clients' offsets and for Kafka's consumer protocol. They need feature level 6."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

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
from node.rpc.base import TypedRpc, linearizable_read
from replication.runtime.actor import Promise


@dataclass(frozen=True, slots=True)
class CommitGroupOffsetsRpc(TypedRpc[None]):
    """Not idempotent: a retry could overwrite a later commit."""

    KIND: ClassVar[int] = 165
    IDEMPOTENT: ClassVar[bool] = False
    group: str
    member: str
    generation: int
    instance_id: str | None
    offsets: list[GroupOffset]

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        commits, now_ms = (
            encode_commits(self.group, self.offsets, coordinator.wall_ms()),
            coordinator.expiry_time_ms(),
        )
        command = CommitGroupOffsets(
            self.group, self.member, self.generation, self.instance_id, commits, now_ms, coordinator.has_parity()
        )
        return coordinator.replica.submit(encode_group_offsets(command))


@dataclass(frozen=True, slots=True)
class FetchGroupOffsetsRpc(TypedRpc[FetchedOffsets]):
    KIND: ClassVar[int] = 166
    RESULT: ClassVar[Any] = FetchedOffsets
    READ_ONLY: ClassVar[bool] = True
    group: str
    topic_ids: list[int] | None

    def execute(self, coordinator: Coordinator) -> Promise[FetchedOffsets]:
        return linearizable_read(
            coordinator.replica.read_index(),
            lambda: fetch_group_offsets(coordinator.state, self.group, self.topic_ids),
        )


@dataclass(frozen=True, slots=True)
class DeleteGroupOffsetsRpc(TypedRpc[list[int]]):
    KIND: ClassVar[int] = 167
    RESULT: ClassVar[Any] = list[int]
    IDEMPOTENT: ClassVar[bool] = False
    command: DeleteGroupOffsets

    def execute(self, coordinator: Coordinator) -> Promise[list[int]]:
        return coordinator.replica.submit(encode_group_offsets(self.command))


@dataclass(frozen=True, slots=True)
class ConsumerHeartbeatRpc(TypedRpc[MemberStatus]):
    KIND: ClassVar[int] = 168
    RESULT: ClassVar[Any] = MemberStatus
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
class DescribeConsumerGroupRpc(TypedRpc[GroupDescription | None]):
    """Describe a broker-assigned group. The result is None if it has no members."""

    KIND: ClassVar[int] = 169
    RESULT: ClassVar[Any] = GroupDescription | None
    READ_ONLY: ClassVar[bool] = True
    group: str

    def execute(self, coordinator: Coordinator) -> Promise[GroupDescription | None]:
        def read() -> GroupDescription | None:
            group = coordinator.state.groups.group(self.group)
            return _describe(group) if group is not None else None

        return linearizable_read(coordinator.replica.read_index(), read)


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
