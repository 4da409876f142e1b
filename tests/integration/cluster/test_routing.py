"""Requests sent to a follower are forwarded to the leader, also across leader changes."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from node.node import Node
from plait.wire.errors import NotFound
from tests.integration.cluster.routing_helpers import follower, other_leader
from tests.integration.clusters import retrying, running_cluster
from tests.integration.nodes import batch_of, idempotent
from tests.integration.single_node.node_helpers import read_all

BIG = bytes(150_000)
"""Larger than one link chunk, so a small message sent later could overtake it."""


async def test_follower_forwards_every_operation(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("topic", "events", {"partitions": 2}))
        broker = (await follower(cluster, "events")).broker
        for number in range(10):
            stored = await broker.publisher.publish("events", 0, batch_of(b"%d" % number), "c").wait()
            assert (stored.partition, stored.base_offset, stored.duplicate) == (0, number, False)
        assert await read_all(broker, "events") == [b"%d" % number for number in range(10)]
        assert (await broker.reader.locate("events", 0, "end").wait()).offset == 10
        await broker.offsets.commit("billing", "events", [(0, 4)]).wait()
        assert await broker.offsets.committed("billing", "events").wait() == [(0, 4)]
        described = await broker.admin.describe("events").wait()
        assert [each.end for each in described.partitions_detail] == [10, 0]
        (billing,) = await broker.admin.subscriptions("events").wait()
        assert (billing.subscription, billing.lag_records) == ("billing", 6)
        await broker.admin.delete("events").wait()
        with pytest.raises(NotFound):
            await broker.publisher.publish("events", 0, batch_of(b"x"), "c").wait()


async def test_forwarded_fetch_long_polls(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("topic", "events", {}))
        broker = (await follower(cluster, "events")).broker
        waiting = broker.reader.fetch("events", 0, 0, 1_000, 20_000)
        await broker.publisher.publish("events", 0, batch_of(b"x"), "c").wait()
        assert (await waiting.wait()).next_offset == 1


async def test_publishes_of_a_client_keep_their_order_whatever_their_sizes(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("topic", "events", {}))
        broker = (await follower(cluster, "events")).broker
        producer = await broker.publisher.new_producer().wait()
        batches = [
            idempotent(producer, number, (b"%d " % number) + (BIG if number % 3 == 0 else b""))
            for number in range(60)
        ]
        promises = [broker.publisher.publish("events", 0, batch, "c") for batch in batches]
        assert [(await promise.wait()).base_offset for promise in promises] == list(range(60))


@pytest.mark.verify
async def test_forwarded_publish_is_stored_once_across_failover(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("topic", "events", {}))
        values: list[bytes] = []
        leader = await cluster.leader("events")
        via = next(node for node in cluster.nodes if node is not leader)
        for _ in range(3):
            limiter = trio.CapacityLimiter(20)
            async with trio.open_nursery() as nursery:
                for number in range(300):
                    values.append(b"%d" % len(values))
                    nursery.start_soon(publish_within, limiter, via, values[-1])
                    if number == 150:
                        await limiter.acquire_on_behalf_of(cluster)
                        leader = await other_leader(cluster, "events", via)
                        await cluster.kill(leader.node_id)
                        limiter.release_on_behalf_of(cluster)
            await cluster.start(leader.node_id)
        found = await read_all(via.broker, "events")
        assert len(found) == len(values), "none is lost and none is there twice"
        assert sorted(found) == sorted(values)
        await cluster.agreed("events")


async def publish_within(limiter: trio.CapacityLimiter, via: Node, value: bytes) -> None:
    """One record without a producer id."""
    async with limiter:
        await via.broker.publisher.publish("events", 0, batch_of(value), "c").wait()
