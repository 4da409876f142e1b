"""aio-pika and pika, with quorum queues, persistent messages and publisher confirms."""

from __future__ import annotations

import asyncio

import aio_pika

from .amqp_pipeline import Pipeline, Requester, open_channel


class Client:
    def __init__(self, stack, host, port, nodes):
        self._host = host
        self._stack, self._port, self._nodes = stack, port, nodes
        self._created = {}

    async def sender(self, name):
        return _sender((await self._queue(name)).channel, name)

    async def channel_senders(self, names, declare_at=None):
        """Return a sender for each queue, all on one channel. `declare_at` is another node's host and port."""
        declaring = [await self._channel(declare_at) for _ in names]  # a channel declares one queue at a time
        await asyncio.gather(*map(self._queue, names, declaring))
        channel = await self._channel()
        return [_sender(channel, name) for name in names]

    async def declarer(self):
        channel = await self._channel()
        return lambda name: self._queue(name, channel)

    async def subscribe(self, name, prefetch, on_message):
        queue = await self._queue(name)
        await queue.channel.set_qos(prefetch_count=prefetch)
        await queue.consume(on_message)

    async def consume(self, name, prefetch, on_acked, style):
        async def on_message(message):
            await message.ack()  # AMQP has no response to wait for
            on_acked(message.body)

        await self.subscribe(name, prefetch, on_message)

    async def pipeline(self, name, prefetch):
        await self._queue(name)
        return Pipeline(await self._pika_channel(), await self._pika_channel(), name, prefetch)

    async def requester(self, name, reply_to):
        await self._queue(name)
        return Requester(await self._pika_channel(), await self._pika_channel(), name, reply_to).request

    async def fanout(self, name, queues):
        channel = await self._channel()
        exchange = await channel.declare_exchange(name, "fanout", durable=True, auto_delete=True)
        for n in range(queues):
            await (await self._queue(f"{name}-{n}", channel)).bind(exchange)
        persistent = aio_pika.DeliveryMode.PERSISTENT
        return lambda body: exchange.publish(aio_pika.Message(body, delivery_mode=persistent), "")

    async def open_idle(self):
        await self._pika_channel()

    async def delete_all(self):
        await asyncio.gather(*(queue.delete(if_unused=False, if_empty=False) for queue in self._created.values()))

    async def _pika_channel(self):
        return await open_channel(self._host, self._port)

    async def _channel(self, address=None):
        host, port = address or (self._host, self._port)
        connection = await aio_pika.connect(host=host, port=port)
        await self._stack.enter_async_context(connection)
        return await connection.channel(publisher_confirms=True, on_return_raises=True)

    async def _queue(self, name, channel=None):
        channel = channel or await self._channel()
        arguments = {"x-queue-type": "quorum", "x-quorum-initial-group-size": self._nodes}
        queue = self._created[name] = await channel.declare_queue(name, durable=True, arguments=arguments)
        return queue


def _sender(channel, name):
    exchange = channel.default_exchange
    persistent = aio_pika.DeliveryMode.PERSISTENT
    return lambda body: exchange.publish(aio_pika.Message(body, delivery_mode=persistent), name)
