"""Deleting a queue, topic or subscription does not delete the dead letters that it has yet to move."""

from __future__ import annotations

import pytest

import plait
from plait.pytest_plugin import PlaitBroker
from tests.integration.dead_letters.test_dead_letter_drain import COUNT, reject_all
from tests.integration.virtual_time import in_virtual_time


async def test_deleting_a_queue_first_moves_its_dead_letters(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        failed = await client.queue("failed")
        queue = await client.queue("orders", dead_letter="failed")
        await queue.publish_many([b"order"] * COUNT)
        async with queue.consume(prefetch=COUNT) as consumer:
            await reject_all(consumer)
            await queue.delete()
        assert (await failed.backlog()).records == COUNT


@in_virtual_time
async def test_a_queue_with_blocked_dead_letters_is_kept(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", dead_letter="failed", partitions=2)
        await queue.publish(b"order")
        (message,) = await queue.receive()
        await message.reject()
        with pytest.raises(plait.InUse, match=r"orders has 1 dead letter .* nothing was deleted"):
            await queue.delete()
        failed = await client.queue("failed")
        await queue.delete()
        assert (await failed.backlog()).records == 1


@in_virtual_time
async def test_unsetting_the_target_allows_the_deletion(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", dead_letter="failed")
        await queue.publish(b"order")
        (message,) = await queue.receive()
        await message.reject()
        await queue.change(dead_letter=None)
        await queue.delete()
        assert await client.list("queue") == []


@in_virtual_time
async def test_a_subscription_with_blocked_dead_letters_is_kept_with_its_topic(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish(b"event")
        async with topic.subscribe("billing", shared=True, dead_letter="failed") as consumer:
            await (await anext(consumer)).reject()
        async with topic.subscribe("audit", shared=True, dead_letter="failed") as consumer:
            await (await anext(consumer)).ack()
        await topic.delete_subscription("audit")
        with pytest.raises(plait.InUse, match="subscription billing of events has 1 dead letter"):
            await topic.delete_subscription("billing")
        with pytest.raises(plait.InUse, match="events has 1 dead letter"):
            await topic.delete()
        failed = await client.queue("failed")
        await topic.delete_subscription("billing")
        assert (await failed.backlog()).records == 1
