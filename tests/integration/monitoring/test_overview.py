"""The cluster-wide overview, on three nodes."""

from contextlib import ExitStack

import boto3
import confluent_kafka
import pika
import pytest
import redis
import trio
from botocore.config import Config

import plait
from cluster.auth.principal import ANONYMOUS, Principal
from cluster.model.account_commands import EnableAuthentication
from gateways.amqp.server import AmqpGateway
from gateways.common.limits import ListenerLimits
from gateways.kafka.options import KafkaOptions
from gateways.kafka.server import KafkaGateway
from gateways.native.limits import GatewayLimits
from gateways.native.server import NativeGateway
from gateways.redis.server import RedisGateway, RedisOptions
from gateways.sqs.server import SqsGateway
from node.broker import BrokerSession
from plait.wire.addresses import split_address
from plait.wire.passwords import hash_password
from tests.integration.auth.logins import ADMIN
from tests.integration.clusters import WAIT_S, running_cluster

HOST = "127.0.0.1"
PASSWORD = ADMIN["password"]


async def overview_when(broker, condition):
    """Poll until the destinations, by name, meet the condition."""
    with trio.fail_after(WAIT_S):
        while True:
            found = await broker.overview.get().wait()
            by_name = {each.name: each for each in found.destinations}
            if condition(by_name):
                return found, by_name
            await trio.sleep(0.1)


async def test_every_node_reports_the_same_figures(tmp_path):
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        jobs, events = await client.queue("jobs", partitions=3), await client.topic("events", partitions=2)
        await events.create_subscription("mail")
        for number in range(6):
            await jobs.publish(b"job", key=b"%d" % number)
            await events.publish(b"event", partition=number % 2)
        done, _held = await jobs.receive(max_messages=2, lease_s=600)
        await done.ack()
        await cluster.node(1).broker.offsets.commit("audit", "events", [(0, 2)]).wait()
        await cluster.node(1).broker.groups.join("live", "m", "c", ["events"], 60_000).wait()
        for node in cluster.nodes:
            found, by_name = await overview_when(
                node.broker, lambda rows: (rows["jobs"].consumed, rows["events"].backlog) == (1, 6)
            )
            queue, topic = by_name["jobs"], by_name["events"]
            assert (queue.published, queue.backlog, queue.leased, queue.consumers) == (6, 5, 1, 1)
            assert (queue.replicas, queue.stuck, found.missing_nodes) == (3, [], [])
            assert [(each.name, each.kind, each.partition_backlogs) for each in topic.subscriptions] == [
                ("mail", "shared", [3, 3]),
                ("audit", "stream", [1, 3]),
                ("live", "group", [3, 3]),
            ]
            assert all(0 < each.oldest_age_ms < WAIT_S * 1_000 for each in (queue, *topic.subscriptions))
            assert [(each.name, each.members, each.topics, each.lag) for each in found.groups] == [
                ("audit", 0, ["events"], 4),
                ("live", 1, ["events"], 6),
            ]
            assert await node.broker.overview.get().wait() is found, "cached"
        described = {each["subscription"]: each.get("lag_records") for each in await events.subscriptions()}
        assert described == {"audit": 4, "mail": None}
        assert [(each.committed, each.lag) for each in found.groups[0].offsets] == [(2, 1), (None, 3)]


@pytest.mark.verify
async def test_figures_of_unavailable_partitions_are_unknown(tmp_path):
    async with running_cluster(tmp_path) as cluster:
        broker = cluster.node(1).broker
        async with plait.connect(cluster.addresses) as client:
            events = await client.topic("events", partitions=3, replicas=1)
            for number in range(3):
                await events.publish(b"event", partition=number)
            jobs = await client.queue("jobs", dead_letter="missing")
            await jobs.publish(b"job")
            await (await jobs.receive())[0].reject()
        await broker.offsets.commit("audit", "events", [(0, 0)]).wait()
        await overview_when(broker, lambda rows: (rows["events"].backlog, rows["jobs"].dead_letters) == (3, 1))
        await cluster.kill(3)
        found, rows = await overview_when(
            broker, lambda rows: rows["events"].unavailable_partitions == 1 and rows["events"].subscriptions
        )
        topic, (group,) = rows["events"], found.groups
        assert (topic.records, topic.backlog, topic.subscriptions[0].backlog, group.lag) == (None,) * 4
        lags = [each.lag for each in group.offsets]
        assert lags == topic.subscriptions[0].partition_backlogs
        assert (lags.count(1), lags.count(None)) == (2, 1)
        await cluster.kill(2)
        found, _ = await overview_when(broker, lambda rows: rows["events"].unavailable_partitions > 1)
        assert not found.groups_complete


async def enable_authentication(cluster):
    enable = EnableAuthentication(hash_password(PASSWORD, bytes(16)), bytes(32), False, 0)
    await cluster.node(1).broker.auth.enable(enable)


async def test_users_see_only_their_names(tmp_path):
    async with running_cluster(tmp_path) as cluster:
        await enable_authentication(cluster)
        broker = cluster.node(1).broker
        async with plait.connect(cluster.addresses.split(",")[0], **ADMIN) as admin:
            await admin.create_namespace("shop")
            await admin.create_user("ann", PASSWORD)
            await admin.grant("ann", read="orders", namespace="shop")
            for name in ("shop.orders", "shop.salaries", "orders"):
                await admin.topic(name)
                await broker.offsets.commit(f"{name}-reader", name, [(0, 0)]).wait()
        found = await BrokerSession(broker, Principal("ann"), "shop").overview.get().wait()
        assert [(each.name, each.subscriptions[0].name) for each in found.destinations] == [
            ("orders", "orders-reader")
        ]
        assert [(each.name, each.topics) for each in found.groups] == [("orders-reader", ["orders"])]
        anonymous = BrokerSession(broker, ANONYMOUS, "").overview
        for request in (anonymous.get, anonymous.connections):
            with pytest.raises(plait.PermissionDenied):
                request()


def use_other_protocols(stack, ports, key):
    """Connect as "ann", take one message of "jobs" with basic.get and of "mail" with SQS, and join groups."""
    credentials, name = pika.PlainCredentials("ann", PASSWORD), {"connection_name": "rabbit"}
    parameters = pika.ConnectionParameters(HOST, ports["amqp"], credentials=credentials, client_properties=name)
    stack.enter_context(pika.BlockingConnection(parameters)).channel().basic_get("jobs", auto_ack=True)

    endpoint, config = f"http://{HOST}:{ports['sqs']}", Config(proxies={}, user_agent="boto")
    sqs = boto3.Session(*key, region_name="us-east-1").client("sqs", endpoint_url=endpoint, config=config)
    stack.callback(sqs.close)
    sqs.receive_message(QueueUrl=sqs.get_queue_url(QueueName="mail")["QueueUrl"])

    streams = redis.Redis(HOST, ports["redis"], username="ann", password=PASSWORD, client_name="cache")
    stack.enter_context(streams)
    for _ in range(3):
        streams.xadd("events", {"a": "b"})
    for group in ("busy", "idle"):
        streams.xgroup_create("events", group, "0")
    ((_, [(first, _), _]),) = streams.xreadgroup("busy", "c", {"events": ">"}, count=2)
    streams.xack("events", "busy", first)

    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "ann"}
    settings = {"bootstrap.servers": f"{HOST}:{ports['kafka']}", "sasl.password": PASSWORD, "client.id": "kcat"}
    group = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = confluent_kafka.Consumer(login | settings | group | {"log_level": 0})
    stack.callback(consumer.close)
    consumer.subscribe(["events"])
    consumer.commit(consumer.poll(WAIT_S), asynchronous=False)
    uncommitted = confluent_kafka.Consumer(login | settings | group | {"group.id": "fresh", "log_level": 0})
    stack.callback(uncommitted.close)
    uncommitted.subscribe(["events"])
    uncommitted.poll(WAIT_S)


@pytest.mark.verify
async def test_connections_and_consumers_of_all_protocols_are_seen_from_another_node(tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    async with running_cluster(tmp_path) as cluster, trio.open_nursery() as nursery:
        await enable_authentication(cluster)
        ports = {}
        for node in cluster.nodes:  # Kafka clients connect to every leader
            shared = node._environment, node.broker, HOST, 0
            gateways = [KafkaGateway(*shared, ListenerLimits(), KafkaOptions())]
            if node.node_id == 2:
                gateways += [kind(*shared, GatewayLimits()) for kind in (NativeGateway, AmqpGateway)]
                gateways.append(RedisGateway(*shared, GatewayLimits(), RedisOptions()))
                gateways.append(SqsGateway(*shared, ListenerLimits(), tls=False))
            for each in gateways:
                _, ports[each.protocol] = await each.start()
                node.broker.overview.gateways[each.protocol] = each
                nursery.start_soon(each.run)
        broker, stack = cluster.node(1).broker, ExitStack()
        async with plait.connect(f"{HOST}:{ports['native']}", name="operator", **ADMIN) as admin:
            await admin.create_user("ann", PASSWORD)
            await admin.grant("ann", read="*", write="*", configure="*")
            key = "AKIA" + "A" * 16, "s" * 40
            await broker.users.create_key("ann", *key).wait()
            for name in ("jobs", "mail"):
                await (await admin.queue(name)).publish_many([b"1", b"2"])
            try:
                await trio.to_thread.run_sync(use_other_protocols, stack, ports, key)
                seen = await BrokerSession(broker, Principal("admin"), "").overview.connections().wait()
                own = await BrokerSession(broker, Principal("ann"), "").overview.connections().wait()
                found, rows = await overview_when(
                    broker, lambda rows: (rows["events"].consumed, len(rows["events"].subscriptions)) == (2, 4)
                )
                described = await (await admin.topic("events")).subscriptions()
            finally:
                await trio.to_thread.run_sync(stack.close)
        nursery.cancel_scope.cancel()
    assert {
        (one.protocol, one.user, one.client_name.split()[0], split_address(one.address)[0]) for one in seen
    } == {
        ("native", "admin", "operator", HOST),
        ("amqp", "ann", "rabbit", HOST),
        ("kafka", "ann", "kcat", HOST),
        ("redis", "ann", "cache", HOST),
        ("sqs", "ann", "boto", HOST),
    }
    assert {each.protocol for each in own} == {"amqp", "kafka", "redis", "sqs"}
    assert [(rows[name].consumers, rows[name].stuck) for name in ("jobs", "mail")] == [(1, [])] * 2
    assert [(s.name, s.kind, s.backlog, s.leased, len(s.stuck)) for s in rows["events"].subscriptions] == [
        ("billing", "group", 2, 0, 0),
        ("fresh", "group", 3, 0, 0),
        ("busy", "redis", 2, 1, 0),
        ("idle", "redis", 3, 0, 1),
    ]
    assert [each["subscription"] for each in described if "stuck" in each] == ["idle"]
    assert [(each.protocol, each.state, each.members, each.lag) for each in found.groups] == [
        ("kafka", "Stable", 1, 2),
        ("kafka", "Stable", 1, 3),
    ]
    lags = {each.name: each.backlog for each in rows["events"].subscriptions}
    assert {each["subscription"]: each["lag_records"] for each in described} == lags
