"""SDK clients keep working, and keep their guarantees, across broker restarts."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest

import plait
from tests.integration.sdk.restartable_broker import Broker
from tests.sampling import sampled


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[Broker]:
    broker = Broker(tmp_path)
    yield broker
    broker.kill()


@pytest.mark.verify
async def test_producer_survives_restart_without_loss_or_duplicates(broker: Broker) -> None:
    await broker.start()
    values = [b"%d" % number for number in range(20_000)]
    async with plait.connect(broker.address) as client, anyio.create_task_group() as tasks:
        topic = await client.topic("events")
        sent = anyio.Event()

        async def produce() -> None:
            async with topic.producer(batch_bytes=2_000, linger_ms=1) as producer:
                for number, value in enumerate(values):
                    await producer.send(value)
                    if number % 5000 == 2500:
                        sent.set()
                        await anyio.sleep(0.05)

        tasks.start_soon(produce)
        await sent.wait()
        for _ in range(2):
            broker.kill()
            await broker.start()
    async with plait.connect(broker.address) as client:
        topic = await client.topic("events")
        assert [message.value async for message in topic.read(to_end=True)] == values


async def test_consumers_and_subscriptions_survive_restart(broker: Broker) -> None:
    await broker.start()
    async with plait.connect(broker.address) as client:
        topic, queue = await client.topic("events"), await client.queue("orders")
        await topic.publish_many([b"1", b"2"])
        await queue.publish_many([b"1", b"2"])
        async with topic.subscribe("billing") as subscription, queue.consume(prefetch=1) as consumer:
            assert (await anext(subscription)).value == b"1"
            first = await anext(consumer)
            await first.ack()
            broker.kill()
            await broker.start()
            assert (await anext(subscription)).value == b"2"
            await topic.publish(b"3")
            assert (await anext(subscription)).value == b"3"
            second = await anext(consumer)
            assert second.value == b"2"
            await second.ack()
        assert (await queue.backlog()).records == 0


@pytest.mark.parametrize("how", sampled([signal.SIGTERM, signal.SIGKILL], [signal.SIGKILL]))
async def test_auto_delete_queue_survives_restart(broker: Broker, how: signal.Signals) -> None:
    await broker.start()
    async with plait.connect(broker.address) as client:
        queue = await client.queue("orders", auto_delete=True)
        await queue.publish_many([b"one", b"two"])
        async with queue.consume(prefetch=1) as consumer:
            await (await anext(consumer)).ack()
            await broker.restart(how)
            with anyio.fail_after(20):
                while (message := await anext(consumer)).value != b"two":
                    await message.ack()
            await message.ack()
