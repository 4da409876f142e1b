"""Pub/sub, with redis-py."""

import socket
from contextlib import ExitStack

import pytest
import redis

from tests.integration.amqp.broker import wait_until
from tests.integration.redis.pubsub_helpers import event


@pytest.mark.parametrize("protocol", [2, 3])
def test_channels_patterns_and_shard_channels(broker, client, key, protocol):
    channel, pattern = key.encode() + b"\xff", key.encode() + b"*"
    with broker.client(protocol=protocol, db=5) as other, other.pubsub() as subscriber:
        subscriber.subscribe(channel)
        subscriber.psubscribe(pattern)
        subscriber.ssubscribe(channel)
        assert [event(subscriber)[2] for _ in range(3)] == [1, 2, 1]
        assert client.pubsub_channels(pattern) == client.pubsub_shardchannels(pattern) == [channel]
        assert client.pubsub_numsub(channel, "none") == [(channel, 1), (b"none", 0)]
        assert client.publish(channel, b"\0\r\n") == 2
        assert client.spublish(channel, b"") == 1
        assert [event(subscriber) for _ in range(3)] == [
            ("message", channel, b"\0\r\n"),
            ("pmessage", channel, b"\0\r\n"),
            ("smessage", channel, b""),
        ]
        subscriber.unsubscribe()
        assert event(subscriber) == ("unsubscribe", channel, 1)
        assert client.publish(channel, "x") == 1
    wait_until(lambda: client.publish(channel, "x") + client.spublish(channel, "x") == 0)


def test_own_message_follows_the_reply(broker, key):
    with socket.create_connection(("127.0.0.1", broker.redis_port), 30) as connection:
        commands = ["HELLO 3", f"SUBSCRIBE {key}", "MULTI", f"PUBLISH {key} own", "EXEC", "QUIT", ""]
        connection.sendall("\r\n".join(commands).encode())
        words = b"".join(iter(lambda: connection.recv(65536), b"")).decode().split()
    assert " ".join(words).endswith(f"+QUEUED *1 :1 >3 $7 message ${len(key)} {key} $3 own +OK")


def test_refused_subscribe_subscribes_to_nothing(client, key):
    with client.pubsub() as subscriber:
        subscriber.subscribe(key, "x" * 1025)
        with pytest.raises(redis.ResponseError, match="1025 bytes is over the limit of 1024"):
            event(subscriber)
        assert client.publish(key, "x") == 0


def test_subscriber_that_does_not_read_is_disconnected(client, key):
    with client.pubsub() as subscriber:
        subscriber.subscribe(key)
        event(subscriber)
        delivered = [client.publish(key, bytes(4 << 20)) for _ in range(20)]
        assert delivered[:8] == [1] * 8
        assert delivered[-1] == 0
    with pytest.raises(redis.ResponseError, match="over the limit"):
        client.publish(key, bytes((32 << 20) + 1))


@pytest.mark.verify
def test_messages_reach_all_nodes_in_order_and_survive_a_dead_node(cluster):
    with ExitStack() as stack:
        clients = [stack.enter_context(node.client()) for node in cluster.nodes]
        subscribers = [stack.enter_context(client.pubsub()) for client in clients]
        for subscriber in subscribers:
            subscriber.psubscribe("news.*")
            event(subscriber)
        wait_until(lambda: clients[0].publish("news.ready", "") == 3)
        assert clients[0].pubsub_numpat() == 1
        bodies = [b"%d" % number * (100_000 if number % 10 == 0 else 1) for number in range(50)]
        pipeline = clients[0].pipeline(transaction=False)
        for body in bodies:
            pipeline.publish("news.a", body)
        assert pipeline.execute() == [3] * len(bodies)
        for subscriber in subscribers:
            received = []
            while len(received) < len(bodies):
                _, channel, body = event(subscriber)
                received += [body] * (channel == b"news.a")
            assert received == bodies
        cluster.nodes[2].kill()
        assert clients[0].publish("news.b", "after") == 2
        assert event(subscribers[1]) == ("pmessage", b"news.b", b"after")
