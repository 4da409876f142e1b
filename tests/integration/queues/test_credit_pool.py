"""A consumer has one prefetch for all partitions. Each test runs in virtual time, in which waiting is free."""

from __future__ import annotations

from collections import Counter

import anyio
import pytest

import plait
from node.routing.credit_pool import CreditPool
from tests.integration.virtual_time import in_virtual_time

QUIET_S = 1
"""A consumer that gets nothing for this long will get nothing."""


async def fill(source: plait.Queue | plait.Topic, partition: int, count: int) -> None:
    for _ in range(count):
        await source.publish(b"job", partition=partition)


async def take_all(consumer: plait.Consumer) -> list[plait.Leased]:
    """Return what the broker delivers while nothing is settled."""
    taken = []
    while True:
        with anyio.move_on_after(QUIET_S) as waiting:
            taken.append(await anext(consumer))
        if waiting.cancelled_caught:
            return taken


async def ack_all(messages: list[plait.Leased]) -> None:
    for message in messages:
        await message.ack()


@pytest.mark.parametrize("kind", ["durable", "soft", "shared"])
@pytest.mark.parametrize(("prefetch", "filled"), [(1, range(4)), (7, range(4)), (1, [3]), (7, [2]), (33, [1])])
@in_virtual_time
async def test_a_consumer_holds_exactly_its_prefetch(plait_broker, kind, prefetch, filled):
    """Also apache/pulsar#21593, in which a receiver queue of 1 holds a message of each partition."""
    async with plait_broker.connect() as client:
        if kind == "shared":
            source = await client.topic("jobs", partitions=4)
            consumer = source.subscribe("work", shared=True, prefetch=prefetch)
        else:
            source = await client.queue("jobs", partitions=4, leases=kind)
            consumer = source.consume(prefetch=prefetch)
        async with consumer:
            for partition in filled:
                await fill(source, partition, 2 * prefetch)
            for _ in range(2):
                held = await take_all(consumer)
                assert len(held) == prefetch
                await ack_all(held)


@in_virtual_time
async def test_a_busy_consumer_leaves_messages_to_an_idle_one(plait_broker):
    """apache/pulsar#6496: a slow worker had prefetched jobs that fast ones could have run."""
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=4)
        async with queue.consume(prefetch=1) as slow, queue.consume(prefetch=1) as fast:
            for partition in range(4):
                await fill(queue, partition, 2)
            await anext(slow)
            with anyio.fail_after(QUIET_S):
                for _ in range(7):
                    await (await anext(fast)).ack()


@pytest.mark.parametrize(("prefetch", "stuck"), [(1, 0), (2, 0), (4, 1)])
@in_virtual_time
async def test_no_partition_starves(plait_broker, prefetch, stuck):
    """That includes a partition whose whole share is taken by a job that does not end."""
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=4)
        for partition in range(4):
            await fill(queue, partition, 40)
        served = Counter()
        async with queue.consume(prefetch=prefetch) as consumer:
            for _ in range(stuck):
                await anext(consumer)
            for _ in range(40):
                message = await anext(consumer)
                served[message.partition] += 1
                await message.ack()
        assert min(served[partition] for partition in range(4)) >= 3, served


@in_virtual_time
async def test_added_partitions_join_the_pool(plait_broker):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs")
        await fill(queue, 0, 2)
        async with queue.consume(prefetch=3) as consumer:
            held = await take_all(consumer)
            await client.resize("jobs", partitions=3)
            await fill(await client.queue("jobs"), 2, 9)
            held += await take_all(consumer)
            assert [message.partition for message in held] == [0, 0, 2]
            await ack_all(held)
            assert [message.partition for message in await take_all(consumer)] == [2, 2, 2]


@in_virtual_time
async def test_a_lower_priority_gets_messages_only_while_the_higher_is_full(plait_broker):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=4)
        async with queue.consume(prefetch=8) as low, queue.consume(prefetch=2, priority=1) as high:
            for partition in range(4):
                await fill(queue, partition, 3)
                held = await take_all(high), await take_all(low)
                assert [len(each) for each in held] == [2, 1]
                await ack_all([*held[0], *held[1]])
                await anyio.sleep(QUIET_S)


@in_virtual_time
async def test_the_single_active_consumer_is_active_where_it_has_no_credit(plait_broker):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=4, single_active_consumer=True)
        async with queue.consume(prefetch=1) as active, queue.consume(prefetch=8) as standby:
            for partition in range(4):
                await fill(queue, partition, 1)
            for _ in range(4):
                assert await take_all(standby) == []
                await (await anext(active)).ack()


@in_virtual_time
async def test_claimed_messages_use_the_credit_of_all_partitions(plait_broker):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=2)
        await fill(queue, 0, 2)
        async with queue.consume(prefetch=2) as stuck:
            await take_all(stuck)
            async with queue.consume(prefetch=2) as rescuer:
                await rescuer.claim(idle_s=0)
                claimed = await take_all(rescuer)
                assert len(claimed) == 2
                stuck.stop()
                await fill(queue, 1, 2)
                assert await take_all(rescuer) == []
                await ack_all(claimed)
                assert len(await take_all(rescuer)) == 2


@in_virtual_time
async def test_credit_does_not_move_while_every_partition_keeps_up(plait_broker, monkeypatch):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=4)
        async with queue.consume(prefetch=10) as consumer:
            await anyio.sleep(QUIET_S)
            turns = []
            monkeypatch.setattr(CreditPool, "handle", lambda pool, messages: turns.append(pool))
            for number in range(20):
                await fill(queue, number % 4, 1)
                await (await anext(consumer)).ack()
            assert turns == []
