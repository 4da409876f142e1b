"""Kafka transactions, with real clients."""

import asyncio
import threading
from functools import partial

import aiokafka
import confluent_kafka as ck
import kafka
import pytest

from gateways.kafka.errors import Code
from gateways.kafka.schemas.transactions import (
    ADD_OFFSETS_TO_TXN,
    DESCRIBE_PRODUCERS,
    LIST_TRANSACTIONS,
)
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.transactions.transactions_helpers import (
    WAIT_S,
    RawProducer,
    committed,
    consumer_of,
    producer_of,
    read,
)


@pytest.fixture
def topic(broker, name):
    with broker.native() as client:
        client.topic(name)
    return name


PLAN = [(1, True), (2, False), (3, True), (4, False)]
"""(value and offset, whether to commit) of consecutive transactions."""


def run_confluent(broker, name):
    producer = producer_of(broker, name)
    with consumer_of(broker, name) as consumer:
        group = consumer.consumer_group_metadata()
    producer.list_topics(name, WAIT_S)
    for number, commit in PLAN:
        producer.begin_transaction()
        producer.produce(name, b"%d" % number)
        producer.send_offsets_to_transaction([ck.TopicPartition(name, 0, number)], group, WAIT_S)
        producer.flush(WAIT_S)
        (producer.commit_transaction if commit else producer.abort_transaction)(WAIT_S)


def run_kafka_python(broker, name):
    producer = kafka.KafkaProducer(bootstrap_servers=broker.bootstrap, transactional_id=name)
    producer.init_transactions()
    for number, commit in PLAN:
        producer.begin_transaction()
        producer.send(name, b"%d" % number).get(WAIT_S)
        offsets = {kafka.TopicPartition(name, 0): kafka.OffsetAndMetadata(number, "", -1)}
        producer.send_offsets_to_transaction(offsets, name)
        (producer.commit_transaction if commit else producer.abort_transaction)()
    producer.close()


def run_aiokafka(broker, name):
    async def run():
        async with aiokafka.AIOKafkaProducer(
            bootstrap_servers=broker.bootstrap, transactional_id=name
        ) as producer:
            for number, commit in PLAN:
                await producer.begin_transaction()
                await producer.send_and_wait(name, b"%d" % number)
                await producer.send_offsets_to_transaction({aiokafka.TopicPartition(name, 0): number}, name)
                await (producer.commit_transaction if commit else producer.abort_transaction)()

    asyncio.run(run())


@pytest.mark.parametrize("run", [run_confluent, run_kafka_python, run_aiokafka])
def test_one_producer_commits_and_aborts_records_and_offsets(broker, topic, run):
    run(broker, topic)
    assert read(broker, topic) == [b"1", b"3"]
    assert read(broker, topic, "read_uncommitted") == [b"1", b"2", b"3", b"4"]
    assert committed(broker, topic) == 3


def begin_with(producer, topic, value):
    producer.list_topics(topic, WAIT_S)
    producer.begin_transaction()
    producer.produce(topic, value)
    producer.flush(WAIT_S)


def test_new_producer_aborts_and_fences_the_old_one(broker, topic):
    old = producer_of(broker, topic)
    begin_with(old, topic, b"old")
    new = producer_of(broker, topic)
    begin_with(new, topic, b"new")
    with pytest.raises(ck.KafkaException) as raised:
        old.commit_transaction(WAIT_S)
    assert raised.value.args[0].code() == ck.KafkaError._FENCED
    new.commit_transaction(WAIT_S)
    assert read(broker, topic) == [b"new"]


def test_operator_abort_fences_the_producer(broker, topic):
    producer = producer_of(broker, topic)
    begin_with(producer, topic, b"first half")
    with broker.native() as client:
        assert client.abort_transaction(topic)["state"] == "idle"
    producer.produce(topic, b"second half")
    with pytest.raises((ck.KafkaException, SystemError)):
        producer.commit_transaction(WAIT_S)
    assert read(broker, topic, "read_uncommitted") == [b"first half"]
    assert read(broker, topic) == []


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_only_a_current_group_member_can_stage_offsets(broker, topic, protocol):
    producer, offsets = producer_of(broker, topic), partial(ck.TopicPartition, topic, 0)
    with consumer_of(broker, topic, **{"group.protocol": protocol}) as consumer:
        consumer.subscribe([topic])
        wait_until(lambda: consumer.poll(0.01) or consumer.assignment())
        member = consumer.consumer_group_metadata()
        producer.begin_transaction()
        producer.send_offsets_to_transaction([offsets(1)], member, WAIT_S)
        producer.commit_transaction(WAIT_S)
    producer.begin_transaction()
    with pytest.raises(ck.KafkaException) as raised:
        producer.send_offsets_to_transaction([offsets(2)], member, WAIT_S)
    assert raised.value.args[0].code() == ck.KafkaError.UNKNOWN_MEMBER_ID
    producer.abort_transaction(WAIT_S)
    assert committed(broker, topic) == 1


def test_queue_delivers_only_committed_records(broker, name):
    with broker.native() as client:
        queue, producer = client.queue(name), producer_of(broker, name)
        for value, end in ((b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)):
            begin_with(producer, name, value)
            end(WAIT_S)
        assert [each.value for each in wait_until(queue.receive)] == [b"committed"]


def test_requests_out_of_order_are_refused(raw, topic):
    assert RawProducer(raw, topic, 86_400_001).init() == Code.INVALID_TRANSACTION_TIMEOUT
    assert RawProducer(raw, "").init() == Code.INVALID_REQUEST
    producer = RawProducer(raw, topic)
    assert producer.add(0) == [Code.INVALID_PRODUCER_ID_MAPPING]
    assert producer.describe().error_code == Code.TRANSACTIONAL_ID_NOT_FOUND
    assert producer.init() == Code.NONE
    assert producer.add(0, 9) == [Code.OPERATION_NOT_ATTEMPTED, Code.UNKNOWN_TOPIC_OR_PARTITION]
    assert producer.describe().transaction_state == "Empty"
    assert producer.end(True) == producer.stage() == Code.INVALID_TXN_STATE
    assert producer.call(ADD_OFFSETS_TO_TXN, group_id=topic).error_code == Code.NONE
    assert producer.stage("x" * 4_097) == Code.OFFSET_METADATA_TOO_LARGE
    assert producer.stage(member_id="gone", generation_id=1) == Code.UNKNOWN_MEMBER_ID
    assert producer.stage() == producer.end(True) == producer.end(True) == Code.NONE
    assert producer.end(False) == producer.stage() == Code.INVALID_TXN_STATE


def test_timeout_raises_the_epoch_and_the_producer_can_recover(raw, topic):
    producer = RawProducer(raw, topic, timeout_ms=50)
    producer.init()
    producer.add(0)
    wait_until(lambda: producer.describe().transaction_state == "CompleteAbort")
    assert producer.add(0) == [producer.end(True)] == [Code.PRODUCER_FENCED]
    assert producer.add(0, version=1) == [Code.INVALID_PRODUCER_EPOCH]
    producer.timeout_ms = 60_000
    assert producer.end(False) == producer.init() == Code.NONE
    assert producer.add(0) == [producer.end(True)] == [Code.NONE]


def test_cluster_setting_limits_the_timeout(broker, raw, topic):
    with broker.native() as client:
        client.change_cluster_settings({"max_transaction_timeout_ms": 2 * 86_400_000})
        assert RawProducer(raw, topic, 86_400_001).init() == Code.NONE
        client.change_cluster_settings({}, reset=["max_transaction_timeout_ms"])


def test_open_transaction_is_listed_and_described(broker, raw, topic):
    producer = producer_of(broker, topic)
    begin_with(producer, topic, b"x")
    described = RawProducer(raw, topic).describe()
    assert described.transaction_state == "Ongoing"
    assert [(each.topic, list(each.partitions)) for each in described.topics] == [(topic, [0])]

    def listed(**filters):
        response = raw.call(LIST_TRANSACTIONS, 1, producer_id_filters=[described.producer_id], **filters)
        return [each.transactional_id for each in response.transaction_states]

    assert listed() == listed(state_filters=["Ongoing"]) == [topic]
    assert listed(state_filters=["Empty"]) == listed(duration_filter=3_600_000) == []
    response = raw.call(DESCRIBE_PRODUCERS, 0, topics=[{"name": topic, "partition_indexes": [0, 1]}])
    known, unknown = response.topics[0].partitions
    (active,) = known.active_producers
    assert (active.producer_id, active.current_txn_start_offset) == (described.producer_id, 0)
    assert unknown.error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    producer.abort_transaction(WAIT_S)


def retrying(call, *arguments):
    while True:
        try:
            return call(*arguments, WAIT_S)
        except ck.KafkaException as error:
            if not error.args[0].retriable():
                raise


def copy_exactly_once(cluster, count, progress):
    """Copy "in" to "out", aborting every fourth transaction and resuming from the committed offset."""
    producer = producer_of(cluster, "copier")
    with consumer_of(cluster, "copier") as consumer:
        consumer.assign([ck.TopicPartition("in", 0)])
        attempts = 0
        while progress[-1] < count:
            messages = [each for each in consumer.consume(5, 0.1) if each.error() is None]
            if not messages:
                continue
            attempts += 1
            producer.begin_transaction()
            offset = messages[-1].offset() + 1
            try:
                for message in messages:
                    producer.produce("out", message.value(), partition=message.offset() % 3)
                offsets = [ck.TopicPartition("in", 0, offset)]
                retrying(producer.send_offsets_to_transaction, offsets, consumer.consumer_group_metadata())
                if attempts % 4:
                    retrying(producer.commit_transaction)
                    progress.append(offset)
                    continue
                producer.flush(WAIT_S)
            except ck.KafkaException as error:
                if not error.args[0].txn_requires_abort():
                    raise
            retrying(producer.abort_transaction)
            consumer.assign([ck.TopicPartition("in", 0)])


@pytest.mark.verify
@pytest.mark.timeout(300)
def test_copy_is_exact_while_each_node_is_killed_in_turn(cluster):
    values = [b"%04d" % number for number in range(1_000)]
    with cluster.native() as client:
        client.topic("in")
        client.topic("out", partitions=3)
    source = ck.Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for value in values:
        source.produce("in", value)
    assert source.flush(WAIT_S) == 0
    progress = [0]
    copier = threading.Thread(target=copy_exactly_once, args=(cluster, len(values), progress), daemon=True)
    copier.start()

    def wait_for_progress():
        target = min(progress[-1] + 50, len(values))
        wait_until(lambda: progress[-1] >= target or not copier.is_alive())

    for node in cluster.nodes:
        for act in (node.kill, node.start):
            wait_for_progress()
            act()
    while progress[-1] < len(values) and copier.is_alive():
        wait_for_progress()
    copier.join(WAIT_S)
    assert progress[-1] == len(values)
    wait_until(lambda: len(read(cluster, "out", partitions=3)) >= len(values))
    assert sorted(read(cluster, "out", partitions=3)) == values
