"""Coordinator RPCs for classic consumer groups, and for listing and deleting groups of all types.

`@rpc` takes the request's wire number.
"""

from __future__ import annotations

from cluster.consumer_groups.kafka.classic_commands import Assignment, DeleteGroup, Leave, MemberProfile
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.kafka.classic_coordinator import Caller, Joined, Synced
from node.coordinator.kafka.group_reports import GroupReport, report_groups
from node.rpc.base import (
    CoordinatorRead,
    CoordinatorRpc,
    rpc,
)
from replication.runtime.promise import Promise

SYNC_WAIT_MS = 60_000
"""How long a forwarded sync waits for the group leader's assignments before it is sent again."""


@rpc(155, read_only=True)
class IssueMemberIdRpc(CoordinatorRpc[None]):
    """Let a new member join with this id (KIP-394). It counts as a read, because nothing is replicated."""

    group: str
    member_id: str

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        return coordinator.classic.issue_id(self.group, self.member_id)


@rpc(156)
class JoinClassicRpc(CoordinatorRpc[Joined]):
    group: str
    member_id: str
    is_new: bool
    profile: MemberProfile

    @property
    def wait_ms(self) -> int:
        return self.profile.rebalance_ms

    def execute(self, coordinator: Coordinator) -> Promise[Joined]:
        return coordinator.classic.join(self.group, self.member_id, self.is_new, self.profile)


@rpc(157, wait_ms=SYNC_WAIT_MS)
class SyncClassicRpc(CoordinatorRpc[Synced]):
    group: str
    caller: Caller
    assignments: dict[str, Assignment]

    def execute(self, coordinator: Coordinator) -> Promise[Synced]:
        return coordinator.classic.sync(self.group, self.caller, self.assignments)


@rpc(158, read_only=True)
class ClassicHeartbeatRpc(CoordinatorRpc[None]):
    group: str
    caller: Caller

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        return coordinator.classic.heartbeat(self.group, self.caller)


@rpc(159)
class LeaveClassicRpc(CoordinatorRpc[list[str]]):
    """Remove members. Return for each the reason why it was not removed, or ""."""

    group: str
    members: list[tuple[str, str | None]]
    """(member id, instance id) pairs."""

    def execute(self, coordinator: Coordinator) -> Promise[list[str]]:
        return coordinator.classic.submit(Leave(self.group, self.members, coordinator.wall_ms()))


@rpc(160, idempotent=False)
class DeleteGroupRpc(CoordinatorRpc[None]):
    """Not idempotent: a retry could delete offsets that were committed after the first attempt."""

    group: str

    def execute(self, coordinator: Coordinator) -> Promise[None]:
        # `unstages` also deletes the group's offsets in open transactions.
        return coordinator.classic.submit(DeleteGroup(self.group, unstages=True))


@rpc(161, read_only=True)
class ReportGroupsRpc(CoordinatorRead[list[GroupReport]]):
    """Report one group, or all of the coordinator's groups if `group` is empty."""

    group: str

    def read(self, coordinator: Coordinator) -> list[GroupReport]:
        state = coordinator.state
        staged = state.transactions.staged.topic_ids_by_subscription()
        return report_groups(
            state.classic, state.groups, state.positions, staged, self.group, coordinator.wall_ms()
        )
