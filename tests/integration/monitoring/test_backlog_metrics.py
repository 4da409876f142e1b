"""Backlog, lag and age metrics are bounded, reported once per cluster, and absent when unknown."""

from functools import partial

import pytest
import trio

from node.broker.overview import backlog_metrics, collector
from node.monitoring.collector import OTHER
from tests.integration.clusters import retrying, running_cluster
from tests.integration.monitoring.metrics_helpers import figures_of, metrics_of
from tests.integration.nodes import batch_of, running_node


async def scrape(node):
    metrics = metrics_of(node)
    metrics.cluster_sources = [partial(backlog_metrics.put_backlogs, overviews=node.broker.overview)]
    return await figures_of(metrics.scrape)


async def test_largest_backlogs_have_series_and_the_rest_are_summed(tmp_path, monkeypatch):
    monkeypatch.setattr(backlog_metrics, "ROWS_MAX", 2)
    async with running_node(tmp_path) as node:
        for name, count in {"a": 1, "b": 4, "c": 2, "d": 3, OTHER: 9}.items():
            await node.broker.admin.create("queue", name, {}).wait()
            await node.broker.publisher.publish(name, 0, batch_of(*[b"x"] * count), "test").wait()
        found = await scrape(node)
    shown = {key[1]: value for key, value in found.items() if key[0] == "queue_backlog_records"}
    assert shown == {"b": 4, "d": 3, OTHER: 12}


async def test_a_late_collection_is_replaced_by_the_previous_one_for_a_limited_time(tmp_path, monkeypatch):
    monkeypatch.setattr(collector, "CACHE_MS", 0)
    monkeypatch.setattr(collector, "CACHE_NS_PER_PARTITION", 0)
    backlog, age = ("queue_backlog_records", "jobs"), ("cluster_metrics_age_seconds",)
    async with running_node(tmp_path) as node:
        await node.broker.admin.create("queue", "jobs", {}).wait()
        assert (await scrape(node))[backlog] == 0
        await node.broker.publisher.publish("jobs", 0, batch_of(b"x"), "test").wait()
        async with node.broker.overview._lock:  # no collection can finish
            with monkeypatch.context() as patch:
                patch.setattr(backlog_metrics, "OVERVIEW_WAIT_MS", 20)
                found = await scrape(node)
                assert found[backlog] == 0
                assert found[age] > 0
                patch.setattr(collector, "FALLBACK_MS", 0)
                assert not {backlog, age} & (await scrape(node)).keys()
        assert (await scrape(node))[backlog] == 1


@pytest.mark.verify
async def test_one_node_reports_a_queue_and_omits_it_while_a_partition_is_unavailable(tmp_path):
    async with running_cluster(tmp_path) as cluster:
        broker = cluster.node(1).broker
        await retrying(lambda: broker.admin.create("queue", "orders", {"partitions": 3}))
        await retrying(lambda: broker.admin.create("queue", "single", {"partitions": 3, "replicas": 1}))
        for number in range(3):
            await retrying(partial(broker.publisher.publish, "orders", number, batch_of(b"a", b"b"), "test"))

        async def reports(key):
            return [found[key] for node in cluster.nodes if key in (found := await scrape(node))]

        async def expect(values, *key):
            with trio.fail_after(60):
                while await reports(key) != values:  # noqa: ASYNC110 - scrapes set no event
                    await trio.sleep(0.05)

        await expect([6], "queue_backlog_records", "orders")
        await expect([0], "queue_backlog_records", "single")
        await expect([0], "queue_oldest_message_age_seconds", "single")
        await cluster.kill((await cluster.leader()).node_id)
        await expect([1], "unavailable_partitions")
        await expect([6], "queue_backlog_records", "orders")
        assert await reports(("queue_backlog_records", "single")) == []
