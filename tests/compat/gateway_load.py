"""AMQP, Kafka, SQS and Redis clients that work through node restarts, and then check that nothing was lost."""

from __future__ import annotations

from contextlib import closing, suppress
from itertools import count
from threading import Event

import boto3
import botocore.exceptions
import pika
import pika.exceptions
import redis
from botocore.config import Config
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.compat.processes import TIMEOUT_S, wait_until

COPIES = 3
"""Of each queue, stream and partition, so that every node leads some."""


class Load:
    """Each step uses the next node. A step that fails is not repeated."""

    errors: tuple[type[Exception], ...] = ()

    def __init__(self, addresses: list[str]) -> None:
        self.addresses = addresses
        self.steps = 0
        self.confirmed: list[str] = []
        self.received: list[str] = []

    def run(self, stop: Event) -> None:
        for number in count():
            if stop.wait(0.02):
                return
            with suppress(*self.errors):
                self.step(
                    self.addresses[number % len(self.addresses)], number // len(self.addresses) % COPIES, number
                )
                self.steps += 1

    def step(self, address: str, copy: int, number: int) -> None:
        raise NotImplementedError

    def drain(self) -> None:
        raise NotImplementedError

    def check(self) -> None:
        def is_complete() -> bool:
            self.drain()
            return set(self.confirmed) <= set(self.received)

        assert self.confirmed
        wait_until(is_complete, f"every message of {type(self).__name__}")


class AmqpLoad(Load):
    errors = (pika.exceptions.AMQPError,)
    QUEUES = (
        ("bounded", {"x-max-length": 3, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "evicted"}),
        ("refusing", {"x-max-length-bytes": 200, "x-overflow": "reject-publish"}),
        ("ranked", {"x-max-priority": 255, "x-single-active-consumer": True}),
    )

    def __init__(self, addresses: list[str]) -> None:
        super().__init__(addresses)
        self.queues = {f"{name}-{copy}": arguments for name, arguments in self.QUEUES for copy in range(COPIES)}
        self.queues["evicted"] = {}
        with amqp(addresses[0]) as connection:
            channel = connection.channel()
            for name, arguments in self.queues.items():
                channel.queue_declare(name, durable=True, arguments=arguments)

    def step(self, address: str, copy: int, number: int) -> None:
        with amqp(address) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_qos(prefetch_count=2)
            for queue in (f"{name}-{copy}" for name, _ in self.QUEUES):
                for priority in (0, 20, 255):
                    body = f"{queue} {number} {priority}"
                    with suppress(pika.exceptions.NackError):
                        channel.basic_publish("", queue, body, pika.BasicProperties(priority=priority))
                        self.confirmed.append(body)
                method, _, delivered = next(channel.consume(queue, inactivity_timeout=0.2))
                channel.cancel()  # the consumer still holds the message
                if method is not None:
                    self.received.append(delivered.decode())
                    channel.basic_ack(method.delivery_tag)

    def drain(self) -> None:
        with amqp(self.addresses[0]) as connection:
            channel = connection.channel()
            for queue in self.queues:
                while (body := channel.basic_get(queue, auto_ack=True)[2]) is not None:
                    self.received.append(body.decode())


class SqsLoad(Load):
    errors = (botocore.exceptions.ClientError, botocore.exceptions.BotoCoreError)

    def __init__(self, addresses: list[str]) -> None:
        super().__init__(addresses)
        self.clients = {address: sqs(address) for address in addresses}
        create, attributes = (
            self.clients[addresses[0]].create_queue,
            {"FifoQueue": "true", "VisibilityTimeout": "2"},
        )
        self.urls = [
            create(QueueName=f"steps-{copy}.fifo", Attributes=attributes)["QueueUrl"] for copy in range(COPIES)
        ]

    def step(self, address: str, copy: int, number: int) -> None:
        client, url, body = self.clients[address], self.urls[copy], f"{copy} {number}"
        client.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="g", MessageDeduplicationId=str(number))
        self.confirmed.append(body)
        for message in self._receive(client, url):
            handle = {"QueueUrl": url, "ReceiptHandle": message["ReceiptHandle"]}
            client.change_message_visibility(**handle, VisibilityTimeout=number % 2 * 3)
            if number % 2:
                client.delete_message(**handle)

    def _receive(self, client, url: str) -> list[dict]:
        messages = client.receive_message(QueueUrl=url, MaxNumberOfMessages=10).get("Messages", [])
        self.received += [message["Body"] for message in messages]
        return messages

    def drain(self) -> None:
        client = self.clients[self.addresses[0]]
        for url in self.urls:
            for message in self._receive(client, url):
                client.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])

    def check(self) -> None:
        super().check()
        first_received = [body for body in dict.fromkeys(self.received) if body in self.confirmed]
        assert sorted(first_received, key=lambda body: body[0]) == sorted(self.confirmed, key=lambda body: body[0])


class RedisLoad(Load):
    errors = (redis.RedisError,)

    def __init__(self, addresses: list[str]) -> None:
        super().__init__(addresses)
        with redis_client(addresses[0]) as client:
            for copy in range(COPIES):
                client.xgroup_create(f"stream-{copy}", "workers", mkstream=True)

    def step(self, address: str, copy: int, number: int) -> None:
        with redis_client(address) as client:
            client.xadd(f"stream-{copy}", {"body": number})
            self.confirmed.append(str(number))
            self._read(client, f"stream-{copy}", ">")

    def _read(self, client: redis.Redis, stream: str, start: str) -> None:
        for _, entries in client.xreadgroup("workers", "worker", {stream: start}):
            for entry_id, fields in entries:
                self.received.append(fields["body"])
                client.xack(stream, "workers", entry_id)

    def drain(self) -> None:
        with redis_client(self.addresses[0]) as client:
            for copy in range(COPIES):
                for start in ("0", ">"):
                    self._read(client, f"stream-{copy}", start)


class StringLoad(Load):
    """The second 0.1.0 keeps the strings in the catalogue, from which an upgrade moves them."""

    errors = (redis.RedisError,)

    def step(self, address: str, copy: int, number: int) -> None:
        with redis_client(address) as client:
            client.set(f"result-{number}", f"{number:0{copy * 100}}", ex=3_600)
            self.confirmed.append(str(number))

    def drain(self) -> None:
        with redis_client(self.addresses[0]) as client:
            client.incr("counter")
            keys = list(client.scan_iter("result-*"))
            self.received = [str(int(client.get(key))) for key in keys if client.ttl(key) > 0]


class KafkaLoad(Load):
    """One idempotent producer overwrites the keys of a compacted topic, and adds keys that it writes only once."""

    def __init__(self, addresses: list[str]) -> None:
        super().__init__(addresses)
        self.options = {"bootstrap.servers": ",".join(addresses), "log_level": 0}
        admin, config = AdminClient(self.options), {"cleanup.policy": "compact", "segment.ms": "500"}
        admin.create_topics([NewTopic("table", COPIES, config=config)])["table"].result(TIMEOUT_S)
        self.producer = Producer(self.options | {"enable.idempotence": True, "reconnect.backoff.max.ms": 200})
        self.table: dict[bytes, bytes] = {}

    def step(self, address: str, copy: int, number: int) -> None:
        errors, value = [], b"%d" % number
        for key in (b"once %d" % number, b"often %d" % (number % 5)):
            self.producer.produce("table", value, key, on_delivery=lambda error, _: errors.append(error))
            self.table[key] = value
        self.producer.flush(TIMEOUT_S)
        assert errors == [None, None]

    def check(self) -> None:
        records, ended = [], 0
        with closing(Consumer(self.options | {"group.id": "reader", "enable.partition.eof": True})) as consumer:
            consumer.assign([TopicPartition("table", partition, 0) for partition in range(COPIES)])
            while ended < COPIES:
                message = consumer.poll(TIMEOUT_S)
                if message.error() is None:
                    records.append((message.key(), message.value()))
                else:
                    ended += message.error().code() == KafkaError._PARTITION_EOF
        assert dict(records) == self.table
        assert len(set(records)) == len(records)


def amqp(address: str) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.URLParameters(f"amqp://{address}"))


def sqs(address: str):
    session = boto3.Session("key", "secret", region_name="us-east-1")
    config = Config(proxies={}, retries={"total_max_attempts": 1})
    return session.client("sqs", endpoint_url=f"http://{address}", config=config)


def redis_client(address: str) -> redis.Redis:
    return redis.Redis.from_url(f"redis://{address}", decode_responses=True, retry=None)
