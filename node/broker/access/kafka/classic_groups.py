"""A session's classic consumer groups. `ClassicGroupService` documents the operations."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from msgspec.structs import replace

from node.broker.access.guard import GuardedService
from node.broker.access.offsets_topic import kafka_topic_by_id
from node.broker.kafka.classic_groups import Assignment, Caller, GroupReport, Joined, MemberProfile, Synced
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise, rejected

T = TypeVar("T")


class SessionClassicGroups(GuardedService):
    """Checks the requests of Kafka's classic group protocol.

    To join a group, or to remove a member by its instance id, a user needs either a right on the group or read
    permission on its members' topics. Other requests trust the member id. It is random, and only users who may
    describe the group can look it up.
    """

    def issue_id(self, group: str, member_id: str) -> Promise[None]:
        return self._broker.classic_groups.issue_id(self._key(group), member_id)

    def join(self, group: str, member_id: str, is_new: bool, profile: MemberProfile) -> Promise[Joined]:
        guard = self._guard
        key = self._key(group)
        names = profile.topics
        if guard.is_granted(key, "group"):
            # With a right on the group, an unreadable topic is only left out, as in Kafka. Without that right, it
            # makes `guard.key` below refuse the join.
            names = [name for name in names if guard.may(guard.names.qualify(name), "read")]
        profile = replace(profile, topics=[guard.key("read", name) for name in names])

        def join() -> Promise[Joined]:
            try:
                guard.consumed_group_key(group)
            except PlaitError as error:
                return rejected(error)
            return self._broker.classic_groups.join(key, member_id, is_new, profile)

        return self._if_readable(key, join)

    def sync(self, group: str, caller: Caller, assignments: dict[str, Assignment]) -> Promise[Synced]:
        qualify = self._guard.names.qualify
        qualified = {}
        for member_id, assignment in assignments.items():
            partitions = {qualify(name): numbers for name, numbers in assignment.partitions.items()}
            qualified[member_id] = Assignment(assignment.opaque, partitions)
        return self._broker.classic_groups.sync(self._key(group), caller, qualified)

    def heartbeat(self, group: str, caller: Caller) -> Promise[None]:
        def claim(_: None) -> None:
            self._guard.consumed_group_key(group)  # the member may have joined while the group had no owner

        return self._broker.classic_groups.heartbeat(self._key(group), caller).map(claim)

    def leave(self, group: str, members: list[tuple[str, str | None]]) -> Promise[list[str]]:
        """Remove members, given as (member id, instance id).

        Knowing a member id is permission enough. An instance id is no secret, so a removal by it alone is checked.
        """
        key = self._key(group)
        if all(member_id for member_id, _ in members):
            return self._broker.classic_groups.leave(key, members)
        return self._if_readable(key, lambda: self._broker.classic_groups.leave(key, members))

    def delete(self, group: str) -> Promise[None]:
        key = self._guard.used_group_key(group, "delete")
        with self._guard.log("delete group", key) as audited:
            return audited.follow(
                self._if_readable(key, lambda: self._broker.classic_groups.delete(key), deletes=True)
            )

    def describe(self, group: str) -> Promise[GroupReport | None]:
        def check(report: GroupReport | None) -> GroupReport | None:
            if report is not None and not self._may_view(report):
                self._guard.refuse(f"read permission on every topic of group {group!r}")
            return None if report is None else self._localize(report)

        return self._broker.classic_groups.describe(self._guard.viewed_group_key(group)).map(check)

    async def coordinated_here(self) -> list[GroupReport]:
        guard = self._guard
        guard.require_login()
        reports = await self._broker.classic_groups.coordinated_here().wait()
        sees_all = guard.unrestricted or guard.acl("cluster", "describe")
        return [
            self._localize(report)
            async for report in self._broker.topology.pacer().each(reports)
            if guard.names.has(report.name) and (sees_all or self._may_view(report))
        ]

    def _key(self, group: str) -> str:
        return self._guard.used_group_key(group)

    def _localize(self, report: GroupReport) -> GroupReport:
        unqualify = self._guard.names.unqualify
        return replace(report, name=unqualify(report.name), topics=[unqualify(topic) for topic in report.topics])

    def _may_view(self, report: GroupReport) -> bool:
        """Return whether the user may see a group, which needs an ACL or a right on all subscribed topics.

        If the group subscribes to nothing, a right on any one topic with committed offsets is enough. Requiring
        all of them would let another user hide the group, by committing an offset in some other topic.
        """
        guard = self._guard
        key = report.name
        if guard.acl("group", "describe", key):
            return True
        if not report.topics:
            stored = self._topics_with_offsets(report)
            if stored:
                return any(guard.may_view_group(key, [topic]) for topic in stored)
        return guard.may_view_group(key, report.topics)

    def _topics_with_offsets(self, report: GroupReport) -> list[str]:
        topics = (kafka_topic_by_id(self._guard, topic_id) for topic_id in report.topic_ids)
        return [topic.name for topic in topics if topic]

    def _if_readable(self, key: str, request: Callable[[], Promise[T]], deletes: bool = False) -> Promise[T]:
        """Run a request if the user has a right on the group, or else may read all of the group's topics.

        If the request `deletes` the group, the topics in which it has offsets count too.
        """
        guard = self._guard
        if guard.unrestricted:
            return request()
        has_group_right = guard.acl("group", "delete", key) if deletes else guard.is_granted(key, "group")
        if has_group_right:
            return request()
        promise: Promise[T] = Promise()

        def check(report: GroupReport | None) -> None:
            if report is None:  # the group does not exist, so it has no topics to check
                return
            topics = list(report.topics)
            if deletes:
                topics += self._topics_with_offsets(report)
            if not all(guard.may(topic, "read") for topic in topics):
                guard.refuse(f"read permission on every topic of group {guard.names.unqualify(key)!r}")

        def send(described: Promise[None]) -> None:
            if described.error is not None:
                promise.reject(described.error)
                return
            pending = request()
            pending.then(promise.complete_from)
            promise.when_abandoned(pending.abandon)

        self._broker.classic_groups.describe(key).map(check).then(send)
        return promise
