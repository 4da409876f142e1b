"""An SDK client takes its consumers off a slow host, if that disturbs no message. All times are simulated."""

import pytest
import trio

from tests.integration.simulated_cluster import simulate


def node_of(client):
    return client._connection.welcome.node_id


async def moves(world, client, wait_s=1):
    before = node_of(client)
    world.gateways[before].suggest_other_hosts()
    await trio.sleep(wait_s)
    return node_of(client) != before


@pytest.mark.parametrize(("work_s", "has_moved"), [(0.5, True), (5.5, False)])
def test_without_auto_extend_each_message_is_delivered_once_and_in_order(work_s, has_moved):
    async def scenario(world):
        async with world.client() as client:
            queue = await client.queue("jobs", partitions=1)
            for number in range(12):
                await queue.publish(str(number))
            before, received = node_of(client), []
            async for message in queue.consume(prefetch=5, auto_extend=False, idle_timeout_s=1):
                received.append((int(message.text), message.deliveries))
                if len(received) == 2:
                    assert not await moves(world, client, work_s)
                await message.ack()
            assert received == [(number, 1) for number in range(12)]
            assert (node_of(client) != before) == has_moved

    simulate(0, scenario)


def test_consumer_that_keeps_its_leases_moves_at_once_and_keeps_the_order():
    async def scenario(world):
        async with world.client() as client:
            queue = await client.queue("jobs", partitions=1)
            await queue.publish_many([str(number) for number in range(12)])
            received = []
            async for message in queue.consume(prefetch=5, idle_timeout_s=1):
                received.append((int(message.text), message.deliveries))
                if len(received) in (2, 3):
                    assert await moves(world, client, 0.5)
                await message.ack()
            assert received == [(number, 1) for number in range(12)]

    simulate(0, scenario)


def test_waiting_to_move_does_not_count_as_an_empty_queue():
    async def scenario(world):
        async with world.client() as client:
            queue = await client.queue("jobs", partitions=1)
            await queue.publish("held")
            await queue.publish("next")
            async with queue.consume(auto_extend=False, idle_timeout_s=1) as consumer:
                held = await anext(consumer)
                assert not await moves(world, client)
                assert (await anext(consumer)).text == "next"
                await held.ack()

    simulate(0, scenario)


def test_consumers_that_would_lose_something_stay():
    async def scenario(world):
        async with world.client() as client:
            topic = await client.topic("events", partitions=1)
            queue = await client.queue("plain", partitions=1)
            staying = [
                (await client.queue("temporary", auto_delete=True)).consume(),
                (await client.queue("ordered", single_active_consumer=True)).consume(),
                topic.subscribe("brief", shared=True, durable=False),
                queue.consume(exclusive=True),
            ]
            for consumer in staying:
                async with consumer:
                    await trio.sleep(0.5)
                    assert not await moves(world, client, 0.3)
            await queue.publish("job")
            async with queue.consume() as consumer, client.transaction("t") as transaction:
                await transaction.ack(await anext(consumer))
                assert not await moves(world, client, 0.3)
            assert await moves(world, client, 0.3)

    simulate(0, scenario)
