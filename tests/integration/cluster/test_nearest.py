"""Follower reads and direct publishing to the leader, in a three-node cluster."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

import plait
from gateways.native.limits import FETCH_WAIT_MS_MAX
from node.node import Node
from plait.client.network.environment import ClientEnvironment, Stream, connect_tcp
from plait.client.topics import fetcher
from plait.wire.batch import BatchBuilder
from tests.integration.cluster.nearest_helpers import address_of
from tests.integration.cluster.routing_helpers import follower
from tests.integration.clusters import Cluster, retrying, running_cluster, until
from tests.integration.nodes import batch_of


class Wires:
    """One client's connections, by address. Addresses can be made unreachable."""

    def __init__(self) -> None:
        self.made: list[str] = []
        self.cut: set[str] = set()

    async def connect(self, host: str, port: int) -> Stream:
        address = f"{host}:{port}"
        self.made.append(address)
        if address in self.cut:
            raise OSError("no way there from here")
        return await connect_tcp(host, port)


@asynccontextmanager
async def client_of(node: Node, wires: Wires) -> AsyncIterator[plait.Client]:
    async with plait.connect(address_of(node), environment=ClientEnvironment(wires.connect)) as client:
        yield client


async def with_topic(cluster: Cluster) -> tuple[Node, Node]:
    """Create a fully replicated topic and return its leader and a follower."""
    await retrying(lambda: cluster.node(1).broker.admin.create("topic", "events", {}))
    other = await follower(cluster, "events")
    await until(lambda: all(cluster.has(node.node_id, "events") for node in cluster.nodes))
    return await cluster.leader("events"), other


async def test_nearest_fetch_long_polls_the_local_replica(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        leader, other = await with_topic(cluster)
        await leader.broker.publisher.publish("events", 0, batch_of(b"x"), "c").wait()
        await cluster.agreed("events")
        asked = leader.broker.reader.fetch("events", 0, 1, 1_000, 20_000)
        here = other.broker.reader.fetch("events", 0, 1, 1_000, 20_000, True)
        replica = cluster.replica(other.node_id, "events")
        await until(lambda: replica.fetches.next_deadline_ns is not None)
        await leader.broker.publisher.publish("events", 0, batch_of(b"y"), "c").wait()
        assert (await here.wait()).next_offset == (await asked.wait()).next_offset == 2
        again = await other.broker.reader.fetch("events", 0, 0, 1_000, 0, True).wait()
        assert (again.start_offset, again.next_offset, len(again.batches)) == (0, 2, 2)
        empty = await other.broker.reader.fetch("events", 0, 2, 1_000, 20, True).wait()
        assert (empty.next_offset, len(empty.batches)) == (2, 0)


async def test_nearest_fetch_falls_back_to_the_leader(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        leader, other = await with_topic(cluster)
        await leader.broker.publisher.publish("events", 0, batch_of(b"x", b"y", b"z"), "c").wait()
        await cluster.agreed("events")
        replica = cluster.replica(other.node_id, "events")
        replica.state.next_offset = 1  # as if it were far behind
        found = await other.broker.reader.fetch("events", 0, 2, 1_000, 0, True).wait()
        assert found.next_offset == 3
        replica.state.next_offset = 3
        replica._is_follower = False  # as if it were fenced
        assert (await other.broker.reader.fetch("events", 0, 0, 1_000, 0, True).wait()).next_offset == 3


async def test_new_compacted_replica_serves_reads_only_after_catching_up(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path) as cluster:
        leader, other = await with_topic(cluster)
        await leader.broker.admin.change("events", {"cleanup": "compact"}).wait()
        replica = cluster.replica(other.node_id, "events")
        await until(lambda: replica.publishes.needs_keys)
        for value in (b"x", b"y"):
            batch = BatchBuilder()
            batch.append(value, b"key", timestamp_ms=1_000)
            await leader.broker.publisher.publish("events", 0, batch.build(), "c").wait()
        await cluster.agreed("events")
        replica.state.next_offset = 1  # as if it were behind
        for _ in range(3):
            assert (await other.broker.reader.fetch("events", 0, 0, 1_000, 0, True).wait()).next_offset == 2
        replica.state.next_offset = 2
        waiting = other.broker.reader.fetch("events", 0, 2, 1_000, 20_000, True)
        await until(lambda: replica.fetches.next_deadline_ns is not None)  # it is read here now
        waiting.abandon()


@pytest.mark.verify
async def test_nearest_readers_survive_leader_changes(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        _, other = await with_topic(cluster)
        values = [b"%d" % number for number in range(300)]
        async with client_of(other, Wires()) as client, trio.open_nursery() as nursery:
            topic = await client.topic("events", create=False)

            async def publish() -> None:
                for number, value in enumerate(values):
                    await topic.publish(value)
                    if number % 100 == 50:
                        await cluster.move("events")

            nursery.start_soon(publish)
            seen: list[bytes] = []
            with trio.fail_after(60):
                async with topic.subscribe("all", nearest=True) as subscription:
                    async for message in subscription:
                        seen.append(message.value)
                        if len(seen) == len(values):
                            break
            assert seen == values
            all_of_it = [message.value async for message in topic.read(to_end=True, nearest=True)]
            assert all_of_it == values, "the end is the leader's, however far this replica is"


@pytest.mark.verify
async def test_producer_connects_to_the_leader_and_follows_changes(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        leader, other = await with_topic(cluster)
        wires, values = Wires(), [b"%d" % number for number in range(600)]
        async with client_of(other, wires) as client:
            topic = await client.topic("events", create=False)
            for value in values[:30]:
                await topic.publish(value)
            assert wires.made == [address_of(other), address_of(leader)]
            async with topic.producer(batch_bytes=100) as producer:
                for number, value in enumerate(values[30:]):
                    await producer.send(value)
                    if number % 200 == 199:
                        await cluster.move("events")
            found = [message.value async for message in topic.read(to_end=True)]
            assert found == values


async def test_publishes_are_forwarded_when_the_leader_is_unreachable(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        leader, other = await with_topic(cluster)
        wires = Wires()
        wires.cut.add(address_of(leader))
        async with client_of(other, wires) as client:
            topic = await client.topic("events", create=False)
            for number in range(30):
                assert (await topic.publish(b"%d" % number)).offset == number
        assert wires.made == [address_of(other), address_of(leader)]


async def test_disconnect_cancels_forwarded_fetches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetcher, "FETCH_WAIT_MS", FETCH_WAIT_MS_MAX)
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("topic", "events", {}))
        via, leader = await follower(cluster, "events"), await cluster.leader("events")
        waiting = leader.peers.link(via.node_id)
        async with client_of(via, Wires()) as client:
            topic = await client.topic("events", create=False)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(read_for_ever, topic)
                await until(lambda: waiting._channels.serving == 1)
                nursery.cancel_scope.cancel()
        await until(lambda: waiting._channels.serving == 0)


async def read_for_ever(topic: plait.Topic) -> None:
    async for _ in topic.read():
        pass
