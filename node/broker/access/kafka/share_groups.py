"""A session's share groups and group configs. `ShareGroups` documents the operations.

A share group (KIP-932) has a shared subscription in each of its topics. A `Place` is a member's rank among one
topic's subscribers, from which its partitions follow.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from msgspec.structs import replace

from cluster.catalogue.group_configs import GroupConfig
from node.broker.access.guard import GuardedService
from node.broker.access.topology import TopicView
from node.broker.kafka.share_groups import Place, Position, ShareGroup, ShareMember
from plait.wire.errors import NotFound, PermissionDenied, WrongKind
from replication.runtime.promise import Promise


class SessionShareGroups(GuardedService):
    """Changing a group needs read permission on all its topics. To describe it, view permission is enough."""

    def configs(self, group: str) -> GroupConfig:
        return self._broker.share_groups.configs(self._guard.viewed_group_key(group, "describe_configs"))

    def member_configs(self, group: str) -> GroupConfig:
        """Like `configs`, for a user who may join the group."""
        return self._broker.share_groups.configs(self._key(group))

    def default_of(self, name: str) -> str:
        return self._broker.share_groups.default_of(name)

    def heartbeat_interval_ms(self, group: str, kind: str, is_reconciling: bool = False) -> int:
        return self._broker.share_groups.heartbeat_interval_ms(self._key(group), kind, is_reconciling)

    def lease_ms(self, config: GroupConfig, topic: TopicView) -> int:
        """Return the record lock's duration: the group's, or else the cluster's default, or else the topic's."""
        default = self._guard.catalogue.settings.share_lease_ms if topic.kind == "topic" else None
        return int(config.overrides.get("share.record.lock.duration.ms", default or topic.settings.lease_ms))

    def configured(self) -> list[str]:
        """List the groups that have configs."""
        guard = self._guard
        keys = guard.catalogue.definitions.group_configs.names()
        return [guard.names.unqualify(key) for key in keys if self._is_listed(key, [])]

    def check_configs(self, group: str, values: Mapping[str, str | None]) -> None:
        """Raise unless the values are valid, and the user may change the group's configs.

        An ACL on the group decides, if there is one. Otherwise the user needs group or configure permission on the
        name, and read permission on the group's topics.
        """
        guard = self._guard
        groups = self._broker.share_groups
        key = self._guard.names.qualify(group)
        is_allowed_by_acl = guard.check_acl("group", "alter_configs", key)  # raises if an ACL denies it
        if not is_allowed_by_acl:
            checked_key = guard.group_key(group)  # the same key, but raises if it is other users'
            if not guard.is_granted(checked_key, "group"):
                guard.require("configure", key)
            for topic in groups.topics_by_group().get(key, ()):
                guard.require("read", topic)
        groups.configs(key).changed(values)  # raises for invalid values

    def configure(self, group: str, values: Mapping[str, str | None]) -> Promise[None]:
        self.check_configs(group, values)
        key = self._guard.names.qualify(group)
        was = dict(self._broker.share_groups.configs(key).overrides)
        with self._guard.log("change group configs", key, configs=dict(values), was=was) as audited:
            return audited.follow(self._broker.share_groups.configure(key, values))

    async def heartbeat(self, group: str, member: ShareMember) -> list[Place]:
        """Send a member's heartbeat, subscribe the group to its topics, and return its assignment.

        If a topic is refused, the PermissionDenied has the reason "topic".
        """
        guard = self._guard
        key = self._key(group)
        if member.topics is not None:
            member = replace(member, topics=[self._topic_key(key, name) for name in member.topics])
        places = await self._broker.share_groups.heartbeat(key, member).wait()
        guard.consumed_group_key(group)
        for place in places:
            name = guard.names.unqualify(place.topic)
            topic_key = self._topic_key(key, name)  # checks the right again, since it may have been revoked
            topic = guard.catalogue.topic(topic_key)
            # An ACL on the group lets a member name a topic that it cannot read. That creates no subscription.
            if topic is not None and not topic.internal and guard.may(topic.name, "read"):
                await self._broker.share_groups.subscribe(key, topic)
        return self._localize(places)

    async def describe(
        self, group: str, operation: str = "describe", with_members: bool = False
    ) -> ShareGroup | None:
        """Describe a group, without the topics that the user may not view. Return None if it does not exist.

        A caller that is about to change the group passes its Kafka `operation`, such as "delete". The user then
        needs that right, and the group must have no members.
        """
        guard = self._guard
        must_be_empty = operation != "describe"
        key = guard.used_group_key(group, operation) if must_be_empty else guard.viewed_group_key(group)
        unqualify = self._guard.names.unqualify
        described = await self._broker.share_groups.describe(key, must_be_empty).wait()
        if described is None:
            return None
        members = described.members if with_members else []
        # Without an ACL that allows the operation on the group, the user needs view permission on all its topics.
        # With one, the user needs it only on the topics that are assigned to the returned members.
        if not guard.acl("group", operation, key):
            guard.require_group_topics(key, described.topics)
        elif members:
            guard.require_group_topics(key, [place.topic for _, places in members for place in places])
        topics = [unqualify(topic) for topic in described.topics if guard.may_view(topic)]
        localized_members = [(member, self._localize(places)) for member, places in members]
        return ShareGroup(group, topics, described.has_members, localized_members)

    async def coordinated_here(self) -> list[ShareGroup]:
        self._guard.require_login()
        return [
            ShareGroup(self._guard.names.unqualify(group.name), [], group.has_members)
            for group in await self._broker.share_groups.coordinated_here().wait()
            if self._is_listed(group.name, group.topics)
        ]

    def positions(self, group: str, topic: str) -> Promise[dict[int, Position]]:
        return self._broker.share_groups.positions(
            self._guard.viewed_group_key(group), self._guard.viewed_key(topic)
        )

    async def seek(self, group: str, topic: str, partition: int, offset: int) -> None:
        """Restart the group at an offset. Raises NotFound, or WrongKind for a queue."""
        key = self._key(group)
        topic_key = self._guard.key("read", topic)
        stored_topic = self._guard.catalogue.topic(topic_key)
        if stored_topic is None or stored_topic.internal:
            raise NotFound(f"there is no topic {topic!r:.300}; nothing was changed")
        self._guard.moved_group_key(group, topic_key)
        with self._guard.log("seek", topic_key, subscription=key, partition=partition, to=offset):
            await self._broker.share_groups.subscribe(key, stored_topic)
            await self._broker.subscriptions.seek(
                topic_key, key, shared=True, partition=partition, start=offset, start_ms=None
            ).wait()

    async def delete_offsets(self, group: str, topic: str) -> None:
        """Delete the group's subscription to a topic.

        Raises NotFound, or WrongKind for a subscription that the group did not create.
        """
        await self._unsubscribe(self._guard.used_group_key(group, "delete"), self._guard.key("read", topic))

    async def _unsubscribe(self, key: str, topic_key: str) -> None:
        catalogue = self._guard.catalogue
        topic = catalogue.topic(topic_key)
        subscription = catalogue.subscriptions.get(topic.topic_id, key) if topic else None
        if subscription and not subscription.settings.isolation:  # only share groups set an isolation level
            raise WrongKind(f"a share group did not create {key}; use `plait subscription delete`")
        with self._guard.log("delete subscription", topic_key, subscription=key):
            await self._broker.subscriptions.unsubscribe(topic_key, key, shared=True).wait()

    async def delete(self, group: str) -> None:
        """Delete the group's subscriptions. Raises NotFound, or InUse if the group has members."""
        described = await self.describe(group, "delete")
        if described is None:
            raise NotFound(f"group {group} does not exist; nothing was deleted")
        key = self._guard.names.qualify(group)
        topics = self._broker.share_groups.topics_by_group().get(key, [])
        if not self._guard.acl("group", "delete", key):
            for topic in topics:
                self._guard.require("read", topic)
        for topic in topics:
            with suppress(NotFound):
                await self._unsubscribe(key, topic)

    def _key(self, group: str) -> str:
        return self._guard.used_group_key(group)

    def _topic_key(self, group_key: str, name: str) -> str:
        """Check that the user may subscribe the group to a topic, and return the topic's key."""
        try:
            return self._guard.key(self._guard.subscribing_right(group_key), name)
        except PermissionDenied as error:
            raise PermissionDenied(error.message, reason="topic") from None

    def _is_listed(self, key: str, topics: list[str]) -> bool:
        is_allowed = self._guard.acl("cluster", "describe") or self._guard.acl("group", "describe", key)
        return self._guard.names.has(key) and (is_allowed or self._guard.may_view_group(key, topics))

    def _localize(self, places: list[Place]) -> list[Place]:
        return [replace(place, topic=self._guard.names.unqualify(place.topic)) for place in places]
