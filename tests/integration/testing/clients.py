"""Each protocol's real client behind one interface: `send`, and `poll`, which acknowledges what it returns."""

import threading
from contextlib import closing, contextmanager, suppress

import boto3
import pika
import redis
from botocore.config import Config
from confluent_kafka import Consumer, KafkaException, Producer, ShareConsumer

import plait
from tests.integration.kafka.share_groups.share_scenarios import configure

NAME = "orders"


class Native:
    errors = (plait.PlaitError,)

    def __init__(self, stack, broker):
        self.client = stack.enter_context(broker.connect_blocking())
        self.to = self.client.queue(NAME)

    def send(self, body):
        self.to.publish(body, headers={"colour": "red"})

    def poll(self):
        messages = self.to.receive(wait_s=0.1)
        for message in messages:
            message.ack()
        return [message.text for message in messages]


class Amqp:
    errors = (pika.exceptions.AMQPError,)

    def __init__(self, stack, broker):
        self._stack, self._url, self._channel = stack, broker.amqp_url, None
        self.channel.queue_declare(NAME, durable=True)

    @property
    def channel(self):
        if self._channel is None or not self._channel.is_open:
            connection = pika.BlockingConnection(pika.URLParameters(self._url))
            self._stack.callback(close, connection, self.errors)
            self._channel = connection.channel()
            self._channel.confirm_delivery()
        return self._channel

    def send(self, body):
        self.channel.basic_publish("", NAME, body, pika.BasicProperties(headers={"colour": "red"}, message_id="m"))

    def poll(self):
        method, _, body = next(self.channel.consume(NAME, inactivity_timeout=0.1))
        if method is None:
            return []
        self.channel.basic_ack(method.delivery_tag)
        return [body.decode()]


def close(connection, errors):
    with suppress(*errors):
        connection.close()


def sqs_client(broker):
    config = Config(retries={"total_max_attempts": 1})
    return boto3.client("sqs", "us-east-1", None, False, None, broker.sqs_url, "any", "any", config=config)


class Sqs:
    def __init__(self, stack, broker):
        self.sqs = stack.enter_context(closing(sqs_client(broker)))
        self.url = self.sqs.create_queue(QueueName=NAME)["QueueUrl"]
        self.errors = (self.sqs.exceptions.ClientError,)

    def send(self, body):
        attributes = {"colour": {"DataType": "String", "StringValue": "red"}}
        self.sqs.send_message(QueueUrl=self.url, MessageBody=body, MessageAttributes=attributes)

    def poll(self):
        messages = self.sqs.receive_message(QueueUrl=self.url).get("Messages", [])
        for message in messages:
            self.sqs.delete_message(QueueUrl=self.url, ReceiptHandle=message["ReceiptHandle"])
        return [message["Body"] for message in messages]


class Redis:
    errors = (redis.RedisError,)

    def __init__(self, stack, broker):
        no_retry = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
        self.client = stack.enter_context(redis.Redis.from_url(broker.redis_url, retry=no_retry, protocol=2))
        self.client.xgroup_create(NAME, "g", mkstream=True)

    def send(self, body):
        self.client.xadd(NAME, {"data": body, "colour": "red"})

    def poll(self):
        for start in "0", ">":  # first what a lost connection left pending
            for _, entries in self.client.xreadgroup("g", "c", {NAME: start}, count=1, block=100):
                for entry_id, fields in entries:
                    self.client.xack(NAME, "g", entry_id)
                    return [fields[b"data"].decode()]
        return []


class Kafka:
    errors = (KafkaException,)
    group = {"heartbeat.interval.ms": 100}  # noqa: RUF012

    def __init__(self, stack, broker):
        self._stack, self._consumer = stack, None
        self.settings = {
            "bootstrap.servers": broker.kafka_address,
            "log_level": 0,
            "reconnect.backoff.max.ms": 100,
        }
        self.producer = Producer(self.settings | {"linger.ms": 0})
        self.producer.list_topics(NAME, 30)

    def send(self, body):
        results = []
        self.producer.produce(NAME, body, headers={"colour": "red"}, on_delivery=lambda e, _: results.append(e))
        assert self.producer.flush(30) == 0
        if results[0] is not None:
            raise KafkaException(results[0])

    def poll(self):
        if self._consumer is None:
            options = {"group.id": "g", "auto.offset.reset": "earliest", "enable.auto.commit": False}
            self._consumer = self._stack.enter_context(closing(Consumer(self.settings | options | self.group)))
            self._consumer.subscribe([NAME])
        message = self._consumer.poll(0.1)
        if message is None or message.error():
            return []
        with suppress(KafkaException):  # in a rebalance
            self._consumer.commit(message, asynchronous=False)
        return [message.value().decode()]


class Kafka848(Kafka):
    group = {"group.protocol": "consumer"}  # noqa: RUF012


class Share(Kafka):
    def poll(self):
        if self._consumer is None:
            configure(self.settings["bootstrap.servers"], "g", share_auto_offset_reset="earliest")
            self._consumer = self._stack.enter_context(closing(ShareConsumer(self.settings | {"group.id": "g"})))
            self._consumer.subscribe([NAME])
        return [message.value().decode() for message in self._consumer.poll(0.1)]


@contextmanager
def polling(client):
    """Consume in a thread, through errors, and yield the list of bodies."""
    bodies, stop = [], threading.Event()

    def run():
        while not stop.is_set():
            with suppress(*client.errors):
                bodies.extend(client.poll())

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield bodies
    finally:
        stop.set()
        thread.join()


PROTOCOLS = [Native, Amqp, Sqs, Redis, Kafka]
