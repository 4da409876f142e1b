"""A queue's other partitions keep serving while some have no leader. All times are simulated."""

from functools import partial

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
            await trio.sleep(2)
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


def test_keyless_publishes_avoid_partitions_that_were_found_unavailable():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await trio.sleep(5)
        async with trio.open_nursery() as nursery:
            for partition in set(range(PARTITIONS)).difference(healthy):
                nursery.start_soon(partial(queue.publish, b"waiting", partition=partition))
            await trio.sleep(7)
            with trio.fail_after(2):
                stored = [await queue.publish(b"job") for _ in range(2 * PARTITIONS)]
            assert {each.partition for each in stored} == set(healthy)
            world.internet.heal()
        stored = [await queue.publish(b"job") for _ in range(PARTITIONS)]
        assert {each.partition for each in stored} == set(range(PARTITIONS))

    with_lost_node(scenario)


def test_a_timeout_names_the_missing_leader():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        with pytest.raises(plait.PlaitError, match="no leader was found"):
            await queue.purge()

    with_lost_node(scenario)
