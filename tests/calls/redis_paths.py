"""Request paths of Redis clients."""

from contextlib import ExitStack
from functools import partial

import redis

from tests.calls.measure import repeat, request_path

FIELDS = {"data": "x" * 100}


def connect(cluster):
    return redis.Redis("127.0.0.1", cluster.ports["redis"], single_connection_client=True)


def _fill(client, key, entries):
    pipeline = client.pipeline(transaction=False)
    for _ in range(entries):
        pipeline.xadd(key, FIELDS)
    return pipeline.execute()


@request_path(calls_max=61)
def redis_xadd(cluster):
    with ExitStack() as stack:
        clients = [stack.enter_context(connect(cluster)) for _ in range(20)]
        clients[0].xadd("redis-xadd", FIELDS)
        yield lambda: len(cluster.at_once([partial(each.xadd, "redis-xadd", FIELDS) for each in clients]))


@request_path(calls_max=275)
def redis_xrange(cluster):
    with connect(cluster) as client:
        middle = _fill(client, "redis-xrange", 2_000)[1_000]
        yield repeat(10, partial(client.xrange, "redis-xrange", middle, count=100))


@request_path(calls_max=1040)
def redis_xreadgroup_xack(cluster):
    with connect(cluster) as client:
        _fill(client, "redis-group", 200)
        client.xgroup_create("redis-group", "workers", 0)

        def request():
            ((_, ((entry_id, _),)),) = client.xreadgroup("workers", "a", {"redis-group": ">"}, count=1)
            assert client.xack("redis-group", "workers", entry_id) == 1

        yield repeat(10, request)


@request_path(calls_max=270)
def redis_get(cluster):
    with connect(cluster) as client:
        client.set("redis-get", "x")
        yield repeat(20, partial(client.get, "redis-get"))


@request_path(calls_max=55)
def redis_xread_per_stream(cluster):
    keys = [f"redis-xread-{number}" for number in range(50)]
    with connect(cluster) as client:
        positions = {key: client.xadd(key, FIELDS) for key in keys}

        def round_():
            assert not client.xread(positions)
            return len(keys)

        yield round_
