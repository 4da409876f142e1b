"""A pika client that records everything that an AMQP broker tells it."""

from __future__ import annotations

import warnings
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pika
from pika.adapters.blocking_connection import BlockingChannel


@dataclass
class Reader:
    """A channel that consumes from one queue, or gets from it."""

    channel: BlockingChannel
    tag: str | None = None
    unacked: dict[int, int] = field(default_factory=dict)
    """Delivery tags by message number, in the order of delivery."""
    received: list[tuple[Any, ...]] = field(default_factory=list)


class Client:
    def __init__(self, port: int, prefix: str) -> None:
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # most programs use this class
            self.connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, heartbeat=0))
        self.prefix = prefix
        self.queues: dict[str, dict[str, Any]] = {}
        self.exchanges: list[str] = []
        self.readers: dict[int, Reader] = {}
        self.replies: list[Any] = []
        self.confirms: dict[int, str] = {}
        self.returned: list[int] = []
        self.unconfirmed: set[int] = set()
        self._plain = self._last_used = self.connection.channel()
        # A blocking channel waits for each confirm, so a burst needs the asynchronous channel behind it.
        self._confirming = self.connection.channel()
        self._confirming._impl.confirm_delivery(self._on_confirm, lambda _: None)
        self._confirming.basic_qos()
        for channel in (self._plain, self._confirming):
            channel.add_on_return_callback(lambda *message: self.returned.append(int(message[3])))

    def close(self) -> None:
        channel = self.connection.channel()
        for name in self.queues:
            channel.queue_delete(self.prefix + name)
        for name in self.exchanges:
            channel.exchange_delete(self.prefix + name)
        self.connection.close()

    def observe(self) -> dict[str, Any]:
        counts = {}
        consumers = {}
        for name in self.queues:
            declared = self._last_used.queue_declare(self.prefix + name, passive=True).method
            counts[name] = declared.message_count
            # Known difference: RabbitMQ's quorum queues also count an unsettled basic.get as a consumer. Plait
            # counts only those that can get further messages, as a classic queue does.
            if "x-queue-type" not in self.queues[name]:
                consumers[name] = declared.consumer_count
        self.connection.process_data_events()
        received = {number: list(reader.received) for number, reader in self.readers.items()}
        outcomes = {
            "confirms": dict(self.confirms),
            "returned": list(self.returned),
            "replies": list(self.replies),
        }
        return {"ready": counts, "consumers": consumers, "received": received, **outcomes}

    # Steps

    def declare(self, queue: str, arguments: dict[str, Any]) -> None:
        self.queues.setdefault(queue, arguments)
        if key := arguments.get("x-dead-letter-routing-key"):
            arguments = arguments | {"x-dead-letter-routing-key": self.prefix + key}
        channel = self.connection.channel()
        try:
            channel.queue_declare(self.prefix + queue, durable=True, arguments=arguments)
            channel.close()
            self.replies.append("declared")
        except pika.exceptions.ChannelClosedByBroker as error:
            # The reply text is for people; clients act on the code.
            self.replies.append(error.reply_code)
            with suppress(pika.exceptions.ChannelClosedByBroker):  # pika raises it a second time
                self.connection.process_data_events()

    def bind(self, exchange: str, queues: list[str]) -> None:
        self.exchanges.append(exchange)
        self._plain.exchange_declare(self.prefix + exchange, "fanout")
        for queue in queues:
            self._plain.queue_bind(self.prefix + queue, self.prefix + exchange)

    def publish(self, target: str, messages: list[tuple[int, int, Any]], expiration: Any, confirm: bool) -> None:
        """Send (number, size, priority) messages in one write, to a queue or an exchange."""
        channel = self._last_used = self._confirming if confirm else self._plain
        route = ("", self.prefix + target) if target in self.queues else (self.prefix + target, "")
        for number, size_bytes, priority in messages:
            properties = pika.BasicProperties(priority=priority, expiration=expiration, headers={"h": "x" * 40})
            channel._impl.basic_publish(*route, b"%0*d" % (size_bytes, number), properties, mandatory=True)
            if confirm:
                self.unconfirmed.add(len(self.confirms) + len(self.unconfirmed) + 1)

    def open(self, reader: int) -> None:
        self.readers[reader] = Reader(self.connection.channel())

    def consume(self, reader: int, queue: str, prefetch: int, priority: int) -> None:
        """Without a prefetch limit, the consumer acknowledges automatically."""
        own = self.readers[reader]
        own.channel.basic_qos(prefetch_count=prefetch)
        own.tag = own.channel.basic_consume(
            self.prefix + queue,
            lambda _, *message: self._receive(own, not prefetch, *message),
            auto_ack=not prefetch,
            arguments={"x-priority": priority},
        )
        self._last_used = own.channel

    def get(self, reader: int, queue: str, auto_ack: bool) -> None:
        own = self.readers[reader]
        method, properties, body = own.channel.basic_get(self.prefix + queue, auto_ack)
        self.replies.append(method and method.message_count)
        if method is not None:
            self._receive(own, auto_ack, method, properties, body)
        self._last_used = own.channel

    def settle(self, reader: int, numbers: list[int], action: str) -> None:
        """Ack, reject or requeue one message, or the oldest ones."""
        own = self.readers[reader]
        tag = max(own.unacked.pop(number) for number in numbers)
        if action == "ack":
            own.channel.basic_ack(tag, multiple=len(numbers) > 1)
        else:
            own.channel.basic_nack(tag, multiple=len(numbers) > 1, requeue=action == "requeue")
        self._last_used = own.channel

    def cancel(self, reader: int) -> None:
        own = self.readers[reader]
        own.channel.basic_cancel(own.tag)
        own.tag = None

    def disconnect(self, reader: int) -> None:
        # The blocking channel would cancel its consumer first.
        channel = self.readers.pop(reader).channel
        channel._impl._consumers.clear()
        channel._consumer_infos.clear()
        channel.close()
        self._last_used = self._plain

    def purge(self, queue: str) -> None:
        self.replies.append(self._plain.queue_purge(self.prefix + queue).method.message_count)

    def _on_confirm(self, frame: Any) -> None:
        last = frame.method.delivery_tag
        for tag in [each for each in self.unconfirmed if each <= last] if frame.method.multiple else [last]:
            self.unconfirmed.remove(tag)
            self.confirms[tag] = frame.method.NAME

    def _receive(self, own: Reader, acked: bool, method: Any, properties: Any, body: bytes) -> None:
        headers = dict(properties.headers)
        for death in headers.get("x-death", ()):
            death["time"] = type(death["time"])  # the brokers do not act at the same moment
        fields = {name: value for name, value in vars(properties).items() if value is not None}
        route = method.exchange, method.routing_key
        own.received.append((int(body), method.redelivered, route, fields | {"headers": headers}))
        if not acked:
            own.unacked[int(body)] = method.delivery_tag
