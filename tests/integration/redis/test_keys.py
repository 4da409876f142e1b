"""Strings, expiry, locks and the commands on keys of any type."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from redis.exceptions import LockNotOwnedError, NoPermissionError, NoScriptError, ResponseError

from tests.integration.amqp.broker import wait_until
from tests.integration.redis.broker import running_broker

KEYS = [b"", b".", b"plait.subscriptions", b"\x00\xff\x1f", b"a%db3", b"100%", "é".encode(), b"a b\r\n"]


def test_set_conditions_and_previous_value(client, key):
    assert client.set(key, "a", xx=True) is None
    assert client.set(key, "a", nx=True)
    assert client.set(key, "b", nx=True, get=True) == b"a"
    assert client.set(key, "", xx=True, get=True) == b"a"
    assert client.mget(key, key + "-missing") == [b"", None]
    assert (client.type(key), client.exists(key, key)) == (b"string", 2)
    assert client.getdel(key) == b""
    assert (client.get(key), client.type(key), client.delete(key)) == (None, b"none", 0)


def test_deadline_options(client, key):
    assert (client.ttl(key), client.expire(key, 100)) == (-2, False)
    client.set(key, "a")
    assert (client.ttl(key), client.expire(key, 100, gt=True), client.persist(key)) == (-1, False, False)
    assert client.expire(key, 1000, lt=True)
    assert not client.expire(key, 2000, nx=True)
    client.set(key, "b", keepttl=True)
    assert 900 < client.ttl(key) <= 1000
    assert client.pexpireat(key, 2**62)
    assert client.pexpiretime(key) == 2**62
    assert client.persist(key)
    assert client.expire(key, -1)
    assert client.get(key) is None


def test_expired_string_frees_its_key(client, key):
    client.set(key, "a", px=20)
    wait_until(lambda: client.set(key, "b", nx=True))
    assert (client.get(key), client.ttl(key)) == (b"b", -1)


def test_any_bytes_are_a_key_and_databases_are_separate(broker):
    with broker.client(db=3) as three, broker.client(db=4) as four, broker.client() as zero:
        for number, each in enumerate((zero, three, four)):
            for key in KEYS:
                each.set(key, b"%d%b" % (number, key))
        assert sorted(three.keys()) == sorted(three.scan_iter(count=2)) == sorted(KEYS)
        assert three.keys("a*3") == [b"a%db3"]
        assert list(three.scan_iter(_type="stream")) == []
        three.flushdb()
        assert (three.dbsize(), four.dbsize()) == (0, len(KEYS))
        assert zero.mget(KEYS) == [b"0" + key for key in KEYS]
        assert zero.delete(*KEYS, *KEYS) == len(KEYS)


def test_oversized_key_and_value_are_refused(client, key):
    with pytest.raises(ResponseError, match="at most 1,024"):
        client.set("k" * 1025, "a")
    assert (client.get("k" * 1025), client.getdel("k" * 1025)) == (None, None)
    with pytest.raises(ResponseError, match="at most 17,825,792 bytes"):
        client.set(key, bytes((17 << 20) + 1))


def test_lock(client, key):
    lock, rival = client.lock(key, timeout=100), client.lock(key, timeout=100)
    assert lock.acquire(blocking=False)
    assert not rival.acquire(blocking=False)
    lock.extend(100)
    lock.extend(-1000)
    assert client.ttl(key) > 100
    lock.reacquire()
    assert client.ttl(key) <= 100
    with pytest.raises(LockNotOwnedError):
        rival.do_release(b"another token")
    lock.release()
    assert rival.acquire(blocking=False)


def test_other_scripts_are_refused(client):
    with pytest.raises(ResponseError, match="no Lua"):
        client.eval("return 1", 0)
    with pytest.raises(NoScriptError):
        client.evalsha("0" * 40, 0)


def test_flush_spares_topics_of_other_protocols(broker, key):
    with broker.client(db=5) as client, broker.native() as native:
        native.topic(f"{key}%db5")
        client.xadd("stream", {"a": "b"})
        client.set("string", "a")
        assert client.dbsize() == 3
        with pytest.raises(ResponseError, match="another protocol"):
            client.set(key, "a")
        client.flushdb()
        assert (client.keys(), client.type(key)) == ([key.encode()], b"stream")
        assert client.delete(key) == 1


def test_queues_and_partitioned_topics_are_not_keys(broker, client, key):
    with broker.native() as native:
        native.queue(key)
        native.topic(f"{key}-wide", partitions=2)
    assert (client.keys(f"{key}*"), client.delete(key, f"{key}-wide"), client.expire(key, 0)) == ([], 0, False)
    with pytest.raises(ResponseError, match=r"WRONGTYPE.* a queue"):
        client.set(key, "a")
    with pytest.raises(ResponseError, match=r"WRONGTYPE.* 2 partitions"):
        client.xadd(f"{key}-wide", {"a": "b"})


def test_set_replaces_a_stream(client, key):
    client.xadd(key, {"a": "b"})
    with pytest.raises(ResponseError, match="WRONGTYPE"):
        client.get(key)
    assert client.set(key, "a", nx=True) is None
    assert client.set(key, "a", xx=True)
    with pytest.raises(ResponseError, match="WRONGTYPE"):
        client.xadd(key, {"a": "b"})


def test_expired_stream_is_deleted(broker, client, key):
    client.xadd(key, {"a": "b"}, id="5-0")
    assert client.expire(key, 0)
    assert client.xadd(key, {"a": "b"}, id="1-0") == b"1-0"
    assert client.ttl(key) == -1
    assert client.pexpire(key, 20)
    with broker.native() as native:
        wait_until(lambda: key not in [topic.name for topic in native.list()])


def test_permissions(tmp_path):
    (tmp_path / "password").write_text("admin-password")
    with running_broker(tmp_path, "--admin-password-file", str(tmp_path / "password")) as broker:
        with broker.native(user="admin", password="admin-password") as native:
            native.create_user("app", "app-password")
            native.grant("app", read=["own*", "readable"], write=["own*", "writable"])
            native.topic("own-stream")
        admin = broker.client(username="admin", password="admin-password")
        app = broker.client(username="app", password="app-password")
        for key in ("own", "readable", "writable", "secret"):
            admin.set(key, "a")
        for command in (
            "GET secret",
            "EXISTS missing",
            "GET writable",
            "GETDEL writable",
            "SET writable b GET",
            "SET readable b",
            "EXPIRE readable 0",
            "EXPIRE own-stream 0",
            f"XADD own-stream {2**64 - 1}-{2**64 - 1} a b",
            "DEL own own-stream",
            "FLUSHALL",
        ):
            with pytest.raises(NoPermissionError):
                app.execute_command(*command.split())
        assert sorted(app.keys()) == [b"own", b"own-stream", b"readable", b"writable"]
        assert app.set("writable", "b")
        assert (app.get("readable"), app.delete("own")) == (b"a", 1)


@pytest.mark.verify
def test_strings_survive_the_loss_of_each_node(cluster):
    for number, victim in enumerate(cluster.nodes):
        writer, reader = (node.client() for node in cluster.nodes if node is not victim)
        assert writer.set(f"before-{number}", "a")
        victim.kill()
        assert writer.set(f"after-{number}", "b", nx=True)
        assert reader.mget(f"before-{number}", f"after-{number}") == [b"a", b"b"]
        victim.start()
    assert [node.client().dbsize() for node in cluster.nodes] == [6, 6, 6]


@pytest.mark.verify
def test_changes_in_flight_during_a_failover_are_applied_once(cluster):
    def extend(lock):
        while not stop.is_set():
            lock.extend(1)
            extensions.append(lock)

    for number, victim in enumerate(cluster.nodes):
        client = next(node for node in cluster.nodes if node is not victim).client()
        lock, stop, extensions = client.lock(f"lock-{number}", timeout=600, thread_local=False), Event(), []
        assert lock.acquire(blocking=False)
        deadline_ms = client.pexpiretime(lock.name)
        client.xadd("expiring", {"a": "b"})
        client.pexpire("expiring", 300)
        with ThreadPoolExecutor(8) as pool:
            running = [pool.submit(extend, lock) for _ in range(8)]
            try:
                wait_until(lambda: len(extensions) > 20)  # noqa: B023
                victim.kill()
                target = len(extensions) + 20
                wait_until(lambda: len(extensions) > target)  # noqa: B023
            finally:
                stop.set()
        assert [each.exception() for each in running] == [None] * 8
        assert client.pexpiretime(lock.name) == deadline_ms + 1_000 * len(extensions)
        victim.start()
        with victim.native() as native:
            wait_until(lambda: not native.list())
