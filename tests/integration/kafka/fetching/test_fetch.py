"""Fetch: limits, long polls, isolation levels, and gaps that clients must get past."""

import asyncio
from contextlib import closing

import aiokafka
import confluent_kafka
import kafka
import pytest

from gateways.kafka.errors import Code
from gateways.kafka.schemas.fetch import FETCH
from gateways.kafka.schemas.metadata import METADATA
from plait.wire.batch import split
from tests.integration.amqp.broker import wait_until
from tests.integration.clusters import free_port
from tests.integration.kafka.broker import KafkaBroker, running
from tests.integration.kafka.fetching.fetch_helpers import (
    LONG_MS,
    assert_waiting,
    fetch,
    finish_waiting,
    start_waiting,
    store,
    values,
)


@pytest.fixture
def client(broker):
    with broker.native() as connected:
        yield connected


def publish_aborted(client, topic, value, partition=0):
    with client.transaction(topic.name) as transaction:
        transaction.publish(topic, value, partition=partition)
        store(transaction)
        transaction.abort()


def test_every_version_returns_the_records(raw, client, name):
    client.topic(name).publish_many([b"a", b"b"])
    topic_id = raw.call(METADATA, 12, topics=[{"name": name}]).topics[0].topic_id
    for version in FETCH.versions:
        (partition,) = fetch(raw, topic_id if version >= 13 else name, 0, version=version)
        assert (values(partition), partition.high_watermark, partition.last_stable_offset) == ([b"a", b"b"], 2, 2)


def test_only_the_first_batch_may_exceed_the_limits(raw, client, name):
    topic = client.topic(name, partitions=3)
    for partition in (1, 1, 2, 2):
        topic.publish(bytes(1_000), partition=partition)

    def counts(**limits):
        return [len(split(each.records)) for each in fetch(raw, name, 0, 0, 0, **limits)]

    assert counts() == [0, 2, 2]
    assert counts(partition_bytes=1_500) == [0, 1, 1]
    assert counts(max_bytes=3_500) == [0, 2, 1]
    assert counts(partition_bytes=10) == counts(max_bytes=0) == counts(max_bytes=-1) == [0, 1, 0]


def test_long_poll_waits_for_min_bytes_across_partitions(broker, raw, client, name):
    topic = client.topic(name, partitions=3)
    start_waiting(broker, raw, name, 0, 0, 0, min_bytes=1_500)
    topic.publish(bytes(1_000), partition=2)
    assert_waiting(broker, raw)
    topic.publish(bytes(1_000), partition=0)
    assert [len(values(each)) for each in finish_waiting(raw)] == [1, 0, 1]


def test_long_poll_returns_what_it_has_at_the_timeout(raw, client, name):
    client.topic(name).publish(b"a")
    assert values(fetch(raw, name, 0, min_bytes=1 << 20, max_wait_ms=10)[0]) == [b"a"]


def test_deleting_the_topic_ends_a_long_poll(broker, raw, client, name):
    client.topic(name)
    start_waiting(broker, raw, name, 0)
    client.delete(name)
    assert finish_waiting(raw)[0].error_code in (Code.UNKNOWN_TOPIC_OR_PARTITION, Code.NOT_LEADER_OR_FOLLOWER)


def test_errors_are_per_partition_and_end_the_wait(raw, client, name):
    client.topic(name, partitions=3)
    client.queue(f"{name}-queue")

    def codes(*args, **fields):
        return [each.error_code for each in fetch(raw, *args, max_wait_ms=LONG_MS, **fields)]

    assert codes(name, 0, 1, -1) == [Code.NONE, Code.OFFSET_OUT_OF_RANGE, Code.OFFSET_OUT_OF_RANGE]
    assert codes(name, 0, 0, 0, 0) == [Code.NONE] * 3 + [Code.UNKNOWN_TOPIC_OR_PARTITION]
    assert codes(name, 0, epoch=0) == [Code.FENCED_LEADER_EPOCH]
    assert codes(name, 0, epoch=1_000) == [Code.UNKNOWN_LEADER_EPOCH]
    assert codes(f"{name}-missing", 0) == [Code.UNKNOWN_TOPIC_OR_PARTITION]
    assert codes(b"x" * 16, 0, version=13) == [Code.UNKNOWN_TOPIC_ID]
    assert codes(f"{name}-queue", 0) == [Code.INVALID_TOPIC_EXCEPTION]
    assert raw.call(FETCH, 12, session_id=5, session_epoch=1).error_code == Code.FETCH_SESSION_ID_NOT_FOUND
    assert raw.call(FETCH, 12, isolation_level=2).error_code == Code.INVALID_REQUEST


def test_open_transaction_is_visible_only_to_read_uncommitted(broker, raw, client, name):
    topic = client.topic(name)
    start_waiting(broker, raw, name, 0)
    with client.transaction(name) as transaction:
        transaction.publish(topic, b"open")
        store(transaction)
        (partition,) = finish_waiting(raw)
        assert (values(partition), partition.last_stable_offset, partition.high_watermark) == ([b"open"], 0, 1)
        start_waiting(broker, raw, name, 0, isolation_level=1)
    assert values(finish_waiting(raw)[0]) == [b"open"]


def read_confluent(bootstrap, name, isolation, end):
    settings = {"bootstrap.servers": bootstrap, "group.id": name, "isolation.level": isolation}
    settings |= {"enable.partition.eof": True, "enable.auto.commit": False, "check.crcs": True}
    with closing(
        confluent_kafka.Consumer(settings | {"fetch.wait.max.ms": 10, "max.partition.fetch.bytes": 1})
    ) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(name, 0, 0)])
        found = []
        while not (message := consumer.poll(30)).error():
            found.append(message.value())
        assert (message.error().code(), message.offset()) == (confluent_kafka.KafkaError._PARTITION_EOF, end)
    return found


def read_kafka_python(bootstrap, name, isolation, end):
    partition, found = kafka.TopicPartition(name, 0), []
    options = {"isolation_level": isolation, "auto_offset_reset": "earliest", "fetch_max_wait_ms": 10}
    options["max_partition_fetch_bytes"] = 1
    with closing(kafka.KafkaConsumer(bootstrap_servers=bootstrap, **options)) as consumer:
        consumer.assign([partition])

        def reached_end():
            found.extend(record.value for record in consumer.poll(20).get(partition, ()))
            return consumer.position(partition) == end

        wait_until(reached_end)
    return found


def read_aiokafka(bootstrap, name, isolation, end):
    partition, found = aiokafka.TopicPartition(name, 0), []
    options = {"isolation_level": isolation, "auto_offset_reset": "earliest", "fetch_max_wait_ms": 10}
    options["max_partition_fetch_bytes"] = 1

    async def read():
        async with (
            asyncio.timeout(30),
            aiokafka.AIOKafkaConsumer(bootstrap_servers=bootstrap, **options) as consumer,
        ):
            consumer.assign([partition])
            while await consumer.position(partition) != end:
                found.extend(record.value for record in (await consumer.getmany(timeout_ms=20)).get(partition, ()))

    asyncio.run(read())
    return found


READERS = [read_confluent, read_kafka_python, read_aiokafka]
"""Each fetches one batch at a time, so that every gap is at the end of a response."""


@pytest.mark.parametrize("read", READERS)
def test_clients_reach_the_end_after_aborted_batches(broker, client, name, read):
    topic = client.topic(name)
    publish_aborted(client, topic, b"first")
    assert read(broker.bootstrap, name, "read_committed", 1) == []
    topic.publish(b"kept")
    publish_aborted(client, topic, b"last")
    assert read(broker.bootstrap, name, "read_committed", 3) == [b"kept"]
    assert read(broker.bootstrap, name, "read_uncommitted", 3) == [b"first", b"kept", b"last"]


def test_clients_reach_the_end_after_compacted_batches(broker, raw, client, name):
    topic = client.topic(name, cleanup="compact", tombstone_ms=0)
    topic.publish(b"old", key=b"a")
    with topic.producer() as producer:  # one batch, which loses its last record
        producer.send(b"new", key=b"a")
        producer.send(b"deleted", key=b"b")
    topic.publish(None, key=b"b")

    wait_until(lambda: values(fetch(raw, name, 0)[0]) == [b"new", None])
    for read in READERS:
        for isolation in ("read_committed", "read_uncommitted"):
            assert read(broker.bootstrap, name, isolation, 4) == [b"new", None]


@pytest.mark.verify
def test_consumer_continues_after_a_leader_kill(cluster, name):
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": name, "enable.auto.commit": False}
    with closing(confluent_kafka.Consumer(settings)) as consumer:
        with cluster.native() as client:
            client.topic(name).publish(b"before")
        consumer.assign([confluent_kafka.TopicPartition(name, 0, 0)])
        assert consumer.poll(60).value() == b"before"
        cluster.leader(name).kill()
        with cluster.native() as client:
            client.topic(name).publish(b"after")
        assert consumer.poll(60).value() == b"after"


@pytest.mark.verify
def test_one_listener_serves_partitions_that_other_nodes_lead(tmp_path, name):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [
        KafkaBroker(tmp_path / str(at), "--peer", peer, "--initial", ",".join(peers))
        for at, peer in enumerate(peers)
    ]
    for node in nodes[1:]:
        node.flags = [flag for flag in node.flags if flag not in ("--kafka", node.bootstrap)]
    with running(*nodes), nodes[0].native() as client, nodes[0].raw() as raw:
        topic = client.topic(name, partitions=3, replicas=1)
        wait_until(lambda: not any(each.error_code for each in fetch(raw, name, 0, 0, 0)))
        for partition in range(3):
            offsets = [int(at < partition) for at in range(3)]
            start_waiting(nodes[0], raw, name, *offsets)
            publish_aborted(client, topic, b"aborted", partition=partition)
            assert values(finish_waiting(raw)[partition]) == [b"aborted"]
        wait_until(lambda: all(each.last_stable_offset == 1 for each in fetch(raw, name, 1, 1, 1)))
        for partition in fetch(raw, name, 0, 0, 0, isolation_level=1):
            assert (values(partition), len(split(partition.records)), partition.high_watermark) == ([], 1, 1)
        with closing(kafka.KafkaConsumer(bootstrap_servers=nodes[0].bootstrap)) as consumer:
            found = consumer.offsets_for_times({kafka.TopicPartition(name, at): 0 for at in range(3)})
            assert [(each.offset, each.timestamp > 0) for each in found.values()] == [(0, True)] * 3
