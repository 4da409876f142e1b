"""Adding, reading, deleting and trimming stream entries, with redis-py."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer
from redis import ResponseError


def ids(entries):
    return [entry_id.decode() for entry_id, _ in entries]


def add(client, key, numbers, **options):
    pipeline = client.pipeline(transaction=False)
    for number in numbers:
        pipeline.xadd(key, {"n": number}, id=f"{number}-0", **options)
    return pipeline.execute(raise_on_error=False)


def test_pipelined_adds_fail_one_by_one(client, key):
    results = add(client, key, [1, 5, 3, 5, 7])
    assert [each if isinstance(each, bytes) else None for each in results] == [b"1-0", b"5-0", None, None, b"7-0"]
    assert client.xadd(key, {"a": 1}, id="7-*") == b"7-1"
    with pytest.raises(ResponseError, match="equal or smaller"):
        client.xadd(key, {"a": 1}, id="6-*")
    assert ids(client.xrange(key)) == ["1-0", "5-0", "7-0", "7-1"]
    assert ids(client.xrevrange(key, "(7-1", "2", count=5)) == ["7-0", "5-0"]
    assert client.xadd(f"{key}-missing", {"a": 1}, nomkstream=True) is None


def test_deletes_and_trims_keep_the_length_exact(client, key):
    add(client, key, range(1, 301), maxlen=290, approximate=False)
    assert client.xdel(key, "5-0", "12-0", "12-0", "300-0", "12-1") == 2
    assert client.xlen(key) == 288
    assert client.xtrim(key, maxlen=150) == 89  # up to the end of the first block
    assert client.xtrim(key, minid="298", approximate=False) == 197
    assert ids(client.xrange(key)) == ["298-0", "299-0"]
    with pytest.raises(ResponseError, match="max_deleted_entry_id"):
        client.execute_command("XSETID", key, "299-0")
    client.execute_command("XSETID", key, "900-5")
    assert client.xadd(key, {"a": 1}, id="900-*", minid="900", approximate=False) == b"900-6"
    assert client.xlen(key) == 1


def test_add_recreates_a_deleted_or_expired_key(client, key):
    for remove in (client.delete, lambda key: client.pexpireat(key, 1)):
        assert add(client, key, [7]) + add(client, key, [8, 9]) == [b"7-0", b"8-0", b"9-0"]
        remove(key)
    assert add(client, key, [1, 2]) == [b"1-0", b"2-0"]


def test_ranges_span_pages(client, key):
    add(client, key, range(1, 2_101))
    expected = [f"{number}-0" for number in range(1, 2_101)]
    assert ids(client.xrange(key)) == expected
    assert ids(client.xrevrange(key, count=2_050)) == expected[:49:-1]


def test_repeated_token_returns_the_first_id(client, key):
    pipeline = client.pipeline(transaction=False)
    for token in "abab":
        pipeline.execute_command("XADD", key, "IDMP", "producer", token, "*", "a", "1")
    first, second, *repeats = pipeline.execute()
    assert repeats == [first, second]
    assert ids(client.xrange(key)) == [first.decode(), second.decode()]


def test_blocked_read_wakes_for_a_new_key(broker, client, key):
    client.xadd(f"{key}-idle", {"a": 1})
    assert not client.xread({f"{key}-idle": "$"}, block=1)
    with broker.client(protocol=2) as reader, ThreadPoolExecutor(1) as pool:
        read = pool.submit(reader.xread, {f"{key}-idle": "$", key: "0"}, block=0)
        entry_id = client.xadd(key, {"a": 2})
        assert read.result(20) == [[key.encode(), [(entry_id, {b"a": b"2"})]]]


def test_kafka_records_get_ids_above_explicit_ones(broker, client, key):
    future_ms = 1 << 60
    add(client, key, [future_ms])
    producer = Producer({"bootstrap.servers": broker.bootstrap, "compression.type": "gzip"})
    producer.produce(key, b"body", b"k", headers=[("h", b"v")])
    assert producer.flush(20) == 0
    fields = {b"data": b"body", b"h": b"v", b"plait.key": b"k"}
    assert client.xrange(key, f"({future_ms}-0") == [(b"%d-1" % future_ms, fields)]


@pytest.mark.verify
def test_adds_are_stored_once_through_a_leader_kill(cluster, key):
    cluster.nodes[0].client().xadd(key, {"n": -1})
    leader = cluster.leader(key)
    client = next(node for node in cluster.nodes if node is not leader).client()

    def write():
        return [client.xadd(key, {"n": number}) for number in range(1_500)]

    with ThreadPoolExecutor(1) as pool:
        written = pool.submit(write)
        while client.xlen(key) < 200:
            assert not written.done()
        leader.kill()
        expected = [(entry_id, {b"n": b"%d" % number}) for number, entry_id in enumerate(written.result(60))]
    assert client.xrange(key)[1:] == expected
    assert client.xdel(key, expected[7][0]) == 1
    assert client.xtrim(key, maxlen=10, approximate=False) == 1_490
    client.xadd(key, {"n": 0}, maxlen=3, approximate=False)
    assert client.xlen(key) == 3
