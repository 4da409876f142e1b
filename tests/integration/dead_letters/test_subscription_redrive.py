"""A shared subscription's dead letters return to that subscription alone, exactly once."""

import anyio
import pytest

import plait
from tests.integration.brokers import NODES, Brokers
from tests.integration.dead_letters.redrive_helpers import arrived, over


async def reject(topic, name, count, **options):
    async with topic.subscribe(name, shared=True, dead_letter="dead", **options) as consumer:
        for _ in range(count):
            (await anext(consumer)).reject_soon(error=name)
        await consumer.flush()


async def backlogs(topic):
    return {each["subscription"]: each["backlog_records"] for each in await topic.subscriptions()}


async def test_only_the_selected_subscription_gets_its_dead_letters_again(plait_broker):
    async with plait_broker.connect() as client:
        dead, sales = await client.queue("dead"), await client.topic("sales", partitions=3)
        values = [b"%03d" % number for number in range(300)]
        await sales.publish_many([plait.Message(value, key=value, headers={"a": b"1"}) for value in values])
        await reject(sales, "billing", 300, filter=plait.Filter({"a": "1"}))
        await reject(sales, "audit", 300)
        await arrived(dead, 600)
        async with sales.subscribe("billing", shared=True, prefetch=1_000) as billing:
            assert (await dead.redrive(subscription="billing", limit=10)).moved == 10
            done = await dead.redrive(from_="sales", subscription="billing")
            assert (done.moved, done.stayed) == (290, {})
            assert await backlogs(sales) == {"audit": 0, "billing": 300}
            messages = [await anext(billing) for _ in values]
            assert sorted((each.value, each.deliveries) for each in messages) == [(each, 1) for each in values]
            await messages[0].reject()
        await arrived(dead, 301)
        assert sorted([each.value async for each in sales.read(to_end=True)]) == values


async def test_dead_letters_stay_until_their_subscription_exists_again(plait_broker):
    async with plait_broker.connect() as client:
        dead, sales = await client.queue("dead"), await client.topic("sales")
        await sales.publish_many([b"1", b"2"])
        await reject(sales, "billing", 1)
        await arrived(dead, 1)
        (real,) = await dead.peek()
        await dead.publish(b"a copy", headers=real.headers)
        await sales.delete_subscription("billing")
        done = await dead.redrive()
        assert (done.moved, done.stayed) == (0, {"its subscription is gone": 1, "it comes from a topic": 1})
        await sales.create_subscription("billing", from_="end", dead_letter="dead")
        assert (await dead.redrive()).moved == 1
        assert await backlogs(sales) == {"billing": 1}
        async with sales.subscribe("billing", shared=True) as billing:
            assert (await anext(billing)).value == b"1"


@pytest.mark.verify
async def test_dead_letter_stays_if_retention_removed_its_original(plait_broker):
    async with plait_broker.connect() as client:
        dead, sales = await client.queue("dead"), await client.topic("sales")
        await sales.publish(b"old")
        await reject(sales, "billing", 1)
        await arrived(dead, 1)
        await sales.change(retention_ms=1_000)
        with anyio.fail_after(60):
            while not (await sales.describe()).details["partitions_detail"][0]["start"]:  # noqa: ASYNC110 - no event
                await anyio.sleep(0.05)
        await sales.change(retention_ms=3_600_000)
        await sales.publish(b"new")
        await reject(sales, "billing", 1)
        await arrived(dead, 2)
        done = await dead.redrive(limit=1)
        assert (done.moved, done.stayed) == (1, {"its topic no longer has it": 1})
        assert [(each.value, each.state) for each in await dead.peek()] == [(b"old", "ready")]


@pytest.mark.verify
@pytest.mark.parametrize("victim", ["dead", "sales"])
async def test_redrive_is_exactly_once_across_a_leader_change(tmp_path, victim):
    brokers, count = Brokers(tmp_path), 2_000
    try:
        await brokers.start(*NODES)
        async with plait.connect(brokers.addresses) as client:
            dead, sales = await client.queue("dead"), await client.topic("sales")
            await sales.publish_many([b"%d" % number for number in range(count)])
            await reject(sales, "billing", count)
            await arrived(dead, count)
            leader = (await client.describe(victim)).details["partitions_detail"][0]["leader"]
            status = await dead.redrive(wait=False)
            while not status.moved:
                status = await dead.redrive_status()
            brokers.kill(leader)
            assert status.moved < count
            done = await over(dead)
            assert (done.state, done.moved, done.stayed) == ("done", count, {})
            assert await backlogs(sales) == {"billing": count}
            async with sales.subscribe("billing", shared=True) as billing:
                for offset in range(count):
                    message = await anext(billing)
                    assert (message.offset, message.deliveries) == (offset, 1)
                    message.ack_soon()
                await billing.flush()
            assert await backlogs(sales) == {"billing": 0}
            assert (await dead.backlog()).records == 0
    finally:
        brokers.kill_all()
