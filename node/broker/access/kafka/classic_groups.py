"""A session's classic consumer groups. `ClassicGroupService` documents the operations."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from msgspec import structs
from msgspec.structs import replace

from node.broker.access.guard import GuardedService
from node.broker.kafka.classic_groups import Assignment, Caller, GroupReport, Joined, MemberProfile, Synced
from replication.runtime.promise import Promise

T = TypeVar("T")


class SessionClassicGroups(GuardedService):
    """Without a right on the group, joining it or removing members needs read permission on its members' topics.

    Other requests name a member by its random id, which only those users and viewers can look up.
    """

    def issue_id(self, group: str, member_id: str) -> Promise[None]:
        return self._broker.classic_groups.issue_id(self._key(group), member_id)

    def join(self, group: str, member_id: str, is_new: bool, profile: MemberProfile) -> Promise[Joined]:
        guard, key, names = self._guard, self._key(group), profile.topics
        if guard.is_granted(key, "group"):  # as in Kafka, the member still reads its other topics
            names = [name for name in names if guard.may(guard.names.qualify(name), "read")]
        profile = structs.replace(profile, topics=[guard.key("read", name) for name in names])
        return self._if_readable(key, lambda: self._broker.classic_groups.join(key, member_id, is_new, profile))

    def sync(self, group: str, caller: Caller, assignments: dict[str, Assignment]) -> Promise[Synced]:
        qualify = self._guard.names.qualify
        qualified = {
            member_id: Assignment(
                each.opaque, {qualify(name): numbers for name, numbers in each.partitions.items()}
            )
            for member_id, each in assignments.items()
        }
        return self._broker.classic_groups.sync(self._key(group), caller, qualified)

    def heartbeat(self, group: str, caller: Caller) -> Promise[None]:
        return self._broker.classic_groups.heartbeat(self._key(group), caller)

    def leave(self, group: str, members: list[tuple[str, str | None]]) -> Promise[list[str]]:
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
            return report and self._localize(report)

        return self._broker.classic_groups.describe(self._guard.viewed_group_key(group)).map(check)

    async def coordinated_here(self) -> list[GroupReport]:
        guard = self._guard
        guard.require_login()
        reports = await self._broker.classic_groups.coordinated_here().wait()
        return [
            self._localize(each)
            async for each in self._broker.topology.pacer().each(reports)
            if guard.names.has(each.name) and (guard.acl("cluster", "describe") or self._may_view(each))
        ]

    def _key(self, group: str) -> str:
        return self._guard.used_group_key(group)

    def _localize(self, report: GroupReport) -> GroupReport:
        unqualify = self._guard.names.unqualify
        return replace(report, name=unqualify(report.name), topics=[unqualify(each) for each in report.topics])

    def _may_view(self, report: GroupReport) -> bool:
        """One topic with offsets is enough, so that a commit in another one does not hide the group."""
        guard, key = self._guard, report.name
        if guard.acl("group", "describe", key):
            return True
        if report.topics or not (stored := self._stored_topics(report)):
            return guard.may_view_group(key, report.topics)
        return any(guard.may_view_group(key, [topic]) for topic in stored)

    def _stored_topics(self, report: GroupReport) -> list[str]:
        return [topic.name for topic in map(self._guard.catalogue.topic_by_id, report.topic_ids) if topic]

    def _if_readable(self, key: str, request: Callable[[], Promise[T]], deletes: bool = False) -> Promise[T]:
        guard = self._guard
        if guard.unrestricted or (
            guard.acl("group", "delete", key) if deletes else guard.is_granted(key, "group")
        ):
            return request()
        promise: Promise[T] = Promise()

        def check(report: GroupReport | None) -> None:
            topics = report.topics + (self._stored_topics(report) if deletes else []) if report else []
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
