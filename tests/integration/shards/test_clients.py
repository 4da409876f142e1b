"""Clients of one port reach different shards. What is bound to a connection works across them."""

from __future__ import annotations

import json
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pika
import pytest
import redis
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

from gateways.kafka.errors import Code
from gateways.kafka.schemas.reassignments import ALTER_PARTITION_REASSIGNMENTS
from plait.config.settings import parse_address
from tests.integration.clusters import WAIT_S
from tests.integration.kafka.raw import RawClient
from tests.integration.shards.hosts import PROTOCOLS, Host, until


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    host = Host(tmp_path_factory.mktemp("host"), *(f"--{name}=127.0.0.1:0" for name in PROTOCOLS))
    try:
        yield host.start(2)
        host.stop()
    finally:
        host.kill()


@pytest.fixture
def redis_pair(host):
    """Connections to two shards."""
    found = {}
    while len(found) < 2:
        client = redis.Redis(*parse_address(host.ready["redis"]), single_connection_client=True, retry=None)
        if found.setdefault(client.info("server")["plait_node_id"], client) is not client:
            client.close()
    yield list(found.values())
    for client in found.values():
        client.close()


@pytest.fixture
def amqp_pair(host):
    """Channels of connections to two shards."""
    found = {}
    with ExitStack() as stack:
        while len(found) < 2:
            name = uuid.uuid4().hex
            where = pika.ConnectionParameters(
                *parse_address(host.ready["amqp"]), client_properties={"connection_name": name}
            )
            connection = pika.BlockingConnection(where)
            (node,) = (c["node"] for c in host.page("/api/v1/connections")[1]["items"] if c["client_name"] == name)
            if node in found:
                connection.close()
            else:
                found[node] = stack.enter_context(connection).channel()
        yield list(found.values())


def receive(channel, queue):
    return next(channel.consume(queue, auto_ack=True, inactivity_timeout=WAIT_S))


def test_an_exclusive_queue_takes_publishes_from_another_shard_and_is_locked_there(amqp_pair):
    owner, other = amqp_pair
    queue = owner.queue_declare("", exclusive=True).method.queue
    other.basic_publish("", queue, b"hello")
    assert receive(owner, queue)[2] == b"hello"
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="RESOURCE_LOCKED"):
        other.basic_get(queue)


@pytest.mark.parametrize("attempt", range(5))
def test_the_name_of_an_exclusive_queue_is_free_on_every_shard_once_its_connection_has_failed(amqp_pair, attempt):
    owner, other = amqp_pair if attempt % 2 else amqp_pair[::-1]
    owner.queue_declare("mine", exclusive=True)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        owner.basic_recover(requeue=False)
    assert other.queue_declare("mine", exclusive=True).method.queue == "mine"


def test_a_direct_reply_crosses_shards(amqp_pair):
    (client, server), replies = amqp_pair, []
    server.queue_declare("requests", durable=True)
    client.basic_consume("amq.rabbitmq.reply-to", lambda *delivery: replies.append(delivery[3]), auto_ack=True)
    client.basic_publish("", "requests", b"ping", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
    server.basic_publish("", receive(server, "requests")[1].reply_to, b"pong")
    until(lambda: client.connection.process_data_events(0.02) or replies)
    assert replies == [b"pong"]


def test_redis_pubsub_crosses_shards(redis_pair):
    subscriber, publisher = redis_pair
    subscriber.connection.send_command("SUBSCRIBE", "news")
    subscriber.connection.read_response(push_request=True)
    assert publisher.publish("news", "hello") == 1
    assert subscriber.connection.read_response(push_request=True) == [b"message", b"news", b"hello"]


def test_redis_clients_are_listed_unblocked_and_killed_across_shards(redis_pair):
    blocked, admin = redis_pair
    number = blocked.client_id()
    assert {str(number), str(admin.client_id())} <= {each["id"] for each in admin.client_list()}
    assert number != admin.client_id()
    with ThreadPoolExecutor() as pool:
        reading = pool.submit(blocked.xread, {"empty": "$"}, block=0)
        until(lambda: admin.info("clients")["blocked_clients"] == 1)
        assert admin.client_unblock(number)
        assert not reading.result(WAIT_S)
    assert admin.client_kill_filter(_id=number) == 1
    until(lambda: not admin.client_list(client_id=[str(number)]))


def test_a_kafka_client_learns_each_shard_and_a_topic_uses_both(host):
    settings = {"bootstrap.servers": host.ready["kafka"]}
    admin = AdminClient(settings)
    admin.create_topics([NewTopic("orders", 4)])["orders"].result(WAIT_S)
    metadata = admin.list_topics("orders", WAIT_S)
    shards = {each["node_id"]: each["kafka"] for each in host.ready["shards"]}
    assert {number: f"{each.host}:{each.port}" for number, each in metadata.brokers.items()} == shards
    assert sorted(each.replicas for each in metadata.topics["orders"].partitions.values()) == [[1], [1], [2], [2]]
    producer = Producer(settings)
    for partition in range(4):
        producer.produce("orders", b"%d" % partition, partition=partition)
    assert producer.flush(WAIT_S) == 0
    assert host.read("orders") == [b"0", b"1", b"2", b"3"]


@pytest.mark.verify
def test_a_console_login_holds_on_every_connection_and_all_shards_require_one(new_host, tmp_path):
    (password := tmp_path / "password").write_text("correct horse battery")
    host = new_host("--admin-password-file", password, "--redis", "127.0.0.1:0").start(2)

    def call(path, body=None, **headers):
        request = urllib.request.Request(
            f"http://{host.http}/api/v1/{path}", body, {"Content-Type": "application/json", **headers}
        )
        with urllib.request.urlopen(request, timeout=WAIT_S) as response:
            return json.load(response)

    token = call("session", json.dumps({"user": "admin", "password": password.read_text()}).encode())["token"]
    for _ in range(16):
        assert len(call("nodes", Authorization=f"Bearer {token}")["nodes"][0]["shards"]) == 2
        with (
            redis.Redis(*parse_address(host.ready["redis"]), retry=None) as client,
            pytest.raises(redis.AuthenticationError),
        ):
            client.xlen("stream")


def test_kafka_refuses_replicas_that_would_share_the_host(host):
    admin = AdminClient({"bootstrap.servers": host.ready["kafka"]})
    nodes = [each["node_id"] for each in host.ready["shards"]]
    for topic, code in (
        (NewTopic("twice", 2, 2), "INVALID_REPLICATION_FACTOR"),
        (NewTopic("twice", 1, replica_assignment=[nodes]), "INVALID_REPLICA_ASSIGNMENT"),
    ):
        for validate_only in (True, False):
            with pytest.raises(KafkaException, match=code):
                admin.create_topics([topic], validate_only=validate_only)["twice"].result(WAIT_S)
    admin.create_topics([NewTopic("once", 1, 1)])["once"].result(WAIT_S)
    with pytest.raises(KafkaException, match="INVALID_REPLICA_ASSIGNMENT"):
        admin.create_partitions([NewPartitions("once", 2, [nodes])])["once"].result(WAIT_S)
    with RawClient(host.ready["kafka"]) as raw:
        topics = [{"name": "once", "partitions": [{"partition_index": 0, "replicas": nodes}]}]
        response = raw.call(ALTER_PARTITION_REASSIGNMENTS, 0, timeout_ms=30_000, topics=topics)
    assert response.responses[0].partitions[0].error_code == Code.INVALID_REPLICA_ASSIGNMENT


def test_sdk_warns_of_replicas_that_wait_for_another_host(host, caplog):
    with host.connect() as client:
        client.queue("copies", replicas=2)
        client.resize("copies", replicas=3)
    for wanted in (2, 3):
        assert f"only 1 of {wanted} replicas are kept until more hosts join" in caplog.text


@pytest.mark.parametrize(
    ("kind", "argument"), [("quorum", "x-quorum-initial-group-size"), ("stream", "x-initial-cluster-size")]
)
def test_amqp_group_size_is_the_replication_factor(host, kind, argument):
    with pika.BlockingConnection(pika.URLParameters(f"amqp://{host.ready['amqp']}")) as connection:
        channel = connection.channel()
        for size in (5, 3):
            channel.queue_declare(f"sized-{kind}", durable=True, arguments={"x-queue-type": kind, argument: size})
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match=f"invalid arg '{argument}'"):
            channel.queue_declare("unsized", durable=True, arguments={"x-queue-type": kind, argument: 0})
    with host.connect() as client:
        assert client.describe(f"sized-{kind}").settings["replicas"] == 5
