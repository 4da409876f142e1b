"""Classic consumer group operations: validates each request and calls the group's coordinator."""

from __future__ import annotations

from typing import TypeVar

from cluster.consumer_groups.kafka.classic_commands import Assignment, MemberProfile
from cluster.consumer_groups.limits import LIMITS
from cluster.consumer_groups.membership import SESSION_MS_MAX
from cluster.model.names import check_subscription_name
from node.broker.service import BrokerService, spawned
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.kafka.classic_coordinator import Caller, Joined, Synced
from node.coordinator.kafka.group_reports import GroupReport, group_names, report_group
from node.coordinator.registry import coordinator_groups, coordinator_of
from node.rpc.base import Rpc
from node.rpc.kafka.classic_groups import (
    ClassicHeartbeatRpc,
    DeleteGroupRpc,
    IssueMemberIdRpc,
    JoinClassicRpc,
    LeaveClassicRpc,
    ReportGroupsRpc,
    SyncClassicRpc,
)
from plait.wire.errors import BadRequest, LimitReached, PlaitError, SettingInvalid
from replication.runtime.pacing import ITEMS_PER_CHECK, Pacer
from replication.runtime.promise import Promise, rejected

__all__ = ["Assignment", "Caller", "ClassicGroupService", "GroupReport", "Joined", "MemberProfile", "Synced"]

T = TypeVar("T")
SESSION_MS_MIN = 1_000
REQUEST_BYTES_MAX = 8 << 20
"""Maximum size of one member's metadata or of a group's assignments, which are one log entry."""
MEMBER_PROTOCOLS_MAX = 100
"""Maximum assignment protocols that one member offers."""
MEMBER_ID_CHARACTERS_MAX = 512
"""Maximum length of a member id or an instance id."""


class ClassicGroupService(BrokerService):
    """Kafka's classic consumer groups (`Broker.classic_groups`).

    A member that must join again gets StaleGeneration, whose `reason` is "unknown_member", "illegal_generation",
    "fenced_instance" or "rebalancing".
    """

    def issue_id(self, group: str, member_id: str) -> Promise[None]:
        """Allow a new member to join with `member_id`."""
        return self._call(group, IssueMemberIdRpc(group, member_id))

    def join(self, group: str, member_id: str, is_new: bool, profile: MemberProfile) -> Promise[Joined]:
        """Join a group and wait for the next generation.

        Unless `is_new`, the id must be that of a member, or come from `issue_id`. Rejects with SettingInvalid for
        the session timeout, with LimitReached, or with an error whose `reason` is "inconsistent_protocol".
        """
        try:
            _check_profile(member_id, profile)
        except PlaitError as error:
            return rejected(error)
        return self._call(group, JoinClassicRpc(group, member_id, is_new, profile))

    def sync(self, group: str, caller: Caller, assignments: dict[str, Assignment]) -> Promise[Synced]:
        """Wait for the caller's assignment. The group's leader passes the `assignments` by member id."""
        size_bytes = sum(len(member_id) + len(assignment.opaque) for member_id, assignment in assignments.items())
        if size_bytes > REQUEST_BYTES_MAX:
            return rejected(_too_large_error("the assignments", size_bytes))
        return self._call(group, SyncClassicRpc(group, caller, assignments))

    def heartbeat(self, group: str, caller: Caller) -> Promise[None]:
        return self._call(group, ClassicHeartbeatRpc(group, caller))

    def leave(self, group: str, members: list[tuple[str, str | None]]) -> Promise[list[str]]:
        """Remove members, given as (member id or "", instance id). Return why each was not removed, or ""."""
        try:
            if len(members) > LIMITS.group_members:
                raise BadRequest(f"at most {LIMITS.group_members:,} members can leave, not {len(members):,}")
            for member in members:
                _check_ids(*member)
        except PlaitError as error:
            return rejected(error)
        return self._call(group, LeaveClassicRpc(group, members))

    def delete(self, group: str) -> Promise[None]:
        """Delete a group of any type with its offsets. Rejects with NotFound, or with InUse if it has members."""
        return self._call(group, DeleteGroupRpc(group))

    def describe(self, group: str) -> Promise[GroupReport | None]:
        """Report a group of any type, or None if it does not exist."""
        reported = self._call(group, ReportGroupsRpc(group))
        return reported.map(lambda reports: reports[0] if reports else None)

    @spawned("groups")
    async def coordinated_here(self) -> list[GroupReport]:
        """Report the groups whose coordinators this node leads. Fails if any coordinator is unavailable."""
        # A client lists all groups by asking every node. During a coordinator's election, no node would report its
        # groups. So first probe the coordinators that have a replica here: a probe waits for the new leader. Also
        # probe those whose nodes are down, so that the request fails instead of omitting their groups.
        raft_groups = coordinator_groups(self._catalogue)  # one for each coordinator
        unavailable = [raft_groups[index] for index in self._metadata.outages.unavailable(raft_groups)]
        asked = [
            raft_group
            for raft_group in raft_groups
            if raft_group in unavailable or self._replicas.coordinator(raft_group) is not None
        ]
        probe = ReportGroupsRpc("probe")  # any group's name will do; an empty one would report all groups
        pending = {raft_group: self._rpc.call(raft_group, probe) for raft_group in asked}
        reports: list[GroupReport] = []
        for raft_group, promise in pending.items():
            await promise.wait()  # only a failure matters; the probe's report is not used
            local = self._replicas.coordinator(raft_group)
            if local is not None and local.replica.ready:
                reports += await self._report_all(local)
        return reports

    async def _report_all(self, coordinator: Coordinator) -> list[GroupReport]:
        pacer = Pacer(self._clock)
        await pacer.admit(ITEMS_PER_CHECK)  # gives other work a chance to run, as `pacer.each` does below
        state = coordinator.state
        tables = (
            state.classic,
            state.groups,
            state.positions,
            state.transactions.staged.topic_ids_by_subscription(),
        )
        reports = []
        async for name in pacer.each(group_names(*tables)):
            report = report_group(*tables, name, coordinator.wall_ms(), with_members=False)
            if report:
                reports.append(report)
        return reports

    def _call(self, group: str, request: Rpc[T]) -> Promise[T]:
        try:
            check_subscription_name(group)
            return self._rpc.call(coordinator_of(self._catalogue, group), request)
        except PlaitError as error:
            return rejected(error)


def _check_ids(member_id: str, instance_id: str | None) -> None:
    for text in (member_id, instance_id or ""):
        if len(text) > MEMBER_ID_CHARACTERS_MAX:
            raise BadRequest(
                f"a member or instance id may have at most {MEMBER_ID_CHARACTERS_MAX} characters, got {text!r:.60}"
            )


def _check_profile(member_id: str, profile: MemberProfile) -> None:
    _check_ids(member_id, profile.instance_id)
    if not SESSION_MS_MIN <= profile.session_ms <= SESSION_MS_MAX:
        raise SettingInvalid(
            f"the session timeout must be from {SESSION_MS_MIN:,} to {SESSION_MS_MAX:,} ms, "
            f"not {profile.session_ms:,}"
        )
    if len(profile.protocols) > MEMBER_PROTOCOLS_MAX:
        raise BadRequest(f"a member may offer {MEMBER_PROTOCOLS_MAX} protocols, not {len(profile.protocols):,}")
    size_bytes = sum(len(name) + len(metadata) for name, metadata in profile.protocols)
    if size_bytes > REQUEST_BYTES_MAX:
        raise _too_large_error("the member's protocols", size_bytes)


def _too_large_error(what: str, size_bytes: int) -> LimitReached:
    return LimitReached(
        f"{what} have {size_bytes:,} bytes, and one request may store {REQUEST_BYTES_MAX:,}; nothing was done: "
        "split the group",
        limit=REQUEST_BYTES_MAX,
        reason="group_bytes",
    )
