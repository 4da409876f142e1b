"""WAIT and WAITAOF, and the figures about keys."""

import signal

import pytest
import redis

from node.broker.redis.copies import GROUPS_REMEMBERED, UsedGroups
from tests.integration.amqp.broker import wait_until


def test_one_node_has_synced_and_has_no_replica(client, key):
    assert client.wait(0, 0) == 0
    client.xadd(key, {"a": 1})
    assert client.waitaof(1, 0, 0) == [1, 0]
    assert client.wait(1, 20) == 0
    assert client.pipeline().xadd(key, {"a": 2}).wait(1, 0).execute()[1] == 0
    client.delete(key)
    assert client.waitaof(1, 0, 0) == [1, 0]
    with pytest.raises(redis.ResponseError, match="timeout is negative"):
        client.wait(0, -1)


@pytest.mark.verify
def test_only_replicas_that_have_the_writes_count(cluster):
    leader = cluster.catalogue_leader()
    with leader.client() as client, leader.client() as other:
        client.xadd("orders", {"a": 1})
        client.set("name", "value")
        assert client.waitaof(1, 2, 0) == [1, 2]
        assert client.wait(3, 20) == 2
        with cluster.native() as native:
            native.topic("single", partitions=1, replicas=1)
        other.xadd("single", {"a": 1})
        assert [other.wait(1, 20), other.wait(1, 20)] == [0, 0]

        paused = next(node for node in cluster.nodes if node not in (leader, cluster.leader("orders")))
        client.xadd("orders", {"a": 2})
        assert client.wait(2, 0) == 2
        paused.process.send_signal(signal.SIGSTOP)
        client.xadd("orders", {"a": 3})  # the same arguments, so the gateway reuses its plan
        assert client.wait(1, 0) == client.wait(2, 50) == 1
        paused.process.send_signal(signal.SIGCONT)
        assert client.wait(2, 0) == 2


@pytest.mark.verify
def test_a_replica_that_is_down_does_not_count(cluster):
    """The counts are those of Redis 8.8 with two replicas, of which one is killed and restarted."""
    node = cluster.catalogue_leader()
    with node.client() as earlier, node.client() as unused:
        earlier.xadd("orders", {"a": 1})
        assert earlier.wait(2, 0) == unused.wait(2, 0) == 2
        down = next(each for each in cluster.nodes if each not in (node, cluster.leader("orders")))
        down.kill()
        wait_until(lambda: earlier.wait(2, 20) == unused.wait(2, 20) == 1)
        assert earlier.waitaof(1, 2, 20) == unused.waitaof(1, 2, 20) == [1, 1]
        with node.client() as later:
            assert later.wait(2, 20) == later.wait(0, 0) == 1
        down.start()
        wait_until(lambda: earlier.wait(1, 0) == unused.wait(1, 0) == 2)


def test_a_connection_remembers_that_it_has_used_too_many_streams():
    used = UsedGroups()
    for group in range(GROUPS_REMEMBERED + 1):
        assert not used.has_overflowed
        used.add(group)
    assert used.has_overflowed
    assert len(used.counts) == GROUPS_REMEMBERED


def test_keyspace_counts_streams_and_strings(broker, key):
    with broker.client(db=11) as client:
        client.flushdb()
        assert "db11" not in client.info("keyspace")
        client.xadd(key, {"a": 1})
        client.expire(key, 100)
        client.set("lasting", 1)
        client.set("brief", 1, ex=300)
        counts = client.info("keyspace")["db11"]
        assert (counts["keys"], counts["expires"]) == (3, 2)
        assert 150_000 < counts["avg_ttl"] <= 200_000
        assert "db11" in client.info("all")

        with client.pipeline(transaction=False) as pipeline:
            for number in range(4_000):
                pipeline.set(f"many-{number}", 1, ex=300 if number % 2 else None)
            pipeline.execute()
        counts = client.info("keyspace")["db11"]
        assert counts["keys"] == client.dbsize() == 4_003
        assert 1_500 < counts["expires"] < 2_500
        client.flushdb()


def test_memory_usage_follows_the_contents(client, key):
    assert client.memory_usage(key) is None
    client.set(f"{key}-string", bytes(500))
    assert 500 < client.memory_usage(f"{key}-string", samples=0) < 600
    for _ in range(10):
        client.xadd(key, {"data": bytes(1_000)})
    assert 10_000 < client.memory_usage(key) < 12_000
    client.xtrim(key, maxlen=0, approximate=False)
    wait_until(lambda: client.memory_usage(key) < 100)
    assert client.acl_whoami() == "default"
