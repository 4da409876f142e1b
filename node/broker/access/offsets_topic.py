"""`__consumer_offsets`, which is each namespace's read-only name for the topic of the coordinators.

Reading it needs read permission on that name. It shows only the offsets that the user could also ask for.
"""

from __future__ import annotations

from msgspec.structs import replace

from cluster.catalogue.machine import COORDINATOR_TOPIC
from cluster.catalogue.topics import Topic
from cluster.model.kafka_configs import ATTRIBUTE_PREFIX
from cluster.model.topic_settings import settings_from
from node.broker.access.guard import Guard, GuardedService
from node.broker.auth.rights import Right
from node.coordinator.kafka.offset_log import KEEP_MS, OffsetPage, OffsetRecord

OFFSETS_TOPIC = "__consumer_offsets"
_CONFIGS = {"cleanup.policy": "compact", "delete.retention.ms": str(KEEP_MS)}
_SETTINGS = settings_from(
    "topic",
    {
        "cleanup": "compact",
        "tombstone_ms": KEEP_MS,
        "attributes": {ATTRIBUTE_PREFIX + name: value for name, value in _CONFIGS.items()},
    },
)


def offsets_topic(guard: Guard) -> Topic | None:
    """Return the coordinators' topic under the session's key for it, unless a stored topic has that key."""
    key = guard.names.qualify(OFFSETS_TOPIC)
    coordinators = guard.catalogue.topic(COORDINATOR_TOPIC)
    if coordinators is None or guard.catalogue.topic(key) is not None:
        return None
    return replace(coordinators, name=key, settings=_SETTINGS, overlay=None)


def kafka_topic(guard: Guard, key: str) -> Topic | None:
    """Look up a topic as Kafka's clients see it. This checks no rights."""
    topic = guard.catalogue.topic(key)
    if topic is None and key == guard.names.qualify(OFFSETS_TOPIC):
        return offsets_topic(guard)
    return topic


def kafka_topic_by_id(guard: Guard, topic_id: int) -> Topic | None:
    topic = guard.catalogue.topic_by_id(topic_id)
    if topic is not None and topic.name == COORDINATOR_TOPIC:
        return offsets_topic(guard)
    return topic


class SessionOffsetsTopic(GuardedService):
    async def read(self, partition: int, position: int, max_bytes: int) -> OffsetPage:
        page = await self._read("read", partition, position, since_ms=0, max_bytes=max_bytes)
        shown = map(self._as_shown, page.records)
        return replace(page, records=[record for record in shown if record is not None])

    async def locate(self, partition: int, since_ms: int) -> OffsetPage:
        """Return a page without records, whose `next_position` is the first at or after a time."""
        return await self._read("describe", partition, position=0, since_ms=since_ms, max_bytes=0)

    async def _read(
        self, right: Right, partition: int, position: int, since_ms: int, max_bytes: int
    ) -> OffsetPage:
        self._guard.key(right, OFFSETS_TOPIC)
        return await self._broker.kafka_groups.read_offset_log(partition, position, since_ms, max_bytes)

    def _as_shown(self, record: OffsetRecord) -> OffsetRecord | None:
        """Return a record with the client's names, or None if the user may not see it."""
        names = self._guard.names
        topic = names.qualify(OFFSETS_TOPIC) if record.topic == COORDINATOR_TOPIC else record.topic
        topics = [topic] if topic else []
        if not all(map(names.has, [record.group, *topics])):
            return None
        if not self._guard.may_view_group(record.group, topics):
            return None
        return replace(record, group=names.unqualify(record.group), topic=names.unqualify(topic))
