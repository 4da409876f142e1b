"""Readers and lag metrics include partitions that were added by a resize."""

from __future__ import annotations

import subprocess
import sys
from typing import Any

import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream

import plait
from node.replicas import OPEN_SLICE
from plait.pytest_plugin import PlaitBroker
from tests.integration.nodes import running_node

SUBSCRIPTIONS: dict[str, dict[str, Any]] = {"stream": {}, "group": {"group": True}, "shared": {"shared": True}}


async def grow(plait_broker: PlaitBroker) -> None:
    """From another client, resize to three partitions and publish one record to each."""
    async with plait_broker.connect() as admin:
        kind = (await admin.resize("events", partitions=3)).kind
        topic = await getattr(admin, kind)("events")
        for partition in 2, 1, 0:
            await topic.publish(b"%d" % partition, partition=partition)


async def values(reader: Any, count: int = 3) -> list[bytes]:
    return sorted([(await anext(reader)).value for _ in range(count)])


async def subscribed(topic: plait.Topic, kind: str) -> Any:
    """Subscribe at the end, and wait until the starting offsets are fixed."""
    reader = topic.subscribe("billing", from_="end", **SUBSCRIPTIONS[kind])
    await reader.start()
    while kind == "group" and not reader.assigned:  # noqa: ASYNC110 - polls a property
        await anyio.sleep(0.01)
    return reader


@pytest.mark.parametrize("kind", [*SUBSCRIPTIONS, "reader", "queue"])
async def test_running_reader_follows_added_partitions(plait_broker: PlaitBroker, kind: str) -> None:
    async with plait_broker.connect() as client:
        if kind == "queue":
            reader = (await client.queue("events")).consume()
        else:
            topic = await client.topic("events")
            reader = topic.read(from_="end") if kind == "reader" else await subscribed(topic, kind)
        async with reader:
            await grow(plait_broker)
            assert await values(reader) == [b"0", b"1", b"2"]


@pytest.mark.parametrize("kind", SUBSCRIPTIONS)
async def test_stopped_subscription_reads_added_partitions_in_full(plait_broker: PlaitBroker, kind: str) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.publish(b"too early")
        await (await subscribed(topic, kind)).aclose()
        await grow(plait_broker)
        async with await subscribed(topic, kind) as reader:
            (found,) = await topic.subscriptions()
            assert found["backlog_records" if kind == "shared" else "lag_records"] == 3
            if kind == "group":
                (described,) = (await client.describe_group("billing"))["topics"]
                assert [each["lag"] for each in described["partitions"]] == [1, 1, 1]
            assert await values(reader) == [b"0", b"1", b"2"]


async def test_group_reads_added_partitions_in_full_after_a_delay(plait_broker: PlaitBroker) -> None:
    assigned, grown = anyio.Event(), anyio.Event()

    async def block(_: list[int]) -> None:
        assigned.set()
        await grown.wait()

    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        async with topic.subscribe("billing", from_="end", group=True, on_assigned=block) as reader:
            await assigned.wait()
            await grow(plait_broker)
            grown.set()
            assert await values(reader) == [b"0", b"1", b"2"]


async def test_manual_assignment_starts_at_end_only_in_original_partitions(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events", partitions=2)
        async with topic.subscribe("billing", from_="end", partitions=[0]) as first:
            await first.commit()
            await grow(plait_broker)
            assert await first.lag() == {0: 1}
        async with topic.subscribe("billing", from_="end", partitions=[1, 2]) as second:
            assert await second.lag() == {1: 0, 2: 1}


async def test_lag_and_replay_use_the_current_partition_count(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        async with topic.subscribe("billing") as reader:
            await grow(plait_broker)
            assert await reader.lag() == {0: 1, 1: 1, 2: 1}
        assert sorted([message.value async for message in topic.read(to_end=True)]) == [b"0", b"1", b"2"]


async def test_refused_resize_stores_no_offsets(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await (await subscribed(topic, "stream")).aclose()
        for sizes in {"partitions": 2**31 - 1}, {"partitions": 2, "replicas": 1000}:
            with pytest.raises(plait.SettingInvalid):
                await client.resize("events", **sizes)
        assert [each["positions"] for each in await topic.subscriptions()] == [[[0, 0]]]


async def test_cli_follows_added_partitions(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        await (await client.topic("events")).publish(b"first")
    command = [sys.executable, "-m", "plait", "consume", "events", "--max", "4"]
    async with await anyio.open_process(command, stdin=subprocess.DEVNULL, stderr=None) as process:
        output = BufferedByteReceiveStream(process.stdout)
        assert await output.receive_until(b"\n", 100) == b"first"
        await grow(plait_broker)
        assert sorted([await output.receive_until(b"\n", 100) for _ in range(3)]) == [b"0", b"1", b"2"]
        assert await process.wait() == 0


async def test_existing_publishers_can_name_an_added_partition(plait_broker):
    async with plait_broker.connect() as client, plait_broker.connect() as admin:
        topic = await client.topic("events")
        async with topic.producer() as producer:
            await admin.resize("events", partitions=3)
            await producer.send(b"one", partition=2)
        assert (await topic.publish(b"two", partition=2)).offset == 1


async def test_resize_returns_once_the_new_partitions_have_leaders(tmp_path):
    async with running_node(tmp_path) as node:
        await node.broker.admin.create("topic", "events", {}).wait()
        await node.broker.admin.resize("events", 4 * OPEN_SLICE, 0).wait()
        groups = node.metadata.catalogue.topic("events").groups
        assert [node._announcements.leader(group).node_id for group in groups] == [1] * 4 * OPEN_SLICE
