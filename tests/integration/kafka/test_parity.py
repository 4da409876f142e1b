"""Outcomes that are the same as on Kafka 4.3.1. tests/differential/test_kafka_gateway.py found several of them."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from cluster.model.topic_settings import settings_from
from gateways.kafka.errors import Code
from gateways.kafka.produce import RECORD_ERRORS_MAX
from gateways.kafka.schemas.api_versions import API_VERSIONS
from gateways.kafka.schemas.configs import INCREMENTAL_ALTER_CONFIGS
from gateways.kafka.schemas.produce import PRODUCE
from gateways.kafka.schemas.topic_admin import CREATE_TOPICS
from node.records.validation import LISTED_RECORDS_MAX
from plait.wire.batch import BatchBuilder
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.admin.topic_admin_helpers import alter, overrides, result, succeeds
from tests.integration.kafka.fetching.list_offsets_helpers import EARLIEST, delete_records, list_offset
from tests.integration.kafka.groups.consumer_groups_helpers import settle
from tests.integration.kafka.producing import produce_helpers
from tests.integration.kafka.transactions.transactions_helpers import WAIT_S, committed, consumer_of, producer_of

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def admin(kafka_process):
    return AdminClient({"bootstrap.servers": kafka_process.bootstrap, "log_level": 0})


def create(admin, name, configs, partitions=1):
    result(admin.create_topics([NewTopic(name, partitions, config=configs)]))


def produce(server, name, records, **settings):
    """Send each record in a batch of its own, and return the error codes."""
    producer = Producer({"bootstrap.servers": server.bootstrap, "message.max.bytes": 10**8, **settings})
    codes = []
    for record in records:
        producer.produce(name, **record, on_delivery=lambda error, _: codes.append(error and error.code()))
        assert producer.flush(WAIT_S) == 0
    return codes


def read(server, name):
    """Return the offsets of the committed records."""
    offsets = []
    with consumer_of(server, "reader", **{"enable.partition.eof": True}) as consumer:
        consumer.assign([TopicPartition(name, 0, -2)])
        while not (message := consumer.poll(WAIT_S)).error():
            offsets.append(message.offset())
    return offsets


def test_only_topics_created_through_kafka_have_segments(broker, admin, name):
    create(admin, f"{name}-created", {})
    produce(broker, f"{name}-automatic", [{"value": b""}])
    with broker.native() as client:

        def has_segments(topic):
            return settings_from("topic", client.describe(topic).settings).rules.segments is not None

        client.topic(name)
        for topic in (name, f"{name}-created"):
            result(alter(admin, topic, "SET", "retention.bytes", "1000"))
        assert [has_segments(name + suffix) for suffix in ("-created", "-automatic", "")] == [True, True, False]
        result(alter(admin, name, "SET", "segment.ms", "1000"))
        assert has_segments(name)


def test_retention_bytes_removes_only_closed_segments(broker, admin, raw, name):
    create(admin, name, {"segment.bytes": "1048576"})
    produce(broker, name, [{"value": bytes(300_000)}] * 8)
    result(alter(admin, name, "SET", "retention.bytes", "500000"))
    assert wait_until(lambda: list_offset(raw, name, EARLIEST)[0]) == 2  # Kafka removes one segment of three


@pytest.mark.verify
def test_a_new_leader_spares_the_active_segment(cluster, name):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    create(admin, name, {"cleanup.policy": "delete", "segment.ms": "60000"})
    now_ms = time.time_ns() // 1_000_000
    produce(
        cluster,
        name,
        [{"key": b"a", "value": b"", "timestamp": now_ms - age} for age in (HOUR_MS,) * 3 + (0,) * 3],
    )
    cluster.leader(name).kill()
    compact = partial(alter, admin, name, "SET", "cleanup.policy", "compact", request_timeout=5)
    wait_until(lambda: succeeds(admin, compact()))  # it may wait for the killed node
    assert wait_until(lambda: (offsets := read(cluster, name))[0] and offsets) == [2, 3, 4, 5]


@pytest.mark.parametrize(
    ("config", "given", "described"),
    [
        ("min.cleanable.dirty.ratio", "0.0001", "1.0E-4"),
        ("min.cleanable.dirty.ratio", "1.0E-4", "1.0E-4"),
        ("min.cleanable.dirty.ratio", "0x1p-2f", "0.25"),
        ("retention.bytes", "-2", "-2"),
        ("max.message.bytes", "+2147483647", "2147483647"),
        ("max.message.bytes", "0", "0"),
        ("cleanup.policy", "compact , compact", "compact"),
        ("preallocate", "TRUE", "true"),
    ],
)
def test_config_values_are_accepted_and_described(admin, name, config, given, described):
    create(admin, name, {config: given})
    result(alter(admin, name, "SET", config, given))
    assert overrides(admin, name) == {config: described}


def test_timestamps_outside_the_limits_are_refused(broker, admin, name):
    create(admin, name, {f"message.timestamp.{side}.max.ms": str(2 * HOUR_MS) for side in ("before", "after")})
    now_ms = time.time_ns() // 1_000_000
    records = [{"value": b"", "timestamp": now_ms + hours * HOUR_MS} for hours in (-3, -1, 1, 3)]
    assert produce(broker, name, records) == [Code.INVALID_TIMESTAMP, None, None, Code.INVALID_TIMESTAMP]
    result(alter(admin, name, "SET", "message.timestamp.type", "LogAppendTime"))
    assert produce(broker, name, records) == [None] * 4


def test_a_missing_key_is_reported_before_a_bad_timestamp(broker, admin, name):
    create(admin, name, {"cleanup.policy": "compact", "message.timestamp.before.max.ms": str(HOUR_MS)})
    records = [{"key": key, "value": b"", "timestamp": 1} for key in (None, b"k")]
    assert produce(broker, name, records) == [Code.INVALID_RECORD, Code.INVALID_TIMESTAMP]


def batch_of(records, compression="none"):
    builder = BatchBuilder(compression=compression)
    for key, timestamp_ms in records:
        builder.append(b"", key, timestamp_ms=timestamp_ms)
    return builder.build()


@pytest.mark.parametrize("compression", ["none", "gzip"])
@pytest.mark.parametrize("valid_records", [1, 2_000], ids=["inline", "thread"])
def test_a_refused_batch_lists_its_invalid_records(admin, raw, name, compression, valid_records):
    create(admin, name, {"cleanup.policy": "compact", "message.timestamp.before.max.ms": str(HOUR_MS)})
    now_ms = time.time_ns() // 1_000_000

    def refusal(*records):
        batch = batch_of([*records] + [(b"k", now_ms)] * valid_records, compression)
        response = produce_helpers.produce(raw, name, batch)
        assert all(each.batch_index_error_message for each in response.record_errors)
        return response.error_code, [each.batch_index for each in response.record_errors]

    assert refusal((b"k", now_ms), (None, now_ms), (None, 1)) == (Code.INVALID_RECORD, [1, 2])
    assert refusal((b"k", now_ms), (b"k", 1), (None, now_ms), (b"k", 2)) == (Code.INVALID_TIMESTAMP, [1, 2, 3])


def test_a_batch_lists_all_of_its_invalid_records_or_none(admin, raw, name):
    create(admin, name, {"cleanup.policy": "compact"})
    counts = (LISTED_RECORDS_MAX + 1, RECORD_ERRORS_MAX // 2 + 1, RECORD_ERRORS_MAX // 2 + 1)
    data = [{"index": 0, "records": batch_of([(None, 1)] * count)} for count in counts]
    response = raw.call(PRODUCE, 9, acks=1, timeout_ms=30_000, topic_data=[{"name": name, "partition_data": data}])
    results = response.responses[0].partition_responses
    assert [each.error_code for each in results] == [Code.INVALID_RECORD] * 3
    assert sorted(len(each.record_errors) for each in results) == [0, 0, counts[1]]


def test_supported_features_have_kafkas_minimum_levels(raw):
    def minimums(version):
        response = raw.call(API_VERSIONS, version, client_software_name="test", client_software_version="1")
        return {each.name: each.min_version for each in response.supported_features}

    assert minimums(3) == {"metadata.version": 7}
    assert minimums(4) == {"metadata.version": 7, "group.version": 0, "share.version": 0, "transaction.version": 0}


def test_the_size_limit_applies_after_compression(broker, admin, name):
    create(admin, name, {"max.message.bytes": "10000"})
    records = [{"value": bytes(500_000)}, {"value": os.urandom(20_000)}]
    assert produce(broker, name, records, **{"compression.type": "zstd"}) == [None, Code.MESSAGE_TOO_LARGE]


def test_a_topics_size_limit_may_exceed_the_nodes(broker, admin, name):
    create(admin, name, {"max.message.bytes": str(20 << 20)})
    assert produce(broker, name, [{"value": bytes(mib << 20)} for mib in (19, 21)]) == [
        None,
        Code.MESSAGE_TOO_LARGE,
    ]
    assert read(broker, name) == [0]
    with broker.native() as client:
        assert [len(each.value) for each in client.topic(name).read(to_end=True)] == [19 << 20]


def test_simultaneous_administration_has_one_creator_and_loses_no_change(broker, admin, name):
    configs = dict.fromkeys(("flush.ms", "retention.ms", "segment.ms", "segment.jitter.ms"), "90000")

    def create_and_set(config):
        with broker.raw() as raw:
            topics = [{"name": name, "num_partitions": 1, "replication_factor": 1}]
            code = raw.call(CREATE_TOPICS, 7, topics=topics).topics[0].error_code
            resource = {"resource_type": 2, "resource_name": name, "configs": [{"name": config, "value": "90000"}]}
            assert not raw.call(INCREMENTAL_ALTER_CONFIGS, 1, resources=[resource]).responses[0].error_code
            return code

    with ThreadPoolExecutor(len(configs)) as pool:
        assert sorted(pool.map(create_and_set, configs)) == [Code.NONE] + [Code.TOPIC_ALREADY_EXISTS] * 3
    assert overrides(admin, name) == configs


def test_deleting_part_of_an_aborted_batch_does_not_reveal_the_rest(broker, admin, raw, name):
    create(admin, name, {})
    producer = producer_of(broker, name, **{"linger.ms": 10_000})
    producer.list_topics(name, WAIT_S)
    for end in (producer.abort_transaction, producer.commit_transaction):
        producer.begin_transaction()
        for _ in range(4):
            producer.produce(name, b"")
        producer.flush(WAIT_S)
        end(WAIT_S)
    wait_until(lambda: read(broker, name) == [4, 5, 6, 7])
    assert delete_records(raw, name, 2) == (Code.NONE, 2)
    assert read(broker, name) == [4, 5, 6, 7]


@pytest.mark.parametrize("later", ["consumer", "transaction"])
def test_a_transaction_does_not_undo_a_later_commit(broker, admin, name, later):
    create(admin, name, {})

    def stage(transactional_id, offset):
        producer = producer_of(broker, transactional_id)
        producer.begin_transaction()
        producer.send_offsets_to_transaction([TopicPartition(name, 0, offset)], group, WAIT_S)
        return producer

    with consumer_of(broker, name) as consumer:
        group = consumer.consumer_group_metadata()
        first = stage(name, 1)
        if later == "consumer":
            consumer.commit(offsets=[TopicPartition(name, 0, 2)], asynchronous=False)
        else:
            stage(f"{name}-later", 2).commit_transaction(WAIT_S)
    first.commit_transaction(WAIT_S)
    assert committed(broker, name) == 2


def member(broker, group, topic, protocol):
    consumer = consumer_of(broker, group, **{"group.protocol": protocol, "log_level": 0})
    consumer.subscribe([topic])
    return consumer


def test_a_group_that_committed_nothing_can_be_deleted(broker, admin, name):
    create(admin, name, {})
    with member(broker, name, name, "consumer") as consumer:
        settle([consumer], [1])
    assert result(admin.delete_consumer_groups([name])) is None


@pytest.mark.verify
@pytest.mark.parametrize(("old", "new"), [("classic", "consumer"), ("consumer", "classic")])
def test_a_group_switches_its_protocol_in_a_rolling_restart(broker, admin, name, old, new):
    create(admin, name, {}, partitions=2)
    with ExitStack() as stack:
        with member(broker, name, name, old) as first:
            settle([first], [2])
            second = stack.enter_context(closing(member(broker, name, name, new)))

            def is_waiting():
                assert second.poll(0) is None
                return any(
                    "other group protocol" in line and name in line for line in broker.log.read_text().split("\n")
                )

            wait_until(is_waiting)
        settle([second], [2])


@pytest.mark.parametrize(("old", "new"), [("classic", "consumer"), ("consumer", "classic")])
def test_the_other_protocol_is_refused_for_a_topic_that_nobody_reads(broker, admin, name, old, new):
    for topic in (name, f"{name}-other"):
        create(admin, topic, {})
    with member(broker, name, name, old) as first:
        settle([first], [1])
        with member(broker, name, f"{name}-other", new) as second:
            assert second.poll(WAIT_S).error()
