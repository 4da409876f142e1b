"""Kafka and AMQP publishers that send numbered messages to their partitions or queues in turn."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

import pika
from confluent_kafka import Producer
from pika.adapters.asyncio_connection import AsyncioConnection

from tests.compare.brokers import Member
from tests.compare.load.amqp_pipeline import PERSISTENT
from tests.compare.processes import TIMEOUT_S, CompareFailed

PARTITIONS = 12
"""Of a topic. AMQP has as many queues."""
BUFFER_KIB = 4 << 20
"""Enough for a whole row, so that a slow partition never holds up the others in the client."""

OnConfirmed = Callable[[int], None]


def queue_names(name: str) -> list[str]:
    return [f"{name}-{number}" for number in range(PARTITIONS)]


class KafkaPublisher:
    def __init__(self, member: Member, name: str, batch_bytes: int, on_confirmed: OnConfirmed) -> None:
        self._name = name
        self._on_confirmed = on_confirmed
        self._producer = Producer(
            {
                "bootstrap.servers": member.address("kafka"),
                "enable.idempotence": True,
                "batch.size": batch_bytes,
                "queue.buffering.max.kbytes": BUFFER_KIB,
                "queue.buffering.max.messages": 0,
                "log_level": 0,
            }
        )
        self._producer.list_topics(name, TIMEOUT_S)

    def send(self, number: int, body: bytes) -> None:
        report = partial(self._on_delivery, number)
        self._producer.produce(self._name, body, partition=number % PARTITIONS, on_delivery=report)

    def poll(self, timeout_s: float) -> None:
        self._producer.poll(timeout_s)

    def close(self) -> None:
        self._producer.purge()
        self._producer.flush(TIMEOUT_S)

    def _on_delivery(self, number: int, error: object, _: object) -> None:
        if error is None:
            self._on_confirmed(number)


class AmqpPublisher:
    """Each queue has its own connection, so that flow control on one does not hold up the others."""

    def __init__(self, member: Member, name: str, on_confirmed: OnConfirmed) -> None:
        self._loop = asyncio.new_event_loop()
        self._senders = [_QueueSender(self._loop, member, queue, on_confirmed) for queue in queue_names(name)]
        while not all(sender.is_ready for sender in self._senders):
            self.poll(0.01)

    def send(self, number: int, body: bytes) -> None:
        self._senders[number % PARTITIONS].send(number, body)

    def poll(self, timeout_s: float) -> None:
        self._loop.run_until_complete(asyncio.sleep(timeout_s))
        if any(sender.connection.is_closed for sender in self._senders):
            raise CompareFailed("the broker refused or closed an AMQP connection")

    def close(self) -> None:
        for sender in self._senders:
            if sender.connection.is_open:
                sender.connection.close()
        deadline_s = self._loop.time() + TIMEOUT_S
        while not all(sender.connection.is_closed for sender in self._senders):
            if self._loop.time() > deadline_s:
                raise CompareFailed(f"an AMQP connection did not close within {TIMEOUT_S:g} s")
            self._loop.run_until_complete(asyncio.sleep(0.01))
        self._loop.close()


class _QueueSender:
    def __init__(
        self, loop: asyncio.AbstractEventLoop, member: Member, queue: str, on_confirmed: OnConfirmed
    ) -> None:
        self.is_ready = False
        self._queue = queue
        self._on_confirmed = on_confirmed
        self._last_tag = 0
        self._numbers_by_tag: dict[int, int] = {}
        self.connection = AsyncioConnection(
            pika.ConnectionParameters(member.ip, member.ports["amqp"], heartbeat=0),
            on_open_callback=lambda connection: connection.channel(on_open_callback=self._on_channel),
            custom_ioloop=loop,
        )

    def send(self, number: int, body: bytes) -> None:
        self._last_tag += 1
        self._numbers_by_tag[self._last_tag] = number
        self._channel.basic_publish("", self._queue, body, PERSISTENT)

    def _on_channel(self, channel: pika.channel.Channel) -> None:
        self._channel = channel
        channel.confirm_delivery(self._on_confirm)
        self.is_ready = True

    def _on_confirm(self, frame: pika.frame.Method) -> None:
        method = frame.method
        tags = [method.delivery_tag]
        if method.multiple:
            tags = [tag for tag in self._numbers_by_tag if tag <= method.delivery_tag]
        for tag in tags:
            number = self._numbers_by_tag.pop(tag)
            if isinstance(method, pika.spec.Basic.Ack):
                self._on_confirmed(number)


Publisher = KafkaPublisher | AmqpPublisher
