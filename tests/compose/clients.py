"""Sends a message through every published port of the named services, with a real client of each protocol.

Usage: python -m tests.compose.clients SERVICE...
"""

from __future__ import annotations

import os
import sys
from urllib.request import Request, urlopen
from uuid import uuid4

import boto3
import confluent_kafka
import pika
import redis
from botocore.config import Config

import plait.blocking
from tests.compose.services import Service, read_services

HOST = "127.0.0.1"
TIMEOUT_S = 60
PAGES = [("http", "/"), ("http", "/api/v1/queues"), ("rabbitmq_api", "/api/overview")]


def native(sender: int, receiver: int, name: str, body: bytes) -> bytes:
    with plait.blocking.connect(f"{HOST}:{sender}") as client:
        client.queue(name).publish(body)
    with plait.blocking.connect(f"{HOST}:{receiver}") as client, client.queue(name).consume() as consumer:
        message = next(consumer)
        message.ack()
        return message.value


def amqp(sender: int, receiver: int, name: str, body: bytes) -> bytes:
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, sender)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(name, durable=True)
        channel.basic_publish("", name, body)
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, receiver)) as connection:
        return next(connection.channel().consume(name, auto_ack=True, inactivity_timeout=TIMEOUT_S))[2]


def kafka(sender: int, receiver: int, name: str, body: bytes) -> bytes:
    # The client also connects to the partition's leader, which checks the advertised addresses.
    producer = confluent_kafka.Producer({"bootstrap.servers": f"{HOST}:{sender}", "log_level": 2})
    producer.produce(name, body, partition=0)
    assert producer.flush(TIMEOUT_S) == 0, "the Kafka producer timed out"
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": f"{HOST}:{receiver}", "group.id": name, "log_level": 2}
    )
    try:
        consumer.assign([confluent_kafka.TopicPartition(name, 0, 0)])
        message = consumer.poll(TIMEOUT_S)
        return message and message.value()
    finally:
        consumer.close()


def sqs(sender: int, receiver: int, name: str, body: bytes) -> bytes:
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    first, second = (
        boto3.client(
            "sqs",
            endpoint_url=f"http://{HOST}:{port}",
            region_name="us-east-1",
            aws_access_key_id="dummy",
            aws_secret_access_key="dummy",
            config=Config(proxies={}),
        )
        for port in (sender, receiver)
    )
    url = first.create_queue(QueueName=name)["QueueUrl"]
    first.send_message(QueueUrl=url, MessageBody=body.decode())
    [message] = second.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]
    second.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    return message["Body"].encode()


def redis_streams(sender: int, receiver: int, name: str, body: bytes) -> bytes:
    with redis.Redis(HOST, sender, socket_timeout=TIMEOUT_S) as client:
        client.xadd(name, {"body": body})
    with redis.Redis(HOST, receiver, socket_timeout=TIMEOUT_S) as client:
        [(_, fields)] = client.xrange(name)
        return fields[b"body"]


ROUND_TRIPS = {"native": native, "amqp": amqp, "kafka": kafka, "sqs": sqs, "redis": redis_streams}


def check_ports(services: list[Service]) -> None:
    """Publish through each service and consume through the next, so that every port does both."""
    for sender, receiver in zip(services, [*services[1:], services[0]], strict=True):
        ports = sender.host_ports()
        for listener, path in PAGES:
            guest = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="} if listener == "rabbitmq_api" else {}
            urlopen(Request(f"http://{HOST}:{ports[listener]}{path}", headers=guest), timeout=TIMEOUT_S).close()
            print(f"-- {sender.name} (port {ports[listener]}) serves {path}", flush=True)
        ports = {name: port for name, port in ports.items() if name not in dict(PAGES)}
        assert set(ports) == set(ROUND_TRIPS), f"{sender.name} publishes {list(ports)}, not {list(ROUND_TRIPS)}"
        for protocol, round_trip in ROUND_TRIPS.items():
            source, target = ports[protocol], receiver.host_ports()[protocol]
            route = f"{protocol}: {sender.name} (port {source}) to {receiver.name} (port {target})"
            found = round_trip(source, target, f"check-{uuid4().hex}", route.encode())
            assert found == route.encode(), f"{route}: received {found!r}"
            print(f"-- {route}", flush=True)


if __name__ == "__main__":
    by_name = {service.name: service for service in read_services()}
    check_ports([by_name[name] for name in sys.argv[1:]])
