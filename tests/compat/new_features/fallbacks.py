"""Requests that succeed at every level. The nodes serve them in the old way until the new one is allowed.

Each function checks its own outcome, and gets a new `name` for what it creates. If that is a queue or topic, the
test repeats the function until both versions have led it.
"""

from __future__ import annotations

import hashlib
import re
from base64 import b64encode
from collections.abc import Callable
from contextlib import closing

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka import admin as kafka
from redis import ResponseError

from tests.compat.new_features.routes import Routes
from tests.compat.processes import TIMEOUT_S, wait_until
from tests.compat.scenario import read, take

Fallback = Callable[[Routes, str], None]
KAFKA_GROUPS = 6
"""Enough that both versions coordinate some."""


def _results(futures: dict) -> None:
    for future in futures.values():
        future.result(TIMEOUT_S)


def _log_in(via: Routes, user: str, password: str) -> None:
    with via.sdk(user, password) as client:
        assert client.user == user


def set_passwords(via: Routes, name: str) -> None:
    with via.sdk() as client:
        client.create_user(name, "created")
        client.change_password("changed", user=name)
        client.put_user(name, password="put", tags=[])
        via.rabbitmq_api("PUT", f"users/{name}", {"password": "put by the API", "tags": ""})
        client.change_password("rotated", user=name, keep_old_s=600)
    for password in ("put by the API", "rotated"):
        _log_in(via, name, password)


def set_kafka_credential(via: Routes, name: str) -> None:
    admin = kafka.AdminClient(via.kafka_options)
    mechanism = kafka.ScramCredentialInfo(kafka.ScramMechanism.SCRAM_SHA_256, 4_096)
    _results(admin.alter_user_scram_credentials([kafka.UserScramCredentialUpsertion(name, mechanism, b"scram")]))
    _log_in(via, name, "scram")


def log_in_with_imported_hash(via: Routes, name: str) -> None:
    salt = b"salt"
    password_hash = b64encode(salt + hashlib.sha256(salt + b"imported").digest()).decode()
    via.rabbitmq_api("PUT", f"users/{name}", {"password_hash": password_hash, "tags": "management"})
    via.rabbitmq_api("GET", "whoami", None, login=f"{name}:imported")
    _log_in(via, name, "imported")


def apply_users_and_permissions(via: Routes, name: str) -> None:
    (via.surroundings.folder / "applied-password").write_text("applied")
    users = {name: {"password_file": "applied-password"}}
    via.apply({"users": users, "permissions": {name: {"read": "*"}}})
    with via.sdk(name, "applied") as client:
        assert client.list()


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


def describe_lag(via: Routes, name: str) -> None:
    with via.sdk() as client:
        topic = client.topic(name)
        topic.publish_many([b"read", b"unread"])
        with topic.subscribe("reader", from_="beginning") as subscription:
            next(subscription)
        assert [each["lag_records"] for each in topic.subscriptions()] == [1]


def nack_with_delayed_retry(via: Routes, name: str) -> None:
    arguments = {"x-queue-type": "quorum", "x-delayed-retry-type": "all", "x-delayed-retry-min": 1}
    with via.amqp() as channel:
        channel.queue_declare(name, durable=True, arguments=arguments)
        channel.basic_publish("", name, b"retried")
        assert channel.queue_declare(name, passive=True).method.message_count == 1
        deliveries = channel.consume(name, inactivity_timeout=TIMEOUT_S)
        for settle in (channel.basic_nack, channel.basic_reject, channel.basic_ack):
            method, _, body = next(deliveries)
            assert body == b"retried"
            settle(method.delivery_tag)


def get_dead_letter(via: Routes, name: str) -> None:
    arguments = {"x-max-length": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{name}-dead"}
    arguments["x-queue-leader-locator"] = "balanced"  # or the client's own node would always lead
    with via.amqp() as channel:
        channel.queue_declare(f"{name}-dead", durable=True)
        channel.queue_declare(name, durable=True, arguments=arguments)
        channel.basic_publish("", name, b"evicted")
        wait_until(lambda: channel.basic_get(f"{name}-dead", auto_ack=True)[2] == b"evicted", "the dead letter")


def send_to_sqs_groups(via: Routes, name: str) -> None:
    with via.sqs() as sqs:
        url = sqs.create_queue(QueueName=name)["QueueUrl"]
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"VisibilityTimeout": "600"})
        sqs.send_message(QueueUrl=url, MessageBody="grouped", MessageGroupId="tenant")
        (message,) = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]
        assert message["Body"] == "grouped"


def subscribe(via: Routes, name: str) -> None:
    with via.sdk() as client:
        topic = client.topic(name)
        topic.create_subscription("shared")
        topic.change_subscription("shared", max_deliveries=5)
        topic.publish(b"shared")
        assert take(topic.subscribe("shared", shared=True), 1) == [b"shared"]


def redrive_to_queue(via: Routes, name: str) -> None:
    with via.sdk() as client:
        target = client.queue(f"{name}-target", delay_ms=1)
        source = client.queue(name)
        source.publish(b"moved", ttl_s=3_600)
        source.redrive(to=target.name)
        assert take(target.consume(), 1) == [b"moved"]


def pipeline_and_nack_in_redis(via: Routes, name: str) -> None:
    with via.redis() as client:
        client.xgroup_create(name, "workers", mkstream=True)
        pipeline = client.pipeline(transaction=False)
        for number in range(20):
            pipeline.xadd(name, {"body": number})
        ids = pipeline.execute()
        ((_, entries),) = client.xreadgroup("workers", "worker", {name: ">"})
        assert [entry_id for entry_id, _ in entries] == ids
        assert client.execute_command("XNACK", name, "workers", "FAIL", "IDS", 2, ids[1], ids[0]) == 2


def transact_in_kafka(via: Routes, name: str) -> None:
    admin = kafka.AdminClient(via.kafka_options)
    _results(admin.create_topics([kafka.NewTopic(name, 1)]))
    entry = kafka.ConfigEntry("retention.ms", "86400000", incremental_operation=kafka.AlterConfigOpType.SET)
    _results(admin.incremental_alter_configs([kafka.ConfigResource("topic", name, incremental_configs=[entry])]))

    producer = Producer(via.kafka_options | {"transactional.id": name})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce(name, b"committed")
    producer.commit_transaction(TIMEOUT_S)
    with via.sdk() as client:
        wait_until(lambda: read(client.topic(name, create=False)) == [b"committed"], "the committed record")


def commit_and_delete_kafka_groups(via: Routes, name: str) -> None:
    admin = kafka.AdminClient(via.kafka_options)
    topic = f"{name}-topic"
    _results(admin.create_topics([kafka.NewTopic(topic, 1)]))
    groups = [f"{name}-{number}" for number in range(KAFKA_GROUPS)]
    for group in groups:
        with closing(Consumer(via.kafka_options | {"group.id": group})) as consumer:
            consumer.commit(offsets=[TopicPartition(topic, 0, 0, leader_epoch=1)], asynchronous=False)
            (committed,) = consumer.committed([TopicPartition(topic, 0)], TIMEOUT_S)
            assert committed.offset == 0
    _results(admin.delete_consumer_groups(groups))


def read_kafka_in_a_rack(via: Routes, name: str) -> None:
    with via.sdk() as client:
        client.topic(name).publish(b"near")
    options = {"group.id": name, "client.rack": via.broker.settings["rack"]}
    with closing(Consumer(via.kafka_options | options)) as consumer:
        consumer.assign([TopicPartition(name, 0, 0)])
        assert consumer.poll(TIMEOUT_S).value() == b"near"


def read_offsets_topic(via: Routes, name: str) -> None:
    """Below its level, the topic is not listed."""
    with closing(Consumer(via.kafka_options | {"group.id": name})) as consumer:
        listed = consumer.list_topics(timeout=TIMEOUT_S).topics.get("__consumer_offsets")
        for partition in listed.partitions if listed else ():
            first, end = consumer.get_watermark_offsets(TopicPartition(listed.topic, partition), TIMEOUT_S)
            assert first <= end


def wait_in_redis(via: Routes, name: str) -> None:
    """Below its level, WAIT is refused, as it is by the releases that lack it."""
    with via.redis() as client:
        client.xadd(name, {"data": "one"})
        try:
            answer = str(client.wait(1, int(TIMEOUT_S * 1_000)))
        except ResponseError as error:
            answer = str(error)
    assert re.search(r"^[12]$|upgrade|unknown command", answer), answer


def pipeline_in_redis(via: Routes, name: str) -> None:
    with via.redis() as client:
        client.xgroup_create(name, "g", mkstream=True)
        pipeline = client.pipeline(transaction=False)
        for number in range(1, 11):
            pipeline.xadd(name, {"n": number}, id=f"{number}-0")
        pipeline.xreadgroup("g", "c", {name: ">"})
        for number in (1, 2, 2, 3):
            pipeline.xack(name, "g", f"{number}-0").xdel(name, f"{number}-0")
        pipeline.execute_command("XSETID", name, "20-0").execute_command("XSETID", name, "21-0").xlen(name)
        replies = pipeline.execute()
    acks_and_deletes = replies[11:19]
    assert (acks_and_deletes, replies[-1]) == ([1, 1, 1, 1, 0, 0, 1, 1], 7)
