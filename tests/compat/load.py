"""A client program that publishes and consumes until its standard input closes, then checks that nothing was lost.

Usage: python -m tests.compat.load ADDRESSES NAMESPACE
For each input line it waits for more progress and prints a line.
"""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress

import plait
from tests.compat.processes import TIMEOUT_S

PARTITIONS = 3
BATCH = 30


class Load:
    def __init__(self, topic: plait.Topic, queue: plait.Queue) -> None:
        self.topic, self.queue = topic, queue
        self.published = 0
        self.consumed: set[int] = set()
        self.subscribed: set[int] = set()
        self.stopping = False

    async def publish(self) -> None:
        while not self.stopping:
            values = [b"%d" % (self.published + index) for index in range(BATCH)]
            messages = [plait.Message(value, key=value) for value in values]
            await asyncio.gather(self.topic.publish_many(messages), self.queue.publish_many(messages))
            self.published += BATCH
            await self.received(self.published - 3 * BATCH)

    async def consume(self) -> None:
        async with self.queue.consume(prefetch=20) as consumer:
            async for message in consumer:
                self.consumed.add(int(message.value))
                with suppress(plait.LeaseLost, plait.OutcomeUnknown):  # the message is redelivered
                    await message.ack()

    async def subscribe(self) -> None:
        async with self.topic.subscribe("readers", from_="beginning", group=True) as subscription:
            async for message in subscription:
                self.subscribed.add(int(message.value))

    async def received(self, count: int) -> None:
        async with asyncio.timeout(TIMEOUT_S):
            while min(len(self.consumed), len(self.subscribed)) < count:  # noqa: ASYNC110 - polls two sets
                await asyncio.sleep(0.02)

    async def check(self) -> None:
        assert self.consumed == self.subscribed == set(range(self.published))
        stored = []
        for partition in range(PARTITIONS):
            values = [int(message.value) async for message in self.topic.read(partition=partition, to_end=True)]
            assert values == sorted(values), f"partition {partition} is out of order"
            stored += values
        assert sorted(stored) == list(range(self.published)), "the topic lost or duplicated messages"


async def main(addresses: str, namespace: str) -> None:
    timeouts = {"deadline_s": TIMEOUT_S, "connect_timeout_s": TIMEOUT_S}
    async with plait.connect(addresses, namespace=namespace, **timeouts) as client, asyncio.TaskGroup() as tasks:
        load = Load(
            await client.topic("events", partitions=PARTITIONS), await client.queue("jobs", partitions=PARTITIONS)
        )
        publisher, *readers = (tasks.create_task(run()) for run in (load.publish, load.consume, load.subscribe))
        lines = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
        async for _ in lines:
            await load.received(load.published + BATCH)
            print(load.published, flush=True)
        load.stopping = True
        await publisher
        await load.received(load.published)
        await load.check()
        for reader in readers:
            reader.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
