"""Real clients keep their groups to themselves, also through a backup."""

from contextlib import closing

import pytest
import redis
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient

import plait
from gateways.kafka.errors import Code
from gateways.kafka.schemas import sasl, share_groups
from tests.integration.auth.logins import ADMIN, cli, password_flags
from tests.integration.kafka.broker import running_broker

PASSWORD = ADMIN["password"]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("group-owners")
    with running_broker(folder, *password_flags(folder), "--redis", "127.0.0.1:0") as node:
        with node.native(**ADMIN) as admin:
            admin.topic("orders").publish("first")
            for user in ("billing", "intern"):
                admin.create_user(user, PASSWORD)
                admin.grant(user, read="orders")
        yield node


def kafka_options(broker, user):
    login = {"sasl.mechanism": "PLAIN", "sasl.username": user, "sasl.password": PASSWORD}
    return {"bootstrap.servers": broker.bootstrap, "security.protocol": "SASL_PLAINTEXT", "log_level": 0, **login}


def redis_client(broker, user):
    return redis.Redis(*broker.ready["redis"].split(":"), username=user, password=PASSWORD)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_kafka_group_refuses_another_user(broker, protocol):
    group = {"group.id": protocol, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    with closing(Consumer(kafka_options(broker, "billing") | group)) as consumer:
        consumer.subscribe(["orders"])
        assert consumer.poll(60).value() == b"first"
    with closing(Consumer(kafka_options(broker, "intern") | group)) as consumer:
        consumer.subscribe(["orders"])
        assert "Group authorization failed" in consumer.poll(60).error().str()
    tool = AdminClient(kafka_options(broker, "intern"))
    with pytest.raises(KafkaException, match="GROUP_AUTHORIZATION_FAILED"):
        tool.delete_consumer_groups([protocol])[protocol].result(60)
    moved = ConsumerGroupTopicPartitions(protocol, [TopicPartition("orders", 0, 9)])
    (partition,) = tool.alter_consumer_group_offsets([moved])[protocol].result(60).topic_partitions
    assert partition.error.code() == KafkaError.GROUP_AUTHORIZATION_FAILED


def test_a_subscription_on_another_topic_does_not_lock_a_kafka_committer_out(broker):
    with broker.native(**ADMIN) as admin:
        admin.topic("public").publish("first")
        admin.grant("intern", read="public")
    with (
        broker.native(user="intern", password=PASSWORD) as intern,
        intern.topic("public").subscribe("twin") as reader,
    ):
        assert next(reader).text == "first"
    with closing(Consumer(kafka_options(broker, "billing") | {"group.id": "twin"})) as consumer:
        consumer.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
        assert consumer.committed([TopicPartition("orders", 0)], 60)[0].offset == 1
    with (
        closing(Consumer(kafka_options(broker, "intern") | {"group.id": "twin"})) as consumer,
        pytest.raises(KafkaException, match="GROUP_AUTHORIZATION_FAILED"),
    ):
        consumer.commit(offsets=[TopicPartition("orders", 0, 9)], asynchronous=False)


def test_a_share_group_refuses_another_user(broker):
    def join(user):
        with broker.raw() as raw:
            raw.call(sasl.SASL_HANDSHAKE, 1, mechanism="PLAIN")
            raw.call(sasl.SASL_AUTHENTICATE, 2, auth_bytes=f"\0{user}\0{PASSWORD}".encode())
            member = {"group_id": "share", "member_id": user, "subscribed_topic_names": ["orders"]}
            return raw.call(share_groups.SHARE_GROUP_HEARTBEAT, 1, **member).error_code

    assert [join("billing"), join("intern")] == [Code.NONE, Code.GROUP_AUTHORIZATION_FAILED]


def test_a_redis_group_refuses_another_user(broker):
    with redis_client(broker, "admin") as admin, redis_client(broker, "billing") as billing:
        admin.xgroup_create("orders", "redis", "0")
        ((_, [(entry_id, _)]),) = billing.xreadgroup("redis", "one", {"orders": ">"})
    with redis_client(broker, "intern") as intern:
        for command in (
            "XREADGROUP GROUP redis two STREAMS orders >",
            f"XACK orders redis {entry_id.decode()}",
            "XAUTOCLAIM orders redis two 0 0",
            "XGROUP SETID orders redis $",
            "XGROUP DELCONSUMER orders redis one",
            "XGROUP DESTROY orders redis",
        ):
            with pytest.raises(redis.exceptions.NoPermissionError, match="belongs to another user"):
                intern.execute_command(*command.split())
        assert intern.xpending("orders", "redis")["pending"] == 1


def test_a_restored_subscription_keeps_its_owner(broker, tmp_path):
    with (
        broker.native(user="billing", password=PASSWORD) as billing,
        billing.topic("orders").subscribe("restored", from_="beginning") as reader,
    ):
        assert next(reader).text == "first"
        reader.commit()
    assert cli(broker, "backup", str(tmp_path / "backup"))[0] == 0
    with running_broker(tmp_path, *password_flags(tmp_path)) as restored:
        assert cli(restored, "restore", str(tmp_path / "backup"))[0] == 0
        with restored.native(user="intern", password=PASSWORD) as intern, pytest.raises(plait.PermissionDenied):
            intern.topic("orders").seek_subscription("restored", "end")
        with restored.native(user="billing", password=PASSWORD) as billing:
            billing.topic("orders").seek_subscription("restored", "end")
