"""`prefetch_bytes` bounds what a consumer buffers, at the leader and through another node."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import anyio
import pytest

import plait
from plait.pytest_plugin import PlaitBroker
from tests.integration.cluster.nearest_helpers import address_of
from tests.integration.cluster.routing_helpers import follower
from tests.integration.clusters import retrying, running_cluster

VALUE = bytes(10_000)


async def assert_throttled(target: plait.Queue | plait.Topic, consumer: plait.Consumer, looking: Any) -> None:
    for _ in range(60):
        await target.publish(VALUE)
    leased = sum(each.last - each.first + 1 for each in await looking.pending())
    assert leased < 30
    # The program may hold more than prefetch_bytes without acknowledging.
    with anyio.fail_after(60):
        held = [await anext(consumer) for _ in range(60)]
    assert [(each.offset, each.deliveries) for each in held] == [(offset, 1) for offset in range(60)]


@pytest.mark.parametrize("leases", ["durable", "soft"])
@pytest.mark.parametrize("prefetch_bytes", [1, 50_000])
async def test_full_buffer_stops_leasing(plait_broker: PlaitBroker, leases: Any, prefetch_bytes: int) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", leases=leases)
        async with queue.consume(prefetch_bytes=prefetch_bytes) as consumer:
            await assert_throttled(queue, consumer, queue)


async def test_shared_subscription_is_throttled(plait_broker: PlaitBroker) -> None:
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        async with topic.subscribe("billing", shared=True, prefetch_bytes=50_000) as consumer:
            await assert_throttled(topic, consumer, topic.shared_subscription("billing"))


@pytest.mark.verify
async def test_consumer_on_a_follower_is_throttled(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "jobs", {}))
        node = await follower(cluster, "jobs")
        async with plait.connect(address_of(node)) as client:
            queue = await client.queue("jobs")
            async with queue.consume(prefetch_bytes=50_000) as consumer:
                await assert_throttled(queue, consumer, queue)


@pytest.mark.parametrize("value", [0, -1, 1.5, "1MiB", True])
async def test_invalid_prefetch_bytes_is_refused(plait_broker: PlaitBroker, value: Any) -> None:
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs")
        with pytest.raises(plait.SettingInvalid, match="prefetch_bytes"):
            queue.consume(prefetch_bytes=value)
