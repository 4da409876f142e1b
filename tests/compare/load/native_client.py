"""Plait's SDK."""

from __future__ import annotations

import asyncio
from time import perf_counter

import plait

CONNECT_TIMEOUT_S = 60
SENDS_PER_CLOCK_READ = 1000


class Client:
    def __init__(self, stack, host, port, nodes, prefix="", **options):
        self._stack, self._nodes = stack, nodes
        self._address, self._options = f"{prefix}{host}:{port}", options
        self._created = {}
        self._consumers = []

    async def sender(self, name):
        return (await self._queue(name)).publish

    async def consume(self, name, prefetch, on_acked, style):
        tasks = await self._stack.enter_async_context(asyncio.TaskGroup())
        if style == "worker":
            worker = plait.Worker()

            @worker.queue(name, concurrency=prefetch)
            async def handle(body: bytes):
                on_acked(body)

            self._consumers.append((worker, tasks.create_task(worker.serve(await self._connect()))))
            return
        consumer = (await self._queue(name)).consume(prefetch=prefetch)
        await consumer.start()

        async def run():
            async with consumer:
                async for message in consumer:
                    if style == "awaited":
                        await message.ack()
                    else:
                        message.ack_soon()
                    on_acked(message.value)

        self._consumers.append((consumer, tasks.create_task(run())))

    async def producer(self, name, partitions):
        client = await self._connect()
        topic = self._created[name] = await client.topic(name, partitions=partitions, replicas=self._nodes)
        producer = await self._stack.enter_async_context(topic.producer())

        async def produce(body, until_s):
            count = 0
            while perf_counter() < until_s:
                for _ in range(SENDS_PER_CLOCK_READ):
                    await producer.send(body)
                count += SENDS_PER_CLOCK_READ
            await producer.flush()
            return count

        return produce

    async def delete_all(self):
        for consumer, task in self._consumers:
            consumer.stop()
            await task
        for destination in self._created.values():
            for partition in (await destination.describe()).details["partitions_detail"]:
                assert len(partition["replicas"]) == self._nodes, f"expected {self._nodes} replicas: {partition}"
            await destination.delete()

    async def _queue(self, name):
        queue = self._created[name] = await (await self._connect()).queue(name, replicas=self._nodes)
        return queue

    async def _connect(self):
        connection = plait.connect(self._address, connect_timeout_s=CONNECT_TIMEOUT_S, **self._options)
        return await self._stack.enter_async_context(connection)
