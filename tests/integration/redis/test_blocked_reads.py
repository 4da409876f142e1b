"""Faults of blocked reads that were reported in Redis and Dragonfly. Redis 8.8 passes these tests too."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from redis import ResponseError

from tests.integration.amqp.broker import wait_until

BLOCK_MS = 20_000


@pytest.fixture
def keys(client, key):
    for each in (keys := [f"{key}-{number}" for number in range(3)]):
        client.xgroup_create(each, "g", "0", mkstream=True)
    return keys


@pytest.fixture
def blocked(client):
    """Starts a read, and returns its future once it is blocked."""

    def start(read):
        before = client.info("clients")["blocked_clients"]
        future = pool.submit(read)
        wait_until(lambda: client.info("clients")["blocked_clients"] > before)
        return future

    with ThreadPoolExecutor() as pool:
        yield start


def read(client, keys, consumer=None, **options):
    """Return the IDs by key. Without a consumer, this is XREAD."""
    options = {"block": BLOCK_MS, **options}
    if consumer is None:
        found = client.xread(dict.fromkeys(keys, "0"), **options)
    else:
        found = client.xreadgroup("g", consumer, dict.fromkeys(keys, ">"), **options)
    return {key.decode(): [entry_id for entry_id, _ in entries] for key, entries in found or ()}


def test_an_entry_for_another_consumer_does_not_restart_the_timeout(client, keys, blocked):
    """redis/redis#12998, redis/go-redis#2963."""
    first = blocked(partial(read, client, keys, "a"))
    second = blocked(partial(read, client, keys, "b", block=300))
    client.xadd(keys[0], {"n": 0}, id="1")
    assert first.result() == {keys[0]: [b"1-0"]}
    deadline_s = time.monotonic() + BLOCK_MS / 1_000
    while not second.done():  # each of these wakes it, and has nothing for it
        assert time.monotonic() < deadline_s
        client.xgroup_create(keys[1], f"other-{time.monotonic_ns()}")
        time.sleep(0.02)
    assert second.result() == {}


@pytest.mark.parametrize("consumer", [None, "a"])
def test_a_deleted_entry_does_not_end_the_wait(client, keys, blocked, consumer):
    """redis/redis#6703, redis/redis#10035."""
    client.xdel(keys[0], client.xadd(keys[0], {"n": 0}, id="1"))
    waiting = blocked(partial(read, client, keys, consumer))
    added = client.xadd(keys[0], {"n": 1}, id="2")
    assert waiting.result() == {keys[0]: [added]}


@pytest.mark.parametrize("consumer", [None, "a"])
def test_no_entry_is_missed_when_several_streams_get_one_together(client, keys, blocked, consumer):
    """dragonflydb/dragonfly#8071. Other clients may see a transaction's streams change one after another."""
    waiting = blocked(partial(read, client, keys, consumer))
    client.pipeline().xadd(keys[0], {"n": 0}, id="1").xadd(keys[2], {"n": 1}, id="1").execute()
    assert waiting.result() | read(client, keys, consumer, block=None) == {keys[0]: [b"1-0"], keys[2]: [b"1-0"]}


@pytest.mark.parametrize("event", ["delete", "expire", "destroy"])
def test_losing_one_of_its_streams_fails_a_group_read_behind_a_plain_read(client, keys, blocked, event):
    """dragonflydb/dragonfly#7903, #7942, #8047 and #8067."""
    plain = blocked(partial(read, client, keys))
    of_group = blocked(partial(read, client, keys, "a", block=0))
    {
        "delete": partial(client.delete, keys[1]),
        "expire": partial(client.pexpire, keys[1], 1),
        "destroy": partial(client.xgroup_destroy, keys[1], "g"),
    }[event]()
    with pytest.raises(ResponseError, match="NOGROUP"):
        of_group.result(BLOCK_MS / 1_000)
    added = client.xadd(keys[1], {"n": 0})
    assert plain.result() == {keys[1]: [added]}


def test_a_woken_read_with_noack_leaves_nothing_pending(client, keys, blocked):
    """redis/redis#5109."""
    waiting = blocked(partial(read, client, keys, "a", noack=True))
    added = client.xadd(keys[1], {"n": 0})
    assert waiting.result() == {keys[1]: [added]}
    assert client.xpending(keys[1], "g")["pending"] == 0
