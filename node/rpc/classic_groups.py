"""Coordinator RPCs for classic consumer groups, and for listing and deleting groups of all types."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

from cluster.consumer_groups.classic_commands import Assignment, DeleteGroup, Leave, MemberProfile
from node.coordinator.classic_coordinator import Caller, Joined, Synced
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.group_reports import GroupReport, report_groups
from node.rpc.base import TypedRpc, linearizable_read
from replication.runtime.actor import Promise

SYNC_WAIT_MS = 60_000
"""How long a forwarded sync waits for the leader's assignments before it is sent again."""


@dataclass(frozen=True, slots=True)
class IssueMemberIdRpc(TypedRpc[None]):
    KIND: ClassVar[int] = 155
    READ_ONLY: ClassVar[bool] = True
    group: str
    member_id: str

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        return coordinator.classic.issue_id(self.group, self.member_id)


@dataclass(frozen=True, slots=True)
class JoinClassicRpc(TypedRpc[Joined]):
    KIND: ClassVar[int] = 156
    RESULT: ClassVar[Any] = Joined
    group: str
    member_id: str
    is_new: bool
    profile: MemberProfile

    @property
    def wait_ms(self) -> int:
        return self.profile.rebalance_ms

    def execute(self, coordinator: Coordinator) -> Promise[Joined]:
        return coordinator.classic.join(self.group, self.member_id, self.is_new, self.profile)


@dataclass(frozen=True, slots=True)
class SyncClassicRpc(TypedRpc[Synced]):
    KIND: ClassVar[int] = 157
    RESULT: ClassVar[Any] = Synced
    group: str
    caller: Caller
    assignments: dict[str, Assignment]

    @property
    def wait_ms(self) -> int:
        return SYNC_WAIT_MS

    def execute(self, coordinator: Coordinator) -> Promise[Synced]:
        return coordinator.classic.sync(self.group, self.caller, self.assignments)


@dataclass(frozen=True, slots=True)
class ClassicHeartbeatRpc(TypedRpc[None]):
    KIND: ClassVar[int] = 158
    READ_ONLY: ClassVar[bool] = True
    group: str
    caller: Caller

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        return coordinator.classic.heartbeat(self.group, self.caller)


@dataclass(frozen=True, slots=True)
class LeaveClassicRpc(TypedRpc[list[str]]):
    KIND: ClassVar[int] = 159
    RESULT: ClassVar[Any] = list[str]
    group: str
    members: list[tuple[str, str | None]]

    def execute(self, coordinator: Coordinator) -> Promise[list[str]]:
        return coordinator.classic.submit(Leave(self.group, self.members, coordinator.wall_ms()))


@dataclass(frozen=True, slots=True)
class DeleteGroupRpc(TypedRpc[None]):
    """Not idempotent: a retry could delete offsets that were committed after the first attempt."""

    KIND: ClassVar[int] = 160
    IDEMPOTENT: ClassVar[bool] = False
    group: str

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        return coordinator.classic.submit(DeleteGroup(self.group))


@dataclass(frozen=True, slots=True)
class ReportGroupsRpc(TypedRpc[list[GroupReport]]):
    """Report one group, or all of the coordinator's groups if `group` is empty."""

    KIND: ClassVar[int] = 161
    READ_ONLY: ClassVar[bool] = True
    RESULT: ClassVar[Any] = list[GroupReport]
    group: str

    def execute(self, coordinator: Coordinator) -> Promise[list[GroupReport]]:
        def read() -> list[GroupReport]:
            state = coordinator.state
            return report_groups(state.classic, state.groups, state.positions, self.group, coordinator.wall_ms())

        return linearizable_read(coordinator.replica.read_index(), read)
