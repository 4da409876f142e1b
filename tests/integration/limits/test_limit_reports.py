"""A limit that refuses or pauses work is named by `describe` and the overview, and counted once."""

import sys
from collections import Counter

import pytest
import trio

import plait
from cluster.admission import limit_log
from cluster.catalogue import topics
from node.broker import ANONYMOUS, BrokerSession
from node.delivery import inflight_window
from node.partition.redis import stream_group_reads
from tests.integration.clusters import running_cluster
from tests.integration.monitoring.stuck_helpers import reports
from tests.integration.nodes import batch_of, running_node

PLAIT = [sys.executable, "-m", "plait"]


def counts(*nodes):
    return dict(sum((node.pressure.limits_reached for node in nodes), Counter()))


@pytest.mark.verify
async def test_refusal_is_counted_once_and_described_through_every_node(tmp_path, monkeypatch):
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        queue = await client.queue("jobs", max_backlog_records=1, overflow="refuse")
        await queue.publish(b"fits")
        monkeypatch.setattr(topics, "TOPICS_MAX", 1)
        nodes = list(map(cluster.node, (1, 2, 3)))
        for number, node in enumerate(nodes, start=1):
            session = BrokerSession(node.broker, ANONYMOUS, "")
            with pytest.raises(plait.Overloaded) as full:
                await node.broker.publisher.publish("jobs", 0, batch_of(b"refused"), "c").wait()
            with pytest.raises(plait.LimitReached) as many:
                await node.broker.admin.create("queue", "another", {}).wait()
            assert set(session.names.error(full.value).details) == {"reason", "retry_after_ms"}
            assert session.names.error(many.value).details == {"reason": "topics"}
            assert counts(*nodes) == {"backlog": number, "topics": number}
            assert "Cause: backlog: " in (await node.broker.admin.describe("jobs").wait()).stuck[1].message
        status = await client.cluster_status()
        assert [list(each["limits_reached"]) for each in status["nodes"]] == [["topics"]] * 3
        shown = await trio.run_process(
            [*PLAIT, "cluster", "status", "--server", cluster.addresses], capture_stdout=True
        )
        assert b"node 3 reached the limit topics in the last minute: " in shown.stdout
        await reports(queue, "no_consumers", "backpressure")
        monkeypatch.setattr(limit_log, "RECENT_MS", 0)
        await reports(queue, "no_consumers")


async def test_sdk_does_not_retry_a_limit_that_waiting_cannot_clear(tmp_path, monkeypatch):
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        monkeypatch.setattr(topics, "TOPICS_MAX", 0)
        with pytest.raises(plait.LimitReached):
            await client.queue("jobs")
        assert counts(*map(cluster.node, (1, 2, 3))) == {"topics": 1}


async def test_full_window_is_described_until_delivery_resumes(tmp_path, monkeypatch):
    monkeypatch.setattr(inflight_window, "LARGE_WINDOW_MAX", 2)
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        queue = await client.queue("jobs")
        await queue.publish_many([b"1", b"2", b"3"])
        async with queue.consume() as consumer:
            held = [await anext(consumer), await anext(consumer)]
            await reports(queue, "limit_reached")
            assert "unacknowledged_messages" in (await queue.describe()).stuck[0]["message"]
            assert counts(*map(cluster.node, (1, 2, 3))) == {"unacknowledged_messages": 1}
            await held[0].ack()
            await anext(consumer)
            await reports(queue)


async def test_refusal_of_a_redis_group_is_described(tmp_path, monkeypatch):
    monkeypatch.setattr(stream_group_reads, "LIMITS", stream_group_reads.LIMITS._replace(groups=1))
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("topic", "events", {"partitions": 1}).wait()
        await broker.stream_groups.open(lambda _: "events", b"first").create(0, None)
        with pytest.raises(plait.LimitReached):
            await broker.stream_groups.open(lambda _: "events", b"second").create(0, None)
        (reason,) = (await broker.admin.describe("events").wait()).stuck
        assert "Cause: redis_groups: " in reason.message
        assert counts(node) == {"redis_groups": 1}
