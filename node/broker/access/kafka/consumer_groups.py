"""A session's Kafka offsets and KIP-848 groups. `KafkaGroups` documents the operations.

Committing needs read permission on the topic. To see offsets, the weaker "view" permission is enough, which shows
the progress of a topic's consumers.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from cluster.catalogue.topics import Topic
from cluster.consumer_groups.kafka.consumer_protocol import Heartbeat, MemberStatus
from cluster.patterns.pattern import Pattern
from node.broker.access.guard import Guard, GuardedService
from node.broker.access.offsets_topic import kafka_topic, kafka_topic_by_id, offsets_topic
from node.broker.auth.rights import Right
from node.broker.facade import Broker
from node.coordinator.kafka.group_offsets import FetchedOffsets, GroupOffset
from node.rpc.kafka.consumer_groups import GroupDescription
from plait.wire.errors import BadRequest, NotFound, PermissionDenied
from replication.runtime.pacing import ITEMS_PER_CHECK, paced
from replication.runtime.promise import Promise

REGEX_CHARACTERS_MAX = 2_000


class SessionKafkaGroups(GuardedService):
    def __init__(self, broker: Broker, guard: Guard) -> None:
        super().__init__(broker, guard)
        # Every heartbeat repeats its subscription, so `_match` caches its last result.
        self._matched_arguments: object = None
        self._matched_topics: list[tuple[int, int]] = []

    def authorize(self, group: str, operation: str) -> None:
        """Raise PermissionDenied for the group, which Kafka reports before the errors of topics."""
        if operation == "describe":
            self._guard.viewed_group_key(group, operation)
        else:
            self._guard.committing_group_key(group)

    def require_topic(self, topic_id: int, views: bool = False) -> str:
        """Return the key of a topic that the user may read. With `views`, view permission is enough.

        Raises NotFound or PermissionDenied.
        """
        topic = kafka_topic_by_id(self._guard, topic_id)
        if topic is None or topic.kind != "topic":
            raise NotFound("offsets belong to topics, and this is a queue or a deleted topic; nothing was done")
        if not (views and self._may_view(topic_id)):
            self._guard.require("read", topic.name)
        return topic.name

    def commit(
        self, group: str, member: str, generation: int, instance_id: str | None, offsets: list[GroupOffset]
    ) -> Promise[None]:
        topics = [self.require_topic(topic_id) for topic_id in {offset.topic_id for offset in offsets}]
        key = self._guard.committing_group_key(group) if topics else self._key(group)
        for topic in topics:
            self._guard.moved_group_key(group, topic)
        return self._broker.kafka_groups.commit(key, member, generation, instance_id, offsets)

    def fetch(self, group: str, topic_ids: list[int] | None) -> Promise[FetchedOffsets]:
        """Return committed offsets, except in topics that the user may not view or this node does not know."""

        def readable(fetched: FetchedOffsets) -> FetchedOffsets:
            fetched_ids = {offset.topic_id for offset in fetched.offsets}
            visible_ids = {topic_id for topic_id in fetched_ids if self._may_view(topic_id)}
            return FetchedOffsets(
                [offset for offset in fetched.offsets if offset.topic_id in visible_ids],
                [(topic_id, partition) for topic_id, partition in fetched.unstable if self._may_view(topic_id)],
            )

        return self._broker.kafka_groups.fetch(self._guard.viewed_group_key(group), topic_ids).map(readable)

    def delete(self, group: str, partitions: dict[int, list[int]]) -> Promise[list[int]]:
        topics = [(topic_id, self.require_topic(topic_id), numbers) for topic_id, numbers in partitions.items()]
        key = self._guard.used_group_key(group, "delete")
        with self._guard.log("delete offsets", key) as audited:
            return audited.follow(self._broker.kafka_groups.delete(key, topics))

    def heartbeat(self, heartbeat: Heartbeat) -> Promise[MemberStatus]:
        """Rejects with PermissionDenied and the reason "topic" if the user may not read a subscribed name."""
        key = self._key(heartbeat.group)
        # A member needs "read" on the topics that it subscribes to, or only "describe" if an ACL allows the group.
        match = partial(self._match, self._guard.subscribing_right(key))

        def claim(status: MemberStatus) -> MemberStatus:
            self._guard.consumed_group_key(heartbeat.group)
            return status

        return self._broker.kafka_groups.heartbeat(replace(heartbeat, group=key), match).map(claim)

    def describe(self, group: str) -> Promise[GroupDescription | None]:
        key = self._guard.viewed_group_key(group)

        def check(description: GroupDescription | None) -> GroupDescription | None:
            if description is None:
                return None
            topics = {topic_id for member in description.members for topic_id in member.topic_ids}
            if not self._guard.unrestricted and not all(map(self._may_view, topics)):
                # `resource` selects Kafka's error code. If an ACL lets the user describe the group, the error must
                # be the one for topics.
                resource = "topic" if self._guard.acl("group", "describe", key) else "group"
                self._guard.refuse(f"read permission on every topic of group {group!r}", resource=resource)
            return description

        return self._broker.kafka_groups.describe(key).map(check)

    def _key(self, group: str) -> str:
        return self._guard.used_group_key(group)

    def _may_view(self, topic_id: int) -> bool:
        topic = kafka_topic_by_id(self._guard, topic_id)
        return topic is not None and self._guard.may_view(topic.name)

    async def _match(self, right: Right, names: list[str], regex: str) -> list[tuple[int, int]]:
        """Resolve a member's subscription to sorted (topic id, partition count) pairs."""
        guard = self._guard
        arguments = (guard.catalogue.version, right, names, regex)
        if arguments == self._matched_arguments:
            return self._matched_topics
        try:
            topics = [kafka_topic(guard, guard.key(right, name)) for name in names]
        except PermissionDenied as error:
            raise PermissionDenied(error.message, reason="topic") from None
        if regex:
            topics += await self._readable_topics_matching(regex)
        # Leave out unknown names (None), queues and internal topics.
        subscribed = (topic for topic in topics if topic and topic.kind == "topic" and not topic.internal)
        # `topic.groups` has one Raft group for each partition.
        self._matched_topics = sorted({(topic.topic_id, len(topic.groups)) for topic in subscribed})
        self._matched_arguments = arguments
        return self._matched_topics

    async def _readable_topics_matching(self, regex: str) -> list[Topic]:
        guard = self._guard
        matches = _compile(regex)
        all_topics = list(guard.catalogue.topics("topic"))
        if offsets := offsets_topic(guard):
            all_topics.append(offsets)
        matching = []
        # `paced` lets other tasks run in between. With this `cost`, it checks the time after every topic.
        async for topic in paced(self._broker.overview.clock, all_topics, cost=ITEMS_PER_CHECK):
            if not guard.names.has(topic.name):  # it is in another namespace
                continue
            if matches(guard.names.unqualify(topic.name)) and guard.may(topic.name, "read"):
                matching.append(topic)
        return matching


def _compile(regex: str) -> Callable[[str], object]:
    if len(regex) > REGEX_CHARACTERS_MAX:
        raise BadRequest(
            f"the regular expression has {len(regex):,} characters; use at most {REGEX_CHARACTERS_MAX:,}",
            reason="regex",
        )
    try:
        pattern = Pattern(regex, whole=True)
        if pattern.structure.has_lookaround or pattern.structure.needs_backtracking:
            raise ValueError("as in Kafka, lookaround and backreferences are not supported")
        return pattern.matches
    except ValueError as error:
        raise BadRequest(f"{regex!r:.100} is not a valid RE2 expression: {error}", reason="regex") from None
