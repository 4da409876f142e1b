"""A postponed message waits in the broker, and uses no attempt. All times are simulated."""

import pytest
import trio

from tests.integration.simulated_cluster import simulate


@pytest.mark.parametrize("leases", ["durable", "soft"])
def test_postponed_message_frees_its_slot_and_keeps_its_count_and_place_in_its_group(leases):
    async def scenario(world):
        async with world.client() as client:
            queue = await client.queue("jobs", partitions=1, max_deliveries=1, leases=leases)
            for value, group in [("first", "a"), ("second", "a"), ("other", "b")]:
                await queue.publish(value, group=group)
            received = []
            start_s = trio.current_time()
            async with queue.consume(prefetch=1, idle_timeout_s=3) as consumer:
                async for message in consumer:
                    received.append((message.text, message.deliveries, int(trio.current_time() - start_s)))
                    if message.text == "first" and len(received) < 4:
                        await consumer.postpone(message, 2)
                    else:
                        await message.ack()
            assert received == [
                ("first", 1, 0),
                ("other", 1, 0),
                ("first", 1, 2),
                ("first", 1, 4),
                ("second", 1, 4),
            ]

    simulate(0, scenario)


def test_postponed_message_keeps_its_ttl():
    async def scenario(world):
        async with world.client() as client:
            queue = await client.queue("jobs", partitions=1)
            await queue.publish("stale", ttl_s=1)
            async with queue.consume(idle_timeout_s=3) as consumer:
                await consumer.postpone(await anext(consumer), 2)
                assert [message async for message in consumer] == []
            assert (await queue.backlog()).records == 0

    simulate(0, scenario)
