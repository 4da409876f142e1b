"""A session's committed offsets and consumer groups. `node/broker/consume/` documents the operations.

Joining and committing need read permission on the topics. To see offsets, view permission is enough.

Each of the guard's `..._key` methods checks one kind of access, and returns the name's key. `localize` turns a
result's keys back into names.
"""

from __future__ import annotations

from collections.abc import Sequence

from node.broker.access.guard import GuardedService
from node.broker.access.localize import localize
from node.broker.consume.consumer_groups import GroupAssignment
from node.broker.results import GroupInfo, GroupSummary
from replication.runtime.pacing import paced
from replication.runtime.promise import Promise, spawn


class SessionOffsets(GuardedService):
    def commit(
        self, subscription: str, name: str, positions: Sequence[tuple[int, int]], seek_epoch: int
    ) -> Promise[None]:
        key = self._guard.key("read", name)
        subscription = self._guard.moved_group_key(subscription, key)
        return self._broker.offsets.commit(subscription, key, positions, seek_epoch)

    def committed(self, subscription: str, name: str) -> Promise[list[tuple[int, int]]]:
        key = self._guard.viewed_key(name)
        subscription = self._guard.subscription_key(subscription)
        return self._broker.offsets.committed(subscription, key)


class SessionGroups(GuardedService):
    """The consumer groups of native clients.

    `heartbeat` and `leave` trust the member id. It is random, and only users who may read or view the group's
    topics can look it up.
    """

    def join(
        self, group: str, member: str, client: str, topics: Sequence[str], session_ms: int
    ) -> Promise[GroupAssignment]:
        keys = [self._guard.key("read", name) for name in topics]
        return self._checked(self._broker.groups.join(self._member_key(group), member, client, keys, session_ms))

    def heartbeat(
        self, group: str, member: str, acknowledged: int, known: int, wait_ms: int
    ) -> Promise[GroupAssignment]:
        def claim(assigned: GroupAssignment) -> GroupAssignment:
            self._guard.consumed_group_key(group)  # the member may have joined while the group had no owner
            return assigned

        heartbeat = self._broker.groups.heartbeat(self._key(group), member, acknowledged, known, wait_ms)
        return self._checked(heartbeat.map(claim))

    def leave(self, group: str, member: str) -> Promise[None]:
        return self._broker.groups.leave(self._key(group), member)

    def commit(
        self,
        group: str,
        member: str,
        generation: int,
        name: str,
        positions: Sequence[tuple[int, int]],
        seek_epoch: int,
    ) -> Promise[None]:
        key = self._guard.key("read", name)
        return self._broker.groups.commit(self._key(group), member, generation, key, positions, seek_epoch)

    def names(self) -> Promise[list[GroupSummary]]:
        guard = self._guard
        guard.require_login()

        def is_visible(group: GroupSummary) -> bool:
            return guard.names.has(group.name) and guard.may_view_group(group.name, group.topics)

        async def visible() -> list[GroupSummary]:
            groups = paced(self._broker.overview.clock, await self._broker.groups.names().wait())
            return [localize(group, guard.names) async for group in groups if is_visible(group)]

        return spawn(self._broker.tasks, "broker/visible groups", visible())

    def describe(self, group: str, with_lag: bool = False) -> Promise[GroupInfo]:
        key = self._guard.viewed_group_key(group)

        def check(info: GroupInfo) -> GroupInfo:
            self._guard.require_group_topics(key, (topic.name for topic in info.topics))
            return info

        return self._guard.localized(self._broker.groups.describe(key, with_lag).map(check))

    def _key(self, group: str) -> str:
        return self._guard.used_group_key(group)

    def _member_key(self, group: str) -> str:
        self._key(group)
        return self._guard.consumed_group_key(group)

    def _checked(self, promise: Promise[GroupAssignment]) -> Promise[GroupAssignment]:
        """Fail a member that is assigned a topic which it may no longer read, so that it gives up the topic."""

        def check(assigned: GroupAssignment) -> GroupAssignment:
            for key in assigned.partitions:
                self._guard.require("read", key)
            return assigned

        return self._guard.localized(promise.map(check))
