"""A client program that creates every kind of state and then uses it. It calls only the released SDK's API.

Usage: python -m tests.compat.scenario ADDRESS NAMESPACE [populate] [check]

Everything has one replica, so that no leader election on a busy machine can end a lease and change the results.
"""

from __future__ import annotations

import sys
from itertools import islice

import plait
from plait.blocking import Client, connect
from tests.compat.processes import TIMEOUT_S, wait_until

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
DAY_S = 86_400
NUMBERS = [b"%d" % number for number in range(6)]


def client_of(address: str, namespace: str = "") -> connect:
    return connect(address, namespace=namespace, deadline_s=TIMEOUT_S, connect_timeout_s=TIMEOUT_S)


def populate(client: Client) -> None:
    _populate_queues(client)
    _populate_dead_letters(client)
    _populate_topics(client)
    _populate_subscriptions(client)
    _populate_transactions(client)


def _populate_queues(client: Client) -> None:
    jobs = client.queue("jobs", replicas=1, lease_ms=600_000)
    jobs.publish_many(NUMBERS)
    with jobs.consume() as consumer:
        messages = list(islice(consumer, 6))
        for index in (0, 2, 3, 5):
            messages[index].ack()
        messages[1].extend(900)
        messages[4].nack(delay_s=DAY_S)

    options = client.queue("options", replicas=1, dedup_window_ms=DAY_S * 1000)
    options.publish(b"plain", key=b"k", headers={"h": b"\xff"}, correlation_id="c", reply_to="jobs")
    options.publish(b"urgent", priority=9)
    options.publish(b"delayed", delay_s=DAY_S)
    options.publish(b"expiring", ttl_s=DAY_S)
    options.publish(b"unique", dedup_id="id")
    options.publish(b"first", group="g")
    options.publish(b"second", group="g")

    soft = client.queue("soft", replicas=1, leases="soft", single_active_consumer=True, expires_ms=DAY_S * 1000)
    soft.publish(b"acked")
    take(soft.consume(), 1)
    soft.publish(b"kept")

    paused = client.queue("paused", replicas=1)
    paused.publish_many(NUMBERS)
    paused.purge()
    paused.publish(b"after purge")
    paused.pause()

    bounded = client.queue("bounded", replicas=1, max_backlog_records=2, overflow="drop-oldest")
    for value in NUMBERS:
        bounded.publish(value)

    client.queue("recreated", replicas=1).publish(b"old")
    client.delete("recreated")
    client.queue("recreated", replicas=1).publish(b"new")


def _populate_dead_letters(client: Client) -> None:
    dead = client.queue("dead", replicas=1)
    failing = client.queue("failing", replicas=1, max_deliveries=1, dead_letter="dead", expired="dead-letter")
    failing.publish_many([b"redriven", b"rejected", b"exhausted"])
    with failing.consume() as consumer:
        next(consumer).reject()
        next(consumer).reject()
        next(consumer).nack()
    failing.publish(b"expired", ttl_s=0.001)
    wait_until(lambda: dead.backlog().records == 4, "four dead letters")
    dead.redrive(limit=1)

    # Its dead-letter queue does not exist yet, so the message stays in the outbox.
    outbox = client.queue("outbox", replicas=1, dead_letter="created-later")
    outbox.publish(b"undelivered")
    with outbox.consume() as consumer:
        next(consumer).reject()


def _populate_topics(client: Client) -> None:
    compressed = client.topic("compressed", replicas=1, retention_ms=None)
    for codec in CODECS:
        with compressed.producer(compression=codec) as producer:
            producer.send(codec.encode() * 40)

    client.topic("resized", replicas=1).publish(b"before")
    client.resize("resized", partitions=2)
    client.topic("resized").publish(b"after", partition=1)

    prices = client.topic("prices", replicas=1, cleanup="compact")
    updates = [(b"a", b"1"), (b"b", b"2"), (b"b", None), (b"a", b"3")]
    prices.publish_many([plait.Message(value, key=key) for key, value in updates])
    wait_until(lambda: len(read(prices)) == 2, "compaction")

    trimmed = client.topic("trimmed", replicas=1, retention_ms=1)
    trimmed.publish(b"old")
    wait_until(lambda: trimmed.describe().details["partitions_detail"][0]["start"] == 1, "retention")
    trimmed.change(retention_ms=None)
    trimmed.publish(b"new")


def _populate_subscriptions(client: Client) -> None:
    events = client.topic("events", replicas=1, retention_ms=None)
    events.create_subscription("shared", max_deliveries=5, dead_letter="dead")
    events.create_subscription("odd", filter=plait.Filter({"parity": "1"}))
    events.create_subscription("deleted")
    events.publish_many([plait.Message(value, headers={"parity": b"%d" % (int(value) % 2)}) for value in NUMBERS])
    events.delete_subscription("deleted")
    events.seek_subscription("shared", 2)
    take(events.subscribe("shared", shared=True), 3)
    for name in ("offset", "group", "moved"):
        with events.subscribe(name, from_="beginning", group=name == "group", auto_commit_s=None) as subscription:
            list(islice(subscription, 2))
            subscription.commit()
    events.seek_subscription("moved", 4)


def _populate_transactions(client: Client) -> None:
    ledger, orders = client.topic("ledger", replicas=1, retention_ms=None), client.queue("orders", replicas=1)
    orders.publish(b"input")
    with client.transaction("aborted", timeout_s=900) as transaction:
        transaction.publish(ledger, b"aborted")
        transaction.publish(orders, b"aborted")
        transaction.abort()
    with (
        orders.consume() as consumer,
        client.topic("events").subscribe("transactional", from_="beginning", auto_commit_s=None) as subscription,
        client.transaction("committed", timeout_s=900) as transaction,
    ):
        next(subscription)
        transaction.commit_position(subscription)
        transaction.ack(next(consumer))
        transaction.publish(ledger, b"committed")


def check(client: Client) -> None:
    """Consume what `populate` left and check that each feature continues from its stored state."""
    client.queue("options").publish(b"dropped as a duplicate", dedup_id="id")
    assert client.describe("paused").settings["paused"]
    client.queue("paused").resume()
    client.queue("created-later", replicas=1)
    assert client.queue("jobs").trace(0, 4).state == "delayed"
    wait_until(lambda: not client.queue("jobs").pending().items, "the closed consumer's lease to end")
    for state in ("committed", "aborted"):
        wait_until(lambda state=state: client.describe_transaction(state)["state"] == state, f"state {state}")
    for name, expected in {
        "jobs": [b"1"],
        "options": [b"urgent", b"plain", b"expiring", b"unique", b"first", b"second"],
        "soft": [b"kept"],
        "paused": [b"after purge"],
        "bounded": [b"4", b"5"],
        "recreated": [b"new"],
        "failing": [b"redriven"],
        "dead": [b"rejected", b"exhausted", b"expired"],
        "created-later": [b"undelivered"],
        "orders": [],
    }.items():
        queue = client.queue(name)
        found = take(queue.consume(prefetch=1), len(expected))
        assert found == expected, (name, found)
        left = [message.value for message in queue.peek().items]
        assert left == {"jobs": [b"4"], "options": [b"delayed"]}.get(name, []), (name, left)
    assert sorted(read(client.topic("resized"))) == [b"after", b"before"]
    prices = [(message.key, message.has_value) for message in client.topic("prices").read(to_end=True)]
    assert prices == [(b"b", False), (b"a", True)], prices
    check_permanent(client)


def check_permanent(client: Client) -> None:
    """Check the topics and subscriptions that never expire."""
    assert read(client.topic("compressed")) == [codec.encode() * 40 for codec in CODECS]
    assert read(client.topic("trimmed")) == [b"new"]
    assert read(client.topic("ledger")) == [b"committed"]
    events = client.topic("events")
    assert events.publish(b"6").offset == 6
    assert take(events.subscribe("shared", shared=True), 2) == [b"5", b"6"]
    assert take(events.subscribe("odd", shared=True), 3) == [b"1", b"3", b"5"]
    for name, offset in {"offset": 2, "group": 2, "moved": 4, "transactional": 1}.items():
        with events.subscribe(name, from_="beginning", group=name == "group") as subscription:
            assert next(subscription).offset == offset, name
            if name == "group":
                assert client.describe_group(name)["members"]
                assert name in [group["name"] for group in client.groups()]
    assert {"shared", "odd", "offset"} <= {each["subscription"] for each in events.subscriptions()}
    assert "committed" not in [each["name"] for each in client.transactions()]


def take(consumer: plait.blocking.Consumer, count: int) -> list[bytes]:
    """Acknowledge `count` messages, close the consumer and return their values."""
    values = []
    with consumer:
        for message in islice(consumer, count):
            values.append(message.value)
            message.ack()
    return values


def read(topic: plait.blocking.Topic) -> list[bytes]:
    return [message.value for message in topic.read(to_end=True)]


if __name__ == "__main__":
    with client_of(*sys.argv[1:3]) as connected:
        for step in sys.argv[3:]:
            {"populate": populate, "check": check}[step](connected)
