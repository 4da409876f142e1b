"""Messages cross between the five protocols, through each one's usual Python client."""

import os
import subprocess
import sys
from base64 import b64decode
from contextlib import ExitStack, closing

import pika
import pytest
import redis
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from tests.integration.amqp.broker import ROOT, wait_until
from tests.integration.sqs.broker import running_broker

TIMEOUT_S = 60
BODY = '{"place": "Zürich", "depth": "10 km\\n"}\r\n'.encode()
HEADERS = {"trace-id": b"7f3a", "City": "東京".encode()}
BINARY = bytes(range(256))


class Native:
    def __init__(self, broker):
        self.client = broker.native()
        self.close = self.client.close

    def open(self, name):
        return getattr(self.client, self.client.describe(name).kind)(name)

    def publish(self, name, body, headers):
        self.open(name).publish(body, headers=headers)

    def read_topic(self, name):
        with self.open(name).read() as reader:
            message = next(iter(reader))
        return message.value, dict(message.headers)

    def read_queue(self, name):
        [message] = self.open(name).receive()
        message.ack()
        return message.value, dict(message.headers)


class Kafka:
    def __init__(self, broker):
        servers = {"bootstrap.servers": broker.bootstrap}
        self.producer = Producer(servers | {"linger.ms": 0})
        self.consumer = Consumer(servers | {"group.id": "crossing", "fetch.wait.max.ms": 10})
        self.close = self.consumer.close

    def publish(self, name, body, headers, key=None):
        errors = []
        self.producer.list_topics(name, TIMEOUT_S)  # or the producer looks for it only once a second
        self.producer.produce(name, body, key, headers=headers, on_delivery=lambda error, _: errors.append(error))
        self.producer.flush(TIMEOUT_S)
        assert errors == [None]

    def read_topic(self, name):
        self.consumer.assign([TopicPartition(name, 0, OFFSET_BEGINNING)])
        self.consumer.list_topics(name, TIMEOUT_S)
        message = self.consumer.poll(TIMEOUT_S)
        assert message.error() is None
        return message.value(), dict(message.headers() or ())


class Amqp:
    def __init__(self, broker):
        self.connection = pika.BlockingConnection(pika.URLParameters(f"amqp://{broker.ready['amqp']}?heartbeat=0"))
        self.close = self.connection.close

    def publish(self, name, body, headers):
        properties = pika.BasicProperties(headers={key: text_or_bytes(value) for key, value in headers.items()})
        with self.connection.channel() as channel:
            channel.confirm_delivery()
            channel.basic_publish("", name, body, properties, mandatory=True)

    def read_topic(self, name):
        return self.read_queue(name, {"x-stream-offset": "first"})

    def read_queue(self, name, arguments=None):
        with self.connection.channel() as channel:
            channel.basic_qos(prefetch_count=1)
            deliveries = channel.consume(name, arguments=arguments, inactivity_timeout=TIMEOUT_S)
            method, properties, body = next(deliveries)
            channel.basic_ack(method.delivery_tag)
        headers = properties.headers or {}
        return body, {key: as_bytes(value) for key, value in headers.items() if key != "x-stream-offset"}


class Sqs:
    def __init__(self, broker):
        self.client = broker.client()
        self.sns = lambda: broker.client("sns")
        self.close = self.client.close

    def publish(self, name, body, headers):
        attributes = {
            key: {"DataType": "Binary", "BinaryValue": value}
            if isinstance(text_or_bytes(value), bytes)
            else {"DataType": "String", "StringValue": value.decode()}
            for key, value in headers.items()
        }
        url = self.client.get_queue_url(QueueName=name)["QueueUrl"]
        self.client.send_message(QueueUrl=url, MessageBody=body.decode(), MessageAttributes=attributes)

    def read_topic(self, name):
        self.client.create_queue(QueueName=f"{name}:crossing")
        return self.read_queue(f"{name}:crossing")

    def read_queue(self, name):
        url = self.client.get_queue_url(QueueName=name)["QueueUrl"]
        received = self.client.receive_message(QueueUrl=url, WaitTimeSeconds=20, MessageAttributeNames=["All"])
        [message] = received["Messages"]
        self.client.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
        return message["Body"].encode(), {
            key: value.get("BinaryValue") or value["StringValue"].encode()
            for key, value in message.get("MessageAttributes", {}).items()
        }


class Redis:
    def __init__(self, broker):
        self.client = redis.Redis.from_url(f"redis://{broker.ready['redis']}")
        self.close = self.client.close

    def publish(self, name, body, headers):
        self.client.xadd(name, {"data": body, **headers})

    def read_topic(self, name):
        [(_, fields)] = self.client.xrange(name)
        return fields.pop(b"data"), {key.decode(): value for key, value in fields.items()}


CLIENTS = {"native": Native, "kafka": Kafka, "amqp": Amqp, "sqs": Sqs, "redis": Redis}


def text_or_bytes(value):
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value


def as_bytes(value):
    return value.encode() if isinstance(value, str) else value


def application_part(message):
    """Leave out the headers that the broker and the gateways add."""
    body, headers = message
    added = ("plait.", "amqp.", "sqs.", "redis.")
    return body, {key: as_bytes(value) for key, value in headers.items() if not key.startswith(added)}


@pytest.fixture(scope="module")
def clients(tmp_path_factory):
    flags = "--amqp", "127.0.0.1:0", "--redis", "127.0.0.1:0"
    with running_broker(tmp_path_factory.mktemp("crossing"), *flags) as broker, ExitStack() as stack:
        yield {name: stack.enter_context(closing(kind(broker))) for name, kind in CLIENTS.items()}


@pytest.fixture
def topic(clients):
    return clients["native"].client.topic(f"topic-{os.urandom(6).hex()}")


@pytest.fixture
def queue(clients):
    return clients["native"].client.queue(f"queue-{os.urandom(6).hex()}")


@pytest.mark.parametrize("consumer", CLIENTS)
@pytest.mark.parametrize("publisher", CLIENTS)
def test_body_and_headers_cross_a_topic(clients, topic, publisher, consumer):
    headers = HEADERS | {"signature": BINARY}
    clients[publisher].publish(topic.name, BODY, headers)
    assert application_part(clients[consumer].read_topic(topic.name)) == (BODY, headers)


@pytest.mark.parametrize("consumer", ["native", "amqp", "sqs"])
@pytest.mark.parametrize("publisher", ["native", "kafka", "amqp", "sqs"])
def test_body_and_headers_cross_a_queue(clients, queue, publisher, consumer):
    clients[publisher].publish(queue.name, BODY, HEADERS)
    assert application_part(clients[consumer].read_queue(queue.name)) == (BODY, HEADERS)
    wait_until(lambda: queue.backlog().records == 0)


@pytest.mark.parametrize("publisher", ["native", "kafka", "amqp", "redis"])
def test_binary_body_is_base64_only_in_sqs(clients, topic, publisher):
    clients[publisher].publish(topic.name, BINARY, {})
    for consumer in "native", "kafka", "amqp", "redis":
        assert application_part(clients[consumer].read_topic(topic.name)) == (BINARY, {})
    body, attributes = clients["sqs"].read_topic(topic.name)
    assert (b64decode(body), attributes) == (BINARY, {"plait.body-encoding": b"base64"})


@pytest.mark.parametrize("consumer", ["amqp", "sqs", "redis"])
def test_key_becomes_a_header_in_protocols_without_keys(clients, topic, consumer):
    clients["kafka"].publish(topic.name, BODY, {}, key=b"order-7")
    assert clients[consumer].read_topic(topic.name) == (BODY, {"plait.key": b"order-7"})


@pytest.mark.parametrize("publisher", ["amqp", "sqs"])
def test_redis_entries_have_no_fields_of_other_gateways(clients, topic, publisher):
    clients[publisher].publish(topic.name, BODY, HEADERS)
    assert clients["redis"].read_topic(topic.name) == (BODY, HEADERS)


def test_exchange_copies_a_message_to_a_queue_and_a_topic(clients, queue, topic):
    exchange = clients["native"].client.exchange(f"both-{topic.name}", "fanout")
    exchange.bind(queue)
    exchange.bind(topic)
    sent = {"DataType": "String", "StringValue": "7f3a"}
    with closing(clients["sqs"].sns()) as sns:
        arn = f"arn:aws:sns:us-east-1:123456789012:{exchange.name}"
        sns.publish(TopicArn=arn, Message=BODY.decode(), MessageAttributes={"trace-id": sent})
    for message in clients["amqp"].read_queue(queue.name), clients["kafka"].read_topic(topic.name):
        assert application_part(message) == (BODY, {"trace-id": b"7f3a"})


def test_kafka_and_redis_clients_cannot_read_a_queue(clients, queue):
    queue.publish(BODY)
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        clients["redis"].read_topic(queue.name)
    clients["kafka"].consumer.assign([TopicPartition(queue.name, 0, 0)])
    assert clients["kafka"].consumer.poll(TIMEOUT_S).error() is not None


@pytest.mark.verify
@pytest.mark.timeout(400)
def test_demo_loses_nothing():
    command = [sys.executable, "examples/demo.py", "--rounds", "1"]
    finished = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert (finished.returncode, finished.stderr) == (0, ""), finished.stdout
    assert finished.stdout.count("1,707      0        0") == 4
