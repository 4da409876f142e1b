"""Quotas as each protocol's real client sees them, on three nodes, and across a restart and a backup.

A rate is checked only by the least time that it allows, which a slow machine cannot undercut.
"""

import gc
import json
import time
import uuid
from contextlib import closing, contextmanager
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import amqp
import boto3
import pika
import pytest
import redis
from botocore.exceptions import ClientError
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from gateways.kafka.errors import Code
from gateways.kafka.schemas.client_quotas import ALTER_CLIENT_QUOTAS, DESCRIBE_CLIENT_QUOTAS
from plait import LimitReached, Unavailable
from plait.cli.app import run
from tests.integration.amqp.broker import running_broker, wait_until
from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.http.client import Api
from tests.integration.kafka.broker import running_cluster

RATE = 100_000
BODIES = [b"%04d" % number + b"x" * (1_600 if number else 110_000) for number in range(32)]
"""Takes 0.6 s at RATE, after the burst of one second. The first alone exceeds that, however slow the machine."""
LISTENERS = [word for flag in ("--kafka", "--sqs", "--redis", "--http") for word in (flag, "127.0.0.1:0")]

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # pika's blocking connection


class Tenant:
    """A new user with every right, and its clients. `name` is also free as the name of a queue."""

    def __init__(self, broker, admin):
        self.broker, self.admin, self.name = broker, admin, "u" + uuid.uuid4().hex[:8]
        admin.create_user(self.name, "password")
        admin.grant(self.name, read="*", write="*", configure="*")
        self.kafka = {
            "bootstrap.servers": broker.ready["kafka"],
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": self.name,
            "sasl.password": "password",
        }

    def limit(self, **limits):
        self.admin.set_quota("user", self.name, **limits)

    def native(self, **options):
        return self.broker.native(user=self.name, password="password", **options)

    def amqp(self, **options):
        return self.broker.connect(credentials=pika.PlainCredentials(self.name, "password"), **options)

    def redis(self):
        url = f"redis://{self.name}:password@{self.broker.ready['redis']}"
        return closing(redis.Redis.from_url(url, single_connection_client=True))

    def aws(self, service):
        key = self.admin.create_access_key(user=self.name)
        return boto3.client(
            service, "us-east-1", None, False, None, f"http://{self.broker.ready['sqs']}", key.key_id, key.secret
        )

    def post(self, path, body):
        headers = {"Content-Type": "application/json"}
        url = f"http://{self.broker.ready['http']}/api/v1/"
        login = json.dumps({"user": self.name, "password": "password"}).encode()
        with urlopen(Request(url + "session", login, headers)) as response:
            headers["Authorization"] = f"Bearer {json.load(response)['token']}"
        urlopen(Request(url + path, json.dumps(body).encode(), headers)).close()

    def causes(self):
        return " ".join(each["message"] for each in self.admin.describe(self.name).stuck)

    @contextmanager
    def slowed(self, quota):
        self.limit(**{quota: RATE})
        began_s = time.monotonic()
        yield
        assert time.monotonic() - began_s > 0.4
        assert f"user {self.name!r} has reached its quota {quota}={RATE}" in self.causes()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("quotas")
    with running_broker(folder, *LISTENERS, *password_flags(folder)) as broker, broker.native(**ADMIN) as admin:
        yield broker, admin
        gc.collect()  # closes the Kafka clients that tracebacks refer to
    assert "Traceback" not in broker.log.read_text()


@pytest.fixture
def tenant(site):
    return Tenant(*site)


@pytest.mark.verify
def test_kafka_clients_are_throttled_in_order(tenant):
    tenant.admin.topic(tenant.name)
    throttles = []
    producer = Producer(tenant.kafka | {"batch.size": 6_000, "throttle_cb": throttles.append})
    with tenant.slowed("publish_bytes_per_s"):
        for body in BODIES:
            producer.produce(tenant.name, body, partition=0)
        assert producer.flush(30) == 0
    assert any(each.throttle_time for each in throttles)
    throttles.clear()
    options = {"group.id": "g", "throttle_cb": throttles.append, "max.partition.fetch.bytes": 6_000}
    with closing(Consumer(tenant.kafka | options)) as consumer, tenant.slowed("consume_bytes_per_s"):
        consumer.assign([TopicPartition(tenant.name, 0, 0)])
        assert [each.value() for each in consumer.consume(len(BODIES), 30)] == BODIES
    assert any(each.throttle_time for each in throttles)


def test_a_share_consumer_is_slowed(tenant):
    queue, values = tenant.admin.queue(tenant.name), []
    for body in BODIES * 2:  # the first two fetches need not wait
        queue.publish(body)
    with (
        closing(ShareConsumer(tenant.kafka | {"group.id": "s"})) as consumer,
        tenant.slowed("consume_bytes_per_s"),
    ):
        consumer.subscribe([tenant.name])
        wait_until(lambda: values.extend(each.value() for each in consumer.poll(0.05)) or values == BODIES * 2)


def test_amqp_clients_are_slowed_in_order(tenant):
    with tenant.amqp() as connection:
        channel = connection.channel()
        channel.queue_declare(tenant.name)
        with tenant.slowed("publish_bytes_per_s"):
            for body in BODIES:
                channel.basic_publish("", tenant.name, body)
            wait_until(lambda: channel.queue_declare(tenant.name).method.message_count == len(BODIES))
        channel.basic_qos(prefetch_count=1)
        with tenant.slowed("consume_bytes_per_s"):
            for expected, (method, _, body) in zip(BODIES, channel.consume(tenant.name), strict=False):
                assert body == expected
                channel.basic_ack(method.delivery_tag)


@pytest.mark.verify
def test_an_amqp_pause_outlasts_the_heartbeat_timeout(tenant):
    tenant.limit(publish_bytes_per_s=1_000)
    with tenant.amqp(heartbeat=1) as connection:
        channel = connection.channel()
        channel.queue_declare(tenant.name)
        channel.confirm_delivery()
        for body in bytes(4_000), b"waits":
            channel.basic_publish("", tenant.name, body)
        assert channel.queue_declare(tenant.name).method.message_count == 2


def test_what_an_amqp_client_sent_before_it_left_is_stored(tenant):
    """Like Celery, it asks for no confirms, and its socket gives up on data that is not taken."""
    queue = tenant.admin.queue(tenant.name)
    tenant.limit(publish_bytes_per_s=1_000)
    connection = amqp.Connection(tenant.broker.ready["amqp"], tenant.name, "password")
    connection.connect()
    channel = connection.channel()
    for _ in range(100):
        channel.basic_publish(amqp.Message(bytes(100_000)), routing_key=tenant.name)
    connection.collect()
    assert queue.backlog().records < 100
    tenant.limit(publish_bytes_per_s=None)
    wait_until(lambda: queue.backlog().records == 100)


@pytest.mark.verify
def test_a_redis_command_runs_before_its_client_would_repeat_it(tenant):
    tenant.limit(publish_bytes_per_s=1_000)
    with tenant.redis() as client:
        client.xadd(tenant.name, {"v": bytes(50_000)})
        assert client.xadd(tenant.name, {"v": b"next"})


def test_a_new_connection_pays_its_users_debt(tenant):
    with tenant.slowed("publish_bytes_per_s"):
        for _ in range(3):
            with tenant.redis() as client:
                client.xadd(tenant.name, {"v": bytes(RATE * 4 // 5)})


@pytest.mark.verify
def test_redis_clients_are_slowed_in_order(tenant):
    with tenant.redis() as client:
        client.xgroup_create(tenant.name, "g", mkstream=True)
        with tenant.slowed("publish_bytes_per_s"), client.pipeline(transaction=False) as pipeline:
            for body in BODIES:
                pipeline.xadd(tenant.name, {"v": body})
            ids = pipeline.execute()
        with tenant.slowed("consume_bytes_per_s"):
            assert [fields[b"v"] for _, fields in client.xrange(tenant.name)] == BODIES
            client.xrange(tenant.name, count=1)
        tenant.limit(consume_bytes_per_s=None)
        with tenant.slowed("consume_bytes_per_s"):
            client.xreadgroup("g", "c", {tenant.name: ">"})
            assert client.xack(tenant.name, "g", *ids) == len(BODIES)
            assert not client.xreadgroup("g", "c", {tenant.name: ">"})


def test_sqs_and_sns_requests_wait_in_order(tenant):
    sqs, sns = tenant.aws("sqs"), tenant.aws("sns")
    url = sqs.create_queue(QueueName=tenant.name)["QueueUrl"]
    topic = sns.create_topic(Name=tenant.name)["TopicArn"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]["QueueArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes={"RawMessageDelivery": "true"})
    texts = [body.decode() for body in BODIES]
    with tenant.slowed("publish_bytes_per_s"):
        for at in range(0, 24, 8):
            entries = [{"Id": text[:4], "MessageBody": text} for text in texts[at : at + 8]]
            assert not sqs.send_message_batch(QueueUrl=url, Entries=entries).get("Failed")
        for text in texts[24:]:
            sns.publish(TopicArn=topic, Message=text)
    with tenant.slowed("consume_bytes_per_s"):
        assert [sqs.receive_message(QueueUrl=url)["Messages"][0]["Body"] for _ in texts] == texts


def test_an_http_publish_far_over_the_rate_is_refused(tenant):
    tenant.admin.queue(tenant.name)
    tenant.limit(publish_bytes_per_s=100)
    tenant.post(f"queues/{tenant.name}/messages", {"value": "x" * 5_000})
    with pytest.raises(HTTPError) as refusal:
        tenant.post(f"queues/{tenant.name}/messages", {"value": "x"})
    with refusal.value:
        assert (refusal.value.code, b"publish_bytes_per_s=100" in refusal.value.read()) == (429, True)


def test_connections_of_all_protocols_count_together(tenant):
    tenant.limit(connections=1)
    with tenant.amqp():
        with pytest.raises(Unavailable, match=r"accepted.*connections=1"), tenant.native(connect_timeout_s=1):
            pass
        with pytest.raises(pika.exceptions.AMQPConnectionError, match=r"530.*connections=1"):
            tenant.amqp()
        with pytest.raises(redis.RedisError, match="connections=1"), tenant.redis() as client:
            client.ping()
        admin = AdminClient(tenant.kafka)
        wait_until(lambda: "the login failed: user" in tenant.broker.log.read_text())
    assert admin.list_topics(timeout=30).brokers
    page = Api(tenant.broker.ready["http"]).as_user(**ADMIN).get("/metrics").decode()
    assert f'plait_quotas_reached_total{{limit="user_quota_connections",name="{tenant.name}"}}' in page


def test_an_administrator_can_always_connect(tenant):
    tenant.admin.set_quota("user", "admin", connections=0)
    with tenant.broker.native(**ADMIN) as admin:
        admin.set_quota("user", "admin", connections=None)
        assert "admin" not in [each["name"] for each in admin.quotas()]


def test_each_protocol_refuses_a_queue_over_the_quota(tenant):
    tenant.limit(queues=0)
    with tenant.amqp() as connection, pytest.raises(pika.exceptions.ChannelClosed, match=r"406.*queues=0"):
        connection.channel().queue_declare(tenant.name)
    with tenant.redis() as client, pytest.raises(redis.ResponseError, match="queues=0"):
        client.xadd(tenant.name, {"a": "b"})
    with pytest.raises(ClientError, match=r"OverLimit.*queues=0"):
        tenant.aws("sqs").create_queue(QueueName=tenant.name)
    admin = AdminClient(tenant.kafka)
    with pytest.raises(KafkaException, match=r"POLICY_VIOLATION.*queues=0"):
        admin.create_topics([NewTopic(tenant.name, 1)])[tenant.name].result()
    producer = Producer(tenant.kafka)
    assert producer.list_topics(tenant.name, 30).topics[tenant.name].error.code() == KafkaError.POLICY_VIOLATION


def test_each_protocol_refuses_a_publish_over_the_storage_quota(tenant):
    tenant.limit(stored_bytes=1_000)
    sqs, errors = tenant.aws("sqs"), []
    url = sqs.create_queue(QueueName=f"{tenant.name}-q")["QueueUrl"]
    with tenant.redis() as client, tenant.amqp() as connection:
        client.xadd(tenant.name, {"a": BODIES[0]})
        wait_until(lambda: "stored_bytes=1000" in tenant.causes())
        with pytest.raises(redis.OutOfMemoryError, match="stored_bytes=1000"):
            client.xadd(tenant.name, {"a": "b"})
        with pytest.raises(ClientError, match=r"OverLimit.*stored_bytes=1000"):
            sqs.send_message(QueueUrl=url, MessageBody="m")
        channel = connection.channel()
        channel.confirm_delivery()
        with pytest.raises(pika.exceptions.NackError):
            channel.basic_publish("", f"{tenant.name}-q", b"m")
        producer = Producer(tenant.kafka | {"enable.idempotence": True})

        def produce():
            producer.produce(tenant.name, b"m", on_delivery=lambda error, _: errors.append(error and error.code()))
            producer.flush(30)

        produce()
        assert len(client.xrange(tenant.name)) == client.xtrim(tenant.name, 0, approximate=False) == 1
        wait_until(
            lambda: (
                [each["used"]["stored_bytes"] for each in tenant.admin.quotas() if each["name"] == tenant.name]
                == [0]
            )
        )
        produce()
    assert errors == [KafkaError.POLICY_VIOLATION, None]


def alter(raw, entity, validate_only=False, **values):
    entity = [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()]
    ops = [{"key": key, "value": value or 0.0, "remove": value is None} for key, value in values.items()]
    entries = [{"entity": entity, "ops": ops}]
    return raw.call(ALTER_CLIENT_QUOTAS, 1, entries=entries, validate_only=validate_only).entries[0]


def described(raw, kind, match_type, match=None):
    components = [{"entity_type": kind, "match_type": match_type, "match": match}]
    entries = raw.call(DESCRIBE_CLIENT_QUOTAS, 1, components=components, strict=True).entries
    return {each.entity[0].entity_name: {value.key: value.value for value in each.values} for each in entries}


@pytest.mark.verify
def test_kafka_administers_rates_and_all_nodes_apply_quotas(tmp_path):
    with running_cluster(tmp_path) as cluster, cluster.nodes[0].raw() as raw, cluster.nodes[1].native() as client:
        assert not alter(raw, {"user": "alice"}, producer_byte_rate=5.0, consumer_byte_rate=6.0).error_code
        assert not alter(raw, {"user": "alice"}, producer_byte_rate=None).error_code
        assert not alter(raw, {"user": "bob"}, validate_only=True, producer_byte_rate=1.0).error_code
        assert not alter(raw, {"user": None}, producer_byte_rate=1e4).error_code
        alice, default = {"alice": {"consumer_byte_rate": 6}}, {None: {"producer_byte_rate": 1e4}}
        found = [described(raw, "user", 0, "alice"), described(raw, "user", 1), described(raw, "user", 2)]
        assert found == [alice, default, alice | default]
        assert described(raw, "client-id", 2) == {}
        for entity, values, reason in [
            ({"client-id": "c"}, {"producer_byte_rate": 1.0}, "not for client-id"),
            ({"user": "u", "client-id": "c"}, {"producer_byte_rate": 1.0}, "not for user and client-id"),
            ({"ip": None}, {"connection_creation_rate": 1.0}, "not for ip"),
            ({"user": "u"}, {"request_percentage": 1.0}, "no quota 'request_percentage'"),
            *[({"user": "u"}, {"producer_byte_rate": bad}, "whole") for bad in (0.0, 1.5, 1e30, float("nan"))],
        ]:
            result = alter(raw, entity, **values)
            assert (result.error_code, reason in result.error_message) == (Code.INVALID_REQUEST, True)

        client.set_quota("namespace", "", queues=1, stored_bytes=10_000)
        client.queue("q").publish(bytes(11_000))
        for node in cluster.nodes:
            with node.native() as other:
                with pytest.raises(LimitReached, match="queues=1"):
                    other.queue("more")
                wait_until(lambda: "stored_bytes=10000" in str(other.describe("q").stuck))
                assert "publish_bytes_per_s=10000" in str(other.describe("q").stuck)
                with pytest.raises(LimitReached, match="stored_bytes=10000"):
                    other.queue("q").publish(b"m")


@pytest.mark.verify
def test_quotas_and_owners_survive_a_restart_and_a_backup(tmp_path, monkeypatch, capsys):
    first, second, backup = (tmp_path / name for name in ("first", "second", "backup"))
    first.mkdir()
    second.mkdir()
    monkeypatch.setenv("PLAIT_USER", ADMIN["user"])
    monkeypatch.setenv("PLAIT_PASSWORD", ADMIN["password"])

    def cli(*words):
        return run([*words, "--server", broker.ready["native"]])

    with running_broker(first, *password_flags(first)) as broker, broker.native(**ADMIN) as admin:
        admin.queue("a")
        admin.queue("b")
        assert cli("quota", "set", "default-user", "queues=1", "stored_bytes=1MB", "connections=none") == 0
        assert cli("quota", "set", "user:gone", "queues=1") == cli("quota", "clear", "user:gone") == 0
        assert cli("quota", "set", "alice", "queues=1") == cli("quota", "set", "user:alice", "queues=1MB") == 2
    with running_broker(first, *password_flags(first)) as broker:
        assert cli("backup", str(backup)) == 0
    with running_broker(second, *password_flags(second)) as broker:
        assert cli("restore", str(backup)) == 0
        capsys.readouterr()
        assert cli("quota", "list") == 0
    assert [line.replace(",", "").split() for line in capsys.readouterr().out.splitlines()[-4:]] == [
        ["default-user", "queues", "1", "0", "own"],
        ["default-user", "stored_bytes", "1000000", "0", "own"],
        ["user:admin", "queues", "1", "2", "default-user"],
        ["user:admin", "stored_bytes", "1000000", "0", "default-user"],
    ]
