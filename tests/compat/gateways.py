"""State written through all five protocols, with users, and the checks that it is whole after an upgrade."""

from __future__ import annotations

import json
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from unittest.mock import patch

import boto3
import pika
import pytest
import redis
from botocore.config import Config
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

import plait.blocking
from tests.compat.processes import TIMEOUT_S, Broker, Version
from tests.compat.recorded import WRITTEN_AT_S
from tests.integration.backup import scenario

PASSWORD = "compatibility-test"
REOPENED_AT_S = WRITTEN_AT_S + 7_200
"""After the leases have ended, and before any retention does."""
AMQP_QUEUES = {
    "bounded": {"x-max-length": 2, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "evicted"},
    "refusing": {"x-max-length-bytes": 1_000, "x-overflow": "reject-publish"},
    "ranked": {"x-max-priority": 255},
    "quorum": {"x-queue-type": "quorum", "x-delivery-limit": 3, "x-single-active-consumer": True},
    "evicted": {},
}
KAFKA_CONFIGS = {"cleanup.policy": "compact", "segment.ms": "86400000", "min.insync.replicas": "1"}


class Node(Broker):
    """A broker that serves every protocol and requires logins. Its clients log in as the administrator."""

    def __init__(self, version: Version, folder, now_s: int, access_key=(), shards: int = 1) -> None:
        folder.mkdir(exist_ok=True)
        (folder / "password").write_text(PASSWORD)
        self.access_key, self._now = access_key, datetime.fromtimestamp(now_s, UTC).replace(tzinfo=None)
        listeners = dict.fromkeys(("amqp", "kafka", "redis", "sqs"), "127.0.0.1:0")
        settings = {"admin_password_file": folder / "password", "storage_wal_file_bytes": "4MiB"}
        settings |= {"shards": shards} if shards > 1 else {}
        super().__init__(version.at(now_s), folder, **listeners, **settings)

    @property
    def admin_url(self) -> str:
        return f"plait://admin:{PASSWORD}@{self.address}"

    def native(self, user="admin", password=PASSWORD, **options):
        return plait.blocking.connect(self.address, user=user, password=password, deadline_s=TIMEOUT_S, **options)

    def amqp(self):
        return pika.BlockingConnection(pika.URLParameters(f"amqp://admin:{PASSWORD}@{self.ready()['amqp']}"))

    def redis(self):
        return redis.Redis.from_url(f"redis://admin:{PASSWORD}@{self.ready()['redis']}")

    @property
    def kafka_options(self):
        login = {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "admin", "sasl.password": PASSWORD}
        return {"bootstrap.servers": self.ready()["kafka"], "security.protocol": "SASL_PLAINTEXT", **login}

    def kafka_consumer(self):
        return closing(Consumer(self.kafka_options | {"group.id": "billing"}))

    def client(self, service="sqs"):
        session = boto3.Session(*self.access_key, region_name="us-east-1")
        return session.client(service, endpoint_url=f"http://{self.ready()['sqs']}", config=Config(proxies={}))

    @contextmanager
    def signing(self):
        """Sign AWS requests with the broker's time."""
        with patch("botocore.auth.get_current_datetime", lambda: self._now):
            yield


def populate(node: Node) -> dict:
    """Return what the clients must remember."""
    scenario.populate(node, leased=False)  # a lease that timed out would be delivered alone, as a suspect
    with node.native() as client:
        scenario.add_users(client)
        key = client.create_access_key()
    node.access_key = key.key_id, key.secret

    with node.amqp() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for name, arguments in AMQP_QUEUES.items():
            channel.queue_declare(name, durable=True, arguments=arguments)
        for name in AMQP_QUEUES.keys() - {"evicted"}:
            for priority in (0, 100, 255):
                body = b"%d" % priority
                channel.basic_publish("", name, body, pika.BasicProperties(priority=priority * (name == "ranked")))

    admin = AdminClient(node.kafka_options)
    admin.create_topics([NewTopic("table", 1, config=KAFKA_CONFIGS)])["table"].result(TIMEOUT_S)
    producer = Producer(node.kafka_options | {"transactional.id": "writer"})
    producer.init_transactions(TIMEOUT_S)
    for key, end in ((b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)):
        producer.begin_transaction()
        producer.produce("table", b"value", key, timestamp=WRITTEN_AT_S * 1000)
        assert producer.flush(TIMEOUT_S) == 0
        end(TIMEOUT_S)

    with node.signing():
        message_id = scenario.populate_aws(node)
        sqs = node.client()
        target = sqs.create_queue(QueueName="dead.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
        arn = sqs.get_queue_attributes(QueueUrl=target, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
        policy = json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 3})
        attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true", "RedrivePolicy": policy}
        url = sqs.create_queue(QueueName="steps.fifo", Attributes=attributes)["QueueUrl"]
        for body in ("first", "second"):
            sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="g")
        assert sqs.receive_message(QueueUrl=url, VisibilityTimeout=3_600)["Messages"]
    return {"access key": node.access_key, "message id": message_id}


def check(node: Node, saved: dict) -> None:
    with pytest.raises(plait.AuthenticationFailed), node.native(password="wrong"):
        pass
    scenario.check(node)
    scenario.check_users(node)

    with node.amqp() as connection:
        channel = connection.channel()
        for name, expected in {
            "bounded": [b"100", b"255"],
            "refusing": [b"0", b"100", b"255"],
            "ranked": [b"255", b"100", b"0"],
            "evicted": [b"0"],
            "quorum": [b"0", b"100", b"255"],
        }.items():
            declared = channel.queue_declare(name, durable=True, arguments=AMQP_QUEUES[name])
            assert declared.method.message_count == len(expected), name
            deliveries = channel.consume(name, auto_ack=True, inactivity_timeout=TIMEOUT_S)
            assert [next(deliveries)[2] for _ in expected] == expected, name
            channel.cancel()

    admin = AdminClient(node.kafka_options)
    (described,) = admin.describe_configs([ConfigResource("topic", "table")]).values()
    assert {name: described.result(TIMEOUT_S)[name].value for name in KAFKA_CONFIGS} == KAFKA_CONFIGS
    with node.kafka_consumer() as consumer:
        consumer.assign([TopicPartition("table", 0, 0)])
        assert consumer.poll(TIMEOUT_S).key() == b"committed"

    with node.signing():
        scenario.check_aws(node, saved["message id"])
        sqs = node.client()
        url = sqs.get_queue_url(QueueName="steps.fifo")["QueueUrl"]
        attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["RedrivePolicy"])["Attributes"]
        assert json.loads(attributes["RedrivePolicy"])["maxReceiveCount"] == 3
        options = {"MaxNumberOfMessages": 2, "WaitTimeSeconds": 20, "AttributeNames": ["ApproximateReceiveCount"]}
        messages = sqs.receive_message(QueueUrl=url, **options)["Messages"]
        found = [(each["Body"], each["Attributes"]["ApproximateReceiveCount"]) for each in messages]
        assert found == [("first", "2"), ("second", "1")]
