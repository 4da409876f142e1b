"""A queue's other partitions keep serving while some have no leader. All times are simulated."""

import pytest
import trio

import plait
from node.routing.consumer_proxy import REATTACH_MS
from tests.integration.simulated_cluster import simulate

PARTITIONS = 9


async def spread_queue(world, client):
    """Create a queue. Return the node of partition 0, and the partitions of the other nodes."""
    await client.queue("jobs", partitions=PARTITIONS, replicas=1)
    await trio.sleep(3)
    lost = world.leader("jobs")
    groups = world.nodes[lost].metadata.catalogue.topic("jobs").groups
    healthy = [number for number, group in enumerate(groups) if group not in world.nodes[lost].groups.opened]
    assert 0 < len(healthy) < PARTITIONS - 1
    return lost, healthy


def with_lost_node(scenario):
    async def run(world):
        async with world.client() as client:
            lost, healthy = await spread_queue(world, client)
            await (await client.queue("jobs")).publish(b"stranded", partition=0)
        async with world.client(lost % 3 + 1) as client:
            await scenario(world, await client.queue("jobs"), lost, healthy)

    simulate(0, run)


async def passes_through(queue, consumer, partitions):
    for partition in partitions:
        await queue.publish(b"job", partition=partition)
        with trio.fail_after(0.5):
            message = await anext(consumer)
        assert message.partition == partition
        await message.ack()


def test_a_consumer_keeps_the_healthy_partitions_and_regains_the_others():
    async def scenario(world, queue, lost, healthy):
        async with queue.consume() as consumer:
            await (await anext(consumer)).ack()
            await queue.publish(b"held", partition=healthy[0])
            held = await anext(consumer)
            world.cut_off(lost)
            await trio.sleep(3 * REATTACH_MS / 1_000)
            await held.ack()
            await passes_through(queue, consumer, healthy)
            world.internet.heal()
            await trio.sleep(10)
            await passes_through(queue, consumer, range(PARTITIONS))

    with_lost_node(scenario)


def test_a_new_consumer_starts_with_the_healthy_partitions():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await trio.sleep(5)
        async with queue.consume() as consumer:
            await trio.sleep(6)
            await passes_through(queue, consumer, healthy)
            await trio.sleep(2 * REATTACH_MS / 1_000)
            world.internet.heal()
            with trio.fail_after(10):
                assert (await anext(consumer)).value == b"stranded"

    with_lost_node(scenario)


def test_an_exclusive_consumer_needs_every_partition():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await queue.publish(b"job", partition=healthy[0])
        with trio.move_on_after(15) as limit:
            await anext(queue.consume(exclusive=True))
        assert limit.cancelled_caught

    with_lost_node(scenario)


def test_a_consumer_stays_exclusive_without_the_first_partition():
    async def scenario(world, queue, lost, healthy):
        async with queue.consume(exclusive=True) as consumer:
            await (await anext(consumer)).ack()
            world.cut_off(lost)
            with trio.fail_after(20), pytest.raises(plait.InUse):
                await anext(queue.consume())
            with pytest.raises(plait.InUse):
                await queue.receive()
            await passes_through(queue, consumer, healthy)

    with_lost_node(scenario)


def test_every_partition_forgets_an_exclusive_consumer_whose_node_is_lost():
    async def scenario(world):
        async with world.client(1) as first, world.client(2) as second:
            queue = await second.queue("jobs", partitions=6)
            exclusive = (await first.queue("jobs")).consume(exclusive=True)
            await trio.sleep(5)
            await passes_through(queue, exclusive, range(6))
            world.cut_off(1)
            await trio.sleep(70)
            await passes_through(queue, queue.consume(), range(6))

    simulate(0, scenario)


def test_receive_leaves_out_unavailable_partitions():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await trio.sleep(5)
        for partition in healthy:
            await queue.publish(b"job", partition=partition)
            with trio.fail_after(0.5):
                (message,) = await queue.receive(wait_s=0)
            await message.ack()
        assert await queue.receive(wait_s=8) == []
        with pytest.raises(plait.NotLeader):  # the queue is not known to be empty
            await queue.receive(wait_s=0)

        async def publish_late():
            await trio.sleep(12)
            await queue.publish(b"late", partition=healthy[0])

        async with trio.open_nursery() as nursery:
            nursery.start_soon(publish_late)
            with trio.fail_after(12.5):
                assert [each.value for each in await queue.receive(wait_s=20)] == [b"late"]

    with_lost_node(scenario)


def test_keyless_publishes_avoid_unavailable_partitions_until_they_return():
    async def scenario(world, queue, lost, healthy):
        async def used():
            with trio.fail_after(2):
                return {(await queue.publish(b"job")).partition for _ in range(2 * PARTITIONS)}

        world.cut_off(lost)
        await trio.sleep(5)
        with pytest.raises(plait.PlaitError, match="no leader"):
            await queue.publish(b"to partition 0")
        for _ in range(3):
            assert await used() == set(healthy)
            await trio.sleep(20)
        world.internet.heal()
        await trio.sleep(10)
        assert await used() == set(range(PARTITIONS))

    with_lost_node(scenario)


def test_a_client_that_starts_in_the_outage_publishes_and_receives():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await trio.sleep(5)
        for settings in ({}, {"create": False}, {"partitions": PARTITIONS, "replicas": 1}):
            with trio.fail_after(2):
                async with world.client(lost % 3 + 1) as client:
                    opened = await client.queue("jobs", **settings)
                    await opened.publish(b"job")
                    (message,) = await opened.receive()
                    await message.ack()
                    assert await opened.receive(wait_s=1) == []

    with_lost_node(scenario)


def test_a_shared_subscription_starts_in_the_outage_and_misses_nothing():
    async def scenario(world):
        async with world.client() as client:
            topic = await client.topic("events", partitions=3, replicas=1)
            for partition in range(3):
                await topic.publish(b"event", partition=partition)
        lost = world.leader("events")
        world.cut_off(lost)
        await trio.sleep(5)
        async with world.client(lost % 3 + 1) as client:
            with trio.fail_after(30):
                async with (await client.topic("events")).subscribe("s", shared=True) as consumer:
                    assert {(await anext(consumer)).partition for _ in range(2)} == {1, 2}
                    world.internet.heal()
                    assert (await anext(consumer)).partition == 0

    simulate(0, scenario)


def test_a_timeout_names_the_missing_leader():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        with pytest.raises(plait.PlaitError, match="no leader was found"):
            await queue.purge()

    with_lost_node(scenario)
