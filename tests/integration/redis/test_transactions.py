"""MULTI on a real broker. The names of some tests cite the report of the same fault in another system."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
import redis

from tests.integration.amqp.broker import wait_until
from tests.integration.redis.broker import running_broker


def is_full(client):
    try:
        client.xadd("probe", {"n": 1})
    except redis.OutOfMemoryError:
        return True
    return False


@contextmanager
def full_disk(broker, client):
    with broker.native() as native:
        free_bytes = native.cluster_status()["nodes"][0]["disk_free_bytes"]
        native.change_cluster_settings({"min_free_bytes": free_bytes + (20 << 30)})
        wait_until(lambda: is_full(client))
        yield


def take_job(client, key):
    client.xgroup_create(key, "g", mkstream=True)
    job = client.xadd(key, {"n": 1})
    client.xreadgroup("g", "c", {key: ">"})
    return job


def test_a_full_disk_refuses_a_whole_transaction_that_adds_data(tmp_path):
    """Dragonfly 8275 and 8292."""
    with running_broker(tmp_path) as broker, broker.client() as client:
        job = take_job(client, "jobs")
        client.xadd("results", {"n": 0})
        client.set("lock", 1)
        with full_disk(broker, client):
            for transaction in (
                client.pipeline().xadd("results", {"n": 1}).xackdel("jobs", "g", job),
                client.pipeline().xack("jobs", "g", job).xadd("results", {"n": 1}),
                client.pipeline().xack("jobs", "g", job).xadd("jobs", {"n": 2}),
                client.pipeline().delete("lock").set("other", 1),
                client.pipeline().xdel("jobs", job).incr("done"),
            ):
                with pytest.raises(redis.OutOfMemoryError):
                    transaction.execute()
            unchanged = client.pipeline().xlen("jobs").xpending("jobs", "g").get("lock").execute()
            assert (unchanged[0], unchanged[1]["pending"], unchanged[2]) == (1, 1, b"1")
            pipeline = client.pipeline(transaction=False).xadd("jobs", {"n": 2}).xack("jobs", "g", job)
            refused, acked = pipeline.execute(raise_on_error=False)
            assert (type(refused), acked) == (redis.OutOfMemoryError, 1)


def test_a_missing_permission_refuses_the_whole_transaction(tmp_path):
    (tmp_path / "password").write_text("admin-password")
    with running_broker(tmp_path, "--admin-password-file", str(tmp_path / "password")) as broker:
        with broker.native(user="admin", password="admin-password") as native:
            native.create_user("worker", "worker-password")
            native.grant("worker", read="o*", write="own*", configure="own*")
            native.topic("other")
            native.topic("secret")
        with broker.client(username="worker", password="worker-password") as client:
            job = take_job(client, "own")
            for words in (
                "XADD other * n 1",
                "XADD missing * n 1",
                "XTRIM other MAXLEN 0",
                "DEL other",
                "EXPIRE other 99",
                "SET text 1",
                "PUBLISH news 1",
                "SET other 1",
                "XINFO STREAM secret",
                "XREAD STREAMS own secret 0 0",
            ):
                for divider in ("PING", "DBSIZE"):
                    transaction = client.pipeline().xack("own", "g", job).xadd("own-new", {"n": 1})
                    transaction.execute_command(divider).execute_command(*words.split())
                    with pytest.raises(redis.ResponseError, match="permission"):
                        transaction.execute()
                    assert (client.xpending("own", "g")["pending"], client.exists("own-new")) == (1, 0), words


def test_an_entry_that_is_too_large_refuses_the_whole_transaction(broker, client, key):
    with broker.native() as native:
        native.topic(key, max_record_bytes=1_000)
    job = take_job(client, key)
    with pytest.raises(redis.ResponseError, match="bytes"):
        client.pipeline().xack(key, "g", job).xadd(key, {"n": bytes(2_000)}).execute()
    assert client.xpending(key, "g")["pending"] == 1


def test_an_error_of_rediss_own_does_not_stop_the_others(client, key):
    job = take_job(client, key)
    refused, acked = client.pipeline().xadd(key, {"n": 1}, id="1-1").xack(key, "g", job).execute(False)
    assert ("equal or smaller" in str(refused), acked) == (True, 1)


def test_commands_after_an_unknown_one_are_queued_and_discarded(broker, client, key):
    """Dragonfly 8274 and 8281."""
    with socket.create_connection(("127.0.0.1", broker.redis_port), 30) as raw, raw.makefile("rb") as replies:
        raw.sendall(b"MULTI\r\nNOPE\r\nSET %s 1\r\nEXEC\r\n" % key.encode())
        assert [replies.readline()[:7] for _ in range(4)] == [b"+OK\r\n", b"-ERR un", b"+QUEUED", b"-EXECAB"]
    assert not client.exists(key)


def test_a_blocking_read_waits_in_a_pipeline_but_not_in_a_transaction(client, key):
    """Dragonfly 2661."""
    job = take_job(client, key)
    assert not client.pipeline().xack(key, "g", job).xreadgroup("g", "c", {key: ">"}, block=0).execute()[1]
    pipeline = client.pipeline(transaction=False).xreadgroup("g", "c", {key: ">"}, block=50).xadd(key, {"n": 2})
    assert not pipeline.execute()[0]


def test_a_script_between_commands_on_strings(client, key):
    """Dragonfly 457."""
    lock = client.lock(key)
    transaction = client.pipeline().set(key, "token").eval(lock.LUA_RELEASE_SCRIPT, 1, key, "token").get(key)
    assert transaction.execute() == [True, 1, None]


def test_a_transaction_survives_a_restart_with_its_reads_and_trims(tmp_path):
    """Redis 6921, 7105 and 15808, and KeyDB 238."""
    with running_broker(tmp_path) as broker:
        with broker.client() as client:
            transaction = client.pipeline().xgroup_create("jobs", "g", mkstream=True)
            for number in range(1, 6):
                transaction.xadd("jobs", {"n": number}, id=f"{number}-0")
            transaction.xreadgroup("g", "c", {"jobs": ">"}, count=4).xack("jobs", "g", "1-0").xdel("jobs", "3-0")
            transaction.xtrim("jobs", minid="3-0", approximate=False).execute()
        broker.kill()
        broker.start()
        with broker.client() as client:
            (group,) = client.xinfo_groups("jobs")
            assert (group["last-delivered-id"], group["pending"]) == (b"4-0", 3)
            assert [entry_id for entry_id, _ in client.xrange("jobs")] == [b"4-0", b"5-0"]


def test_a_transaction_returns_the_entries_that_it_then_trims(client, key):
    values = [b"%d" % number * 300 for number in range(5_000)]
    transaction = client.pipeline()
    for value in values:
        transaction.xadd(key, {"n": value})
    transaction.execute()
    entries, newest, trimmed = client.pipeline().xrange(key).xrevrange(key, count=1).xtrim(key, 0, False).execute()
    assert [fields[b"n"] for _, fields in entries] == values
    assert (newest, trimmed) == (entries[-1:], len(values))


def test_reading_a_stream_and_then_deleting_it_is_refused(client, key):
    client.xadd(key, {"n": 1})
    with pytest.raises(redis.ResponseError, match="XTRIM"):
        client.pipeline().xrange(key).delete(key).execute()
    assert client.xlen(key) == 1


def test_draining_a_stream_that_another_client_is_creating_loses_nothing(client, key):
    def drain(name):
        while True:
            entries, trimmed = client.pipeline().xrange(name).xtrim(name, 0, False).execute()
            assert len(entries) == trimmed
            if client.exists(name):
                return

    with ThreadPoolExecutor(4) as pool:
        for name in (f"{key}-{number}" for number in range(30)):
            drains = [pool.submit(drain, name) for _ in range(4)]
            client.xadd(name, {"n": 1})
            for each in drains:
                each.result()


@pytest.mark.parametrize("remove", ["DEL {}", "PEXPIRE {} 1"])
def test_transactions_are_isolated_on_a_stream_that_has_just_gone(client, key, remove):
    def add_two(_):
        before, *_, after = client.pipeline().xlen(key).xadd(key, {"n": 1}).xadd(key, {"n": 2}).xlen(key).execute()
        return before % 2, after - before

    with ThreadPoolExecutor(4) as pool:
        for _ in range(8):
            assert set(pool.map(add_two, range(4))) == {(0, 2)}
            client.execute_command(*remove.format(key).split())


def test_each_xadd_trims_by_its_own_minid(client, key):
    client.xadd(key, {"n": 0}, id="1-0")
    transaction = client.pipeline()
    for min_id in (1, 2, 1, 99_999_999_999_999):
        transaction.xadd(key, {"n": 1}, minid=min_id, approximate=False).xlen(key)
    assert transaction.execute()[1::2] == [2, 2, 3, 0]
