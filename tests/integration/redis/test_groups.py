"""Consumer groups, through redis-py."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from redis import ResponseError

from tests.integration.amqp.broker import wait_until


def fill(client, key, count):
    client.xgroup_create(key, "g", "0", mkstream=True)
    with client.pipeline(transaction=False) as pipeline:
        for number in range(1, count + 1):
            pipeline.xadd(key, {"n": number}, id=f"{number}-0")
        pipeline.execute()


def read(client, key, consumer, position=">", **options):
    found = client.xreadgroup("g", consumer, {key: position}, **options)
    return [number(entry[0]) for _, entries in found or () for entry in entries]


def number(entry_id):
    return int(entry_id.partition(b"-")[0])


def pending(client, key):
    rows = client.xpending_range(key, "g", "-", "+", 10_000)
    return [(number(row["message_id"]), row["consumer"], row["times_delivered"]) for row in rows]


def test_entries_stay_pending_after_a_disconnect_until_acknowledged(broker, client, key):
    fill(client, key, 4)
    with broker.client() as other:
        assert read(other, key, "a", count=2) == [1, 2]
    assert read(client, key, "b", count=1, noack=True) == [3]
    assert read(client, key, "b") == [4]
    assert read(client, key, "b") == read(client, key, "b", block=10) == []
    assert read(client, key, "a", "1") == [2]
    assert pending(client, key) == [(1, b"a", 1), (2, b"a", 2), (4, b"b", 1)]
    assert client.xack(key, "g", "1", "1", "3") == 1
    assert client.xgroup_delconsumer(key, "g", "a") == 1
    assert client.xpending(key, "g")["consumers"] == [{"name": b"b", "pending": 1}]


def test_pending_entries_outlive_trims_until_a_claim_drops_them(client, key):
    fill(client, key, 4)
    read(client, key, "a")
    client.xtrim(key, maxlen=3, approximate=False)
    client.xdel(key, "3")
    assert read(client, key, "a", "0") == [1, 2, 3, 4]
    assert client.xautoclaim(key, "g", "b", 0, count=3) == [b"4-0", [(b"2-0", {b"n": b"2"})], [b"1-0", b"3-0"]]
    assert pending(client, key) == [(2, b"b", 3), (4, b"a", 2)]


def test_claims_take_only_idle_or_nacked_entries(client, key):
    fill(client, key, 4)
    read(client, key, "a", count=3)
    assert client.xclaim(key, "g", "b", 600_000, ["1"]) == []
    assert client.xclaim(key, "g", "a", 0, ["2"], idle=700_000, justid=True) == [b"2-0"]
    assert client.execute_command("XNACK", key, "g", "SILENT", "IDS", 1, "3") == 1
    assert read(client, key, "b", claim_min_idle_time=600_000) == [3, 2, 4]
    assert pending(client, key) == [(1, b"a", 1), (2, b"b", 2), (3, b"b", 1), (4, b"b", 1)]


def test_an_entry_that_is_nacked_again_does_not_starve_the_others(client, key):
    fill(client, key, 3)
    read(client, key, "a")
    client.execute_command("XNACK", key, "g", "FAIL", "IDS", 3, 1, 3, 2)
    for expected in (1, 3, 2, 1):
        assert read(client, key, "a", count=1, claim_min_idle_time=600_000) == [expected]
        client.execute_command("XNACK", key, "g", "FAIL", "IDS", 1, expected)


def test_entries_that_were_claimed_together_keep_their_order(client, key):
    fill(client, key, 3)
    read(client, key, "a")
    client.xclaim(key, "g", "a", 0, [3, 1, 2])
    for _ in range(2):
        assert read(client, key, "b", claim_min_idle_time=0) == [3, 1, 2]


def test_a_read_claims_nothing_after_a_history_id(client, key):
    fill(client, key, 1)
    read(client, key, "a")
    client.execute_command("XREADGROUP", "GROUP", "g", "b", "CLAIM", 0, "STREAMS", key, key, 0, ">")
    assert pending(client, key) == [(1, b"a", 1)]


def test_the_highest_id_reads_new_entries(client, key):
    fill(client, key, 1)
    assert read(client, key, "a", f"{2**64 - 1}-{2**64 - 1}") == [1]


def test_xackdel_checks_ids_only_if_the_group_exists(client, key):
    fill(client, key, 1)
    assert client.xackdel(key, "missing", "x", "1") == [-1, -1]
    with pytest.raises(ResponseError, match="Invalid stream ID"):
        client.xackdel(key, "g", "x", "1")


def test_blocked_read_claims_an_entry_once_it_is_idle(client, key):
    fill(client, key, 1)
    read(client, key, "a")
    assert read(client, key, "b", claim_min_idle_time=100, block=0) == [1]


def test_concurrent_consumers_get_each_entry_once(client, key):
    fill(client, key, 300)

    def consume(name):
        return [each for batch in iter(lambda: read(client, key, name, count=7), []) for each in batch]

    with ThreadPoolExecutor() as pool:
        batches = list(pool.map(consume, "abcde"))
    assert sorted(each for batch in batches for each in batch) == list(range(1, 301))


@pytest.mark.parametrize("event", ["add", "rewind", "destroy", "delete"])
def test_blocked_read_wakes(broker, client, key, event):
    fill(client, key, 1)
    read(client, key, "a")
    with broker.native() as native, ThreadPoolExecutor() as pool:
        blocked = pool.submit(read, client, key, "b", block=0)
        wait_until(lambda: native.topic(key, create=False).subscriptions()[0]["consumers"] == 2)
        if event == "add":
            client.xadd(key, {"n": 2}, id="2")
            assert blocked.result() == [2]
        elif event == "rewind":
            client.xgroup_setid(key, "g", "0")
            assert blocked.result() == [1]
        else:
            client.xgroup_destroy(key, "g") if event == "destroy" else client.delete(key)
            with pytest.raises(ResponseError, match="NOGROUP"):
                blocked.result()


def test_blocked_reads_are_served_in_arrival_order(client, key):
    fill(client, key, 0)
    with ThreadPoolExecutor() as pool:
        blocked = []
        for name in "abcd":
            blocked.append(pool.submit(read, client, key, name, count=1, block=20_000))
            wait_until(lambda: len(client.xinfo_consumers(key, "g")) == len(blocked))
        assert read(client, key, "e", block=10) == []
        for entry_id in "1234":
            client.xadd(key, {"n": entry_id}, id=entry_id)
        assert [each.result() for each in blocked] == [[1], [2], [3], [4]]


def test_missing_group_fails_a_read_before_any_stream_delivers(client, key):
    fill(client, key, 1)
    with pytest.raises(ResponseError, match=f"NOGROUP No such key '{key}x' or consumer group 'g' in XREADGROUP"):
        client.xreadgroup("g", "a", {key: ">", f"{key}x": ">"})
    assert pending(client, key) == []
    assert client.xack(key, "other", "1") == 0
    with pytest.raises(ResponseError, match="BUSYGROUP"):
        client.xgroup_create(key, "g")
    with pytest.raises(ResponseError, match="512 bytes, not 513"):
        client.xgroup_createconsumer(key, "g", "c" * 513)


def test_group_is_listed_among_the_subscriptions(broker, client, key):
    fill(client, key, 5)
    read(client, key, "a", count=2)
    with broker.native() as native:
        (group,) = native.topic(key, create=False).subscriptions()
    assert group == {"subscription": "g", "kind": "redis", "lag_records": 5, "leased": 2, "consumers": 1}


@pytest.mark.verify
def test_consumers_miss_and_repeat_nothing_when_the_leader_is_killed(cluster, key):
    with cluster.nodes[0].client() as client:
        fill(client, key, 2_000)
    leader, seen = cluster.leader(key), []

    def consume(name):
        while batch := read(client, key, name, count=3):
            seen.extend(batch)
            assert client.xack(key, "g", *batch) == len(batch)

    with (
        next(node for node in cluster.nodes if node is not leader).client() as client,
        ThreadPoolExecutor() as pool,
    ):
        consumers = [pool.submit(consume, name) for name in "abcdef"]
        wait_until(lambda: len(seen) > 100)
        leader.kill()
        for consumer in consumers:
            consumer.result()
        assert sorted(seen) == list(range(1, 2_001))
        assert pending(client, key) == []
