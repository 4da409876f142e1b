"""Partitions with more gaps than feature level 6 allows."""

from __future__ import annotations

import pytest

from node.state.compaction import GAPS_MAX
from tests.growth.rows import compaction
from tests.integration.redis.broker import running_broker, running_cluster

pytestmark = [pytest.mark.verify, pytest.mark.timeout(900)]


def test_xdel_continues_past_the_gap_limit_and_a_crash(tmp_path):
    entries = 2 * GAPS_MAX + 4_000
    with running_broker(tmp_path) as broker:
        client = broker.client(socket_timeout=120)
        for start in range(1, entries, 2_000):
            pipeline = client.pipeline(transaction=False)
            for number in range(start, start + 2_000):
                pipeline.xadd("events", {"n": number}, id=f"{number}-0")
            assert client.xdel("events", *pipeline.execute()[1::2]) == 1_000
        broker.kill()
        broker.start()
        client = broker.client(socket_timeout=120)
        assert client.xlen("events") == entries // 2
        assert client.xdel("events", "3-0", "4-0") == 1
        assert [entry_id for entry_id, _ in client.xrange("events", count=3)] == [b"1-0", b"5-0", b"7-0"]


def test_new_leader_continues_compaction_past_the_gap_limit(tmp_path):
    keys = 2 * GAPS_MAX + 20_000
    with running_cluster(tmp_path) as cluster:
        log = compaction.Log(cluster, keys)
        log.publish([*range(keys), *range(0, keys, 2)])
        log.compact()
        cluster.leader(compaction.TOPIC).kill()
        log.check(keys - 2_000, 2_000)
        log.publish([*range(3, keys, 4)] * 2, deletes=[1, keys - 3])
        log.compact()
        for first in 0, keys - 2_000, 3 * keys // 2:
            log.check(first, 2_000)
