"""Offsets, leases and producer ids do not carry over to a recreated topic or a replaced cluster."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import plait
from plait.client.network.metadata import PinnedTopic
from plait.client.topics import fetcher
from plait.pytest_plugin import PlaitBroker
from plait.wire.filters import Filter
from plait.wire.native.pinning import PinnedName
from tests.integration.nodes import idempotent, running_node
from tests.integration.sdk.restartable_broker import Broker

READERS = {
    "reader": lambda topic: topic.read(),
    "filtered": lambda topic: topic.read(filter=Filter(pattern="#")),
    "stream": lambda topic: topic.subscribe("stream"),
    "group": lambda topic: topic.subscribe("group", group=True),
}


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[Broker]:
    broker = Broker(tmp_path)
    yield broker
    broker.kill()


@pytest.fixture
def no_read_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fetch one batch at a time, so that a reader that is behind has no request in flight."""
    monkeypatch.setattr(fetcher, "FETCH_BYTES", 1)
    monkeypatch.setattr(fetcher, "FETCH_AHEAD_BYTES", 1)


async def filled(client: plait.Client, value: bytes) -> plait.Topic:
    topic = await client.topic("events")
    for _ in range(6):
        await topic.publish(value, key=b"key")
    return topic


async def read_old_records(reader: Any) -> None:
    async for message in reader:
        assert message.value == b"old"


@pytest.mark.usefixtures("no_read_ahead")
@pytest.mark.parametrize("kind", READERS)
async def test_reader_of_recreated_topic_fails_and_commits_nothing(plait_broker: PlaitBroker, kind: str) -> None:
    async with plait_broker.connect() as client:
        topic = await filled(client, b"old")
        async with READERS[kind](topic) as reader:
            await anext(reader)
            await topic.delete()
            await filled(client, b"new")
            for _ in range(2):
                with pytest.raises(plait.NotFound, match="deleted"):
                    await read_old_records(reader)
        async with READERS[kind](topic) as reader:
            assert (await anext(reader)).offset == 0


@pytest.mark.usefixtures("no_read_ahead")
async def test_broker_rewinds_a_subscriber_that_sends_plain_names(
    plait_broker: PlaitBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(PinnedTopic, "wire_name", property(lambda topic: topic.name))
    async with plait_broker.connect() as client:
        topic = await filled(client, b"old")
        async with topic.subscribe("billing") as reader:
            await anext(reader)
            await topic.publish(b"old")  # lets the fetch in flight complete
            await topic.delete()
            await filled(client, b"new")
            seen = set()
            while len(seen) < 6:
                if (message := await anext(reader)).value == b"new":
                    seen.add(message.offset)
        assert seen == set(range(6))


async def test_old_offsets_cannot_be_committed_to_a_recreated_topic(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await filled(client, b"old")
        async with topic.subscribe("billing", auto_commit_s=None) as reader:
            await anext(reader)
            await topic.delete()
            await filled(client, b"new")
            for call in reader.commit, reader.lag:
                with pytest.raises(plait.NotFound, match="deleted"):
                    await call()
            with pytest.raises(plait.NotFound, match="deleted"):
                async with client.transaction("worker") as transaction:
                    await transaction.commit_position(reader)
        assert await topic.subscriptions() == []


async def test_old_lease_cannot_ack_a_message_of_a_recreated_queue(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs")
        await queue.publish(b"old")
        async with queue.consume() as first, client.transaction("worker") as transaction:
            await transaction.ack(await anext(first))
            await queue.delete()
            await (await client.queue("jobs")).publish(b"new")
            async with queue.consume() as second:
                assert (await anext(second)).value == b"new"
                with pytest.raises(plait.LeaseLost):
                    await transaction.commit()
        assert (await queue.backlog()).records == 1


async def test_publisher_recovers_when_the_new_topic_has_fewer_partitions(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client, plait_broker.connect() as admin:
        topic = await client.topic("events", partitions=4)
        await topic.publish(b"old")
        await admin.delete("events")
        await admin.topic("events")
        with pytest.raises(plait.NotFound):
            await topic.publish(b"refused")
        assert [(await topic.publish(b"new")).offset for _ in range(4)] == [0, 1, 2, 3]


@pytest.mark.verify
@pytest.mark.usefixtures("no_read_ahead")
async def test_clients_survive_a_wiped_broker_without_silent_loss(broker: Broker, tmp_path: Path) -> None:
    await broker.start()
    async with plait.connect(broker.address, deadline_s=90) as client:
        topic = await filled(client, b"old")
        readers = [make(topic) for make in READERS.values()]
        for reader in readers:
            await anext(reader)
        async with client.transaction("worker") as transaction:
            await transaction.publish(topic, b"uncommitted")
            broker.kill()
            shutil.rmtree(tmp_path / "data")
            await broker.start()
            async with plait.connect(broker.address) as other:
                await (await filled(other, b"new")).publish(b"new")
            with pytest.raises((plait.TransactionAborted, plait.ProducerFenced)):
                await transaction.commit()
        assert not (await topic.publish(b"last")).duplicate
        assert [message.value async for message in topic.read(to_end=True)] == [b"new"] * 7 + [b"last"]
        for reader in readers:
            with pytest.raises(plait.NotFound, match="cluster"):
                await read_old_records(reader)
            await reader.aclose()
        assert await topic.subscriptions() == []


async def test_producer_ids_of_two_clusters_do_not_collide(tmp_path: Path) -> None:
    async with running_node(tmp_path / "old") as node:
        stale = await node.broker.publisher.new_producer().wait()
    async with running_node(tmp_path / "new") as node:
        await node.broker.admin.create("topic", "events", {}).wait()
        for producer in await node.broker.publisher.new_producer().wait(), stale:
            stored = await node.broker.publisher.publish(
                "events", 0, idempotent(producer, 0, b"x"), "client"
            ).wait()
            assert not stored.duplicate


async def test_only_an_exact_pinned_name_resolves(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        created = await node.broker.admin.create("topic", "events", {}).wait()
        pinned = PinnedName("events", node.broker.cluster_id, created.id)
        assert (await node.broker.reader.locate(pinned.encode(), 0, "end").wait()).end == 0
        wrong = [pinned._replace(name="other"), pinned._replace(cluster_id="x"), pinned._replace(topic_id=99)]
        for name in *(each.encode() for each in wrong), "events@", "events@x:y", "events@x:" + "9" * 900:
            with pytest.raises(plait.NotFound):
                await node.broker.reader.locate(name, 0, "end").wait()
