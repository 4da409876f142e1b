"""A record that fails its whole poll, or leaves the log while it is held, costs a share group no other record."""

import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from gateways.kafka.errors import Code
from gateways.kafka.schemas.share_groups import SHARE_ACKNOWLEDGE, SHARE_FETCH
from plait.wire.batch import iterate
from tests.compare import install
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.share_groups.share_scenarios import ACCEPT, RELEASE, Group, Member

GOOD = sorted(b"%d" % number for number in range(34))


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def group(stack, broker, name):
    return Group(stack, broker.bootstrap, name)


def publish_with_bad_records(group):
    """Store a compressed batch in each of three partitions. Two begin with a bad record."""
    group.grow(3)
    producer = Producer({"bootstrap.servers": group.bootstrap, "linger.ms": 5_000, "compression.type": "gzip"})
    producer.list_topics(group.name, 30)
    for number, value in enumerate([b"bad", b"bad", *GOOD]):
        producer.produce(group.name, value, partition=number % 3, headers={"compressible": bytes(100)})
    assert producer.flush(30) == 0


def poll(member):
    """Fetch from three partitions, and return (partition, record) pairs."""
    topics = [{"topic_id": member.topic_id, "partitions": [{"partition_index": each} for each in range(3)]}]
    response = member.call(SHARE_FETCH, topics=topics, max_records=500, max_wait_ms=200, min_bytes=1)
    rows = [row for topic in response.responses for row in topic.partitions]
    return [(row.partition_index, record) for row in rows for record in iterate(row.records)]


def acknowledge(member, records, kind):
    for partition, record in records:
        batch = {"first_offset": record.offset, "last_offset": record.offset, "acknowledge_types": [kind]}
        partitions = [{"partition_index": partition, "acknowledgement_batches": [batch]}]
        member.call(SHARE_ACKNOWLEDGE, topics=[{"topic_id": member.topic_id, "partitions": partitions}])


@pytest.mark.parametrize("failure", ["release", "close", "crash", pytest.param("hang", marks=pytest.mark.verify)])
@pytest.mark.parametrize("limit", [2, 5])
def test_only_the_bad_records_are_given_up(group, broker, failure, limit):
    group.configure(
        share_delivery_count_limit=limit, share_record_lock_duration_ms=1_000 if failure == "hang" else 60_000
    )
    publish_with_bad_records(group)
    member, accepted = group.member(), []
    with broker.native() as client:
        topic = client.topic(group.name)
        while len(accepted) < len(GOOD) or topic.subscriptions()[0]["discarded"].get("max-deliveries") != 2:
            records = wait_until(lambda: poll(member))  # noqa: B023 - called at once
            if all(record.value != b"bad" for _, record in records):
                acknowledge(member, records, ACCEPT)
                accepted += [record.value for _, record in records]
            elif failure == "release":
                acknowledge(member, records, RELEASE)
            elif failure == "close":
                assert member.acknowledge(epoch=-1) == Code.NONE
                member.epoch = 0
            else:
                if failure == "crash":
                    member.raw.close()
                    member = group.member()
                wait_until(lambda: not topic.subscriptions()[0]["leased"])
    assert sorted(accepted) == GOOD


def test_batches_shrink_toward_the_delivery_limit(group):
    group.publish(100)
    member, sizes = group.member(), []
    for _ in range(5):
        taken = member.take(records=500)
        sizes.append(len(taken))
        assert member.acknowledge((0, taken[-1][0], RELEASE)) == Code.NONE
    assert sizes == [100, 64, 8, 1, 1]


@pytest.mark.verify
def test_the_java_client_loses_only_the_bad_records(group):
    if not (shutil.which("java") and shutil.which("mvn")):
        pytest.skip("Java and Maven are needed to install Kafka")
    publish_with_bad_records(group)
    worker = Path(__file__).with_name("BatchWorker.java")
    command = ["java", "-cp", f"{install.kafka()}/*", worker, group.bootstrap, group.name, str(len(GOOD))]
    assert sorted(subprocess.run(command, capture_output=True, check=True, timeout=100).stdout.split()) == GOOD


def test_a_purged_record_can_be_accepted(stack, broker, name):
    queue = stack.enter_context(broker.native()).queue(name)
    queue.publish_many([b"1", b"2"])
    member = Member(stack, broker.bootstrap, name, "a")
    assert len(member.take()) == 2
    assert queue.purge(leased=True) == 2
    assert member.acknowledge((0, 1, ACCEPT, RELEASE)) == Code.NONE


def test_the_sdk_can_acknowledge_a_deleted_record(group, broker):
    group.publish(2)
    admin = AdminClient({"bootstrap.servers": group.bootstrap})
    with broker.native() as client, client.topic(group.name).subscribe("sdk", shared=True) as consumer:
        message = next(consumer)
        [deleted] = admin.delete_records([TopicPartition(group.name, 0, 2)]).values()
        deleted.result(30)
        message.ack()
        assert client.topic(group.name).subscriptions()[0]["discarded"] == {"retention": 2}


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_receive_that_is_nacked_whole_loses_only_the_bad_message(broker, name, partitions):
    with broker.native() as client:
        queue, accepted = client.queue(name, max_deliveries=3, partitions=partitions), []
        for number, value in enumerate([b"bad", *GOOD]):
            queue.publish(value, key=b"%d" % number)
        while messages := queue.receive(100, wait_s=0):
            fails = any(each.value == b"bad" for each in messages)
            for each in messages:
                each.nack() if fails else each.ack()
            accepted += [] if fails else [each.value for each in messages]
    assert sorted(accepted) == GOOD
