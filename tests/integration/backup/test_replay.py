"""A replay of a tiered topic downloads each byte about once. The node is simulated, and its cache scaled down."""

from contextlib import asynccontextmanager

import pytest
import trio

from node.broker.kafka.topic_logs import FetchOptions, PartitionFetch
from node.records.archive_cache import EXPIRY_INTERVAL_MS, LONG_HOLD_MS
from tests.integration.backup.simulated_archive import Site
from tests.integration.virtual_time import in_virtual_time

PARTITIONS = 8
RECORDS = 24
RECORD_BYTES = 100_000
CACHE_BYTES = 4 << 20
long = pytest.mark.verify


@pytest.fixture(autouse=True)
def small_cache(monkeypatch):
    monkeypatch.setattr("node.records.archive_cache.CACHE_BYTES", CACHE_BYTES)
    monkeypatch.setattr("tests.sim.network.WINDOW_BYTES", 64 << 20)  # a full window makes ever smaller pieces


@asynccontextmanager
async def archived_topic(broker):
    """Yield a topic with three extents in each partition."""
    async with broker.connect() as client:
        site = Site(client, broker.objects)
        topic = await client.topic("log", partitions=PARTITIONS, local_retention_ms=1)
        for number in range(PARTITIONS * RECORDS):
            await topic.publish(site.random.randbytes(RECORD_BYTES), partition=number % PARTITIONS)
        await site.write(1)
        yield topic


def downloads_per_byte(broker):
    return broker.node.replicas.archive.downloaded_bytes / (PARTITIONS * RECORDS * RECORD_BYTES)


async def fetch_once(broker, positions, fetch_bytes):
    """Advance like Kafka's Java consumer, which puts the partitions that had records last."""
    fetches = [PartitionFetch("test.log", number, offset, fetch_bytes) for number, offset in positions.items()]
    await broker.node.broker.logs.fetch_many(fetches, FetchOptions(0, 50 << 20, 0, uncommitted=False))
    served = [fetch for fetch in fetches if fetch.result.batches]
    assert served
    for fetch in served:
        del positions[fetch.partition]
        positions[fetch.partition] = fetch.result.next_offset


@pytest.mark.parametrize(
    ("fetch_bytes", "pause_s", "may_grow"),
    [
        (250_000, 0, False),
        pytest.param(250_000, 0, True, marks=long),
        pytest.param(350_000, 60, True, marks=long),
        pytest.param(1, 0, True, marks=long),
        pytest.param(1, 0, False, marks=long),
        pytest.param(1 << 20, 0, False, marks=long),
        pytest.param(8 << 20, 0, False, marks=long),
    ],
)
@in_virtual_time
async def test_fetches_download_each_byte_once(plait_broker, monkeypatch, fetch_bytes, pause_s, may_grow):
    if not may_grow:
        monkeypatch.setattr("node.records.archive_cache.GROWN_BYTES", CACHE_BYTES)
    async with archived_topic(plait_broker):
        positions = dict.fromkeys(range(PARTITIONS), 0)
        while min(positions.values()) < RECORDS:
            await fetch_once(plait_broker, positions, fetch_bytes)
            assert may_grow or plait_broker.node.replicas.archive._size_bytes <= CACHE_BYTES
            await trio.sleep(pause_s)
    assert 1 <= downloads_per_byte(plait_broker) < 1.1


@long
@pytest.mark.parametrize("prefetch", [8, 100])
@in_virtual_time
async def test_a_shared_subscription_downloads_each_byte_once(plait_broker, prefetch):
    async with (
        archived_topic(plait_broker) as topic,
        topic.subscribe("late", shared=True, from_="beginning", prefetch=prefetch) as consumer,
    ):
        for _ in range(PARTITIONS * RECORDS):
            message = await anext(aiter(consumer))
            await message.ack()
    assert 1 <= downloads_per_byte(plait_broker) < 1.1


@long
@in_virtual_time
async def test_the_cache_shrinks_after_a_reader_has_left(plait_broker):
    cache = plait_broker.node.replicas.archive
    async with archived_topic(plait_broker):
        await fetch_once(plait_broker, dict.fromkeys(range(PARTITIONS), 0), 250_000)
    assert cache._size_bytes > CACHE_BYTES
    await trio.sleep((LONG_HOLD_MS + 2 * EXPIRY_INTERVAL_MS) / 1_000)
    assert cache._size_bytes <= CACHE_BYTES


@long
@in_virtual_time
async def test_a_replay_that_exceeds_the_cache_does_not_flush_it(plait_broker, monkeypatch):
    monkeypatch.setattr("node.records.archive_cache.CACHE_BYTES", 4 * CACHE_BYTES)
    async with archived_topic(plait_broker):
        for partition in [*range(PARTITIONS)] * 2:
            positions = {partition: 0}
            while positions[partition] < RECORDS:
                await fetch_once(plait_broker, positions, 250_000)
    assert downloads_per_byte(plait_broker) < 1.5
