"""Clients that publish and consume through a Service, and reconnect after any failure."""

import ssl
import time
from contextlib import closing, suppress
from itertools import count, pairwise
from threading import Event, Thread

import pika
from confluent_kafka import Consumer, Producer

import plait
import plait.blocking
from tests.kubernetes.node import wait_until

INTERVAL_S = 0.1


class Load:
    errors = ()

    def __init__(self, host, password, ca):
        self.host, self.password, self.ca = host, password, str(ca)
        self.confirmed, self.received = {}, {}
        """Each body's time."""
        self._numbers, self._published, self.finished = count(), Event(), Event()
        work = (self.publish, self._published), (self.consume, self.finished)
        self._threads = [Thread(target=self._repeat, args=each, daemon=True) for each in work]
        for each in self._threads:
            each.start()

    def _repeat(self, work, stop):
        while not stop.wait(INTERVAL_S):
            with suppress(*self.errors):
                work()

    def bodies(self):
        while not self._published.wait(INTERVAL_S):
            yield b"%d" % next(self._numbers)

    def catch_up(self):
        """Wait for further confirms, and for the delivery of all that was confirmed."""
        name, before = type(self).__name__, len(self.confirmed)
        wait_until(lambda: len(self.confirmed) > before + 10 or self._published.is_set(), f"confirms of {name}")
        confirmed = set(self.confirmed)
        wait_until(lambda: confirmed <= self.received.keys(), f"every confirmed message of {name}")

    def longest_pauses_s(self, since_s):
        """Return the longest time without a confirm, and from a confirm to the delivery."""
        recent = {body: at_s for body, at_s in dict(self.confirmed).items() if at_s > since_s}
        delays = (self.received.get(body, at_s) - at_s for body, at_s in recent.items())
        return max(b - a for a, b in pairwise([since_s, *recent.values()])), max(0, *delays)

    def stop(self):
        self._published.set()
        self._threads[0].join()
        self.catch_up()
        self.finished.set()
        self._threads[1].join()


def note(times, body):
    times.setdefault(bytes(body), time.monotonic())


def connect(host, password, ca):
    return plait.blocking.connect(f"plaits://admin:{password}@{host}", tls_ca=str(ca))


class Sdk(Load):
    errors = (plait.PlaitError,)

    def publish(self):
        with connect(self.host, self.password, self.ca) as client:
            queue = client.queue("jobs", partitions=3)
            for body in self.bodies():
                queue.publish(body)
                note(self.confirmed, body)

    def consume(self):
        with connect(self.host, self.password, self.ca) as client:
            queue = client.queue("jobs", partitions=3)
            while not self.finished.is_set():
                for message in queue.receive(10, wait_s=1, lease_s=3):
                    note(self.received, message.value)
                    message.ack()


class Amqp(Load):
    errors = (pika.exceptions.AMQPError, pika.adapters.utils.connection_workflow.AMQPConnectorException, OSError)

    def _channel(self):
        tls = pika.SSLOptions(ssl.create_default_context(cafile=self.ca), self.host)
        login = pika.PlainCredentials("admin", self.password)
        parameters = pika.ConnectionParameters(self.host, 5672, credentials=login, ssl_options=tls)
        channel = pika.BlockingConnection(parameters).channel()
        channel.queue_declare("orders", durable=True)
        return channel

    def publish(self):
        with (channel := self._channel()).connection:
            channel.confirm_delivery()
            for body in self.bodies():
                channel.basic_publish("", "orders", body, mandatory=True)
                note(self.confirmed, body)

    def consume(self):
        with (channel := self._channel()).connection:
            for method, _, body in channel.consume("orders", inactivity_timeout=1):
                if self.finished.is_set():
                    return
                if method:
                    note(self.received, body)
                    channel.basic_ack(method.delivery_tag)


def kafka_config(address, password, ca):
    login = {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "admin", "sasl.password": password}
    tls = {"security.protocol": "SASL_SSL", "ssl.ca.location": str(ca)}
    return {"bootstrap.servers": address, "log_level": 0, **login, **tls}


class Kafka(Load):
    def publish(self):
        producer = Producer(kafka_config(self.host, self.password, self.ca) | {"enable.idempotence": True})
        for body in self.bodies():
            producer.produce(
                "events", body, on_delivery=lambda error, sent: error or note(self.confirmed, sent.value())
            )
            producer.flush()

    def consume(self):
        group = {"group.id": "readers", "auto.offset.reset": "earliest"}
        with closing(Consumer(kafka_config(self.host, self.password, self.ca) | group)) as consumer:
            consumer.subscribe(["events"])
            while not self.finished.is_set():
                if (message := consumer.poll(1)) is not None and not message.error():
                    note(self.received, message.value())
