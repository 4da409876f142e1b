"""Streams over topics that other protocols write: reserved IDs, Kafka transactions and compaction."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from confluent_kafka import Consumer
from redis.exceptions import ResponseError, TryAgainError

from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.transactions.transactions_helpers import WAIT_S, producer_of

TOP = 2**64 - 1


def bodies(entries):
    return [fields.get(b"data") for _, fields in entries]


def read(client, key, after="0", **options):
    return [entry for _, entries in client.xread({key: after}, **options) for entry in entries]


def read_group(client, key, group, after=">", **options):
    return [entry for _, entries in client.xreadgroup(group, "c", {key: after}, **options) for entry in entries]


def check_stream(client, key, expected):
    """Check that every way to read the stream finds the same entries."""
    entries = client.xrange(key)
    assert bodies(entries) == expected
    assert client.xlen(key) == len(expected)
    assert client.xrevrange(key) == entries[::-1]
    assert read(client, key) == entries
    for at, (entry_id, _) in enumerate(entries):
        assert client.xrange(key, entry_id, entry_id) == [entries[at]]
        assert read(client, key, entry_id) == entries[at + 1 :]
    info = client.xinfo_stream(key)
    assert (info["first-entry"], info["last-entry"]) == (entries[0], entries[-1])
    client.xgroup_create(key, "check", "0")
    assert next(each["lag"] for each in client.xinfo_groups(key) if each["name"] == b"check") in (
        len(entries),
        None,
    )
    assert [read_group(client, key, "check", count=1) for _ in entries] == [[each] for each in entries]
    assert read_group(client, key, "check") == []
    assert client.xack(key, "check", *(entry_id for entry_id, _ in entries)) == len(entries)
    assert next(each["lag"] for each in client.xinfo_groups(key) if each["name"] == b"check") == 0
    client.xgroup_destroy(key, "check")


@pytest.fixture
def client(broker):
    with broker.client(protocol=2) as connected:
        yield connected


@pytest.fixture
def native(broker):
    with broker.native() as connected:
        yield connected


@pytest.fixture
def begin(broker, native, key):
    """A function that stores values in a Kafka transaction, and returns the producer that must end it."""
    native.topic(key)
    producer = producer_of(broker, key)

    def begin(*values):
        producer.begin_transaction()
        for value in values:
            producer.produce(key, value)
        assert producer.flush(WAIT_S) == 0
        return producer

    return begin


def test_ids_of_another_protocols_topic_cannot_be_used_up(client, native, key):
    topic = native.topic(key)
    for entry_id in (f"{TOP}-{TOP}", f"{TOP}-{TOP - 1}", f"{TOP}-*"):
        with pytest.raises(ResponseError, match="use a lower ID"):
            client.xadd(key, {"data": "x"}, id=entry_id)
    with pytest.raises(ResponseError, match="use a lower ID"):
        client.execute_command("XSETID", key, f"{TOP}-{TOP}")
    client.xadd(key, {"data": "a"}, id=f"{TOP - 1}-{TOP}")
    topic.publish(b"b")
    assert client.xadd(key, {"data": "c"}) == b"%d-1" % TOP
    check_stream(client, key, [b"a", b"b", b"c"])


def test_ids_of_a_redis_stream_can_be_used_up(client, key):
    client.xadd(key, {"data": "x"}, id=f"{TOP}-{TOP}")
    with pytest.raises(ResponseError, match="exhausted"):
        client.xadd(key, {"data": "x"})


@pytest.mark.verify
@pytest.mark.parametrize("first", [[], [b"redis"]], ids=["implicit IDs", "stored IDs"])
def test_only_committed_records_are_entries(client, key, begin, first):
    for value in first:
        client.xadd(key, {"data": value})
    begin(b"aborted").abort_transaction(WAIT_S)
    begin(b"a", b"b").commit_transaction(WAIT_S)
    begin(b"aborted", b"aborted").abort_transaction(WAIT_S)
    begin(b"c").commit_transaction(WAIT_S)
    begin(b"aborted").abort_transaction(WAIT_S)
    producer = begin(b"open")
    check_stream(client, key, [*first, b"a", b"b", b"c"])
    client.xadd(key, {"data": "behind"})
    check_stream(client, key, [*first, b"a", b"b", b"c"])
    producer.commit_transaction(WAIT_S)
    wait_until(lambda: client.xlen(key) > len(first) + 3)
    check_stream(client, key, [*first, b"a", b"b", b"c", b"open", b"behind"])
    assert client.xtrim(key, maxlen=3, approximate=False) == len(first) + 2
    assert client.xdel(key, client.xrange(key)[1][0]) == 1
    check_stream(client, key, [b"c", b"behind"])


@pytest.mark.verify
@pytest.mark.parametrize("commit", [True, False])
def test_blocked_reads_wait_for_the_end_of_a_transaction(client, key, begin, commit):
    client.xgroup_create(key, "g", "0")
    producer = begin(b"open")
    client.xadd(key, {"data": "behind"})
    assert read(client, key, block=20) == read_group(client, key, "g", block=20) == []
    with ThreadPoolExecutor(2) as pool:
        reads = [
            pool.submit(read, client, key, block=20_000),
            pool.submit(read_group, client, key, "g", block=20_000),
        ]
        (producer.commit_transaction if commit else producer.abort_transaction)(WAIT_S)
        assert [bodies(each.result()) for each in reads] == [[b"open"] * commit + [b"behind"]] * 2


@pytest.mark.verify
def test_readers_from_the_end_get_a_transaction_that_was_open(client, key, begin):
    begin(b"before").commit_transaction(WAIT_S)
    wait_until(lambda: client.xlen(key))
    producer = begin(b"open")
    client.xgroup_create(key, "created", "$")
    client.xgroup_create(key, "moved", "0")
    client.xgroup_setid(key, "moved", "$")
    with ThreadPoolExecutor(1) as pool:
        blocked = pool.submit(read, client, key, "$", block=20_000)
        wait_until(lambda: client.info()["blocked_clients"])
        producer.commit_transaction(WAIT_S)
        assert bodies(blocked.result()) == [b"open"]
    assert [bodies(read_group(client, key, group)) for group in ("created", "moved")] == [[b"open"]] * 2


@pytest.mark.verify
def test_delete_behind_an_open_transaction_must_be_retried(client, key, begin):
    before = client.xadd(key, {"data": "before"})
    producer = begin(b"open")
    behind = client.xadd(key, {"data": "behind"})
    for command in (["XDEL", key], ["XDELEX", key, "IDS", 2]):
        with pytest.raises(TryAgainError, match="open transaction"):
            client.execute_command(*command, before, behind)
    assert client.xdel(key, before, f"{TOP}-0") == 1
    producer.abort_transaction(WAIT_S)
    wait_until(lambda: client.xlen(key))
    assert client.xdel(key, behind) == 1


@pytest.mark.verify
def test_compaction_removes_entries_like_xdel(client, native, key):
    topic = native.topic(key, cleanup="compact")
    topic.publish(b"old", key=b"a")
    client.xgroup_create(key, "g", "0")
    [(old_id, _)] = read_group(client, key, "g")
    topic.publish(b"kept", key=b"b")
    for number in range(10):
        client.xadd(key, {"data": number, "plait.key": "a"})
    topic.publish(None, key=b"c")
    wait_until(lambda: client.xlen(key) == 3)
    check_stream(client, key, [b"kept", b"9", None])
    assert read_group(client, key, "g", "0") == [(old_id, {})]
    assert client.xautoclaim(key, "g", "other", 0)[1:] == [[], [old_id]]
    assert bodies(read_group(client, key, "g")) == [b"kept", b"9", None]
    with pytest.raises(ResponseError, match="has no key"):
        client.xadd(key, {"data": "x"})


def kafka_group(protocol):
    def join(broker, topic, stack):
        options = {"group.protocol": protocol, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": topic.name, **options})
        stack.callback(consumer.close)
        consumer.subscribe([topic.name])
        first, *_ = consumer.consume(1, WAIT_S)
        return lambda: consumer.commit(first, asynchronous=False)

    return join


def shared_subscription(broker, topic, stack):
    topic.create_subscription("shared", from_="beginning")
    (first,) = topic.shared_subscription("shared").receive(max_messages=1)
    return first.ack


def sdk_subscription(broker, topic, stack):
    subscription = stack.enter_context(topic.subscribe(topic.name, from_="beginning", auto_commit_s=None))
    next(subscription)
    return subscription.commit


@pytest.mark.parametrize("command", ["XTRIM", "XDELEX", "XACKDEL"])
@pytest.mark.parametrize(
    "join", [kafka_group("classic"), kafka_group("consumer"), shared_subscription, sdk_subscription]
)
def test_acked_keeps_what_another_kind_of_group_needs(broker, client, native, key, join, command):
    def remove():
        client.xgroup_setid(key, "g", "0")
        read_group(client, key, "g")
        if command == "XACKDEL":
            return client.xackdel(key, "g", *ids, ref_policy="ACKED")
        client.xack(key, "g", *ids)
        if command == "XDELEX":
            return client.xdelex(key, *ids, ref_policy="ACKED")
        return client.execute_command("XTRIM", key, "MAXLEN", 0, "ACKED")

    ids = [client.xadd(key, {"data": text}) for text in "ab"]
    client.xgroup_create(key, "g", "0")
    with ExitStack() as stack:
        finish_first = join(broker, native.topic(key), stack)
        assert remove() == (0 if command == "XTRIM" else [2, 2])
        assert client.xlen(key) == 2
        finish_first()
        assert remove() == (1 if command == "XTRIM" else [1, 2])
        assert bodies(client.xrange(key)) == [b"b"]
