"""Live queue settings, consumer policies and auto-delete, through the SDK."""

from __future__ import annotations

from pathlib import Path

import anyio
import pytest

import plait
from plait.pytest_plugin import PlaitBroker
from tests.integration.brokers import NODES, Brokers
from tests.integration.queues.consuming_helpers import gone
from tests.integration.queues.delivery_helpers import ready
from tests.integration.sdk.queues_helpers import take
from tests.integration.virtual_time import in_virtual_time


async def until_consumed_by(queue: plait.Queue, consumers: int) -> None:
    """Wait until the queue has the given number of consumers."""
    with anyio.fail_after(20):
        while (await queue.describe()).details["partitions_detail"][0]["consumers"] != consumers:  # noqa: ASYNC110
            await anyio.sleep(0.01)


@in_virtual_time
async def test_settings_change_on_a_live_queue(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        await client.queue("dead")
        queue = await client.queue("orders", max_backlog_records=1)
        await queue.publish(b"one")
        with pytest.raises(plait.Overloaded):
            async with plait_broker.connect(deadline_s=0.2) as hasty:
                await (await hasty.queue("orders")).publish(b"two")
        found = await client.change("orders", max_backlog_records=None, max_deliveries=1, dead_letter="dead")
        assert (found.settings["max_deliveries"], found.settings["max_backlog_records"]) == (1, None)
        await queue.publish(b"two")
        async with queue.consume(prefetch=1) as consumer:
            message = await anext(consumer)
            assert message.value == b"one"
            await message.nack()
            assert (await anext(consumer)).value == b"two"
        assert await take(await client.queue("dead"), 1) == [b"one"]
        assert (await client.queue("orders", **found.settings)).settings == found.settings
        with pytest.raises(plait.SettingInvalid, match="resize"):
            await queue.change(partitions=2)


async def test_dead_lettering_and_redrive_follow_a_changed_target(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        places = [await client.queue("here"), await client.queue("there")]
        queue = await client.queue("orders", dead_letter="here")
        for number in range(4):
            await queue.change(dead_letter=places[number % 2].name)
            await queue.publish(b"%d" % number)
            async with queue.consume() as consumer:
                await (await anext(consumer)).reject()
            assert await take(places[number % 2], 1) == [b"%d" % number]


async def test_reduced_retention_trims_the_topic(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish_many([b"x" * 1000] * 10)
        await topic.change(retention_ms=1)
        with anyio.fail_after(20):
            while (await topic.describe()).details["partitions_detail"][0]["start"] < 10:  # noqa: ASYNC110
                await anyio.sleep(0.02)


async def test_a_paused_queue_takes_messages_and_delivers_none(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish(b"before")
        async with queue.consume() as consumer:
            held = await anext(consumer)
            await queue.pause()
            await queue.publish(b"during")
            with anyio.move_on_after(0.3) as nothing:
                await anext(consumer)
            assert nothing.cancelled_caught
            async with queue.consume(prefetch=0) as other:
                assert await other.claim(idle_s=0) == []
            await held.ack()
            assert (await queue.backlog()).records == 1
            await queue.resume()
            assert (await anext(consumer)).value == b"during"


async def test_delivery_rate_limit_is_enforced(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", max_deliver_records_per_s=20)
        await queue.publish_many([b"x"] * 30)
        began_s = anyio.current_time()
        assert len(await take(queue, 30)) == 30
        assert anyio.current_time() - began_s >= 0.45, "twenty at once, and ten at their rate"


async def test_single_active_consumer_fails_over(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", single_active_consumer=True, partitions=3)
        async with queue.consume(prefetch=30) as first:
            await first.start()
            await until_consumed_by(queue, 1)
            async with queue.consume(prefetch=30) as second:
                await second.start()
                await until_consumed_by(queue, 2)
                for partition in range(3):
                    for number in range(4):
                        await queue.publish(b"%d" % number, partition=partition)
                held = [await anext(first) for _ in range(12)]
                assert len(held) == 12, "all of them, of all partitions"
                for message in held:
                    if message.value == b"0":
                        await message.ack()
                await first.aclose()
                values: dict[int, list[bytes]] = {}
                for _ in range(9):
                    message = await anext(second)
                    values.setdefault(message.partition, []).append(message.value)
                assert values == {partition: [b"1", b"2", b"3"] for partition in range(3)}


async def test_a_higher_priority_is_served_first(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        async with queue.consume(prefetch=2) as low, queue.consume(prefetch=2, priority=5) as high:
            await low.start()
            await high.start()
            await until_consumed_by(queue, 2)
            for number in range(4):
                await queue.publish(b"%d" % number)
            assert [(await anext(high)).value for _ in range(2)] == [b"0", b"1"]
            assert [(await anext(low)).value for _ in range(2)] == [b"2", b"3"]


async def test_exclusive_consumer_blocks_other_consumers(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", partitions=2)
        await queue.publish(b"one", partition=1)
        async with queue.consume(exclusive=True) as alone:
            assert (await anext(alone)).value == b"one"
            for exclusive in (False, True):
                with pytest.raises(plait.InUse):
                    await anext(queue.consume(exclusive=exclusive))
        async with queue.consume() as one:
            assert (await anext(one)).value == b"one"
            with pytest.raises(plait.InUse):
                await anext(queue.consume(exclusive=True))


async def test_queue_is_auto_deleted_after_its_last_consumer(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("orders", auto_delete=True, partitions=2)
        await queue.publish(b"one")
        async with queue.consume() as first:
            assert (await anext(first)).value == b"one"
            async with queue.consume() as second:
                await second.start()
                await until_consumed_by(queue, 2)
            await until_consumed_by(queue, 1)
            assert (await queue.backlog()).records == 1
        await gone(client, "orders")
        await client.queue("orders", lease_ms=5_000)


@in_virtual_time
async def test_only_unused_queues_expire(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        used = await client.queue("used", expires_ms=600)
        await client.queue("unused", expires_ms=600)
        async with used.consume() as consumer:
            await consumer.start()
            await until_consumed_by(used, 1)
            await gone(client, "unused")
            await anyio.sleep(0.7)  # it takes time to see that nothing happens
            assert [each.name for each in await client.list("queue")] == ["used"]
        await gone(client, "used")


async def test_exclusive_queue_is_private_and_deleted_on_disconnect(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        async with plait_broker.connect() as owner:
            answers = await owner.queue("answers", exclusive=True)
            await owner.queue("answers", exclusive=True)
            await (await client.queue("answers", create=False)).publish(b"4")
            with pytest.raises(plait.InUse):
                await anext((await client.queue("answers", create=False)).consume())
            with pytest.raises(plait.AlreadyExists):
                await client.queue("answers", exclusive=True)
            assert await take(answers, 1) == [b"4"]
        await gone(client, "answers")


@pytest.mark.verify
async def test_unused_and_exclusive_queues_are_deleted_across_failover(tmp_path: Path) -> None:
    brokers = Brokers(tmp_path)
    try:
        await brokers.start(*NODES)
        async with plait.connect(brokers.addresses) as client:
            await client.change_cluster_settings({"dead_after_s": 1})
            queue = await client.queue("orders", auto_delete=True, replicas=3)
            await queue.publish(b"one")
            async with queue.consume() as consumer:
                await (await anext(consumer)).nack()
                leader = await brokers.leader()
                other = next(node for node in NODES if node != leader)
                async with plait.connect(brokers.native[leader], deadline_s=5) as doomed:
                    await doomed.queue("answers", exclusive=True, replicas=3)
                    brokers.kill(leader)
                    async with plait.connect(brokers.native[other]) as through:
                        await gone(through, "answers")
                        assert [each.name for each in await through.list("queue")] == ["orders"]
                assert (await anext(consumer)).value == b"one", "its queue is there, and so is its message"
            await gone(client, "orders")
    finally:
        brokers.kill_all()


@pytest.mark.verify
async def test_settings_changed_through_any_node_survive_failover(tmp_path: Path) -> None:
    brokers = Brokers(tmp_path)
    try:
        await brokers.start(*NODES)
        async with plait.connect(brokers.addresses) as client:
            queue = await client.queue("orders", replicas=3)
            await queue.publish(b"one")
            for node in NODES:
                async with plait.connect(brokers.native[node]) as through:
                    same = await through.queue("orders")
                    await same.pause()
                    assert await ready(same) == []
                    await same.resume()
                    assert await ready(same, 1) == [b"one"]
            await queue.pause()
            brokers.kill(await brokers.leader())
            await queue.publish(b"two")
            assert await ready(queue) == []
            await queue.resume()
            assert await take(queue, 2) == [b"one", b"two"]
    finally:
        brokers.kill_all()
