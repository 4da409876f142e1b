"""What feature level 7 added for shared clusters: virtual hosts, policies, quotas, ACLs and share groups."""

from __future__ import annotations

from contextlib import closing

import pika
import pytest
from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer
from confluent_kafka import admin as kafka

import plait
from tests.compat.gateways import PASSWORD, Node
from tests.compat.processes import TIMEOUT_S, wait_until

POLICY = {"max-length": 2, "dead-letter-exchange": "", "dead-letter-routing-key": "overflow"}
QUOTAS = {
    ("namespace", "tenant"): {"queues": 2, "stored_bytes": 10**9},
    ("user", "bob"): {"publish_bytes_per_s": 10**7, "consume_bytes_per_s": 10**8, "connections": 50},
}
ACLS = [
    kafka.AclBinding("TOPIC", "bob-", "PREFIXED", "User:bob", "*", operation, "ALLOW")
    for operation in ("WRITE", "CREATE", "DESCRIBE")
]
GROUP_CONFIGS = {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "7"}


def populate(node: Node) -> None:
    with node.native() as client:
        client.create_namespace("tenant")
        client.create_user("bob", PASSWORD)
        for (kind, name), limits in QUOTAS.items():
            client.set_quota(kind, name, **limits)
        client.topic("work").publish_many([b"accepted", b"released", b"rejected"])
    with node.native(namespace="tenant") as client:
        client.set_policy("short", "^capped", POLICY)
        client.set_policy("cap", ".*", {"max-length": 100}, operator=True)
    with _tenant(node) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for name in ("overflow", "capped"):
            channel.queue_declare(name, durable=True)
        for body in (b"0", b"1", b"2"):
            channel.basic_publish("", "capped", body)
        wait_until(lambda: channel.queue_declare("overflow", passive=True).method.message_count, "a dead letter")

    admin = kafka.AdminClient(node.kafka_options)
    _results(admin.create_acls(ACLS))
    entries = [
        kafka.ConfigEntry(name, value, incremental_operation=kafka.AlterConfigOpType.SET)
        for name, value in GROUP_CONFIGS.items()
    ]
    _results(admin.incremental_alter_configs([kafka.ConfigResource("group", "crew", incremental_configs=entries)]))
    outcomes = {b"accepted": "ACCEPT", b"released": "RELEASE", b"rejected": "REJECT"}
    with _share_consumer(node) as consumer:
        while not (records := consumer.poll(0.1)):
            pass
        assert [record.value() for record in records] == list(outcomes)
        for record in records:
            consumer.acknowledge(record, AcknowledgeType[outcomes[record.value()]])
        consumer.commit_sync()


def check(node: Node) -> None:
    with node.native() as client:
        assert {(each["kind"], each["name"]): each["limits"] for each in client.quotas()} == QUOTAS
        client.topic("work").publish(b"new")
    with node.native(namespace="tenant") as client:
        policies = {(each["name"], each["operator"]): each["definition"] for each in client.policies()}
        assert policies == {("short", False): POLICY, ("cap", True): {"max-length": 100}}
        with pytest.raises(plait.LimitReached):
            client.queue("third")
    with _tenant(node) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", "capped", b"3")
        for name, expected in {"overflow": [b"0", b"1"], "capped": [b"2", b"3"]}.items():
            deliveries = channel.consume(name, auto_ack=True, inactivity_timeout=TIMEOUT_S)
            assert [next(deliveries)[2] for _ in expected] == expected, name
            channel.cancel()

    admin = kafka.AdminClient(node.kafka_options)
    of_bob = kafka.AclBindingFilter("ANY", None, "ANY", "User:bob", None, "ANY", "ANY")
    assert sorted(admin.describe_acls(of_bob).result(TIMEOUT_S)) == sorted(ACLS)
    bob = kafka.AdminClient(node.kafka_options | {"sasl.username": "bob"})
    _results(bob.create_topics([kafka.NewTopic("bob-1", 1)]))
    with pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
        _results(bob.create_topics([kafka.NewTopic("other", 1)]))

    (configs,) = _results(admin.describe_configs([kafka.ConfigResource("group", "crew")]))
    assert {name: configs[name].value for name in GROUP_CONFIGS} == GROUP_CONFIGS
    received = []
    with _share_consumer(node) as consumer:

        def has_both() -> bool:
            for record in consumer.poll(0.1):
                received.append((record.value(), record.delivery_count()))
                consumer.acknowledge(record, AcknowledgeType.ACCEPT)
            return len(received) >= 2

        wait_until(has_both, "the share group's records")
    assert received == [(b"released", 2), (b"new", 1)]


def _tenant(node: Node) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.URLParameters(f"amqp://admin:{PASSWORD}@{node.ready()['amqp']}/tenant"))


def _share_consumer(node: Node):
    consumer = ShareConsumer(node.kafka_options | {"group.id": "crew", "share.acknowledgement.mode": "explicit"})
    consumer.subscribe(["work"])
    return closing(consumer)


def _results(futures: dict) -> list:
    return [future.result(TIMEOUT_S) for future in futures.values()]
