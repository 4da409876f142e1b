"""Strings in their own Raft group: counters, large values, scans, disk space, backups and recovery."""

import os
import socket
from itertools import pairwise

import pytest
import trio
from redis.exceptions import ResponseError

import plait
from node.broker.redis.strings import Operation, Value
from node.node import Node, NodeSettings
from plait.cli.main import main
from plait.wire.errors import StorageFull
from replication.runtime.real import real_environment
from replication.storage.settings import StorageSettings
from tests.integration.clusters import until
from tests.integration.disk_pressure import LOW, Machine
from tests.integration.nodes import crashing_node, disk_bytes, running_node
from tests.integration.redis.broker import running_broker
from tests.integration.storage.recover_helpers import corrupt, run_recover

SMALL_FILES = NodeSettings(storage=StorageSettings(wal_file_bytes=1 << 20, janitor_interval_ms=20))


def test_counters(client, key):
    assert [client.incr(key), client.incrby(key, 9), client.decr(key), client.decrby(key, 4)] == [1, 10, 9, 5]
    client.expire(key, 100)
    assert (client.incrbyfloat(key, 0.25), client.get(key), client.strlen(key)) == (5.25, b"5.25", 4)
    assert client.ttl(key) > 0
    for value, error in ((b"5.25", "not an integer"), (b"1" * 100, "not an integer"), (2**63 - 1, "overflow")):
        client.set(key, value)
        with pytest.raises(ResponseError, match=error):
            client.incr(key)


def test_mset_and_getex(client, key):
    a, b, c = (f"{key}-{each}" for each in "abc")
    client.xadd(b, {"a": "b"})
    assert client.mset({a: "1", b: "x" * 100})
    assert not client.msetnx({c: "3", a: "4"})
    assert client.mget(a, b, c) == [b"1", b"x" * 100, None]
    assert (client.getex(b, ex=100), client.ttl(b) > 0) == (b"x" * 100, True)
    assert (client.getex(b, persist=True), client.ttl(b)) == (b"x" * 100, -1)
    assert (client.getex(b, pxat=1), client.exists(b)) == (b"x" * 100, 0)


def test_pipeline_of_large_values_sees_its_own_writes(client, key):
    values = [os.urandom(size) for size in (16 << 20, 3 << 20, 65, 3 << 20)]
    pipeline = client.pipeline(transaction=False).set(key, values[0])
    for value in values[1:]:
        pipeline.get(key).set(key, value, get=True).strlen(key)
    replies = pipeline.getdel(key).get(key).execute()
    assert replies[1:-2] == [x for old, new in pairwise(values) for x in (old, old, len(new))]
    assert replies[-2:] == [values[-1], None]


def test_reads_wait_for_a_client_that_does_not_read(broker, client, key):
    client.set(key, bytes(3 << 20))
    with socket.create_connection(("127.0.0.1", broker.redis_port), 30) as raw, raw.makefile("rb") as replies:
        raw.sendall(b"GET %b\r\n" % key.encode() * 20 + b"INCR %b-done\r\n" % key.encode())
        assert replies.readline() == b"$3145728\r\n"
        assert [client.get(f"{key}-done") for _ in range(50)] == [None] * 50
        assert sum(len(line) > 100 for line in iter(replies.readline, b":1\r\n")) == 20


def test_scan_returns_each_lasting_key_once_while_others_change(broker):
    with broker.client(db=6) as client:
        lasting = {b"key-%d" % number for number in range(6_000)}
        client.mset(dict.fromkeys(lasting, "a"))
        lasting |= {key for key in (b"stream-1", b"stream-2") if client.xadd(key, {"a": "b"})}
        assert client.dbsize() == client.exists(*lasting) == len(lasting)
        found = []
        for key in client.scan_iter(count=200):
            found.append(key)
            if len(found) % 500 == 0:
                client.set(f"new-{len(found)}", "a")
        assert sorted(key for key in found if not key.startswith(b"new-")) == sorted(lasting)
        client.flushdb()
        assert client.dbsize() == 0


@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_new_queue_or_topic_does_not_replace_a_string(broker, client, key, kind):
    client.set(key, "a")
    with broker.native() as native:
        with pytest.raises(plait.WrongKind, match="is a Redis string"):
            getattr(native, kind)(key)
        assert client.get(key) == b"a"
        client.delete(key)
        getattr(native, kind)(key)


@pytest.mark.verify
def test_backup_has_strings_of_any_size(tmp_path):
    values = {b"key-%d" % n: os.urandom(n % 200) for n in range(2_500)}
    values |= {b"shop.large-%d" % n: os.urandom(3 << 20) for n in range(3)}
    with running_broker(tmp_path / "old") as broker, broker.client() as client:
        client.mset(values)
        client.set("brief", "a", exat=2**40)
        with broker.native() as native:
            native.create_namespace("shop")
        assert not main(["backup", str(tmp_path / "backup"), "--server", broker.ready["native"]])
    with running_broker(tmp_path / "new") as broker, broker.client() as client:
        assert not main(["restore", str(tmp_path / "backup"), "--server", broker.ready["native"]])
        assert client.mget(values) == list(values.values())
        assert (client.dbsize(), client.expiretime("brief")) == (len(values) + 1, 2**40)


async def run(node, action, name, value=None, **options):
    operation = Operation(action, [name], [] if value is None else [Value(value)], **options)
    found = (await node.broker.strings.run([operation])).items[0].values
    return found[0].data if found and found[0] else None


@pytest.mark.verify
async def test_dead_values_leave_the_disk_and_live_ones_survive_a_crash(tmp_path):
    async with crashing_node(tmp_path, SMALL_FILES) as node:
        for number in range(80):
            await run(node, "set", f"kept-{number}", b"%0100d" % number)
            await run(node, "set", f"large-{number}", bytes(100_000), deadline="after", deadline_ms=1_000)
        await node.store.flush()
        await until(lambda: disk_bytes(tmp_path) < 1 << 20)
    async with running_node(tmp_path, SMALL_FILES) as node:
        assert [await run(node, "get", f"kept-{n}") for n in range(80)] == [b"%0100d" % n for n in range(80)]
        numbers = [*range(79, -1, -3), 7, 7]
        (outcome,) = (await node.broker.strings.run([Operation("get", [f"kept-{n}" for n in numbers])])).items
        assert [int(each.data) for each in outcome.values] == numbers
        assert await node.broker.strings.count(0) == 80


async def test_full_disk_refuses_only_what_adds_data(tmp_path):
    machine = Machine()
    async with trio.open_nursery() as nursery:
        node = await Node.open(machine.has(real_environment(str(tmp_path), nursery)), SMALL_FILES)
        await run(node, "set", "a", b"1")
        machine.free_bytes = LOW
        await until(lambda: node.pressure.storage == "low")
        with pytest.raises(StorageFull):
            await run(node, "set", "b", b"2")
        assert [await run(node, "delete", name, wants_previous=True) for name in "ab"] == [b"1", None]
        await node.close()
        nursery.cancel_scope.cancel()


async def test_recover_keeps_the_readable_strings(tmp_path):
    async with running_node(tmp_path, SMALL_FILES) as node:
        for name in ("first", "damaged", "last"):
            await run(node, "set", name, f"value of {name}".encode() * 10)
        await node.store.flush()
    corrupt(tmp_path, b"value of damaged")
    assert any("Redis strings are damaged" in each for each in (await run_recover(tmp_path)).report.warnings)
    async with running_node(tmp_path, SMALL_FILES) as node:
        await run(node, "set", "new", b"value of new" * 10)
        found = [await run(node, "get", name) for name in ("first", "damaged", "last", "new")]
    assert found == [b"value of first" * 10, None, b"value of last" * 10, b"value of new" * 10]
