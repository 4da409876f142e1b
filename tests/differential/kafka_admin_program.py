"""Admin requests beside a confluent-kafka producer and consumer. Each step returns what is compared.

The requests are raw, because admin clients refuse many invalid ones themselves.
"""

from __future__ import annotations

import time
from collections import defaultdict
from itertools import count

from confluent_kafka import Consumer, Producer

from gateways.kafka.configs import GROUP, SET, TOPIC, TOPIC_SOURCE
from gateways.kafka.errors import Code
from gateways.kafka.group_configs import GROUP_SOURCE
from gateways.kafka.schemas.classic_groups import DELETE_GROUPS
from gateways.kafka.schemas.configs import ALTER_CONFIGS, DESCRIBE_CONFIGS, INCREMENTAL_ALTER_CONFIGS
from gateways.kafka.schemas.fetch import FETCH
from gateways.kafka.schemas.list_offsets import DELETE_RECORDS, LIST_OFFSETS
from gateways.kafka.schemas.metadata import METADATA
from gateways.kafka.schemas.offsets import OFFSET_COMMIT, OFFSET_DELETE, OFFSET_FETCH
from gateways.kafka.schemas.topic_admin import CREATE_PARTITIONS, CREATE_TOPICS, DELETE_TOPICS
from plait.wire.batch import BatchBuilder, iterate, split
from tests.differential.kafka_program import TIMEOUT_S, wait_for
from tests.integration.kafka.fetching.list_offsets_helpers import EARLIEST
from tests.integration.kafka.producing.produce_helpers import produce
from tests.integration.kafka.raw import RawClient

TIMEOUT_MS = TIMEOUT_S * 1_000
VALUE_BYTES = 150
"""More than the low `max.message.bytes` of the histories."""
AGE_MS = 60_000
"""More than their low `message.timestamp.before.max.ms`."""
OWN_SOURCES = (TOPIC_SOURCE, GROUP_SOURCE)
OTHER_DEFAULTS = {
    "file.delete.delay.ms",  # set by KAFKA_SETTINGS
    "min.insync.replicas",  # Kafka's controller stores 1 as a default for all brokers
    # Known difference: these read back Plait's defaults, which accept more or rebalance sooner.
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "share.partition.max.record.locks",
    *(f"{kind}.{timer}.interval.ms" for kind in ("consumer", "share") for timer in ("assignment", "heartbeat")),
}
"""Configs whose value and source are compared only while they are set."""


class AdminProgram:
    def __init__(self, address: str, topics: list[str], groups: list[str]) -> None:
        self._raw, self._topics, self._groups = RawClient(address), topics, groups
        self._numbers, self._markers = count(), count(1)
        self._has_changed = False
        common = {"bootstrap.servers": address, "log_level": 0}
        self._producer = Producer(common | {"enable.idempotence": True, "linger.ms": 0, "retry.backoff.ms": 10})
        group = {"group.id": groups[0], "group.protocol": "consumer", "enable.auto.commit": False}
        self._consumer = Consumer(common | group | {"auto.offset.reset": "earliest", "fetch.wait.max.ms": 2_000})

    def start(self) -> None:
        self.create([(self._topics[0], 1, 1, [])], False)
        self.wait_until_applied()
        self._producer.list_topics(self._topics[0], TIMEOUT_S)
        self._consumer.subscribe(self._topics[:1])

    def close(self) -> None:
        self._consumer.close()
        self._producer.close()
        with self._raw:
            self.delete(self._topics)

    def wait_until_applied(self) -> None:
        """Wait for Kafka's broker, which applies a change after its controller has responded.

        It describes a batch of changes before it applies them, so only a second marker proves it is done.
        """
        group, key = f"{self._groups[0]}-marker", "share.assignment.interval.ms"
        for _ in range(2 if self._has_changed else 0):
            value = str(next(self._markers))
            self.alter([(GROUP, group, [(key, value, SET)])], False)
            wait_for(lambda: self.describe([(GROUP, group)], [key])[GROUP, group][key] == (value, GROUP_SOURCE))  # noqa: B023
        self._has_changed = False

    def _noted(self, results, validate_only=False):
        self._has_changed = not validate_only and not all(each.error_code for each in results)
        return results

    def create(self, topics, validate_only):
        rows = [(*layout, _rows("name value", configs)) for *layout, configs in topics]
        body = _rows("name num_partitions replication_factor configs", rows)
        response = self._raw.call(CREATE_TOPICS, 7, topics=body, validate_only=validate_only)
        return {
            each.name: _error(each)
            or {"layout": (each.num_partitions, each.replication_factor), **_configs(each.configs)}
            for each in self._noted(response.topics, validate_only)
        }

    def delete(self, names):
        response = self._raw.call(DELETE_TOPICS, 5, topic_names=names, timeout_ms=TIMEOUT_MS)
        return {each.name: _error(each) for each in self._noted(response.responses)}

    def grow(self, counts, validate_only):
        body = {"topics": _rows("name count assignments", [(*each, None) for each in counts])}
        response = self._raw.call(CREATE_PARTITIONS, 3, **body, timeout_ms=TIMEOUT_MS, validate_only=validate_only)
        return {each.name: _error(each) for each in self._noted(response.results, validate_only)}

    def replace(self, resources, validate_only):
        return self._alter(ALTER_CONFIGS, "name value", resources, validate_only)

    def alter(self, resources, validate_only):
        return self._alter(INCREMENTAL_ALTER_CONFIGS, "name value config_operation", resources, validate_only)

    def _alter(self, api, fields, resources, validate_only):
        rows = [(kind, name, _rows(fields, configs)) for kind, name, configs in resources]
        body = _rows("resource_type resource_name configs", rows)
        response = self._raw.call(api, 1, resources=body, validate_only=validate_only)
        return {
            (each.resource_type, each.resource_name): _error(each)
            for each in self._noted(response.responses, validate_only)
        }

    def describe(self, resources, keys=None):
        body = _rows("resource_type resource_name configuration_keys", [(*each, keys) for each in resources])
        return {
            (each.resource_type, each.resource_name): _error(each) or _configs(each.configs)
            for each in self._raw.call(DESCRIBE_CONFIGS, 4, resources=body).results
        }

    def copy(self, kind, source, target, method, with_defaults):
        """Export the configs of `source`, and import them into `target`."""
        found = self.describe([(kind, source)])[kind, source]
        if isinstance(found, str):
            return found
        configs = [
            (name, entry[0])
            for name, entry in found.items()
            if entry and (with_defaults or entry[1] in OWN_SOURCES)
        ]
        if method == "create":
            return self.create([(target, 1, 1, configs)], False)
        if method == "replace":
            return self.replace([(kind, target, configs)], False)
        return self.alter([(kind, target, [(*each, SET) for each in configs])], False)

    def write(self, topic, partition):
        batch = BatchBuilder()
        for _ in range(3):
            batch.append(self._value(), key=b"key", timestamp_ms=_timestamp_ms())
        written = produce(self._raw, topic, batch.build(), index=partition)
        return _error(written) or written.base_offset

    def delete_records(self, rows):
        body = _by_topic("partition_index offset", rows)
        response = self._raw.call(DELETE_RECORDS, 2, topics=body, timeout_ms=TIMEOUT_MS)
        return {key: _error(each) or each.low_watermark for key, each in _partitions(response)}

    def commit(self, group, rows):
        body = _by_topic("partition_index committed_offset committed_metadata", rows)
        response = self._raw.call(OFFSET_COMMIT, 9, group_id=group, topics=body)
        return {key: _error(each) for key, each in _partitions(response)}

    def delete_offsets(self, group, rows):
        response = self._raw.call(OFFSET_DELETE, 0, group_id=group, topics=_by_topic("partition_index", rows))
        return _error(response) or {key: _error(each) for key, each in _partitions(response)}

    def delete_groups(self, groups):
        response = self._raw.call(DELETE_GROUPS, 2, groups_names=groups)
        return {each.group_id: _error(each) for each in response.results}

    def round_trip(self):
        """Send a record from the producer to the consumer."""
        errors = []
        options = {"timestamp": _timestamp_ms(), "on_delivery": lambda error, _: errors.append(error)}
        self._producer.produce(self._topics[0], value := self._value(), b"key", 0, **options)
        assert not self._producer.flush(TIMEOUT_S), "the producer is stuck"
        if errors[0]:
            return errors[0].name()
        message = self._consumer.poll(TIMEOUT_S)
        assert message is not None, "the consumer is stuck"
        assert message.value() == value, f"the consumer got {message.error() or message.value()}"
        return message.offset(), message.timestamp()[0]

    def state(self):
        resources = [(TOPIC, name) for name in self._topics] + [(GROUP, name) for name in self._groups]
        return {"configs": self.describe(resources), "records": self._records(), "offsets": self._offsets()}

    def _records(self):
        """Return each partition's start offset, end offset and records."""
        names = [{"name": name} for name in self._topics]
        metadata = self._raw.call(METADATA, 9, topics=names, allow_auto_topic_creation=False)
        body = _by_topic("partition_index timestamp", [(*key, EARLIEST) for key, _ in _partitions(metadata)])
        listed = self._raw.call(LIST_OFFSETS, 7, replica_id=-1, topics=body)
        starts = {key: each.offset for key, each in _partitions(listed)}
        unread, found, kept = dict(starts), {}, defaultdict(list)
        while unread:  # a fetch may end early, for example at the end of a segment
            rows = [(*key, offset, 1 << 20) for key, offset in unread.items()]
            body = _by_topic("partition fetch_offset partition_max_bytes", rows, "topic")
            for topic in self._raw.call(FETCH, 12, topics=body).responses:
                for each in topic.partitions:
                    offset = unread.pop(key := (topic.topic, each.partition_index))
                    records = [record for batch in split(each.records or b"") for record in iterate(batch)]
                    new = [(record.offset, int(record.value)) for record in records if record.offset >= offset]
                    kept[key] += new
                    found[key] = _error(each) or (starts[key], each.high_watermark, kept[key])
                    if new and new[-1][0] + 1 < each.high_watermark:
                        unread[key] = new[-1][0] + 1
        return found

    def _offsets(self):
        """Return the positive offsets.

        Known differences: Plait stores no negative one, which means "no offset" in its store. It gives a group
        offset 0 in an added partition, so that the group misses no record.
        """
        body = [{"group_id": name, "topics": None} for name in self._groups]
        return {
            group.group_id: _error(group)
            or {
                key: (each.committed_offset, each.metadata)
                for key, each in _partitions(group)
                if each.committed_offset > 0
            }
            for group in self._raw.call(OFFSET_FETCH, 8, groups=body).groups
        }

    def _value(self) -> bytes:
        return str(next(self._numbers)).encode().ljust(VALUE_BYTES)


def _timestamp_ms() -> int:
    return time.time_ns() // 1_000_000 - AGE_MS


def _error(result) -> str | None:
    """Omits the message, which is for people; clients act on the code."""
    return Code(result.error_code).name if result.error_code else None


def _configs(entries):
    return {
        each.name: (each.value, each.config_source)
        if each.config_source in OWN_SOURCES or each.name not in OTHER_DEFAULTS
        else ()
        for each in entries
        # Known difference: Plait has no streams groups, because its coordinator assigns no tasks.
        if not each.name.startswith("streams.")
    }


def _rows(fields: str, rows):
    return [dict(zip(fields.split(), row, strict=True)) for row in rows]


def _by_topic(fields: str, rows, name_field: str = "name"):
    grouped = defaultdict(list)
    for topic, *row in rows:
        grouped[topic].append(row)
    return [{name_field: topic, "partitions": _rows(fields, each)} for topic, each in grouped.items()]


def _partitions(response):
    return [((topic.name, each.partition_index), each) for topic in response.topics for each in topic.partitions]
