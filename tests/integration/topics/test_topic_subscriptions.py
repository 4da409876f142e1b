"""Shared subscriptions, seek and filters through the SDK."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path

import anyio
import pytest

import plait
from plait.client.queues.consumer import Consumer
from plait.pytest_plugin import PlaitBroker
from tests.integration.brokers import NODES, Brokers
from tests.integration.sdk.restartable_broker import Broker
from tests.integration.topics.topic_subscriptions_helpers import WAIT_S, until
from tests.integration.virtual_time import in_virtual_time


async def take(consumer: plait.SharedConsumer, count: int) -> list[bytes]:
    """Consume and acknowledge so many."""
    values = []
    with anyio.fail_after(WAIT_S):
        for _ in range(count):
            message = await anext(consumer)
            values.append(message.value)
            await message.ack()
    return values


def numbers(count: int) -> list[bytes]:
    return [b"%d" % number for number in range(count)]


async def of(topic: plait.Topic, name: str) -> dict[str, object]:
    """Return a subscription's description, or {} if it does not exist."""
    return next((each for each in await topic.subscriptions() if each["subscription"] == name), {})


async def test_many_consumers_share_the_records_of_all_partitions(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events", partitions=3)
        await topic.publish_many([plait.Message(value, key=value) for value in numbers(60)])
        seen: list[bytes] = []
        done = anyio.Event()

        async def consume() -> None:
            async with topic.subscribe("billing", shared=True, prefetch=6) as consumer:
                async for message in consumer:
                    if message.value == b"7" and message.deliveries == 1:
                        await message.nack()
                        continue
                    await message.ack()
                    seen.append(message.value)
                    if len(seen) == 60:
                        done.set()

        async with anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(consume)
            with anyio.fail_after(WAIT_S):
                await done.wait()
            tasks.cancel_scope.cancel()
        assert sorted(seen) == sorted(numbers(60))
        assert (await of(topic, "billing"))["backlog_records"] == 0
        assert len([message async for message in topic.read(to_end=True)]) == 60, "a topic keeps its records"


async def test_a_consumer_claims_in_all_partitions(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events", partitions=3)
        for partition in range(3):
            await topic.publish(b"%d" % partition, partition=partition)
        async with (
            topic.subscribe("billing", shared=True) as hangs,
            topic.subscribe("billing", shared=True, prefetch=0) as rescuer,
        ):
            for _ in range(3):
                await anext(hangs)
            await rescuer.start()
            assert await rescuer.claim(idle_s=0) == [(0, 0), (1, 0), (2, 0)]
            assert (await of(topic, "billing"))["consumers"] == 2, "each is one, however many partitions there are"
            assert sorted(await take(rescuer, 3)) == numbers(3)


async def test_topic_rejects_subscription_only_operations(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        for settings in ({"max_deliveries": 5}, {"dead_letter": "dead"}):
            with pytest.raises(plait.SettingInvalid, match="shared subscriptions"):
                await client.topic("events", **settings)
            await client.topic("events")
            with pytest.raises(plait.SettingInvalid, match="shared subscriptions"):
                await client.change("events", **settings)
        await client.change("events", max_deliveries=None, dead_letter=None)


async def test_consumers_use_the_topic_lease_duration(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events", lease_ms=77_000)
        await topic.publish(b"one")
        async with topic.subscribe("billing", shared=True, auto_extend=False) as consumer:
            await anext(consumer)
            [held] = await topic.shared_subscription("billing").pending()
            assert held.deadline_ms == held.first_delivery_ms + 77_000


async def test_offset_past_the_end_is_clamped(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish_many(numbers(3))
        async with topic.subscribe("billing", from_=99) as reader:
            await topic.publish(b"new")
            assert (await anext(reader)).value == b"new"
            await reader.seek(77)
            await topic.publish(b"newer")
            assert (await anext(reader)).value == b"newer"
        assert (await of(topic, "billing"))["positions"] == [[0, 5]]


async def test_seek_on_a_missing_subscription_fails(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        for kind in (None, "stream", "shared"):
            with pytest.raises(plait.NotFound):
                await topic.seek_subscription("biling", "end", kind=kind)  # type: ignore[arg-type]  # one of them
        with pytest.raises(plait.BadRequest, match="stream or shared"):
            await topic.seek_subscription("billing", "end", kind="queue")  # type: ignore[arg-type]  # it is none
        assert await topic.subscriptions() == []


async def test_subscriptions_resume_independently(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish_many(numbers(4))
        async with topic.subscribe("billing", shared=True) as consumer:
            assert await take(consumer, 3) == numbers(3)
        async with topic.subscribe("search", shared=True) as consumer:
            assert await take(consumer, 4) == numbers(4)
        async with topic.subscribe("billing", shared=True) as consumer:
            assert await take(consumer, 1) == [b"3"]
        assert [each["subscription"] for each in await topic.subscriptions()] == ["billing", "search"]


async def test_a_subscription_starts_where_it_was_asked_to(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        for number in range(5):
            await topic.publish(b"%d" % number, timestamp_ms=1_700_000_000_000 + 1000 * number)
        places = {
            "first": ("beginning", b"0"),
            "last": ("end", b"new"),
            "third": (2, b"2"),
            "timed": (datetime.fromtimestamp(1_700_000_003, UTC), b"3"),
        }
        for name, (place, _) in places.items():
            await topic.create_subscription(name, from_=place)  # type: ignore[arg-type]  # a place
        await topic.publish(b"new")
        for name, (_, value) in places.items():
            async with topic.subscribe(name, shared=True) as consumer:
                assert await take(consumer, 1) == [value]


async def test_added_partitions_are_consumed_from_the_beginning(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish(b"old")
        async with topic.subscribe("billing", shared=True, from_="end") as consumer:
            await client.resize("events", partitions=3)
            topic = await client.topic("events")
            for partition in range(3):
                await topic.publish(b"%d" % partition, partition=partition)
            assert sorted(await take(consumer, 3)) == numbers(3)


async def test_options_last_for_the_lifetime_of_the_subscription(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.create_subscription("billing", max_deliveries=2)
        await topic.create_subscription("billing")
        with pytest.raises(plait.AlreadyExists, match="max_deliveries is 2, not 3"):
            await topic.create_subscription("billing", max_deliveries=3)
        await client.queue("jobs")
        jobs = plait.Topic(client, await client.describe("jobs"))
        with pytest.raises(plait.WrongKind):
            await jobs.create_subscription("billing")


async def test_each_subscription_has_its_own_dead_letter_policy(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        topic = await client.topic("events")
        await topic.publish(b"bad", key=b"k")
        async with topic.subscribe("strict", shared=True, max_deliveries=2, dead_letter="dead") as consumer:
            for deliveries in (1, 2):
                message = await anext(consumer)
                assert message.deliveries == deliveries
                await message.nack()
        async with dead.consume() as letters:
            letter = await anext(letters)
            await letter.ack()
        assert (letter.value, letter.key) == (b"bad", b"k")
        assert letter.headers["plait.dead-letter.reason"] == b"max-deliveries"
        assert letter.headers["plait.dead-letter.subscription"].endswith(b"strict")
        async with topic.subscribe("patient", shared=True) as consumer:
            assert await take(consumer, 1) == [b"bad"]


async def test_non_durable_subscription_is_deleted_after_its_last_consumer(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        async with topic.subscribe("passing", shared=True, durable=False) as first:
            await topic.publish(b"one")
            assert await take(first, 1) == [b"one"]
            async with topic.subscribe("passing", shared=True) as second:
                await topic.publish(b"two")
                await first.aclose()
                assert await take(second, 1) == [b"two"]
                assert (await of(topic, "passing"))["durable"] is False
        await until(lambda: _is_gone(topic, "passing"))


async def _is_gone(topic: plait.Topic, name: str) -> bool:
    return not await of(topic, name)


async def test_non_durable_subscription_survives_a_broker_crash(tmp_path: Path) -> None:
    broker = Broker(tmp_path)
    try:
        await broker.start()
        async with plait.connect(broker.address) as client:
            topic = await client.topic("events")
            await topic.publish(b"old")
            async with topic.subscribe("passing", shared=True, durable=False, from_="end") as consumer:
                broker.kill()
                await broker.start()
                await topic.publish(b"new")
                assert await take(consumer, 1) == [b"new"]
            await until(lambda: _is_gone(topic, "passing"))
    finally:
        broker.kill()


async def test_subscription_deletion_notifies_consumers(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        async with topic.subscribe("billing", shared=True) as consumer:
            await topic.publish(b"one")
            assert await take(consumer, 1) == [b"one"]
            await topic.delete_subscription("billing")
            with pytest.raises(plait.NotFound, match="deleted"), anyio.fail_after(WAIT_S):
                await anext(consumer)
        with pytest.raises(plait.NotFound):
            await topic.delete_subscription("billing")
        async with topic.subscribe("billing", shared=True) as consumer:
            assert await take(consumer, 1) == [b"one"], "a recreated subscription starts over"


async def test_seek_rewinds_an_active_shared_subscription(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish_many(numbers(4))
        async with topic.subscribe("billing", shared=True, prefetch=1) as consumer:
            assert await take(consumer, 2) == numbers(2)
            held = await anext(consumer)
            assert await topic.seek_subscription("billing", "beginning") == {0: 0}
            with pytest.raises(plait.LeaseLost):
                await held.ack()
            assert await take(consumer, 4) == numbers(4)
            assert await topic.seek_subscription("billing", 3) == {0: 3}
            assert await take(consumer, 1) == [b"3"]
            await topic.seek_subscription("billing", "beginning")
            await topic.seek_subscription("billing", "end")
            await topic.publish(b"new")
            while (message := await anext(consumer)).value != b"new":
                pass  # what was leased between the two seeks
            await message.ack()


async def test_seek_rewinds_an_active_stream_subscription(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client, plait_broker.connect() as other:
        topic = await client.topic("events")
        await topic.publish_many(numbers(4))
        async with topic.subscribe("billing", auto_commit_s=0.05) as subscription:
            with anyio.fail_after(WAIT_S):
                assert [(await anext(subscription)).value for _ in range(4)] == numbers(4)
                await subscription.commit()
                sought = await (await other.topic("events")).seek_subscription("billing", 1)
                assert sought == {0: 1}
                assert [(await anext(subscription)).value for _ in range(3)] == numbers(4)[1:]
                await subscription.commit()
        async with topic.subscribe("billing") as subscription:
            assert await subscription.lag() == {0: 0}
        await topic.delete_subscription("billing")
        assert await topic.subscriptions() == []


async def test_seek_rewinds_an_active_group(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events", partitions=2)
        for partition in range(2):
            await topic.publish(b"%d" % partition, partition=partition)
        async with topic.subscribe("billing", group=True, auto_commit_s=0.05) as subscription:
            with anyio.fail_after(WAIT_S):
                for _ in range(2):
                    assert sorted([(await anext(subscription)).value for _ in range(2)]) == numbers(2)
                    await subscription.commit()
                    await topic.seek_subscription("billing", "beginning")


@asynccontextmanager
async def orders(broker: PlaitBroker) -> AsyncIterator[plait.Topic]:
    """A topic of 400 messages, one in four of which is for Europe, in several batches."""
    async with broker.connect() as client:
        topic = await client.topic("orders")
        for first in range(0, 400, 50):
            await topic.publish_many(
                [
                    plait.Message(
                        b"%d" % number,
                        key=b"orders.%d.%s" % (number, b"us" if number % 4 else b"eu"),
                        headers={"parity": b"odd" if number % 2 else b"even"},
                    )
                    for number in range(first, first + 50)
                ]
            )
        yield topic


EUROPE = plait.Filter(pattern="orders.*.eu")
EUROPEAN = [b"%d" % number for number in range(0, 400, 4)]


@in_virtual_time
async def test_filtered_readers_advance_past_unmatched_records(plait_broker: PlaitBroker) -> None:
    async with orders(plait_broker) as topic:
        assert [message.value async for message in topic.read(filter=EUROPE, to_end=True)] == EUROPEAN
        odd = plait.Filter({"parity": "odd"})
        found = [message async for message in topic.read(filter=odd, from_=391, to_end=True)]
        assert [(message.offset, message.headers) for message in found][:1] == [(391, {"parity": b"odd"})]
        assert len(found) == 5
        async with topic.subscribe("billing", filter=EUROPE, auto_commit_s=0.05) as subscription:
            with anyio.fail_after(WAIT_S):
                assert [(await anext(subscription)).value for _ in range(100)] == EUROPEAN
                with anyio.move_on_after(0.5):
                    await anext(subscription)
        async with topic.subscribe("billing") as subscription:
            assert await subscription.lag() == {0: 0}, "what did not match counts as processed"


async def test_shared_subscription_settles_unmatched_records(plait_broker: PlaitBroker) -> None:
    async with orders(plait_broker) as topic:
        async with topic.subscribe("billing", shared=True, filter=EUROPE, prefetch=10) as consumer:
            assert await take(consumer, 100) == EUROPEAN
            await topic.publish(b"no", key=b"orders.new.us")
            await topic.publish(b"yes", key=b"orders.new.eu")
            assert await take(consumer, 1) == [b"yes"]
            assert (await of(topic, "billing"))["backlog_records"] == 0
            await topic.seek_subscription("billing", 396)
            assert await take(consumer, 2) == [b"396", b"yes"]
        with pytest.raises(plait.SettingInvalid):
            topic.read(filter=plait.Filter())


async def test_compressed_batches_are_filtered_too(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("orders")
        async with topic.producer(compression="gzip") as producer:
            for number in range(100):
                await producer.send(b"%d" % number, key=b"even" if number % 2 == 0 else b"odd")
        even = plait.Filter(pattern="even")
        assert [message.offset async for message in topic.read(filter=even, to_end=True)] == [*range(0, 100, 2)]
        async with topic.subscribe("billing", shared=True, filter=even) as consumer:
            assert len(await take(consumer, 50)) == 50


def test_blocking_client_supports_shared_subscriptions(plait_broker: PlaitBroker) -> None:
    with plait_broker.connect_blocking() as client:
        topic = client.topic("events")
        topic.publish_many(numbers(3))
        with topic.subscribe("billing", shared=True, prefetch=1) as consumer:
            for message in consumer:
                message.ack()
                if message.value == b"2":
                    break
        assert topic.seek_subscription("billing", 1) == {0: 1}
        (found,) = topic.subscriptions()
        assert (found["backlog_records"], found["positions"]) == (2, [[0, 1]])
        topic.delete_subscription("billing")
        with topic.subscribe("billing", from_=1) as subscription:
            assert next(subscription).value == b"1"


@pytest.mark.verify
async def test_a_subscription_outlives_its_leader_and_is_served_through_any_node(tmp_path: Path) -> None:
    brokers = Brokers(tmp_path)
    try:
        await brokers.start(*NODES)
        async with plait.connect(brokers.addresses) as client:
            topic = await client.topic("orders", partitions=3)
            await topic.publish_many([plait.Message(value, key=value) for value in numbers(30)])
            async with topic.subscribe("billing", shared=True, prefetch=3) as consumer:
                first = await take(consumer, 10)
            async with topic.subscribe("passing", shared=True, durable=False, from_="end") as passing:
                brokers.kill(await brokers.leader())
                async with plait.connect(brokers.addresses) as other:
                    again = await other.topic("orders")
                    async with again.subscribe("billing", shared=True, prefetch=3) as consumer:
                        rest = await take(consumer, 20)
                    assert sorted(first + rest) == sorted(numbers(30))
                    await again.publish(b"new")
                assert await take(passing, 1) == [b"new"]
    finally:
        brokers.kill_all()


async def test_non_durable_subscription_deleted_just_before_attach_is_recreated(
    plait_broker: PlaitBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin = Consumer.start
    async with plait_broker.connect() as client:
        topic = await client.topic("prices")
        await topic.publish(b"one")

        async def late(consumer: Consumer) -> None:
            if consumer._attachment is None:
                await topic.delete_subscription("screen", kind="shared")  # as its last consumer does
            await begin(consumer)

        monkeypatch.setattr(Consumer, "start", late)
        async with topic.subscribe("screen", shared=True, durable=False) as screen:
            assert await take(screen, 1) == [b"one"]
            await topic.delete_subscription("screen", kind="shared")
            with pytest.raises(plait.NotFound):
                await anext(screen)


async def test_reader_of_a_recreated_topic_starts_from_the_beginning(plait_broker: PlaitBroker) -> None:
    """Otherwise the old committed offset would skip the first messages of the new topic."""
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        for number in range(5):
            await topic.publish(b"old %d" % number)
        async with topic.subscribe("billing") as reader:
            for _ in range(5):
                await anext(reader)
            await client.delete("events")
            topic = await client.topic("events")
            for number in range(8):
                await topic.publish(b"new %d" % number)
        async with topic.subscribe("billing") as reader:
            assert (await anext(reader)).value == b"new 0"
