"""Topic compaction, and disk reclamation for mostly acknowledged queues."""

from __future__ import annotations

from pathlib import Path

import pytest

import plait
from plait.pytest_plugin import PlaitBroker
from tests.integration.clusters import until
from tests.integration.nodes import batch_of, consume, crashing_node, disk_bytes, running_node
from tests.integration.topics.compaction_helpers import SMALL, newest


async def test_a_compacted_topic_keeps_the_newest_record_of_each_key(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        prices = await client.topic("prices", cleanup="compact")
        for number in range(30):
            await prices.publish(b"%d" % number, key=b"key %d" % (number % 3))
        await prices.publish(None, key=b"key 0")
        expected = [(b"key 1", b"28"), (b"key 2", b"29"), (b"key 0", None)]
        while await newest(prices) != expected:
            pass
        found = [message.offset async for message in prices.read(from_=5, to_end=True)]
        assert found == [28, 29, 30], "who begins where something is gone goes on with what is there"
        await prices.publish(b"again", key=b"key 1")
        assert (await newest(prices))[-1] == (b"key 1", b"again")


async def test_aborted_record_does_not_supersede_its_key(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        prices = await client.topic("prices", cleanup="compact")
        for value in (b"1", b"2"):
            await prices.publish(value, key=b"apples")
        async with client.transaction("worker") as transaction:
            for _ in range(2):  # the first batch is stored before the end
                await transaction.publish(prices, b"3" * 300_000, key=b"apples")
            await transaction.abort()
        await prices.publish(b"4", key=b"pears")
        while await newest(prices) != [(b"apples", b"2"), (b"pears", b"4")]:
            pass


async def test_a_record_without_a_key_is_refused_by_a_compacted_topic(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        prices = await client.topic("prices", cleanup="compact")
        with pytest.raises(plait.BatchInvalid, match="has no key"):
            await prices.publish(b"nobody knows what of")
        assert await newest(prices) == []


async def test_a_batch_too_large_for_the_event_loop_also_needs_keys(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        prices = await client.topic("prices", cleanup="compact")
        with pytest.raises(plait.BatchInvalid, match="has no key"):
            await prices.publish_many([b"x"] * 2_000)
        assert await newest(prices) == []


@pytest.mark.verify
async def test_one_unacked_message_does_not_pin_later_disk_space(tmp_path: Path) -> None:
    """In batches of fifty, of which the first record and every thousandth are not acknowledged."""
    async with crashing_node(tmp_path, SMALL) as node:
        broker = node.broker
        await broker.admin.create("queue", "jobs", {"lease_ms": 3_600_000}).wait()
        inbox, attachment = await consume(broker, "jobs", prefetch=100_000)
        for at in range(0, 20_000, 50):
            values = (b"%05d" % number * 100 for number in range(at, at + 50))
            await broker.publisher.publish("jobs", 0, batch_of(*values), "test").wait()
        await inbox.wait_for(20_000)
        done = [(lease_id, offset, offset) for _, lease_id, offset, *_ in inbox.items if offset % 1_000]
        for at in range(0, len(done), 1_000):
            await attachment.settle(0, "ack", 0, done[at : at + 1_000]).wait()
        await until(lambda: disk_bytes(tmp_path) < 1 << 20)
    async with running_node(tmp_path, SMALL) as node:
        inbox, _ = await consume(node.broker, "jobs", prefetch=100)
        await inbox.wait_for(20)
        assert inbox.values == [b"%05d" % number * 100 for number in range(0, 20_000, 1_000)]
