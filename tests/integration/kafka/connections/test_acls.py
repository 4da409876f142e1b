"""Kafka's ACLs with real clients, also of other protocols. tests/differential compares each API with Kafka."""

import uuid
from contextlib import closing
from functools import partial

import boto3
import pika
import pytest
import redis
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaException, Producer, TopicPartition
from confluent_kafka import admin as kafka

from gateways.kafka.errors import Code
from gateways.kafka.schemas import reassignments, sasl, share_groups
from plait.wire.errors import NameInvalid, PermissionDenied
from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.clusters import free_port
from tests.integration.kafka.broker import running_broker

PASSWORD = ADMIN["password"]
EVERYTHING = {"read": "*", "write": "*", "configure": "*"}
denied = partial(pytest.raises, PermissionDenied)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder, ports = (
        tmp_path_factory.mktemp("acls"),
        {"redis": free_port(), "amqp": free_port(), "sqs": free_port()},
    )
    flags = [f"--{protocol}=127.0.0.1:{port}" for protocol, port in ports.items()]
    with running_broker(folder, *password_flags(folder), *flags) as broker:
        broker.other_ports = ports
        yield broker


@pytest.fixture
def admin(broker):
    with broker.native(**ADMIN) as client:
        yield client


@pytest.fixture
def name(admin):
    """Of a user without rights, and of a topic with one record."""
    name = "n" + uuid.uuid4().hex[:8]
    admin.create_user(name, PASSWORD)
    admin.topic(name, partitions=1).publish(b"one")
    return name


@pytest.fixture
def tool(broker):
    return kafka.AdminClient(config(broker, "admin"))


@pytest.fixture
def acl(tool, name):
    def create(resource, operation, permission="ALLOW", user=name, on=name):
        rule = kafka.AclBinding(resource, on, "LITERAL", f"User:{user}", "*", operation, permission)
        result(tool.create_acls([rule]))
        return rule

    return create


@pytest.fixture
def client(broker, name):
    with broker.native(user=name, password=PASSWORD) as client:
        yield client


@pytest.fixture
def raw(broker, name):
    with broker.raw() as raw:
        raw.call(sasl.SASL_HANDSHAKE, 1, mechanism="PLAIN")
        raw.call(sasl.SASL_AUTHENTICATE, 2, auth_bytes=f"\0{name}\0{PASSWORD}".encode())
        yield raw


def config(broker, user):
    login = {"sasl.mechanism": "PLAIN", "sasl.username": user, "sasl.password": PASSWORD}
    return {"bootstrap.servers": broker.bootstrap, "security.protocol": "SASL_PLAINTEXT", "log_level": 0} | login


def result(futures):
    (future,) = futures.values()
    return future.result(60)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("has_group_acl", [True, False])
def test_offset_in_an_unreadable_topic_locks_nobody_out(broker, admin, tool, acl, name, protocol, has_group_acl):
    acl("TOPIC", "READ")
    if has_group_acl:
        acl("GROUP", "READ")
    admin.topic("secret")
    result(
        tool.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(name, [TopicPartition("secret", 0, 0)])])
    )
    group = {"group.id": name, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    own = kafka.AdminClient(config(broker, name))
    with closing(Consumer(config(broker, name) | group)) as consumer:
        consumer.subscribe([name])
        assert consumer.poll(60).value() == b"one"
        consumer.commit(asynchronous=False)
        assert len(result(own.describe_consumer_groups([name])).members) == 1
    offsets = result(own.list_consumer_group_offsets([ConsumerGroupTopicPartitions(name)]))
    assert [each.topic for each in offsets.topic_partitions] == [name]


def test_transactional_id_acl_passes_an_id_on_until_it_is_denied(broker, acl, client, name):
    acl("TOPIC", "WRITE")
    acl("TRANSACTIONAL_ID", "WRITE")
    for user in ("admin", name):
        producer = Producer(config(broker, user) | {"transactional.id": name})
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.produce(name, b"x")
        producer.commit_transaction(60)
    acl("TRANSACTIONAL_ID", "WRITE", "DENY")
    producer.begin_transaction()
    producer.produce(name, b"x")
    with pytest.raises(KafkaException, match="TRANSACTIONAL_ID_AUTHORIZATION_FAILED"):
        producer.commit_transaction(60)
    with denied(), client.transaction(name):
        pass


def test_principals_need_no_credential_and_the_wildcard_is_no_user(admin, tool, acl, client, name):
    subject = f"CN={name},OU=x,O=y"
    rules = {acl("TOPIC", "WRITE", user=user) for user in (subject, "*") * 2}
    wanted = kafka.AclBindingFilter("ANY", name, "ANY", None, None, "ANY", "ANY")
    assert sorted(tool.describe_acls(wanted).result(60)) == sorted(rules)
    logins = {each["name"]: each["login"] for each in admin.users()}
    assert (logins[subject], logins.keys() & {"*", ""}) == ("none", set())
    with pytest.raises(NameInvalid):
        admin.create_user("*", PASSWORD)
    (topic := client.topic(name)).publish(b"x")
    assert sorted(result(tool.delete_acls([wanted]))) == sorted(rules)
    with denied():
        topic.publish(b"x")


def test_wildcard_only_denies_users_of_other_namespaces(broker, admin, acl, name):
    admin.set_default_namespace(name, "tenant")
    admin.grant(name, read=name)
    acl("TOPIC", "WRITE", user="*")
    acl("TOPIC", "READ", "DENY", user="*")
    with broker.native(user=name, password=PASSWORD) as client:
        topic = client.topic(name)
        for attempt in (lambda: next(iter(topic.read(from_="beginning"))), partial(topic.publish, b"x")):
            with denied():
                attempt()
    assert next(iter(admin.topic(name).read(from_="beginning")))


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_denied_write_has_no_route(broker, admin, acl, client, name):
    admin.grant(name, **EVERYTHING)
    exchange = client.exchange(f"{name}-in", "fanout")
    exchange.bind(name)
    exchange.publish(b"allowed")
    acl("TOPIC", "WRITE", "DENY")
    for attempt in (
        partial(exchange.publish, b"x"),
        partial(client.topic(name).publish, b"x"),
        partial(client.queue, f"{name}-q", dead_letter=name),
        partial(client.queue, f"{name}-q", dead_letter_exchange=exchange.name),
    ):
        with denied(match="deny rule"):
            attempt()
    login = pika.PlainCredentials(name, PASSWORD)
    with pika.BlockingConnection(
        pika.ConnectionParameters("127.0.0.1", broker.other_ports["amqp"], "/", login)
    ) as connection:
        for through in ("", exchange.name):
            channel = connection.channel()
            channel.confirm_delivery()
            with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="403"):
                channel.basic_publish(through, name, b"x")


@pytest.mark.parametrize(
    ("resource", "operation", "command"),
    [
        ("TOPIC", "READ", "XRANGE {0} - +"),
        ("TOPIC", "WRITE", "XADD {0} * a b"),
        ("TOPIC", "DELETE", "XTRIM {0} MAXLEN 0"),
        ("TOPIC", "DELETE", "DEL {0}"),
        ("TOPIC", "DESCRIBE", "XLEN {0}"),
        ("GROUP", "READ", "XREADGROUP GROUP {0} c STREAMS {0} >"),
        ("GROUP", "DELETE", "XGROUP DESTROY {0} {0}"),
    ],
)
def test_deny_rule_holds_in_redis(broker, admin, acl, name, resource, operation, command):
    admin.grant(name, **EVERYTHING)
    with redis.Redis("127.0.0.1", broker.other_ports["redis"], username=name, password=PASSWORD) as client:
        client.xgroup_create(name, name)
        acl(resource, operation, "DENY")
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.execute_command(*command.format(name).split())


@pytest.mark.parametrize("operation", ["DESCRIBE", "DESCRIBE_CONFIGS"])
def test_denied_description_leaves_reads_and_writes(broker, admin, acl, name, operation):
    admin.grant(name, **EVERYTHING)
    admin.queue(queue := f"{name}-q")
    key = admin.create_access_key(user=name)
    acl("TOPIC", operation, "DENY", on="*")
    with redis.Redis("127.0.0.1", broker.other_ports["redis"], username=name, password=PASSWORD) as client:
        client.xadd(name, {"a": "b"})
        assert len(client.xrange(name)) == 2
        client.set(string := f"{name}-s", "x")
        acl("TOPIC", "DELETE", "DENY", on=string)
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.delete(string)
        assert client.get(string) == b"x"
    login = {"aws_access_key_id": key.key_id, "aws_secret_access_key": key.secret}
    endpoint = f"http://127.0.0.1:{broker.other_ports['sqs']}"
    with closing(boto3.client("sqs", "us-east-1", endpoint_url=endpoint, **login)) as sqs:
        url = sqs.get_queue_url(QueueName=queue)["QueueUrl"]
        sqs.send_message(QueueUrl=url, MessageBody="x")
        assert sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"][0]["Body"] == "x"
        for describe in (partial(sqs.get_queue_attributes, AttributeNames=["DelaySeconds"]), sqs.list_queue_tags):
            with pytest.raises(sqs.exceptions.ClientError, match="AccessDenied"):
                describe(QueueUrl=url)


def test_denied_subscription_delivers_nothing(admin, acl, client, name):
    admin.grant(name, **EVERYTHING)
    acl("GROUP", "READ", "DENY")
    received = []
    with denied(), client.topic(name).subscribe(name, from_="beginning") as reader:
        received.append(next(iter(reader)))
    assert not received


def test_share_group_description_does_not_reveal_a_denied_topic(acl, raw, name):
    acl("TOPIC", "READ")
    acl("GROUP", "ALL")
    member = {"group_id": name, "member_id": "m"}
    assert not raw.call(share_groups.SHARE_GROUP_HEARTBEAT, 1, **member, subscribed_topic_names=[name]).error_code
    acl("TOPIC", "ALL", "DENY")
    (group,) = raw.call(share_groups.SHARE_GROUP_DESCRIBE, 1, group_ids=[name]).groups
    assert group.error_code == Code.TOPIC_AUTHORIZATION_FAILED


def test_cluster_requests_need_their_acl(broker, acl, client, raw, name):
    own = kafka.AdminClient(config(broker, name))
    with pytest.raises(KafkaException, match="CLUSTER_AUTHORIZATION_FAILED"):
        result(own.describe_configs([kafka.ConfigResource("broker", "1")]))
    acl("BROKER", "DESCRIBE_CONFIGS", on="kafka-cluster")
    assert result(own.describe_configs([kafka.ConfigResource("broker", "1")]))
    with denied():
        client.change_cluster_settings({"kafka_retention_ms": 1_000_000})
    moved = raw.call(reassignments.ALTER_PARTITION_REASSIGNMENTS, 0, topics=[{"name": name, "partitions": [{}]}])
    assert moved.error_code == moved.responses[0].partitions[0].error_code == Code.CLUSTER_AUTHORIZATION_FAILED
