"""Coordinator RPCs for the members of Kafka share groups."""

from __future__ import annotations

from node.coordinator.group_coordinator import Coordinator
from node.coordinator.kafka.share_members import Place, ShareGroupMembers, ShareMember
from node.rpc.base import CoordinatorRead, rpc
from plait.wire.errors import WrongKind


@rpc(370)
class ShareHeartbeatRpc(CoordinatorRead[list[Place]]):
    """Add, renew or remove a member, and return its rank among the subscribers of each of its topics.

    It is a CoordinatorRead because members exist only in the leader's memory, so nothing is written to the log.
    """

    group: str
    member: ShareMember
    session_ms: int

    def read(self, coordinator: Coordinator) -> list[Place]:
        state = coordinator.state
        name = self.group
        is_joining = self.member.epoch == 0
        # The name must not belong to a consumer group: one with members of either protocol, or with Kafka offsets.
        if is_joining and (
            state.groups.group(name) or state.classic.has_members(name) or state.positions.is_kafka_group(name)
        ):
            raise WrongKind(
                f"group {name} is a consumer group, not a share group; delete it, or use another name",
                reason="inconsistent_protocol",
            )
        return coordinator.shares.heartbeat(name, self.member, self.session_ms)


@rpc(371, read_only=True)
class DescribeShareGroupRpc(CoordinatorRead[ShareGroupMembers]):
    group: str

    def read(self, coordinator: Coordinator) -> ShareGroupMembers:
        return coordinator.shares.describe(self.group)


@rpc(372, read_only=True)
class ListShareGroupsRpc(CoordinatorRead[dict[str, list[str]]]):
    def read(self, coordinator: Coordinator) -> dict[str, list[str]]:
        return coordinator.shares.names()
