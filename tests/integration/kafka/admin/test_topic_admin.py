"""Topics, partitions and configs through Kafka's admin clients."""

import pytest
from confluent_kafka import KafkaException, Producer, TopicCollection
from confluent_kafka.admin import (
    AdminClient,
    ConfigResource,
    NewPartitions,
    NewTopic,
)
from kafka.admin import KafkaAdminClient

from gateways.kafka.errors import Code
from gateways.kafka.schemas.configs import ALTER_CONFIGS, LIST_CONFIG_RESOURCES
from gateways.kafka.schemas.log_dirs import DESCRIBE_LOG_DIRS
from gateways.kafka.schemas.topic_admin import CREATE_TOPICS, DELETE_TOPICS
from tests.integration.kafka.admin.topic_admin_helpers import alter, overrides, result

KAFKA_4_DEFAULTS = {
    "cleanup.policy": "delete",
    "compression.gzip.level": "-1",
    "compression.lz4.level": "9",
    "compression.type": "producer",
    "compression.zstd.level": "3",
    "delete.retention.ms": "86400000",
    "file.delete.delay.ms": "60000",
    "flush.messages": "9223372036854775807",
    "flush.ms": "9223372036854775807",
    "follower.replication.throttled.replicas": "",
    "index.interval.bytes": "4096",
    "leader.replication.throttled.replicas": "",
    "local.retention.bytes": "-2",
    "local.retention.ms": "-2",
    "max.compaction.lag.ms": "9223372036854775807",
    "max.message.bytes": "1048588",
    "message.timestamp.after.max.ms": "3600000",
    "message.timestamp.before.max.ms": "9223372036854775807",
    "message.timestamp.type": "CreateTime",
    "min.cleanable.dirty.ratio": "0.5",
    "min.compaction.lag.ms": "0",
    "min.insync.replicas": "1",
    "preallocate": "false",
    "remote.log.copy.disable": "false",
    "remote.log.delete.on.disable": "false",
    "remote.storage.enable": "false",
    "retention.bytes": "-1",
    "retention.ms": "604800000",
    "segment.bytes": "1073741824",
    "segment.index.bytes": "10485760",
    "segment.jitter.ms": "0",
    "segment.ms": "604800000",
    "unclean.leader.election.enable": "false",
}


@pytest.fixture(scope="module")
def admin(kafka_process):
    return AdminClient({"bootstrap.servers": kafka_process.bootstrap, "log_level": 0})


def error_code(futures):
    with pytest.raises(KafkaException) as raised:
        result(futures)
    return raised.value.args[0].code()


def test_create_grow_and_delete(admin, name):
    result(admin.create_topics([NewTopic(name, 2, 1)], validate_only=True))
    assert name not in admin.list_topics(timeout=30).topics
    result(admin.create_topics([NewTopic(name, 2, 1)]))
    assert error_code(admin.create_topics([NewTopic(name, 2, 1)])) == Code.TOPIC_ALREADY_EXISTS
    assert error_code(admin.create_partitions([NewPartitions(name, 2)])) == Code.INVALID_PARTITIONS
    result(admin.create_partitions([NewPartitions(name, 5)], validate_only=True))
    result(admin.create_partitions([NewPartitions(name, 3, [[1]])]))
    described = result(admin.describe_topics(TopicCollection([name]), include_authorized_operations=True))
    assert [each.leader.id for each in described.partitions] == [1, 1, 1]
    assert len(described.authorized_operations) == 8
    result(admin.delete_topics([name]))
    assert error_code(admin.delete_topics([name])) == Code.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ({"num_partitions": 4_097}, Code.INVALID_PARTITIONS),
        ({"replication_factor": 3}, Code.INVALID_REPLICATION_FACTOR),
        ({"replica_assignment": [[7]]}, Code.INVALID_REPLICA_ASSIGNMENT),
        ({"config": {"retention.msec": "1"}}, Code.INVALID_CONFIG),
        ({"config": {"retention.ms": "soon"}}, Code.INVALID_CONFIG),
        ({"config": {"cleanup.policy": "shred"}}, Code.INVALID_CONFIG),
        ({"config": {"remote.storage.enable": "true"}}, Code.INVALID_CONFIG),
        ({"config": {"max.message.bytes": "3000000000"}}, Code.INVALID_CONFIG),
    ],
)
def test_invalid_topics_are_refused(admin, name, options, code):
    assert error_code(admin.create_topics([NewTopic(name, **{"num_partitions": 1} | options)])) == code
    assert name not in admin.list_topics(timeout=30).topics


def test_kafkas_default_configs_and_tuning_are_accepted(admin, name):
    result(admin.create_topics([NewTopic(name, 1, config=KAFKA_4_DEFAULTS)]))
    assert overrides(admin, name) == KAFKA_4_DEFAULTS
    tuning = {"compression.gzip.level": "5", "local.retention.ms": "1000"}
    for key, value in tuning.items():
        result(alter(admin, name, "SET", key, value))
    result(alter(admin, name, "APPEND", "leader.replication.throttled.replicas", "0:1"))
    assert overrides(admin, name) == KAFKA_4_DEFAULTS | tuning | {"leader.replication.throttled.replicas": "0:1"}


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"config": {"retension.ms": "1"}}, "did you mean retention.ms"),
        ({"config": {"remote.retention.ms": "1"}}, "remove it"),
        ({"config": {"retention.minutes": "1"}}, "remove it"),
        ({"config": {"message.timestamp.difference.max.ms": "1"}}, "remove it"),
        ({"replication_factor": 3}, "exceeds the cluster's 1 node;"),
    ],
)
def test_a_refusal_names_the_fix(admin, name, options, text):
    with pytest.raises(KafkaException, match=text):
        result(admin.create_topics([NewTopic(name, 1, **options)]))


def test_configs_are_the_topics_settings(broker, admin, name):
    given = {"cleanup.policy": "delete,compact", "retention.ms": "-1", "segment.bytes": "52428800"}
    result(admin.create_topics([NewTopic(name, 1, config=given)]))
    assert overrides(admin, name) == given
    with broker.native() as client:
        settings = client.describe(name).settings
        assert (settings["cleanup"], settings["retention_ms"]) == ("compact,delete", None)
        client.change(name, retention_ms=5_000)
    assert overrides(admin, name) == given | {"retention.ms": "5000"}


def test_altering_configs(admin, raw, name):
    result(admin.create_topics([NewTopic(name, 1, config={"retention.ms": "60000", "segment.ms": "1000"})]))
    result(alter(admin, name, "APPEND", "cleanup.policy", "compact"))
    result(alter(admin, name, "SUBTRACT", "cleanup.policy", "delete"))
    result(alter(admin, name, "DELETE", "retention.ms"))
    result(alter(admin, name, "SET", "retention.bytes", "1", validate_only=True))
    assert error_code(alter(admin, name, "APPEND", "retention.ms", "1")) == Code.INVALID_CONFIG
    assert overrides(admin, name) == {"cleanup.policy": "compact", "segment.ms": "1000"}

    configs = [{"name": "message.timestamp.type", "value": "LogAppendTime"}]
    resources = [{"resource_type": kind, "resource_name": name, "configs": configs} for kind in (2, 4)]
    responses = raw.call(ALTER_CONFIGS, 2, resources=resources).responses
    assert [each.error_code for each in responses] == [Code.NONE, Code.INVALID_REQUEST]
    assert overrides(admin, name) == {"message.timestamp.type": "LogAppendTime"}


def test_an_empty_cleanup_policy_suspends_retention(broker, admin, name):
    result(admin.create_topics([NewTopic(name, 1, config={"retention.bytes": "900"})]))
    with broker.native() as client:

        def cleanup():
            settings = client.describe(name).settings
            return settings["cleanup"], settings["retention_ms"], settings["retention_bytes"]

        result(alter(admin, name, "SUBTRACT", "cleanup.policy", "delete"))
        result(alter(admin, name, "SET", "retention.ms", "5000"))
        assert overrides(admin, name) == {"cleanup.policy": "", "retention.ms": "5000", "retention.bytes": "900"}
        assert cleanup() == ("delete", None, None)
        result(alter(admin, name, "APPEND", "cleanup.policy", "delete"))
        assert cleanup() == ("delete", 5_000, 900)


def test_a_topic_can_take_records_of_several_megabytes(broker, admin, name):
    result(admin.create_topics([NewTopic(name, 1, config={"max.message.bytes": "10485760"})]))
    producer, errors = Producer({"bootstrap.servers": broker.bootstrap, "message.max.bytes": 20_000_000}), []
    for size_bytes in (10_000_000, 11_000_000):
        producer.produce(
            name, bytes(size_bytes), on_delivery=lambda error, _: errors.append(error and error.code())
        )
        producer.flush(30)
    assert errors == [None, Code.MESSAGE_TOO_LARGE]


def test_log_dirs_give_the_size_of_each_replica(broker, admin, raw, name):
    result(admin.create_topics([NewTopic(name, 3)]))
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    producer.produce(name, bytes(50_500), partition=1)
    assert producer.flush(30) == 0
    (found,) = raw.call(DESCRIBE_LOG_DIRS, 5, topics=[{"topic": name, "partitions": [0, 1, 7]}]).results
    assert found.log_dir == str(broker.log.parent / "data")
    (topic,) = found.topics
    assert {each.partition_index: each.partition_size // 10_000 for each in topic.partitions} == {0: 0, 1: 5}


def test_config_resources_are_topics_and_brokers(admin, raw, name):
    def listed(*kinds):
        found = raw.call(LIST_CONFIG_RESOURCES, 1, resource_types=kinds).config_resources
        return {(each.resource_type, each.resource_name) for each in found}

    result(admin.create_topics([NewTopic(name, 1)]))
    assert listed() >= {(2, name), (4, "1")}
    assert listed(4, 16) == {(4, "1")}
    assert raw.call(LIST_CONFIG_RESOURCES, 1, resource_types=[3]).error_code == Code.UNSUPPORTED_VERSION


def test_a_broker_describes_its_configs(broker, admin):
    configs = result(admin.describe_configs([ConfigResource("broker", "1")]))
    assert configs["auto.create.topics.enable"].value == "true"
    assert configs["advertised.listeners"].value == f"KAFKA://{broker.bootstrap}"
    assert configs["num.partitions"].is_read_only


def test_each_topic_of_a_request_has_its_own_result(raw, name):
    names = [f"{name}-twice", "a b", name, f"{name}-twice"]
    topics = [{"name": each, "num_partitions": -1, "replication_factor": -1} for each in names]
    created = raw.call(CREATE_TOPICS, 7, topics=topics).topics
    codes = [Code.INVALID_REQUEST, Code.INVALID_TOPIC_EXCEPTION, Code.NONE, Code.INVALID_REQUEST]
    assert [each.error_code for each in created] == codes
    by_id = [{"topic_id": created[2].topic_id}]
    assert [(each.name, each.error_code) for each in raw.call(DELETE_TOPICS, 6, topics=by_id).responses] == [
        (name, 0)
    ]
    assert raw.call(DELETE_TOPICS, 6, topics=by_id).responses[0].error_code == Code.UNKNOWN_TOPIC_ID


def test_a_queue_is_not_deleted_as_a_topic(broker, admin, name):
    with broker.native() as client:
        client.queue(name)
        assert error_code(admin.delete_topics([name])) == Code.INVALID_TOPIC_EXCEPTION
        assert client.describe(name).kind == "queue"


def test_kafka_python(broker, name):
    admin = KafkaAdminClient(bootstrap_servers=broker.bootstrap)
    try:
        admin.create_topics({name: {"num_partitions": 2, "replication_factor": 1}})
        assert len(admin.describe_topics([name])[0]["partitions"]) == 2
        admin.delete_topics([name])
        assert name not in admin.list_topics()
    finally:
        admin.close()
