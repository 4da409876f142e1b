"""Coordinator RPCs for Kafka clients' offsets and for Kafka's consumer protocol.

`@rpc` gives a request its number on the wire.
"""

from __future__ import annotations

from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from cluster.consumer_groups.assignor import TopicPartition
from cluster.consumer_groups.kafka.consumer_protocol import (
    Heartbeat,
    MemberStatus,
    encode_heartbeat,
    status_if_unchanged,
)
from cluster.consumer_groups.membership import Group, KafkaProfile
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.kafka.group_offsets import (
    CommitGroupOffsets,
    DeleteGroupOffsets,
    FetchedOffsets,
    GroupOffset,
    encode_commits,
    encode_group_offsets,
    fetch_group_offsets,
)
from node.rpc.base import (
    CoordinatorRead,
    CoordinatorRpc,
    rpc,
)
from replication.runtime.promise import Promise, resolved


@rpc(165, idempotent=False)
class CommitGroupOffsetsRpc(CoordinatorRpc[None]):
    """Not idempotent: a retry could overwrite a later commit."""

    group: str
    member: str
    generation: int
    instance_id: str | None
    offsets: list[GroupOffset]

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        commits = encode_commits(self.group, self.offsets, coordinator.wall_ms())
        # Applying a commit also deletes the offsets of groups that have long been unused, as of `now_ms`.
        now_ms = coordinator.expiry_time_ms()
        command = CommitGroupOffsets(
            self.group,
            self.member,
            self.generation,
            self.instance_id,
            commits,
            now_ms,
            # It replaces the offsets that open transactions sent earlier.
            supersedes=True,
        )
        committed = coordinator.replica.submit(encode_group_offsets(command))
        # As in Kafka, an accepted commit counts as a heartbeat of a classic group's member.
        committed.then(partial(coordinator.classic.on_commit, self.group, self.member))
        return committed


@rpc(166, read_only=True)
class FetchGroupOffsetsRpc(CoordinatorRead[FetchedOffsets]):
    group: str
    topic_ids: list[int] | None

    def read(self, coordinator: Coordinator) -> FetchedOffsets:
        return fetch_group_offsets(coordinator.state, self.group, self.topic_ids)


@rpc(167, idempotent=False)
class DeleteGroupOffsetsRpc(CoordinatorRpc[list[int]]):
    command: DeleteGroupOffsets

    def execute(self, coordinator: Coordinator) -> Promise[list[int]]:
        return coordinator.replica.submit(encode_group_offsets(self.command))


@rpc(168)
class ConsumerHeartbeatRpc(CoordinatorRpc[MemberStatus]):
    """A KIP-848 heartbeat. It is written to the log only if it changes the group."""

    heartbeat: Heartbeat

    def execute(self, coordinator: Coordinator) -> Promise[MemberStatus]:
        heartbeat = replace(self.heartbeat, log_time_ms=coordinator.wall_ms())
        replica = coordinator.replica
        # From up-to-date state, get the member's status, or None if the heartbeat would change the group.
        unchanged = replica.when_current(lambda: status_if_unchanged(coordinator.state.groups, heartbeat))
        promise = unchanged.and_then(
            lambda status: replica.submit(encode_heartbeat(heartbeat)) if status is None else resolved(status)
        )
        promise.then(lambda _: coordinator.renew_session(heartbeat.group, heartbeat.member))
        return promise


class MemberDescription(Struct, frozen=True):
    member: str
    client: str
    epoch: int
    topic_ids: list[int]
    owned: list[TopicPartition]
    target: list[TopicPartition]
    kafka: KafkaProfile | None
    """None for a native member."""


class GroupDescription(Struct, frozen=True):
    state: str
    assignor: str
    members: list[MemberDescription]


@rpc(169, read_only=True)
class DescribeConsumerGroupRpc(CoordinatorRead[GroupDescription | None]):
    """Describe a broker-assigned group. The result is None if it has no members."""

    group: str

    def read(self, coordinator: Coordinator) -> GroupDescription | None:
        group = coordinator.state.groups.group(self.group)
        return _describe(group) if group is not None else None


def _describe(group: Group) -> GroupDescription:
    targets: dict[str, list[TopicPartition]] = {name: [] for name in group.members}
    for partition, name in sorted(group.targets.items()):
        targets[name].append(partition)
    members = [
        MemberDescription(
            name,
            member.client,
            member.generation,
            list(member.topics),
            sorted(member.held),
            targets[name],
            member.kafka,
        )
        for name, member in sorted(group.members.items())
    ]
    return GroupDescription(group.state, group.assignor, members)
