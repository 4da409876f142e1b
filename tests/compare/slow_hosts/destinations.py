"""Creates, publishes to and deletes a Kafka topic or a set of AMQP queues, on any broker that has the protocol."""

from __future__ import annotations

from functools import partial

import pika
from confluent_kafka.admin import AdminClient, NewTopic

from tests.compare.brokers import Cluster, Member
from tests.compare.processes import TIMEOUT_S
from tests.compare.slow_hosts.loads import Connect
from tests.compare.slow_hosts.publishers import PARTITIONS, AmqpPublisher, KafkaPublisher, queue_names

REPLICAS = 3
BATCH_BYTES = 1_000_000
"""librdkafka's default."""


def kafka_admin(cluster: Cluster) -> AdminClient:
    return AdminClient({"bootstrap.servers": cluster.members[0].address("kafka"), "log_level": 0})


class Topics:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._admin = kafka_admin(cluster)

    def create(self, name: str, partitions: int = PARTITIONS, retention_bytes: int | None = None) -> None:
        self._cluster.processes.wait_until(self._has_all_brokers, "all brokers")
        config = {"flush.messages": "1"}
        if retention_bytes is not None:
            config["retention.bytes"] = str(retention_bytes)
            config["segment.bytes"] = str(retention_bytes)  # or each replica keeps a gibibyte more
        topic = NewTopic(name, partitions, REPLICAS, config=config)
        self._admin.create_topics([topic], operation_timeout=TIMEOUT_S, request_timeout=TIMEOUT_S)[name].result()
        for member in self._cluster.members:  # Kafka's controller answers before the brokers have opened the logs
            self._wait_until_listed(member, name)

    def connector(self, name: str, batch_bytes: int = BATCH_BYTES) -> Connect:
        return partial(KafkaPublisher, self._cluster.members[0], name, batch_bytes)

    def delete(self, name: str) -> None:
        self._admin.delete_topics([name])[name].result()

    def names(self, name: str) -> list[str]:
        return [name]

    def _wait_until_listed(self, member: Member, name: str) -> None:
        settings = {
            "bootstrap.servers": member.address("kafka"),
            "log_level": 0,
            "allow.auto.create.topics": False,
        }
        admin = AdminClient(settings)
        self._cluster.processes.wait_until(
            lambda: bool(admin.list_topics(name, TIMEOUT_S).topics[name].partitions), f"topic {name}"
        )

    def _has_all_brokers(self) -> bool:
        return len(self._admin.list_topics(timeout=TIMEOUT_S).brokers) >= self._cluster.nodes


class Queues:
    def __init__(self, cluster: Cluster) -> None:
        self._members = cluster.members

    def create(self, name: str) -> None:
        """Declare the queues through each node in turn, because RabbitMQ leads a queue where it was declared."""
        arguments = {"x-queue-type": "quorum", "x-quorum-initial-group-size": REPLICAS}
        for number, queue in enumerate(queue_names(name)):
            with _connect(self._members[number % len(self._members)]) as connection:
                connection.channel().queue_declare(queue, durable=True, arguments=arguments)

    def connector(self, name: str) -> Connect:
        return partial(AmqpPublisher, self._members[0], name)

    def delete(self, name: str) -> None:
        with _connect(self._members[0]) as connection:
            channel = connection.channel()
            for queue in queue_names(name):
                channel.queue_delete(queue)

    def names(self, name: str) -> list[str]:
        return queue_names(name)


def _connect(member: Member) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.ConnectionParameters(member.ip, member.ports["amqp"]))
