"""Publishers and consumers on pika's callback API, which needs much less CPU per message than aio-pika."""

from __future__ import annotations

import asyncio
import sys

import pika
from pika.adapters.asyncio_connection import AsyncioConnection

PERSISTENT = pika.BasicProperties(delivery_mode=2)


async def open_channel(host, port):
    """Return a channel on a new connection, which lasts until the process exits."""
    opened = asyncio.get_running_loop().create_future()
    AsyncioConnection(
        pika.ConnectionParameters(host, port, stack_timeout=60),
        on_open_callback=lambda connection: connection.channel(on_open_callback=opened.set_result),
        on_open_error_callback=_fail,
        on_close_callback=_fail,
        custom_ioloop=asyncio.get_running_loop(),
    )
    channel = await opened
    channel.add_on_close_callback(_fail)
    return channel


class Pipeline:
    """Calls `on_confirmed` with a number of messages, and `on_acked` with each body."""

    def __init__(self, publisher, consumer, queue, prefetch):
        self.on_confirmed = self.on_acked = None
        self._publisher, self._queue = publisher, queue
        self._unconfirmed = {}  # an ordered set of sequence numbers
        self._sequence = 0
        publisher.confirm_delivery(self._on_confirm)
        consumer.basic_qos(prefetch_count=prefetch)
        consumer.basic_consume(queue, self._on_message)

    def publish(self, body):
        self._sequence += 1
        self._unconfirmed[self._sequence] = None
        self._publisher.basic_publish("", self._queue, body, PERSISTENT)

    def _on_confirm(self, frame):
        method = frame.method
        if not isinstance(method, pika.spec.Basic.Ack):
            _fail(self._publisher, method)
        last = method.delivery_tag
        confirmed = [number for number in self._unconfirmed if number <= last] if method.multiple else [last]
        for number in confirmed:
            del self._unconfirmed[number]
        self.on_confirmed(len(confirmed))

    def _on_message(self, channel, method, properties, body):
        channel.basic_ack(method.delivery_tag)
        self.on_acked(body)


class Requester:
    """Replies come back "direct", through one exclusive "queue", or through a "new queue" for each request."""

    def __init__(self, client, server, queue, reply_to):
        self._client, self._queue, self._mode = client, queue, reply_to
        self._reply_queue = self._reply = None
        server.basic_consume(queue, self._on_request)

    async def request(self, body):
        if self._reply_queue is None:
            self._reply_queue = "amq.rabbitmq.reply-to"
            if self._mode != "direct":
                self._reply_queue = (await _call(self._client.queue_declare, "", exclusive=True)).method.queue
            await _call(self._client.basic_consume, self._reply_queue, self._on_reply, auto_ack=True)
        self._reply = asyncio.get_running_loop().create_future()
        self._client.basic_publish("", self._queue, body, pika.BasicProperties(reply_to=self._reply_queue))
        consumer_tag = await self._reply
        if self._mode == "new queue":
            await _call(self._client.basic_cancel, consumer_tag)
            await _call(self._client.queue_delete, self._reply_queue)
            self._reply_queue = None

    def _on_request(self, channel, method, properties, body):
        channel.basic_publish("", properties.reply_to, body)
        channel.basic_ack(method.delivery_tag)

    def _on_reply(self, channel, method, properties, body):
        self._reply.set_result(method.consumer_tag)


def _call(method, *args, **kwargs):
    done = asyncio.get_running_loop().create_future()
    method(*args, **kwargs, callback=done.set_result)
    return done


def _fail(source, reason):
    sys.exit(f"{source} failed: {reason!r}")
