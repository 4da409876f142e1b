"""Produce and InitProducerId. The native SDK reads the records back."""

import asyncio
import time
from itertools import islice

import aiokafka
import confluent_kafka
import kafka
import pytest

from gateways.kafka.errors import Code
from gateways.kafka.produce import BATCHES_MAX
from gateways.kafka.schemas.metadata import METADATA
from gateways.kafka.schemas.produce import INIT_PRODUCER_ID, PRODUCE
from plait.wire.batch import CODECS, encode_batch
from plait.wire.batch.header import with_max_timestamp
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.producing.produce_helpers import produce, read, request, result

VALUES = [b"value %d" % n * 10 for n in range(200)]


@pytest.fixture
def native(broker):
    with broker.native() as client:
        yield client


def send_all(bootstrap, name, values, settings, between=lambda number: None):
    """Produce with librdkafka, and return the offsets."""
    reports = []
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap} | settings)
    for number, value in enumerate(values):
        producer.produce(name, value, on_delivery=lambda error, message: reports.append(error or message.offset()))
        between(number)
    assert producer.flush(60) == 0
    return reports


def sequenced(raw):
    """Return a function that builds batches for a new idempotent producer."""
    given = raw.call(INIT_PRODUCER_ID, 4)

    def batch(sequence, count=1, epoch=given.producer_epoch):
        producer = {"producer_id": given.producer_id, "producer_epoch": epoch, "base_sequence": sequence}
        return encode_batch([b"x"] * count, 1_000, **producer)

    return batch


@pytest.mark.parametrize("codec", CODECS)
def test_librdkafka_produces_with_each_codec(broker, native, name, codec):
    topic = native.topic(name)
    settings = {"compression.type": codec, "enable.idempotence": codec == "lz4", "batch.num.messages": 20}
    assert send_all(broker.bootstrap, name, VALUES, settings) == list(range(len(VALUES)))
    assert [record.value for record in read(topic, len(VALUES))] == VALUES


def test_kafka_python_produces_keys_headers_and_timestamps(broker, native, name):
    topic = native.topic(name)
    producer = kafka.KafkaProducer(bootstrap_servers=broker.bootstrap)
    sent = producer.send(name, b"body", b"key", [("trace", b"1")], timestamp_ms=1_234).get(30)
    producer.close()
    assert (sent.offset, sent.timestamp) == (0, 1_234)
    (record,) = read(topic, 1)
    assert (record.key, record.value, record.timestamp_ms) == (b"key", b"body", 1_234)


def test_aiokafka_publishes_to_a_queue(broker, native, name):
    async def send():
        async with aiokafka.AIOKafkaProducer(
            bootstrap_servers=broker.bootstrap, enable_idempotence=True
        ) as client:
            await client.send_and_wait(name, b"job")

    queue = native.queue(name)
    asyncio.run(send())
    with queue.consume() as consumer:
        assert next(consumer).value == b"job"


@pytest.mark.parametrize("version", PRODUCE.versions[:-1])
def test_each_version_stores_a_batch(raw, native, name, version):
    native.topic(name)
    offsets = [result(raw.call(PRODUCE, version, **request(name, encode_batch([b"a", b"b"], 1)))) for _ in "12"]
    assert [(each.error_code, each.base_offset) for each in offsets] == [(0, 0), (0, 2)]


def test_version_13_stores_a_batch_by_topic_id(raw, native, name):
    topic = native.topic(name)
    topic_id = raw.call(METADATA, 12, topics=[{"name": name}]).topics[0].topic_id
    body = request("", encode_batch([b"a", b"b"], 1))
    body["topic_data"][0]["topic_id"] = topic_id
    response = raw.call(PRODUCE, 13, **body)
    assert response.responses[0].topic_id == topic_id
    assert (result(response).error_code, result(response).base_offset) == (Code.NONE, 0)
    assert [record.value for record in read(topic, 2)] == [b"a", b"b"]


def test_batches_without_acks_are_stored_after_the_client_has_left(broker, native, name):
    topic = native.topic(name)
    with broker.raw() as raw:
        for value in VALUES:
            raw.send(PRODUCE, 9, **request(name, encode_batch([value], 1), acks=0))
    assert [record.value for record in read(topic, len(VALUES))] == VALUES


def test_acks_0_gets_no_response_and_an_error_closes_the_connection(raw, native, name):
    native.topic(name)
    raw.send(PRODUCE, 9, **request(name, encode_batch([b"a"], 1), acks=0))
    assert produce(raw, name, encode_batch([b"b"], 1), acks=1).base_offset == 1
    assert raw.call(PRODUCE, 9, **request(name, b"garbage", acks=0)) is None


def test_a_bad_batch_fails_only_its_partition(raw, native, name):
    native.topic(name, max_record_bytes=100)
    good = encode_batch([b"a"], 1)
    cases = [
        (0, good[:-1] + b"\x02", Code.CORRUPT_MESSAGE),
        (0, good + good, Code.INVALID_RECORD),
        (0, None, Code.INVALID_RECORD),
        (0, good[:16] + b"\x01" + good[17:], Code.INVALID_RECORD),
        (0, encode_batch([bytes(101)], 1), Code.MESSAGE_TOO_LARGE),
        (0, with_max_timestamp(good, 1, append_time=True), Code.INVALID_TIMESTAMP),
        (1, good, Code.UNKNOWN_TOPIC_OR_PARTITION),
        (-1, good, Code.UNKNOWN_TOPIC_OR_PARTITION),
        (0, good, Code.NONE),
    ]
    data = [{"index": index, "records": batch} for index, batch, _ in cases]
    response = raw.call(PRODUCE, 9, acks=1, timeout_ms=1_000, topic_data=[{"name": name, "partition_data": data}])
    results = response.responses[0].partition_responses
    assert [each.error_code for each in results] == [code for *_, code in cases]
    assert all(each.error_message for each in results[:-1])
    assert results[-1].base_offset == 0
    assert produce(raw, name, good, acks=2).error_code == Code.INVALID_REQUIRED_ACKS
    assert produce(raw, f"{name}-missing", good).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    unknown_id = [{"topic_id": b"\x07" * 16, "partition_data": data[-1:]}]
    assert result(raw.call(PRODUCE, 13, acks=1, topic_data=unknown_id)).error_code == Code.UNKNOWN_TOPIC_ID


def test_too_many_batches_close_the_connection(raw, name):
    topic = {"name": name, "partition_data": [{"index": 0}] * (BATCHES_MAX + 1)}
    assert raw.call(PRODUCE, 9, acks=1, topic_data=[topic]) is None


def test_sequence_numbers_deduplicate_and_epochs_fence(raw, native, name):
    native.topic(name)
    batch = sequenced(raw)
    assert [produce(raw, name, batch(sequence, 2)).base_offset for sequence in (0, 2, 0, 2, 4)] == [0, 2, 0, 2, 4]
    assert produce(raw, name, batch(7)).error_code == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert produce(raw, name, batch(0, epoch=1)).base_offset == 6
    assert produce(raw, name, batch(6)).error_code == Code.INVALID_PRODUCER_EPOCH


@pytest.mark.parametrize("start", [0, 1], ids=["new producer", "known producer"])
def test_no_batch_overtakes_a_refused_one(raw, native, name, start):
    queue = native.queue(name, max_backlog_records=10)
    queue.publish(b"filler")
    batch = sequenced(raw)
    if start:
        assert produce(raw, name, batch(0)).error_code == Code.NONE
    pipelined = [batch(start, 10), batch(start + 10)]  # only the second would fit
    for each in pipelined:
        raw.send(PRODUCE, 9, **request(name, each, timeout_ms=200))
    assert [result(raw.receive(PRODUCE, 9)).error_code for _ in pipelined] == [Code.NOT_ENOUGH_REPLICAS] * 2
    native.change(name, max_backlog_records=100)
    assert [produce(raw, name, each).base_offset for each in pipelined] == [start + 1, start + 11]


def test_append_time_replaces_the_timestamps_of_the_producer(raw, native, name):
    topic = native.topic(name, timestamps="append")
    before_ms = int(time.time() * 1000)
    stamped_ms = produce(raw, name, encode_batch([b"a", b"b"], 5, compression="lz4")).log_append_time_ms
    assert stamped_ms >= before_ms - 1
    assert [record.timestamp_ms for record in read(topic, 2)] == [stamped_ms] * 2
    native.change(name, timestamps="create")
    assert produce(raw, name, encode_batch([b"c"], 5)).log_append_time_ms == -1


def test_a_rate_limit_shows_as_throttle_time(raw, native, name):
    native.topic(name, max_publish_records_per_s=100)
    batch = encode_batch([b"x"] * 60, 1)
    assert wait_until(lambda: raw.call(PRODUCE, 9, **request(name, batch)).throttle_time_ms)


@pytest.mark.verify
def test_an_idempotent_producer_stores_each_record_once_through_a_leader_kill(cluster, name):
    values = [b"%d" % number for number in range(400)]
    with cluster.native() as client:
        client.topic(name, replicas=3)
    leader = cluster.leader(name)
    follower = next(node for node in cluster.nodes if node is not leader)

    def kill_midway(number):
        if number == len(values) // 2:
            with follower.native() as client:
                read(client.topic(name), 1)
            leader.kill()

    settings = {"enable.idempotence": True, "batch.num.messages": 4}
    assert send_all(cluster.bootstrap, name, values, settings, kill_midway) == list(range(len(values)))
    with cluster.native() as client:
        assert [record.value for record in read(client.topic(name), len(values))] == values


@pytest.mark.verify
def test_only_the_leader_takes_idempotent_batches(cluster, name):
    with cluster.native() as client:
        topic = client.topic(name, replicas=3)

        def codes():
            with (
                cluster.nodes[0].raw() as first,
                cluster.nodes[1].raw() as second,
                cluster.nodes[2].raw() as third,
            ):
                return sorted(produce(raw, name, sequenced(raw)(0)).error_code for raw in (first, second, third))

        wait_until(lambda: codes() == [Code.NONE, Code.NOT_LEADER_OR_FOLLOWER, Code.NOT_LEADER_OR_FOLLOWER])
        for node in cluster.nodes:
            with node.raw() as raw:
                raw.send(PRODUCE, 9, **request(name, encode_batch([b"unacknowledged"], 1), acks=0))
        with topic.read() as reader:
            assert len(list(islice((each for each in reader if each.value == b"unacknowledged"), 3))) == 3
