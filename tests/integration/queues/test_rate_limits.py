"""Delivery rate limits through the SDK, against one node in virtual time."""

from __future__ import annotations

from collections import defaultdict
from random import Random

import anyio
import pytest

import plait
from node.partition.rate_limits import permits
from tests.integration.backup.simulated_archive import Site
from tests.integration.virtual_time import in_virtual_time
from tests.rate_oracle import excess

RATE = "max_deliver_records_per_s"
KEY_RATE = "max_deliver_records_per_key_per_s"


async def source(client, kind, partitions=1, **limits):
    """Return where to publish, and a function of the prefetch that creates a consumer."""
    if kind == "queue":
        queue = await client.queue("jobs", partitions=partitions, **limits)
        return queue, lambda prefetch: queue.consume(prefetch=prefetch)
    topic = await client.topic("jobs", partitions=partitions)
    await topic.create_subscription("workers", **limits)
    return topic, lambda prefetch: topic.subscribe("workers", shared=True, prefetch=prefetch)


async def fill(target, partition, count, key=None):
    for _ in range(count):
        await target.publish(b"job", key=key, partition=partition)


async def consume_for(seconds, consumers, work_s=0):
    """Return the (seconds since the start, message) of each delivery."""
    began_s = anyio.current_time()
    seen = []

    async def consume(consumer):
        async with consumer:
            with anyio.move_on_after(seconds):
                async for message in consumer:
                    seen.append((anyio.current_time() - began_s, message))
                    await anyio.sleep(work_s)
                    await message.ack()

    async with anyio.create_task_group() as tasks:
        for consumer in consumers:
            tasks.start_soon(consume, consumer)
    return seen


def times(seen):
    return [time_s for time_s, _ in seen]


def by_key(seen):
    times_s = defaultdict(list)
    for time_s, message in seen:
        times_s[message.key].append(time_s)
    return times_s


@pytest.mark.parametrize("kind", ["queue", "subscription"])
@pytest.mark.parametrize("busy", [[3], [0, 1, 2, 3]])
@pytest.mark.parametrize(("rate", "prefetch"), [(1 / 6, 1), (5, 1), (5, 100)])
@in_virtual_time
async def test_partitions_and_consumers_share_one_limit(plait_broker, kind, busy, rate, prefetch):
    """https://github.com/celery/celery/issues/4614 and https://github.com/apache/pulsar/issues/8599"""
    seconds = 24.5 if rate < 1 else 4.1
    async with plait_broker.connect() as client:
        target, consumer = await source(client, kind, 4, **{RATE: rate})
        for partition in busy:
            await fill(target, partition, 30)
        seen = await consume_for(seconds, [consumer(prefetch), consumer(prefetch)])
        assert len(seen) == 1 + int(rate * seconds)
        assert excess(times(seen), rate) == 0
        assert {message.partition for _, message in seen} == set(busy)


@pytest.mark.parametrize("kind", ["queue", "subscription"])
@in_virtual_time
async def test_only_the_limited_key_waits_even_if_it_is_in_every_partition(plait_broker, kind):
    """https://github.com/taskforcesh/bullmq/issues/1322"""
    async with plait_broker.connect() as client:
        target, consumer = await source(client, kind, 3, **{KEY_RATE: 0.1})
        for partition in range(3):
            await fill(target, partition, 50, b"busy")
        await target.publish_many([plait.Message(b"job", key=b"%d" % number) for number in range(40)])
        times_s = by_key(await consume_for(25, [consumer(10)]))
        assert [round(time_s / 10) for time_s in times_s.pop(b"busy")] == [0, 1, 2]
        assert len(times_s) == 40
        assert max(map(max, times_s.values())) < 1


@pytest.mark.parametrize("seed", range(6))
@in_virtual_time
async def test_random_backlogs_drain_within_both_limits(plait_broker, seed, monkeypatch):
    random = Random(seed)
    monkeypatch.setattr(permits, "LOANS_MAX", random.choice((2, 500)))
    rate = random.choice((None, 4))
    async with plait_broker.connect() as client:
        settings = {RATE: rate, KEY_RATE: 2, "leases": random.choice(("durable", "soft"))}
        queue = await client.queue("jobs", partitions=random.choice((1, 3)), **settings)
        for number in range(30):
            option = random.choice(({}, {}, {"priority": 5}, {"delay_s": 1}, {"group": f"g{number % 2}"}))
            await queue.publish(b"%d" % number, key=random.choice((b"a", b"a", b"b", b"c", None)), **option)
        consumers = [queue.consume(prefetch=random.choice((1, 50))) for _ in range(2)]
        seen = await consume_for(16, consumers)
        assert sorted(int(message.value) for _, message in seen) == list(range(30))
        assert rate is None or excess(times(seen), rate) == 0
        assert [excess(each, 2) for each in by_key(seen).values()] == [0] * len(by_key(seen))


@in_virtual_time
async def test_a_limited_key_of_high_priority_does_not_block_lower_ones(plait_broker):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", fair_by="header:user", **{KEY_RATE: 0.01})
        for value, user, priority in (("low", "b", 0), ("high", "a", 9), ("held", "a", 9)):
            await queue.publish(value, headers={"user": user}, priority=priority)
        seen = await consume_for(5, [queue.consume(prefetch=1)])
        assert [message.value for _, message in seen] == [b"high", b"low"]


@pytest.mark.parametrize("partition", [0, 1])
@in_virtual_time
async def test_keys_take_turns_with_a_consumer_that_is_slower_than_the_limit(plait_broker, partition, monkeypatch):
    monkeypatch.setattr(permits, "LOANS_MAX", 2)
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=2, **{KEY_RATE: 5})
        for key in (b"a", b"b", b"c", b"d"):
            await fill(queue, partition, 10, key)
        seen = await consume_for(10, [queue.consume(prefetch=1)], work_s=1.3)
        assert [len(each) for each in by_key(seen).values()] == [2] * 4


@pytest.mark.parametrize("setting", [RATE, KEY_RATE])
@in_virtual_time
async def test_a_receive_that_does_not_wait_gets_what_the_limit_allows(plait_broker, setting):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=3, **{setting: 0.01})
        await fill(queue, 2, 5, b"k")
        counts = []
        for pause_s in (50, 51, 0):
            messages = await queue.receive(10, wait_s=0)
            counts.append(len(messages))
            for message in messages:
                await message.ack()
            await anyio.sleep(pause_s)
        assert counts == [1, 0, 1]


@pytest.mark.parametrize("kind", ["queue", "subscription"])
@pytest.mark.parametrize("setting", [RATE, KEY_RATE])
@in_virtual_time
async def test_a_change_takes_effect_at_once_and_refills_nothing(plait_broker, kind, setting):
    async with plait_broker.connect() as client:
        target, consumer = await source(client, kind, 2)
        await fill(target, 1, 100, b"k")
        counts = []
        for rate in (0.001, 0.002, 0.001, 2, None):
            if kind == "queue":
                await target.change(**{setting: rate})
            else:
                await target.change_subscription("workers", **{setting: rate})
            counts.append(len(await consume_for(1.2, [consumer(100)])))
        assert counts == [1, 0, 0, 4, 95]


@in_virtual_time
async def test_a_subscription_is_not_held_back_by_the_limit_of_another(plait_broker):
    async with plait_broker.connect() as client:
        topic, consumer = await source(client, "subscription", 2, **{RATE: 0.1})
        await topic.publish_many([b"job"] * 20)
        assert len(await consume_for(2, [consumer(10), topic.subscribe("free", shared=True)])) == 21


@in_virtual_time
async def test_aborted_records_use_up_no_permits(plait_broker):
    async with plait_broker.connect() as client:
        topic, consumer = await source(client, "subscription", **{RATE: 0.01})
        async with client.transaction("writer") as transaction:
            for _ in range(3):  # these are too large to stay in the client until the end
                await transaction.publish(topic, b"x" * 300_000)
            await transaction.abort()
        await topic.publish_many([b"job"] * 2)
        assert [message.value for _, message in await consume_for(5, [consumer(10)])] == [b"job"]


@in_virtual_time
async def test_the_lowest_of_a_queue_and_its_policies_applies(plait_broker):
    async with plait_broker.connect(namespace="") as client:
        await client.queue("jobs", **{RATE: 3, KEY_RATE: 0.1})
        await client.set_policy("slow", "jobs", {RATE: 0.25, KEY_RATE: 0.2})
        await client.set_policy("cap", "jobs", {RATE: 0.5}, operator=True)
        settings = (await client.describe("jobs")).settings
        assert (settings[RATE], settings[KEY_RATE]) == (0.25, 0.1)


@in_virtual_time
async def test_invalid_rates_are_refused(plait_broker):
    async with plait_broker.connect() as client:
        for rate in (0, -1, 1e-9, float("nan"), float("inf"), True, "5/s"):
            with pytest.raises(plait.SettingInvalid, match="records per second"):
                await client.queue("jobs", **{RATE: rate})


@in_virtual_time
async def test_a_limit_per_key_outlasts_a_seek(plait_broker):
    async with plait_broker.connect() as client:
        topic, consumer = await source(client, "subscription", **{KEY_RATE: 0.1})
        await fill(topic, 0, 5, b"k")
        assert len(await consume_for(2, [consumer(10)])) == 1
        await topic.seek_subscription("workers", "beginning")
        assert [message.offset for _, message in await consume_for(12, [consumer(10)])] == [0]


@in_virtual_time
async def test_a_limit_per_key_covers_the_records_that_are_only_in_the_archive(plait_broker):
    async with plait_broker.connect() as client:
        topic = await client.topic("jobs", local_retention_ms=1)
        for key in (b"a", b"b"):
            await fill(topic, 0, 3, key)
        await Site(client, plait_broker.objects).write(1)
        assert (await topic.describe()).details["partitions_detail"][0]["local_start"] == 6
        await topic.create_subscription("workers", **{KEY_RATE: 0.1})
        seen = await consume_for(15, [topic.subscribe("workers", shared=True)])
        assert [message.offset for _, message in seen] == [0, 3, 1, 4]


@in_virtual_time
async def test_suspects_are_delivered_again_under_a_limit_per_key(plait_broker):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", max_deliveries=5, lease_ms=500, **{KEY_RATE: 0.5})
        for key in (b"a", b"b", b"c"):
            await fill(queue, 0, 2, key)
        assert len(await queue.receive(10, wait_s=1)) == 3  # their leases run out
        seen = await consume_for(8, [queue.consume(prefetch=10)])
        assert sorted(message.offset for _, message in seen) == list(range(6))
        assert [excess(each, 0.5) for each in by_key(seen).values()] == [0] * 3
