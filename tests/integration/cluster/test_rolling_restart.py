"""Rolling and simultaneous restarts of three broker processes lose no messages."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import anyio
import pytest

import plait
from plait.wire.errors import LeaseLost, OutcomeUnknown
from tests.integration.brokers import NODES, READY_LIMIT_S, Brokers

PARTITIONS = 6
# A busy machine can overrun the default timeout of a controlled shutdown, which leaves leaderships behind.
PLAIT_WITH_LONG_HANDOVER = """
from node.raft_groups import controlled_shutdown
from plait.cli.main import main

controlled_shutdown.HANDOVER_MS *= 100
raise SystemExit(main())
"""


@pytest.fixture
def brokers(tmp_path: Path) -> Iterator[Brokers]:
    brokers = Brokers(tmp_path)
    yield brokers
    brokers.kill_all()


class Load:
    """Publishes to a queue and a topic, and consumes from the queue, until it is told to end."""

    def __init__(self) -> None:
        self.sent = 0
        self.queued = 0
        self.seen: set[bytes] = set()
        self._over = False

    def end(self) -> None:
        self._over = True

    async def send(self, topic: plait.Topic) -> None:
        async with topic.producer(batch_bytes=2_000, linger_ms=1) as producer:
            while not self._over:
                await producer.send(b"%d" % self.sent, key=b"%d" % (self.sent % 50))
                self.sent += 1
                if self.sent % 20 == 0:
                    await anyio.sleep(0.005)

    async def publish(self, queue: plait.Queue) -> None:
        while not self._over:
            await queue.publish(b"%d" % self.queued)
            self.queued += 1

    async def consume(self, queue: plait.Queue) -> None:
        async with queue.consume(prefetch=20) as consumer:
            async for message in consumer:
                assert message.value is not None
                self.seen.add(bytes(message.value))
                with suppress(OutcomeUnknown, LeaseLost):  # the message is then redelivered
                    await message.ack()

    async def moves(self) -> None:
        """Wait until the producer, publisher and consumer have all made progress."""
        sent, queued, seen = self.sent, self.queued, len(self.seen)
        with anyio.fail_after(READY_LIMIT_S):
            while self.sent < sent + 200 or self.queued < queued + 20 or len(self.seen) < seen + 10:  # noqa: ASYNC110
                await anyio.sleep(0.01)


@asynccontextmanager
async def load_on(client: plait.Client) -> AsyncIterator[Load]:
    """Run the load and drain it on exit. Any publish error fails the test."""
    topic = await client.topic("events", partitions=PARTITIONS)
    queue = await client.queue("orders")
    load = Load()
    async with anyio.create_task_group() as consuming:
        consuming.start_soon(load.consume, queue)
        async with anyio.create_task_group() as producing:
            producing.start_soon(load.send, topic)
            producing.start_soon(load.publish, queue)
            await load.moves()
            yield load
            load.end()
        with anyio.fail_after(READY_LIMIT_S):
            while len(load.seen) < load.queued:  # noqa: ASYNC110 - the consumer sets no event
                await anyio.sleep(0.01)
        consuming.cancel_scope.cancel()


async def stored(client: plait.Client) -> list[int]:
    topic = await client.topic("events", create=False)
    return sorted([int(message.value or b"") async for message in topic.read(to_end=True)])


async def until_ready(brokers: Brokers) -> None:
    with anyio.fail_after(READY_LIMIT_S):
        for node in NODES:
            while (await brokers.page(node, "/readyz"))[0] != 200:  # noqa: ASYNC110 - a process sets no event
                await anyio.sleep(0.01)


async def until_spread(brokers: Brokers) -> None:
    """Until each node leads some of the partitions, so that each has something to hand over."""
    with anyio.fail_after(READY_LIMIT_S):
        for node in NODES:
            while "plait_partitions_led 0" in (await brokers.page(node, "/metrics"))[1]:  # noqa: ASYNC110 - as above
                await anyio.sleep(0.05)


def left(log: str) -> list[int]:
    """Return the number of leaderships that remained after each shutdown in the log."""
    return [int(found) for found in re.findall(r"leadership handed over .*left=(\d+)", log)]


@pytest.mark.verify
async def test_rolling_restart_under_load_loses_nothing(brokers: Brokers) -> None:
    brokers.python_arguments = ["-c", PLAIT_WITH_LONG_HANDOVER]
    await brokers.start(*NODES)
    async with plait.connect(brokers.addresses) as client:
        async with load_on(client) as load:
            for node in NODES:
                await until_spread(brokers)
                log = await brokers.stop(node)
                assert left(log) == [0], log
                await load.moves()
                await brokers.start(node)
                await until_ready(brokers)
                await load.moves()
        assert await stored(client) == list(range(load.sent))
        assert load.seen == {b"%d" % number for number in range(load.queued)}


@pytest.mark.verify
async def test_simultaneous_restart_loses_nothing(brokers: Brokers) -> None:
    await brokers.start(*NODES)
    async with plait.connect(brokers.addresses) as client:
        topic = await client.topic("events", partitions=PARTITIONS)
        await topic.publish_many([b"%d" % number for number in range(1_000)])
    async with anyio.create_task_group() as tasks:
        for node in NODES:
            tasks.start_soon(brokers.stop, node)
    await brokers.start(*NODES)
    await until_ready(brokers)
    async with plait.connect(brokers.addresses) as client:
        assert await stored(client) == list(range(1_000))
        await client.queue("orders")
