"""Long pipelines, clients that leave early, and reads that follow each other."""

import asyncio
import socket
import struct
import threading

import pytest
import redis.asyncio

from tests.integration.amqp.broker import wait_until
from tests.sampling import sampled


@pytest.mark.verify
def test_pipeline_that_is_written_before_it_is_read_finishes(client, key):
    value = bytes(200_000)
    client.xadd(f"{key}-source", {"data": value})
    pipeline = client.pipeline(transaction=False)
    for _ in range(200):
        pipeline.xadd(key, {"data": value}).xrange(f"{key}-source")
    assert len(pipeline.execute()) == 400
    assert client.xlen(key) == 200


@pytest.mark.parametrize("reset", [False, True])
def test_received_commands_run_after_the_client_has_left(broker, client, key, reset):
    commands = b"".join(
        b"XADD %s * n %d\r\nSET %s-last %d\r\n" % (key.encode(), n, key.encode(), n) for n in range(50)
    )
    with socket.create_connection(("127.0.0.1", broker.redis_port)) as raw:
        raw.sendall(b"PING\r\n")
        raw.recv(100)
        raw.sendall(commands)
        if reset:
            raw.recv(1)
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    wait_until(lambda: client.get(f"{key}-last") == b"49")
    assert [int(fields[b"n"]) for _, fields in client.xrange(key)] == list(range(50))


def test_consecutive_reads_from_the_end_miss_nothing(broker, client, key):
    client.xadd(key, {"n": "start"})
    stop, added = threading.Event(), []

    def add():
        with broker.client() as writer:
            while not stop.is_set():
                added.append(writer.xadd(key, {"n": len(added)}))

    reads = client.pipeline(transaction=False)
    for _ in range(100):
        reads.xread({key: "$"}, block=1)
    (writer := threading.Thread(target=add)).start()
    try:
        replies = [*reads.xread({key: "$"}, block=20_000).execute()]
    finally:
        stop.set()
        writer.join()
    found = [entry_id for reply in replies for _, entries in reply or () for entry_id, _ in entries]
    first = added.index(found[0])
    assert found == added[first : first + len(found)]


def test_read_from_the_end_skips_what_its_own_connection_added(client, key):
    client.xadd(key, {"n": 0})
    reads = client.pipeline(transaction=False).xread({key: "$"}, block=1).xadd(key, {"n": 1})
    assert not reads.xread({key: "$"}, block=1).execute()[2]


def test_group_on_a_topic_with_retention_logs_a_warning(broker, client, key):
    with broker.native() as native:
        native.topic(f"{key}-expiring")
    for stream in (f"{key}-expiring", f"{key}-kept"):
        client.xgroup_create(stream, "workers", mkstream=True)
    (line,) = wait_until(
        lambda: [each for each in broker.log.read_text().splitlines() if key in each and "removes entries" in each]
    )
    assert f"{key}-expiring" in line


@pytest.mark.verify
def test_subscriber_may_pause_for_longer_than_the_write_timeout(broker, client, key):
    with client.pubsub(ignore_subscribe_messages=True) as subscriber:
        subscriber.subscribe(key)
        wait_until(lambda: client.pubsub_numsub(key)[0][1])
        for _ in range(200):
            client.publish(key, bytes(100_000))
        threading.Event().wait(35)
        assert client.publish(key, b"last") == 1
        assert sum(1 for _, _ in zip(range(201), subscriber.listen(), strict=False)) == 201


def test_client_that_closes_its_side_gets_every_reply(broker, key):
    with socket.create_connection(("127.0.0.1", broker.redis_port), 30) as raw, raw.makefile("rb") as replies:
        raw.sendall(b"XADD %s * n 1\r\nXLEN %s\r\n" % (key.encode(), key.encode()) * 50)
        raw.shutdown(socket.SHUT_WR)
        assert [line for line in replies if line.startswith(b":")] == [b":%d\r\n" % n for n in range(1, 51)]


@pytest.mark.parametrize("one_by_one", [False, True])
def test_long_transaction_shows_progress_before_it_ends(broker, client, key, one_by_one):
    with broker.native() as native:
        native.topic(f"{key}-slow", max_publish_records_per_s=5).publish_many([b""] * 100)  # uses up 20 s
    slow, last = b"XADD %s-slow * n 1\r\nPING\r\n" % key.encode(), b"SET %s done\r\n" % key.encode()
    with socket.create_connection(("127.0.0.1", broker.redis_port), 30) as raw, raw.makefile("rb") as replies:
        raw.sendall(b"MULTI\r\n" + slow * 300 + last + (b"" if one_by_one else b"EXEC\r\n"))
        seen = [replies.readline() for _ in range(602 if one_by_one else 3)]
        if one_by_one:
            raw.sendall(b"EXEC\r\n")
            seen.append(replies.readline())
        assert client.get(key) is None
        with broker.native() as native:
            native.topic(f"{key}-slow").change(max_publish_records_per_s=None)
        seen += [replies.readline() for _ in range(603 - len(seen))]
        assert seen == [b"+OK\r\n", *[b"+QUEUED\r\n"] * 601, b"*601\r\n"]
    wait_until(lambda: client.get(key))


def test_asyncio_client_does_not_repeat_a_transaction_that_outlasts_its_timeout(broker, client, key):
    with broker.native() as native:
        native.topic(key, max_publish_records_per_s=20)

    async def run():
        async with redis.asyncio.Redis(host="127.0.0.1", port=broker.redis_port, socket_timeout=2) as own:
            pipeline = own.pipeline()
            for n in range(80):
                pipeline.xadd(key, {"n": n}).xlen(key)
            return await pipeline.execute()

    assert asyncio.run(run())[1::2] == list(range(1, 81))
    assert client.xlen(key) == 80


@pytest.mark.parametrize("transaction", sampled([False, True], [False]))
def test_mixed_pipeline_gives_the_replies_of_running_in_order(broker, client, key, transaction):
    source, count = f"{key}-source", 300
    client.xgroup_create(source, "g", mkstream=True)
    fill = client.pipeline(transaction=False)
    for n in range(count):
        fill.xadd(source, {"n": n})
    ids = fill.execute()
    client.xreadgroup("g", "c", {source: ">"})
    with client.pubsub() as subscriber:
        subscriber.subscribe(key)
        assert subscriber.get_message(timeout=20)["type"] == "subscribe"
        pipeline, expected = client.pipeline(transaction), []
        for n, entry_id in enumerate(ids):
            stream = f"{key}-{n % 20}"
            pipeline.expire(stream, 50).xadd(stream, {"n": n}, id=f"{n + 1}-0").expire(stream, 1_000 + n)
            pipeline.xack(source, "g", entry_id, ids[0]).xdel(source, entry_id, ids[0])
            expected += [n >= 20, b"%d-0" % (n + 1), True, 1, 1]
        for n in range(count):
            pipeline.xadd(key, {"n": n}, id=f"{n + 1}-0").publish(key, n)
            expected += [b"%d-0" % (n + 1), 1]
        pipeline.xdel(key, "999-0").xadd(key, {"n": 0}, id="999-0").pexpire(source, 0).xadd(
            source, {"n": 0}, id="1-0"
        )
        assert pipeline.execute() == [*expected, 0, b"999-0", True, b"1-0"]
        assert [int(subscriber.get_message(timeout=20)["data"]) for _ in range(count)] == list(range(count))
    assert (client.xlen(key), client.xlen(f"{key}-0"), client.ttl(source)) == (count + 1, count // 20, -1)
    assert 1_200 < client.ttl(f"{key}-0") <= 1_280


@pytest.mark.parametrize("pairs", [1, 100])
def test_acknowledgement_waits_for_the_entry_that_was_added_before_it(broker, client, key, pairs):
    with broker.native() as native:
        native.topic(f"{key}-slow", max_publish_records_per_s=1)
    client.xgroup_create(key, "g", mkstream=True)
    ids = [client.xadd(key, {"n": n}) for n in range(pairs)]
    client.xreadgroup("g", "c", {key: ">"})
    name = key.encode()
    with socket.create_connection(("127.0.0.1", broker.redis_port), 30) as raw:
        raw.sendall(b"XADD %s-slow * n 1\r\n" % name * 2)
        wait_until(lambda: client.xlen(f"{key}-slow") == 2)  # the rate limit now delays the next ones
        raw.sendall(b"".join(b"XADD %s-slow * n 1\r\nXACK %s g %s\r\n" % (name, name, each) for each in ids))

        def acknowledged():
            count = pairs - client.xpending(key, "g")["pending"]
            assert count <= client.xlen(f"{key}-slow") - 2
            return count

        wait_until(acknowledged)
