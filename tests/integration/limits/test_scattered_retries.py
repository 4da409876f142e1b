"""Messages that wait for a retry do not hold up the ready messages behind them."""

import pytest
import trio

import plait
from node.delivery import inflight_window
from node.partition.consuming import filter_scan
from tests.integration.clusters import WAIT_S, running_cluster
from tests.integration.monitoring.stuck_helpers import reports


async def retry_odd(consumer, count):
    """Take `count` messages, and return their numbers."""
    seen = []
    with trio.fail_after(WAIT_S):
        while len(seen) < count:
            message = await anext(consumer)
            seen.append(int(message.value))
            message.nack_soon(delay_s=3_600) if seen[-1] % 2 else message.ack_soon()
    return seen


@pytest.mark.verify
async def test_retries_past_the_small_window_survive_failover_and_restart(tmp_path):
    half = inflight_window.WINDOW_RANGES_MAX + 500
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        queue = await client.queue("jobs")
        await queue.publish_many([b"%d" % number for number in range(2 * half)])
        async with queue.consume(prefetch=2_000) as consumer:
            assert set(await retry_odd(consumer, 2 * half)) == set(range(2 * half))
        leader = (await cluster.leader("jobs")).node_id
        await cluster.kill(leader)
        await queue.publish(b"-2")
        async with queue.consume() as consumer:
            assert await retry_odd(consumer, 1) == [-2]
        await cluster.start(leader)
        await cluster.agreed("jobs")
        assert cluster.replica(leader, "jobs").state.backlog_records() == half


@pytest.fixture
def small_window(monkeypatch):
    for module in (inflight_window, filter_scan):
        monkeypatch.setattr(module, "WINDOW_RANGES_MAX", 4)


async def test_filter_scans_past_the_retries(tmp_path, small_window):
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        topic = await client.topic("events")
        async with topic.subscribe("some", shared=True, filter=plait.Filter({"a": "1"})) as consumer:
            for number in range(20):
                await topic.publish(b"%d" % number, headers={"a": "1"})
                assert await retry_odd(consumer, 1) == [number]


@pytest.mark.verify
async def test_node_without_memory_pauses_at_the_small_window(tmp_path, small_window, monkeypatch):
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        queue = await client.queue("jobs")
        await queue.publish_many([b"%d" % number for number in range(20)])
        leader = await cluster.leader("jobs")
        async with queue.consume(prefetch=1) as consumer:
            with monkeypatch.context() as short:
                short.setattr(type(leader.pressure), "memory_percent", property(lambda _: 100, lambda *_: None))
                assert await retry_odd(consumer, 8) == list(range(8))
                await reports(queue, "limit_reached")
            assert await retry_odd(consumer, 12) == list(range(8, 20))
