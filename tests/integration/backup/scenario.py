"""A cluster's contents, written and checked with clients of all five protocols.

Fixtures in tests/compat were recorded from these functions, so what `check` expects must not change.
"""

from __future__ import annotations

from contextlib import closing, contextmanager

import pika
import pytest
import redis
from confluent_kafka import Consumer, Producer, TopicPartition

import plait
from tests.integration.amqp.broker import wait_until
from tests.integration.auth.logins import CLUSTER_SECRET
from tests.integration.clusters import free_port
from tests.integration.kafka.broker import KafkaCluster, running
from tests.integration.sqs.broker import SqsBroker

FAR_FUTURE_S = 7_000_000_000
CENTURY_S = 100 * 365 * 86_400


class Node(SqsBroker):
    """A broker process that serves every protocol."""

    def __init__(self, folder, *flags):
        self.amqp_port, self.redis_port = free_port(), free_port()
        ports = "--amqp", f"127.0.0.1:{self.amqp_port}", "--redis", f"127.0.0.1:{self.redis_port}"
        super().__init__(folder, *ports, *flags)

    def restart_with_logins(self, password):
        self.kill()
        (file := self.log.with_name("password")).write_text(password)
        self.flags += ["--admin-password-file", str(file)]
        self.start()

    def redis(self):
        return redis.Redis("127.0.0.1", self.redis_port, socket_timeout=30)

    def amqp(self):
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.amqp_port))

    @property
    def kafka_options(self):
        return {"bootstrap.servers": self.bootstrap}

    def kafka_consumer(self):
        return closing(Consumer(self.kafka_options | {"group.id": "billing"}))


@contextmanager
def running_nodes(folder, count, *common):
    folder.mkdir()
    peers = [f"127.0.0.1:{free_port()}" for _ in range(count)]
    flags = [
        ["--peer", peer, "--initial", ",".join(peers), *CLUSTER_SECRET] if count > 1 else [] for peer in peers
    ]
    nodes = [Node(folder / str(number), *each, *common) for number, each in enumerate(flags)]
    with running(*nodes):
        yield KafkaCluster(nodes)


def populate(node, *, leased=True):
    with node.native() as client:
        client.change_cluster_settings({"moves": 7})
        client.create_namespace("shop")
        client.queue("failed")
        jobs = client.queue("jobs", dead_letter="failed", max_deliveries=5, replicas=3, expires_ms=2**50)
        jobs.publish_many([b"done", b"leased", b"plain"])
        done, *_ = jobs.receive(1 + leased, lease_s=3_600)
        done.ack()
        jobs.publish(b"urgent", priority=9, headers={"h": b"v"})
        jobs.publish(b"later", delay_s=CENTURY_S)
        events = client.topic("events", partitions=2, retention_ms=None)
        for number in range(4):
            events.publish(b"%d" % number, partition=0, timestamp_ms=1_000 + number)
        with events.subscribe("audit", auto_commit_s=None) as subscription:
            next(subscription)
            subscription.commit()
        with events.subscribe("mail", shared=True, prefetch=1) as consumer:
            next(consumer).ack()
            next(consumer).ack()
    with node.native(namespace="shop") as client:
        client.queue("jobs").publish(b"in shop")

    with node.amqp() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("orders", "topic", durable=True)
        channel.queue_declare("eu", durable=True, arguments={"x-max-priority": 5})
        channel.queue_bind("eu", "orders", "eu.*")
        channel.basic_publish("orders", "eu.new", b"order", pika.BasicProperties(correlation_id="c1"))

    producer = Producer(node.kafka_options | {"compression.type": "lz4"})
    for value in (b"k0", b"k1"):
        producer.produce("events", value, partition=1)
    assert producer.flush(60) == 0
    with node.kafka_consumer() as consumer:
        consumer.commit(offsets=[TopicPartition("events", 1, 1, "note")], asynchronous=False)

    with node.redis() as client:
        client.set("greeting", "hello", exat=FAR_FUTURE_S)
        for entry_id in ("5-1", "6-1", "7-1"):
            client.xadd("stream", {"n": entry_id}, id=entry_id)
        client.xgroup_create("stream", "workers", id="0")
        client.xreadgroup("workers", "ann", {"stream": ">"}, count=2)
        client.xack("stream", "workers", "5-1")
        client.expireat("stream", FAR_FUTURE_S)


def check(node):
    with node.native() as client:
        assert {each["name"]: each["value"] for each in client.cluster_settings()}["moves"] == 7
        jobs = client.queue("jobs", create=False)
        assert (jobs.settings["dead_letter"], jobs.settings["expires_ms"]) == ("failed", 2**50)
        messages = jobs.receive(10)
        assert [each.value for each in messages] == [b"urgent", b"leased", b"plain"]
        assert messages[0].headers["h"] == b"v"
        assert jobs.backlog().records == 4
        events = client.topic("events", create=False)
        with events.subscribe("audit", partitions=[0]) as subscription:
            message = next(subscription)
            assert (message.value, message.offset, message.timestamp_ms) == (b"1", 1, 1_001)
        with events.subscribe("mail", shared=True) as consumer:
            assert {next(consumer).value for _ in range(4)} == {b"2", b"3", b"k0", b"k1"}
        assert events.publish(b"new", partition=0).offset == 4
        assert not [each for each in client.list() if "restore" in each.name]
    with node.native(namespace="shop") as client:
        assert [each.value for each in client.queue("jobs", create=False).receive()] == [b"in shop"]

    with node.amqp() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("eu", durable=True, arguments={"x-max-priority": 5})
        channel.basic_publish("orders", "eu.paid", b"second", mandatory=True)
        method, properties, body = channel.basic_get("eu")
        assert (method.routing_key, properties.correlation_id, body) == ("eu.new", "c1", b"order")
        assert channel.basic_get("eu")[2] == b"second"

    with node.kafka_consumer() as consumer:
        (committed,) = consumer.committed([TopicPartition("events", 1)], 60)
        assert (committed.offset, committed.metadata) == (1, "note")
        consumer.assign([TopicPartition("events", 1)])
        assert consumer.poll(60).value() == b"k1"

    with node.redis() as client:
        assert client.get("greeting") == b"hello"
        assert client.expiretime("greeting") == client.expiretime("stream") == FAR_FUTURE_S
        assert [entry_id for entry_id, _ in client.xrange("stream")] == [b"5-1", b"6-1", b"7-1"]
        (pending,) = client.xpending_range("stream", "workers", "-", "+", 10)
        assert (pending["message_id"], pending["consumer"]) == (b"6-1", b"ann")
        assert client.xreadgroup("workers", "bob", {"stream": ">"})[0][1] == [(b"7-1", {b"n": b"7-1"})]


def populate_aws(node):
    """Not in the fixture backup-1, because SQS messages expire within 14 days."""
    sqs, sns = node.client(), node.client("sns")
    url = sqs.create_queue(QueueName="inbox", tags={"team": "a"})["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    topic = sns.create_topic(Name="news")["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes={"RawMessageDelivery": "true"})
    return sqs.send_message(QueueUrl=url, MessageBody="first")["MessageId"]


def check_aws(node, message_id):
    sqs, sns = node.client(), node.client("sns")
    url = sqs.get_queue_url(QueueName="inbox")["QueueUrl"]
    assert sqs.list_queue_tags(QueueUrl=url)["Tags"] == {"team": "a"}
    (message,) = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]
    assert (message["MessageId"], message["Body"]) == (message_id, "first")
    sns.publish(TopicArn=sns.create_topic(Name="news")["TopicArn"], Message="raw")
    assert wait_until(lambda: sqs.receive_message(QueueUrl=url).get("Messages"))[0]["Body"] == "raw"


def add_users(client):
    client.create_user("ann", "ann's password")
    client.grant("ann", read="jobs", namespace="shop")
    client.create_access_key(user="ann")


def check_users(node):
    with node.native(user="ann", password="ann's password", namespace="shop") as client:
        assert len(client.access_keys()) == 1
        jobs = client.queue("jobs", create=False)
        with pytest.raises(plait.PermissionDenied):
            jobs.publish(b"x")
