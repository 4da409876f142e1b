"""Deleting topics and groups that Kafka consumers use."""

import subprocess
import sys
from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition

from plait.wire.errors import InUse, NotFound
from tests.integration.amqp.broker import wait_until


def subscribe(broker, name, protocol="consumer"):
    settings = {"group.id": name, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    consumer = Consumer({"bootstrap.servers": broker.bootstrap} | settings)
    consumer.subscribe([name])
    return closing(consumer)


def read_through(consumer, last):
    values = []

    def has_last():
        values.extend(each.value() for each in consumer.consume(100, 0.05) if not each.error())
        return last in values

    wait_until(has_last)
    return values


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_running_consumer_reads_all_of_a_recreated_topic(broker, name, protocol):
    old, new = [b"old %d" % n for n in range(20)], [b"new %d" % n for n in range(30)]
    with broker.native() as client:
        client.topic(name).publish_many(old)
        with subscribe(broker, name, protocol) as consumer:
            assert read_through(consumer, old[-1]) == old
            consumer.commit(asynchronous=False)
            client.delete(name)
            with broker.native() as other:
                other.topic(name).publish_many(new)
            assert read_through(consumer, new[-1]) == new
    with closing(Consumer({"bootstrap.servers": broker.bootstrap, "group.id": name})) as consumer:
        assert consumer.committed([TopicPartition(name, 0)], 30)[0].offset == len(new), "closing commits"


def test_the_cli_deletes_a_group_without_members(broker, name):
    with broker.native() as client:
        client.topic(name).publish(b"one")
        with subscribe(broker, name) as consumer:
            read_through(consumer, b"one")
            consumer.commit(asynchronous=False)
            with pytest.raises(InUse):
                client.delete_group(name)
        command = [sys.executable, "-m", "plait", "group", "delete", name, "--server", broker.ready["native"]]
        assert subprocess.check_output(command, text=True, timeout=60) == f"deleted group {name}\n"
        assert name not in [each["name"] for each in client.groups()]
        with pytest.raises(NotFound):
            client.delete_group(name)
