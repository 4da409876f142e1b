"""One function per way to publish a message with a key, a message group and a deduplication id.

Each opens a new connection where that could change the partition, and raises `Refused` if the broker refuses.
"""

from __future__ import annotations

import json
import subprocess
import sys
from dataclasses import dataclass
from urllib.request import ProxyHandler, Request, build_opener

import pika
from botocore.exceptions import ClientError
from confluent_kafka import KafkaError, Producer

import plait


class Refused(Exception):
    pass


@dataclass(frozen=True)
class Sent:
    body: str
    key: str | None = None
    group: str | None = None
    dedup_id: str | None = None

    @property
    def options(self):
        return {"key": self.key, "group": self.group, "dedup_id": self.dedup_id}

    @property
    def headers(self):
        given = {"plait.group": self.group, "plait.dedup": self.dedup_id}
        return {name: value for name, value in given.items() if value}


class Publishers:
    """Publishes to the queue or topic `name`. An exchange of the same name must lead to it."""

    def __init__(self, broker, client, destination):
        self._broker = broker
        self._client = client
        self._destination = destination  # keeps the partition count that it was opened with
        self.name = destination.name

    def sdk(self, sent):
        self._destination.publish(sent.body, **sent.options)

    def sdk_producer(self, sent):
        with self._broker.native() as client, self._open(client).producer(compression="gzip") as producer:
            producer.send(sent.body, **sent.options)

    def sdk_transaction(self, sent):
        with self._broker.native() as client, client.transaction(self.name) as transaction:
            transaction.publish(self._open(client), sent.body, **sent.options)

    def sdk_exchange(self, sent):
        with self._broker.native() as client:
            client.exchange(self.name).publish(sent.body, **sent.options)

    def sdk_partition_0(self, sent):
        try:
            self._destination.publish(sent.body, partition=0, **sent.options)
        except plait.BadRequest as error:
            raise Refused from error

    def amqp(self, sent):
        with pika.BlockingConnection(pika.URLParameters(f"amqp://{self._broker.ready['amqp']}/")) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_publish(self.name, "", sent.body, pika.BasicProperties(headers=sent.headers))

    def kafka(self, sent):
        """Uses librdkafka's own partitioner, which does not look at the headers."""
        errors = []
        producer = Producer({"bootstrap.servers": self._broker.bootstrap, "linger.ms": 0})
        producer.produce(
            self.name, sent.body, sent.key, headers=sent.headers, on_delivery=lambda error, _: errors.append(error)
        )
        assert producer.flush(30) == 0
        (error,) = errors
        if error is not None:
            assert error.code() in (KafkaError.INVALID_RECORD, KafkaError.INVALID_REQUEST), error
            raise Refused

    def http(self, sent):
        kind = "queues" if self._is_queue else "topics"
        body = json.dumps({"value": sent.body, "key": sent.key, "headers": sent.headers}).encode()
        url = f"http://{self._broker.ready['http']}/api/v1/{kind}/{self.name}/messages"
        build_opener(ProxyHandler({})).open(Request(url, body, {"Content-Type": "application/json"})).close()

    def cli(self, sent):
        flags = [f"--header={name}={value}" for name, value in sent.headers.items()]
        flags += [f"--key={sent.key}"] if sent.key else []
        command = [sys.executable, "-m", "plait", "publish", self.name, sent.body, *flags]
        subprocess.run([*command, "--server", self._broker.ready["native"]], check=True, capture_output=True)

    def sqs(self, sent):
        url = f"{self._broker.endpoint}/123456789012/{self.name}"
        self._aws("sqs", "send_message", sent, QueueUrl=url, MessageBody=sent.body)

    def sns(self, sent):
        arn = f"arn:aws:sns:us-east-1:123456789012:{self.name}"
        self._aws("sns", "publish", sent, TopicArn=arn, Message=sent.body)

    def _aws(self, service, action, sent, **params):
        ids = {"MessageGroupId": sent.group, "MessageDeduplicationId": sent.dedup_id}
        client = self._broker.client(service)
        try:
            getattr(client, action)(**params, **{name: value for name, value in ids.items() if value})
        except ClientError as error:
            if None not in ids.values():  # a FIFO queue needs both
                raise
            raise Refused from error
        finally:
            client.close()

    @property
    def _is_queue(self):
        return isinstance(self._destination, plait.blocking.Queue)

    def _open(self, client):
        return client.queue(self.name) if self._is_queue else client.topic(self.name)
