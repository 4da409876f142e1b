"""A queue's `max_age_ms`, in virtual time."""

from __future__ import annotations

import anyio

from tests.integration.virtual_time import in_virtual_time

MINUTE_MS = 60_000


async def backlog_and_discards(queue):
    return (await queue.backlog()).records, (await queue.describe()).details["discarded"]


@in_virtual_time
async def test_old_messages_are_discarded_in_every_state_and_counted(plait_broker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", max_age_ms=MINUTE_MS, lease_ms=10 * MINUTE_MS)
        await queue.publish_many([b"leased", b"ready"])
        await queue.publish(b"delayed", delay_s=600)
        async with queue.consume(prefetch=1) as consumer:
            assert (await anext(aiter(consumer))).value == b"leased"
            await anyio.sleep(30)
            await queue.publish(b"young", delay_s=600)
            await anyio.sleep(29)
            assert await backlog_and_discards(queue) == (4, {})
            await anyio.sleep(3)
            assert await backlog_and_discards(queue) == (1, {"retention": 3})


@in_virtual_time
async def test_a_changed_limit_applies_to_stored_messages(plait_broker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", max_age_ms=5_000)
        async with queue.producer() as producer:
            for number in range(1_000):  # too many ranges for one purge step
                await producer.send(b"x", delay_s=60 if number % 2 else 0)
        await client.change("orders", max_age_ms=None)
        await anyio.sleep(10)
        assert await backlog_and_discards(queue) == (1_000, {})
        await client.change("orders", max_age_ms=5_000)
        await anyio.sleep(0.5)
        assert await backlog_and_discards(queue) == (0, {"retention": 1_000})


@in_virtual_time
async def test_a_pending_dead_letter_is_kept_and_does_not_block_retention(plait_broker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", max_age_ms=5_000, dead_letter="failed")
        await queue.publish(b"rejected")
        async for message in queue.consume():
            await message.reject()
            break
        await queue.publish(b"old")
        await anyio.sleep(10)
        assert await backlog_and_discards(queue) == (0, {"retention": 1})
        async for message in (await client.queue("failed")).consume():
            assert message.value == b"rejected"
            break
