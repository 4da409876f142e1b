"""A session's Kafka offsets and KIP-848 groups. `KafkaGroups` documents the operations."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from cluster.consumer_groups.kafka.consumer_protocol import Heartbeat, MemberStatus
from cluster.patterns.pattern import Pattern
from node.broker.access.guard import Guard, GuardedService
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
        self._last_match: tuple[object, list[tuple[int, int]]] = (None, [])

    def authorize(self, group: str, operation: str) -> None:
        """Raise PermissionDenied for the group, which Kafka reports before the errors of topics."""
        (self._guard.viewed_group_key if "describe" in operation else self._guard.used_group_key)(group, operation)

    def require_topic(self, topic_id: int, views: bool = False) -> str:
        """Return the key of a topic that the user may read, or view. Raises NotFound or PermissionDenied."""
        topic = self._guard.catalogue.topic_by_id(topic_id)
        if topic is None or topic.kind != "topic":
            raise NotFound("offsets belong to topics, and this is a queue or a deleted topic; nothing was done")
        if not (views and self._may_view(topic_id)):
            self._guard.require("read", topic.name)
        return topic.name

    def commit(
        self, group: str, member: str, generation: int, instance_id: str | None, offsets: list[GroupOffset]
    ) -> Promise[None]:
        for topic_id in {each.topic_id for each in offsets}:
            self.require_topic(topic_id)
        return self._broker.kafka_groups.commit(self._key(group), member, generation, instance_id, offsets)

    def fetch(self, group: str, topic_ids: list[int] | None) -> Promise[FetchedOffsets]:
        """Leaves out the topics that the user may not read, or that this node does not know."""

        def readable(found: FetchedOffsets) -> FetchedOffsets:
            topics = set(filter(self._may_view, {each.topic_id for each in found.offsets}))
            return FetchedOffsets(
                [each for each in found.offsets if each.topic_id in topics],
                [each for each in found.unstable if self._may_view(each[0])],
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
        match = partial(self._match, self._guard.subscribing_right(key))
        return self._broker.kafka_groups.heartbeat(replace(heartbeat, group=key), match)

    def describe(self, group: str) -> Promise[GroupDescription | None]:
        def check(found: GroupDescription | None) -> GroupDescription | None:
            topics = {topic for member in found.members for topic in member.topic_ids} if found else set()
            if not self._guard.unrestricted and not all(map(self._may_view, topics)):
                resource = "topic" if self._guard.acl("group", "describe", key) else "group"
                self._guard.refuse(f"read permission on every topic of group {group!r}", resource=resource)
            return found

        key = self._guard.viewed_group_key(group)
        return self._broker.kafka_groups.describe(key).map(check)

    def _key(self, group: str) -> str:
        return self._guard.used_group_key(group)

    def _may_view(self, topic_id: int) -> bool:
        topic = self._guard.catalogue.topic_by_id(topic_id)
        return topic is not None and self._guard.may_view(topic.name)

    async def _match(self, right: Right, names: list[str], regex: str) -> list[tuple[int, int]]:
        """A regex matches only the topics that the user may read."""
        guard, catalogue = self._guard, self._guard.catalogue
        arguments = (catalogue.version, right, names, regex)
        if self._last_match[0] != arguments:
            try:
                topics = [catalogue.topic(guard.key(right, name)) for name in names]
            except PermissionDenied as error:
                raise PermissionDenied(error.message, reason="topic") from None
            if regex:
                matches = _compile(regex)
                topics += [
                    topic
                    async for topic in paced(
                        self._broker.overview.clock, list(catalogue.topics("topic")), ITEMS_PER_CHECK
                    )
                    if guard.names.has(topic.name)
                    and matches(guard.names.unqualify(topic.name))
                    and guard.may(topic.name, "read")
                ]
            streams = (topic for topic in topics if topic and topic.kind == "topic" and not topic.internal)
            self._last_match = arguments, sorted({(topic.topic_id, len(topic.groups)) for topic in streams})
        return self._last_match[1]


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
