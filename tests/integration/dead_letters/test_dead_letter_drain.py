"""In-flight dead letters survive the automatic deletion of their queue or subscription."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import anyio
import pytest

import plait
from plait.pytest_plugin import PlaitBroker
from tests.integration.queues.consuming_helpers import gone
from tests.integration.sdk.restartable_broker import Broker
from tests.integration.topics.topic_subscriptions_helpers import until
from tests.integration.virtual_time import in_virtual_time

COUNT = 2_000
"""Several times what is moved in one batch."""


async def reject_all(consumer: plait.Consumer | plait.SharedConsumer, partitions: int = 1) -> None:
    """Consume all messages and reject them together."""
    last: dict[int, plait.Leased] = {}
    with anyio.fail_after(30):
        for _ in range(COUNT):
            message = await anext(consumer)
            last[message.partition] = message
    assert len(last) == partitions
    for message in last.values():
        await message.reject(up_to=True)


async def until_there(queue: plait.Queue, count: int) -> None:
    """Wait until a queue has the given number of messages. Fail if it has more."""

    async def are_there() -> bool:
        records = (await queue.backlog()).records
        assert records <= count
        return records == count

    await until(are_there)


@pytest.mark.verify
async def test_dead_letters_survive_queue_auto_delete(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        failed = await client.queue("failed")
        queue = await client.queue("orders", auto_delete=True, dead_letter="failed", partitions=2)
        await queue.publish_many([plait.Message(b"%d" % each, key=b"%d" % each) for each in range(COUNT)])
        async with queue.consume(prefetch=2 * COUNT) as consumer:
            await reject_all(consumer, partitions=2)
        await gone(client, "orders")
        await until_there(failed, COUNT)


@pytest.mark.verify
async def test_dead_letters_survive_subscription_auto_delete(
    plait_broker: PlaitBroker,
) -> None:
    async with plait_broker.connect() as client:
        failed = await client.queue("failed")
        topic = await client.topic("events")
        await topic.publish_many([b"%d" % each for each in range(COUNT)])
        passing: dict[str, Any] = {"shared": True, "durable": False, "dead_letter": "failed"}
        async with topic.subscribe("passing", prefetch=COUNT, **passing) as consumer:
            await reject_all(consumer)
        await until_there(failed, COUNT)

        async def is_gone() -> bool:
            return not await topic.subscriptions()

        await until(is_gone)


async def test_dead_letters_survive_exclusive_queue_deletion(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        failed = await client.queue("failed")
        async with plait_broker.connect() as owner:
            queue = await owner.queue("answers", exclusive=True, dead_letter="failed")
            await queue.publish_many([b"%d" % each for each in range(COUNT)])
            async with queue.consume(prefetch=COUNT) as consumer:
                await reject_all(consumer)
        await gone(client, "answers")
        await until_there(failed, COUNT)


@pytest.mark.parametrize("goes", [{"auto_delete": True}, {"expires_ms": 100}])
@in_virtual_time
async def test_blocked_dead_letters_postpone_queue_deletion(
    plait_broker: PlaitBroker, goes: dict[str, Any]
) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", dead_letter="failed", **goes)
        for value in (b"one", b"two"):  # the second consumer attaches after the queue's idle timeout
            await queue.publish(value)
            async with queue.consume() as consumer:
                await (await anext(consumer)).reject()
            await anyio.sleep(0.3)  # it takes time to see that nothing happens
            assert [each.name for each in await client.list("queue")] == ["orders"]
        failed = await client.queue("failed")
        await until_there(failed, 2)
        await gone(client, "orders")


@pytest.mark.verify
async def test_pending_dead_letters_survive_a_broker_crash(tmp_path: Path) -> None:
    broker = Broker(tmp_path)
    try:
        await broker.start()
        async with plait.connect(broker.address) as client:
            topic = await client.topic("events")
            await topic.publish(b"one")
            passing: dict[str, Any] = {"shared": True, "durable": False, "dead_letter": "failed"}
            async with topic.subscribe("passing", **passing) as consumer:
                await (await anext(consumer)).reject()
            async with plait.connect(broker.address) as owner:
                for settings in ({"auto_delete": True}, {"exclusive": True}):
                    queue = await owner.queue(f"with-{min(settings)}", dead_letter="failed", **settings)
                    await queue.publish(b"one")
                    async with queue.consume() as consumer:
                        await (await anext(consumer)).reject()
            broker.kill()
            await broker.start()
            await until_there(await client.queue("failed"), 3)
    finally:
        broker.kill()
