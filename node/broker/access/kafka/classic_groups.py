"""A session's classic consumer groups. `ClassicGroupService` documents the operations."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from msgspec import structs
from msgspec.structs import replace

from node.broker.access.guard import GuardedService
from node.broker.auth.access_control import Right
from node.broker.kafka.classic_groups import Assignment, Caller, GroupReport, Joined, MemberProfile, Synced
from replication.runtime.promise import Promise

T = TypeVar("T")


class SessionClassicGroups(GuardedService):
    """Joining or deleting a group, or removing its members, needs read permission on all its topics.

    Other requests name a member by its random id, which only those users and viewers can look up.
    """

    def issue_id(self, group: str, member_id: str) -> Promise[None]:
        return self._broker.classic_groups.issue_id(self._key(group), member_id)

    def join(self, group: str, member_id: str, is_new: bool, profile: MemberProfile) -> Promise[Joined]:
        key = self._key(group)
        profile = structs.replace(profile, topics=[self._guard.key("read", name) for name in profile.topics])
        return self._if_readable(group, lambda: self._broker.classic_groups.join(key, member_id, is_new, profile))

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
        return self._if_readable(group, lambda: self._broker.classic_groups.leave(key, members))

    def delete(self, group: str) -> Promise[None]:
        key = self._key(group)
        self._guard.log("delete group", key)
        return self._if_readable(group, lambda: self._broker.classic_groups.delete(key))

    def describe(self, group: str) -> Promise[GroupReport | None]:
        return self._describe(group, "read", "view")

    def _describe(self, group: str, *rights: Right) -> Promise[GroupReport | None]:
        def check(report: GroupReport | None) -> GroupReport | None:
            if report is not None and not all(self._guard.may(topic, *rights) for topic in report.topics):
                self._guard.refuse(f"read permission on every topic of group {group!r}")
            return report and self._localize(report)

        return self._broker.classic_groups.describe(self._guard.viewed_group_key(group)).map(check)

    def coordinated_here(self) -> Promise[list[GroupReport]]:
        guard = self._guard
        guard.require_login()

        def visible(reports: list[GroupReport]) -> list[GroupReport]:
            return [
                self._localize(each)
                for each in reports
                if guard.names.has(each.name) and guard.may_view_group(each.name, each.topics)
            ]

        return self._broker.classic_groups.coordinated_here().map(visible)

    def _key(self, group: str) -> str:
        return self._guard.shared_key("read", "group", group)

    def _localize(self, report: GroupReport) -> GroupReport:
        unqualify = self._guard.names.unqualify
        return replace(report, name=unqualify(report.name), topics=[unqualify(each) for each in report.topics])

    def _if_readable(self, group: str, request: Callable[[], Promise[T]]) -> Promise[T]:
        if self._guard.unrestricted:
            return request()
        promise: Promise[T] = Promise()

        def send(described: Promise[GroupReport | None]) -> None:
            if described.error is not None:
                promise.reject(described.error)
                return
            pending = request()
            pending.then(promise.complete_from)
            promise.when_abandoned(pending.abandon)

        self._describe(group, "read").then(send)
        return promise
