"""Classic consumer groups with real clients."""

import asyncio
import json
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager

import aiokafka
import confluent_kafka
import kafka
import pytest
from confluent_kafka.admin import AdminClient

from tests.integration.amqp.broker import ROOT, wait_until

PARTITIONS = {0, 1, 2, 3}


class Reader:
    """A confluent-kafka consumer that records its rebalances."""

    def __init__(self, bootstrap, name, **config):
        self.owned, self.revoked = set(), set()
        self.consumer = confluent_kafka.Consumer(
            {"bootstrap.servers": bootstrap, "group.id": name, "heartbeat.interval.ms": 50, **config}
        )
        self.consumer.subscribe([name], on_assign=self._on_assign, on_revoke=self._on_revoke)

    def _on_assign(self, _, partitions):
        self.owned |= {each.partition for each in partitions}

    def _on_revoke(self, _, partitions):
        self.revoked |= {each.partition for each in partitions}
        self.owned -= {each.partition for each in partitions}


@pytest.fixture
def reader():
    with ExitStack() as stack:

        def start(*args, **config):
            started = Reader(*args, **config)
            stack.callback(started.consumer.close)
            return started

        yield start


def create_topic(broker, name):
    with broker.native() as client:
        client.topic(name, partitions=len(PARTITIONS))


def await_balance(*readers):
    def is_balanced():
        for each in readers:
            each.consumer.poll(0.01)
        owned = sorted(number for each in readers for number in each.owned)
        return owned == sorted(PARTITIONS) and all(each.owned for each in readers)

    wait_until(is_balanced)


@pytest.mark.parametrize(("strategy", "revoked"), [("range", 4), ("cooperative-sticky", 2)])
def test_members_share_partitions_and_take_over_from_one_that_leaves(broker, reader, name, strategy, revoked):
    create_topic(broker, name)
    config = {"partition.assignment.strategy": strategy}
    first = reader(broker.bootstrap, name, **config)
    await_balance(first)
    second = reader(broker.bootstrap, name, **config)
    await_balance(first, second)
    assert len(first.revoked) == revoked
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    group = admin.describe_consumer_groups([name])[name].result(30)
    assert (group.state, group.partition_assignor) == (confluent_kafka.ConsumerGroupState.STABLE, strategy)
    assert [len(each.assignment.topic_partitions) for each in group.members] == [2, 2]
    assert name in [each.group_id for each in admin.list_consumer_groups().result(30).valid]
    first.consumer.close()
    await_balance(second)


def test_a_static_member_restarts_without_a_rebalance(broker, reader, name):
    create_topic(broker, name)
    first, second = (reader(broker.bootstrap, name, **{"group.instance.id": each}) for each in "ab")
    await_balance(first, second)
    owned = set(first.owned)
    second.revoked.clear()
    first.consumer.close()
    restarted = reader(broker.bootstrap, name, **{"group.instance.id": "a"})
    await_balance(restarted, second)
    assert (restarted.owned, second.revoked) == (owned, set())


@contextmanager
def polling_kafka_python(bootstrap, name):
    consumer = kafka.KafkaConsumer(name, bootstrap_servers=bootstrap, group_id=name, heartbeat_interval_ms=50)
    stop = threading.Event()

    def poll():
        while not stop.is_set():
            consumer.poll(200)
        consumer.close()

    thread = threading.Thread(target=poll, daemon=True)
    thread.start()
    try:
        yield consumer
    finally:
        stop.set()
        thread.join(30)


def test_kafka_python_and_aiokafka_share_a_group(broker, name):
    create_topic(broker, name)

    async def share(other):
        async with aiokafka.AIOKafkaConsumer(
            name, bootstrap_servers=broker.bootstrap, group_id=name, heartbeat_interval_ms=50
        ) as consumer:
            await asyncio.to_thread(wait_until, lambda: len(other.assignment()) == 2)
            return {each.partition for each in (*consumer.assignment(), *other.assignment())}

    with polling_kafka_python(broker.bootstrap, name) as other:
        wait_until(lambda: len(other.assignment()) == 4)
        assert asyncio.run(share(other)) == PARTITIONS
        wait_until(lambda: len(other.assignment()) == 4)


def test_the_cli_shows_the_lag_of_a_stopped_group_until_it_is_deleted(broker, reader, name):
    producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap})
    create_topic(broker, name)
    for _ in range(5):
        producer.produce(name, b"x", partition=0)
    assert producer.flush(30) == 0
    only = reader(broker.bootstrap, name, **{"enable.auto.commit": False})
    await_balance(only)
    only.consumer.commit(offsets=[confluent_kafka.TopicPartition(name, 0, 2)], asynchronous=False)
    only.consumer.close()
    command = [
        sys.executable,
        "-m",
        "plait",
        "group",
        "describe",
        name,
        "--json",
        "--server",
        broker.ready["native"],
    ]
    shown = json.loads(subprocess.run(command, cwd=ROOT, capture_output=True, check=True, timeout=60).stdout)
    assert (shown["members"], shown["topics"][0]["partitions"][0]["lag"]) == ([], 3)
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.delete_consumer_groups([name])[name].result(30)
    with broker.native() as client:
        assert name not in [each["name"] for each in client.groups()]


@pytest.mark.verify
def test_the_loss_of_any_node_causes_no_rebalance(cluster, reader, name):
    create_topic(cluster, name)
    readers = [reader(cluster.bootstrap, name) for _ in range(2)]
    await_balance(*readers)
    for each in readers:
        each.revoked.clear()

    def commits(each, offset):
        each.consumer.poll(0.01)
        offsets = [confluent_kafka.TopicPartition(name, number, offset) for number in each.owned]
        try:
            return each.consumer.commit(offsets=offsets, asynchronous=False)
        except confluent_kafka.KafkaException:
            return None

    for victim in cluster.nodes:
        victim.kill()
        wait_until(lambda: all(commits(each, 0) for each in readers))
        victim.start()
    assert [each.revoked for each in readers] == [set(), set()]
    await_balance(*readers, reader(cluster.bootstrap, name))
