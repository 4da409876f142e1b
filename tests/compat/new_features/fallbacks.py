"""Requests that succeed at every level. The nodes serve them in the old way until the new one is allowed.

Each function checks its own outcome, and gets a new `name` for what it creates. If that is a queue or topic, the
test repeats the function until both versions have led it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from tests.compat.new_features.routes import Routes
from tests.compat.processes import TIMEOUT_S

Fallback = Callable[[Routes, str], None]


def _results(futures: dict) -> None:
    for future in futures.values():
        future.result(TIMEOUT_S)


def resize(via: Routes, name: str) -> None:
    with via.sdk() as client:
        client.topic(name)
        assert client.resize(name, partitions=2).partitions == 2


def deduplicate_in_two_partitions(via: Routes, name: str) -> None:
    with via.sdk() as client:
        queue = client.queue(name, partitions=2)
        for _ in range(2):
            queue.publish(b"once", key="key", dedup_id="id")
        assert queue.backlog().records == 1


def limit_the_rate(via: Routes, name: str) -> None:
    with via.sdk() as client:
        queue = client.queue(name, partitions=2, max_deliver_records_per_s=20)
        for partition in (0, 1, 0, 1):
            queue.publish(b"job", partition=partition)
        partitions = []
        while len(partitions) < 4:
            (message,) = queue.receive(1, wait_s=20)
            partitions.append(message.partition)
            message.ack()
        assert sorted(partitions) == [0, 0, 1, 1]


def trim_acked_in_redis(via: Routes, name: str) -> None:
    with via.redis() as client:
        client.xgroup_create(name, "g", mkstream=True)
        client.xadd(name, {"n": 1})
        assert client.execute_command("XTRIM", name, "MAXLEN", 0, "ACKED") == 0


def transact_in_redis(via: Routes, name: str) -> None:
    with via.redis() as client:
        client.xgroup_create(name, "g", mkstream=True)
        transaction = client.pipeline().xadd(name, {"n": 1}, id="1-0").xadd(name, {"n": 2}, id="2-0", minid=1)
        transaction.set(f"{name}-done", 1).xreadgroup("g", "c", {name: ">"}).xack(name, "g", "1-0")
        *_, ((_, entries),), acked = transaction.execute()
        assert (len(entries), acked) == (2, 1)


def read_several_streams(via: Routes, name: str) -> None:
    keys = [f"{name}-{number}" for number in range(4)]
    with via.redis() as client:
        for key in keys:
            client.xgroup_create(key, "g", mkstream=True)
        client.xadd(keys[2], {"n": 1})
        assert len(client.xread(dict.fromkeys(keys, 0))) == 1
        assert len(client.xreadgroup("g", "c", dict.fromkeys(keys, ">"))) == 1
        assert not client.xreadgroup("g", "c", dict.fromkeys(keys, ">"), block=10)


def describe_lag(via: Routes, name: str) -> None:
    with via.sdk() as client:
        topic = client.topic(name)
        topic.publish_many([b"read", b"unread"])
        with topic.subscribe("reader", from_="beginning") as subscription:
            next(subscription)
        assert [each["lag_records"] for each in topic.subscriptions()] == [1]


def postpone(via: Routes, name: str) -> None:
    with via.sdk() as client:
        queue = client.queue(name)
        queue.publish(b"later")
        with queue.consume() as consumer:
            consumer.postpone(next(consumer), 0.1)
            message = next(consumer)
            message.ack()
        assert message.deliveries == 1


def crash_with_two_messages(via: Routes, name: str) -> None:
    with via.sdk() as client:
        queue = client.queue(name, partitions=2, max_deliveries=1)
        for partition in range(2):
            queue.publish(b"held", partition=partition)
        with suppress(KeyError), queue.consume(prefetch=2) as consumer:
            raise KeyError([next(consumer), next(consumer)])
        with queue.consume(prefetch=2) as consumer:
            for _ in range(2):
                next(consumer).ack()
        assert queue.backlog().records == 0
