"""Topics, subscriptions and replay through the SDK, against a real broker."""

from __future__ import annotations

from datetime import UTC, datetime

import anyio
import pytest

import plait
from plait.pytest_plugin import PlaitBroker


def numbers(count: int) -> list[bytes]:
    return [b"%d" % number for number in range(count)]


@pytest.mark.parametrize("compression", ["none", "gzip", "snappy", "lz4", "zstd"])
async def test_produced_messages_are_read_in_order(plait_broker: PlaitBroker, compression: str) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        async with topic.producer(batch_bytes=1000, compression=compression) as producer:  # type: ignore[arg-type]
            for value in numbers(2000):
                await producer.send(value)
        assert [message.value async for message in topic.read(to_end=True)] == numbers(2000)


async def test_messages_of_a_key_are_in_one_partition_in_order(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events", partitions=4)
        keys = [b"%d" % number for number in range(10)]
        await topic.publish_many([plait.Message(b"%d" % turn, key=key) for turn in range(5) for key in keys])
        found: dict[bytes | None, list[tuple[int, bytes]]] = {}
        async for message in topic.read(to_end=True):
            found.setdefault(message.key, []).append((message.partition, message.value))
        assert sorted(found) == keys  # type: ignore[type-var]  # all have one
        for places in found.values():
            assert len({partition for partition, _ in places}) == 1
            assert [value for _, value in places] == [b"%d" % turn for turn in range(5)]
        assert len({places[0][0] for places in found.values()}) > 1


async def test_every_subscription_gets_everything(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events", partitions=3)
        await topic.publish_many([plait.Message(value, key=value) for value in numbers(300)])
        for name in ("billing", "search"):
            async with topic.subscribe(name) as subscription:
                values = [(await anext(subscription)).value for _ in range(300)]
            assert sorted(values) == sorted(numbers(300))


async def test_subscription_resumes_at_its_committed_offset(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish_many(numbers(10))
        async with topic.subscribe("billing") as subscription:
            for _ in range(4):
                await anext(subscription)
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        async with topic.subscribe("billing") as subscription:
            assert await subscription.lag() == {0: 6}
            assert (await anext(subscription)).offset == 4


async def test_reader_waits_for_new_messages(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish(b"before")
        async with topic.read(from_="end") as reader, anyio.create_task_group() as tasks:
            tasks.start_soon(topic.publish, b"after")
            assert (await anext(reader)).value == b"after"


async def test_replays_from_an_offset_and_a_time(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        for number in range(10):
            await topic.publish(b"%d" % number, timestamp_ms=1_700_000_000_000 + 1000 * number)
        assert [message.offset async for message in topic.read(from_=7, to_end=True)] == [7, 8, 9]
        since = datetime.fromtimestamp(1_700_000_004, UTC)
        assert [message.offset async for message in topic.read(from_=since, to_end=True)] == [4, 5, 6, 7, 8, 9]


async def test_keys_headers_and_timestamps_round_trip(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish(b"v", key=b"k", headers=[("a", b"1"), ("a", b"2")], timestamp_ms=5)
        await topic.publish(b"plain")
        first, second = [message async for message in topic.read(to_end=True)]
        assert (first.value, first.key, first.header_items) == (b"v", b"k", [("a", b"1"), ("a", b"2")])
        assert first.timestamp == datetime(1970, 1, 1, 0, 0, 0, 5000, UTC)
        assert (second.value, second.key, second.headers) == (b"plain", None, {})


async def test_offset_past_the_end_is_an_error(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        with pytest.raises(plait.OffsetOutOfRange):
            await anext(topic.read(from_=99))


async def test_record_size_limit_is_enforced(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        large = bytes(1 << 20)
        await topic.publish(large)
        with pytest.raises(plait.RecordTooLarge):
            await topic.publish(large + b"x")
        assert [message.value async for message in topic.read(to_end=True)] == [large]


def test_topics_work_on_asyncio(plait_broker: PlaitBroker) -> None:
    async def main() -> list[bytes]:
        async with plait_broker.connect() as client:
            topic = await client.topic("events")
            async with topic.producer() as producer:
                for value in numbers(1000):
                    await producer.send(value)
            return [message.value async for message in topic.read(to_end=True)]

    assert anyio.run(main, backend="asyncio") == numbers(1000)


def test_blocking_client_supports_topics(plait_broker: PlaitBroker) -> None:
    with plait_broker.connect_blocking() as client:
        topic = client.topic("events")
        with topic.producer() as producer:
            for value in numbers(1000):
                producer.send(value)
        assert [message.value for message in topic.read(to_end=True)] == numbers(1000)


@pytest.mark.parametrize("group", [False, True])
def test_closing_a_blocking_subscription_commits_its_offset(plait_broker, group):
    with plait_broker.connect_blocking() as client:
        topic = client.topic("events")
        topic.publish_many([b"one", b"two", b"three"])
        for expected in (b"one", b"two"):
            subscription = topic.subscribe("audit", group=group, auto_commit_s=600)
            assert next(subscription).value == expected
            next(subscription)  # marks the previous message as processed
            subscription.close()
