"""Adapts a RabbitMQ queue to the differential histories."""

from __future__ import annotations

from typing import Any

import pika
from pika.adapters.blocking_connection import BlockingChannel

from tests.differential.histories import Holder, Rules, Seen, is_quiet

REASONS = {
    "rejected": "rejected",
    "expired": "expired",
    "maxlen": "overflow",
    "delivery_limit": "max-deliveries",
}
"""Maps RabbitMQ's dead-letter reasons to Plait's."""


class _Consumer:
    """A consumer on a channel of its own: when that is closed, what it holds goes back."""

    def __init__(self, connection: pika.BlockingConnection, queue: str, prefetch: int, priority: int) -> None:
        self.prefetch = prefetch
        self.priority = priority
        self.held: dict[str, tuple[int, int]] = {}  # value -> delivery tag, deliveries
        self.channel = connection.channel()
        self.channel.basic_qos(prefetch_count=prefetch)
        self.channel.basic_consume(queue, self._take, arguments={"x-priority": priority})

    def _take(self, _: BlockingChannel, method: Any, properties: pika.BasicProperties, body: bytes) -> None:
        counted = (properties.headers or {}).get("x-delivery-count")  # quorum queues: how often it came back
        deliveries = 1 + (int(method.redelivered) if counted is None else counted)
        self.held[body.decode()] = method.delivery_tag, deliveries

    def catch_up(self) -> None:
        """Wait until the channel's earlier commands and deliveries are complete."""
        self.channel.basic_qos(prefetch_count=self.prefetch)


class RabbitQueue:
    """A classic queue with a dead-letter queue; a quorum queue where deliveries are limited.

    A delay is what RabbitMQ's users make of its parts: a queue that nobody consumes, whose messages expire, and
    whose dead letters go to the real one.
    """

    name = "RabbitMQ"
    in_order = True

    def __init__(self, connection: pika.BlockingConnection, name: str, rules: Rules) -> None:
        priorities = {"x-max-priority": 9} if rules.priorities else {}
        arguments: dict[str, Any] = _dead_letters_to(f"{name}.dead") | priorities
        if rules.max_length:
            arguments["x-max-length"] = rules.max_length
        if rules.max_deliveries:  # its limit counts how often a message may come back
            arguments |= {"x-queue-type": "quorum", "x-delivery-limit": rules.max_deliveries - 1}
        if rules.one_at_a_time:
            arguments["x-single-active-consumer"] = True
        self._rules = rules
        self.deliveries_max = 1_000_000 if rules.max_deliveries else 2
        self._connection = connection
        self._name = name
        self._channel = connection.channel()
        self._channel.confirm_delivery()
        self._queues = [name, f"{name}.dead"]
        self._channel.queue_declare(f"{name}.dead", durable=True, arguments=priorities)
        self._channel.queue_declare(name, durable=True, arguments=arguments)
        self._consumers: list[_Consumer] = []

    def publish(self, value: str, *, priority: int = 0, delay_s: float = 0, expired: bool = False) -> None:
        queue = self._waiting_room(delay_s) if delay_s else self._name
        properties = pika.BasicProperties(priority=priority, expiration="0" if expired else None)
        self._channel.basic_publish("", queue, value.encode(), properties)

    def attach(self, prefetch: int, priority: int) -> None:
        self._consumers.append(_Consumer(self._connection, self._name, prefetch, priority))

    def leave(self, holder: Holder) -> None:
        alike = (each for each in self._consumers if each.priority == holder.priority)
        consumer = next(each for each in alike if each.held.keys() == holder.values)
        self._consumers.remove(consumer)
        consumer.channel.close()

    def settle(self, value: str, how: str, up_to: bool) -> None:
        consumer = next(each for each in self._consumers if value in each.held)
        last, _ = consumer.held[value]
        if how == "ack":
            consumer.channel.basic_ack(last, multiple=up_to)
        else:
            consumer.channel.basic_nack(last, multiple=up_to, requeue=how == "nack")
        for each, (tag, _) in list(consumer.held.items()):
            if tag == last or (up_to and tag < last):
                del consumer.held[each]

    def purge(self) -> None:
        self._channel.queue_purge(self._name)

    def claim(self, value: str, claimer: Holder) -> None:
        raise NotImplementedError("RabbitMQ has none of it")

    def look(self) -> Seen | None:
        for consumer in self._consumers:
            consumer.catch_up()
        waiting = self._records(self._name)
        for consumer in self._consumers:
            consumer.catch_up()
        self._connection.process_data_events(time_limit=0)
        rooms = [consumer.prefetch - len(consumer.held) for consumer in self._consumers]
        if not is_quiet(self._rules, waiting, rooms):
            return None
        holders = [
            Holder(each.priority, tuple((value, deliveries) for value, (_, deliveries) in each.held.items()))
            for each in self._consumers
        ]
        return Seen(tuple(holders), waiting, self._records(f"{self._name}.dead"))

    def dead_letters(self) -> list[tuple[str, str]]:
        letters: list[tuple[str, str]] = []
        while True:
            method, properties, body = self._channel.basic_get(f"{self._name}.dead", auto_ack=True)
            if method is None:
                return letters
            letters.append((body.decode(), REASONS[properties.headers["x-death"][0]["reason"]]))

    def close(self) -> None:
        for consumer in self._consumers:
            consumer.channel.close()
        for queue in self._queues:
            self._channel.queue_delete(queue)
        self._channel.close()

    def _records(self, queue: str) -> int:
        """Messages that wait in a queue."""
        found: int = self._channel.queue_declare(queue, passive=True).method.message_count
        return found

    def _waiting_room(self, delay_s: float) -> str:
        name = f"{self._name}.{delay_s}"
        if name not in self._queues:
            arguments = {"x-message-ttl": round(delay_s * 1000), **_dead_letters_to(self._name)}
            self._channel.queue_declare(name, arguments=arguments)
            self._queues.append(name)
        return name


def _dead_letters_to(queue: str) -> dict[str, Any]:
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}
