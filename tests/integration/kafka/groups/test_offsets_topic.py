"""`__consumer_offsets`, read with real clients."""

import struct
import time
from contextlib import closing, contextmanager

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
)

from gateways.kafka.errors import Code
from gateways.kafka.fetch import DEBUGGING_REPLICA
from gateways.kafka.schemas.configs import LIST_CONFIG_RESOURCES
from gateways.kafka.schemas.list_offsets import LIST_OFFSETS
from gateways.kafka.schemas.log_dirs import DESCRIBE_LOG_DIRS
from gateways.kafka.schemas.metadata import METADATA
from gateways.kafka.schemas.transactions import DESCRIBE_PRODUCERS
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.broker import running_broker
from tests.integration.kafka.fetching.fetch_helpers import fetch
from tests.integration.kafka.java_tools import needs_java, running_tools

TOPIC = "__consumer_offsets"


def take_string(data):
    (length,) = struct.unpack_from(">h", data)
    return data[2 : 2 + length].decode(), data[2 + length :]


class Reader:
    def __init__(self, consumer):
        self.consumer = consumer
        self.offsets = {}
        """By (group, topic, partition). None after a tombstone."""
        self.deleted_groups = set()
        self.other_values = []
        self.last_offsets = {}

    def until(self, condition):
        deadline_s = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < deadline_s, self.offsets
            for message in self.consumer.consume(100, 0.05):
                assert message.error() is None
                self._apply(message)

    def _apply(self, message):
        if message.topic() != TOPIC:
            self.other_values.append(message.value())
            return
        assert message.offset() > self.last_offsets.get(message.partition(), -1)
        self.last_offsets[message.partition()] = message.offset()
        group, rest = take_string(message.key()[2:])
        if message.key()[:2] == b"\0\2":
            self.deleted_groups.add(group)
            return
        topic, rest = take_string(rest)
        value = message.value()
        self.offsets[group, topic, int.from_bytes(rest)] = value and struct.unpack_from(">hq", value)[1]


@contextmanager
def reading(settings, *others):
    options = {"group.id": "unused", "enable.auto.commit": False, "auto.offset.reset": "error"}
    with closing(Consumer(settings | options | {"fetch.wait.max.ms": 50})) as consumer:
        partitions = consumer.list_topics(TOPIC, 30).topics[TOPIC].partitions
        assigned = [(TOPIC, number) for number in partitions] + [(name, 0) for name in others]
        consumer.assign([TopicPartition(*each, OFFSET_BEGINNING) for each in assigned])
        yield Reader(consumer)


def commit(settings, group, topic, offset):
    with closing(Consumer(settings | {"group.id": group})) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)


@pytest.fixture
def settings(broker, name):
    with broker.native() as client:
        client.topic(name).publish(b"stored")
    return {"bootstrap.servers": broker.bootstrap}


def test_old_and_new_commits_and_deletions_arrive(settings, name):
    key = name, name, 0
    commit(settings, name, name, 5)
    with reading(settings, name) as reader:
        reader.until(lambda: reader.offsets.get(key) == 5 and reader.other_values == [b"stored"])
        commit(settings, name, name, 3)
        reader.until(lambda: reader.offsets[key] == 3)
        admin = AdminClient(settings)
        admin.delete_consumer_groups([name])[name].result(30)
        reader.until(lambda: reader.offsets[key] is None and name in reader.deleted_groups)


def test_replica_verification_gets_no_records_that_could_differ(broker, settings, name):
    commit(settings, name, name, 5)
    with broker.raw() as raw:
        [of_offsets] = fetch(raw, TOPIC, 0, replica_id=DEBUGGING_REPLICA)
        [of_stored] = fetch(raw, name, 0, replica_id=DEBUGGING_REPLICA)
    assert (of_offsets.error_code, bytes(of_offsets.records)) == (Code.REPLICA_NOT_AVAILABLE, b"")
    assert (of_stored.error_code, of_stored.high_watermark) == (Code.NONE, 1)


def test_a_transactions_offsets_arrive_only_with_its_commit(settings, name):
    producer = Producer(settings | {"transactional.id": name})
    producer.init_transactions(30)
    with reading(settings) as reader, closing(Consumer(settings | {"group.id": name})) as member:
        for partition_offset, end in (7, producer.abort_transaction), (4, producer.commit_transaction):
            producer.begin_transaction()
            offsets = [TopicPartition(name, 0, partition_offset)]
            producer.send_offsets_to_transaction(offsets, member.consumer_group_metadata(), 30)
            end(30)
        reader.until(lambda: (name, name, 0) in reader.offsets)
        assert reader.offsets[name, name, 0] == 4


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_group_can_read_it_and_commit(broker, settings, name, protocol):
    commit(settings, f"{name}-other", name, 1)
    options = {"group.id": name, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    with closing(Consumer(settings | options | {"enable.auto.commit": False})) as consumer:
        consumer.subscribe(["^__consumer_off.*"])
        message = wait_until(lambda: consumer.poll(0.1))
        consumer.commit(message, asynchronous=False)
        [committed] = consumer.committed([TopicPartition(TOPIC, message.partition())], 30)
        assert committed.offset == message.offset() + 1
        with broker.native() as client:
            assert "plait.subscriptions" not in str([client.groups(), client.describe_group(name)])
    with reading(settings) as reader:
        reader.until(lambda: reader.offsets.get((name, TOPIC, message.partition())) == committed.offset)


def test_it_is_listed_and_described_but_cannot_be_changed(settings, name):
    admin = AdminClient(settings)
    assert TOPIC in admin.list_topics(timeout=30).topics
    [configs] = admin.describe_configs([ConfigResource("topic", TOPIC)]).values()
    assert configs.result(30)["cleanup.policy"].value == "compact"
    retention = ConfigEntry("retention.ms", "1", incremental_operation=AlterConfigOpType.SET)
    changes = [
        admin.delete_topics([TOPIC]),
        admin.create_partitions([NewPartitions(TOPIC, 60)]),
        admin.delete_records([TopicPartition(TOPIC, 0, 0)]),
        admin.incremental_alter_configs([ConfigResource("topic", TOPIC, incremental_configs=[retention])]),
    ]
    for [change] in (each.values() for each in changes):
        with pytest.raises(KafkaException) as caught:
            change.result(30)
        assert caught.value.args[0].code() == KafkaError.TOPIC_EXCEPTION
    with pytest.raises(KafkaException, match="already exists"):
        admin.create_topics([NewTopic(TOPIC)])[TOPIC].result(30)
    errors = []
    producer = Producer(settings)
    producer.produce(TOPIC, b"x", on_delivery=lambda error, _: errors.append(error.code()))
    producer.flush(30)
    assert errors == [KafkaError.TOPIC_EXCEPTION]


@pytest.mark.verify
def test_a_user_sees_only_the_offsets_of_its_namespace_and_topics(tmp_path):
    (tmp_path / "password").write_text("admin-password")
    with running_broker(tmp_path, "--admin-password-file", str(tmp_path / "password")) as broker:

        def login(user):
            sasl = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": user}
            return sasl | {"sasl.password": f"{user}-password", "bootstrap.servers": broker.bootstrap}

        with broker.native(user="admin", password="admin-password") as admin:
            admin.create_namespace("shop")
            for user, readable in ("owner", "*"), ("monitor", [TOPIC, "orders"]), ("worker", "orders"):
                admin.create_user(user, f"{user}-password")
                admin.set_default_namespace(user, "shop")
                admin.grant(user, namespace="shop", read=readable)
            admin.topic("orders")
        with broker.native(user="admin", password="admin-password", namespace="shop") as admin:
            admin.topic("orders")
            admin.topic("secret")
        commit(login("admin"), "billing", "orders", 1)
        commit(login("owner"), "billing", "secret", 2)
        commit(login("owner"), "billing", "orders", 3)
        commit(login("admin"), "shop.billing", "orders", 4)
        visible = {
            "monitor": {("billing", "orders", 0): 3},
            "owner": {("billing", "orders", 0): 3, ("billing", "secret", 0): 2},
            "admin": {("billing", "orders", 0): 1, ("shop.billing", "orders", 0): 4},
        }
        for user, expected in visible.items():
            with reading(login(user)) as reader:
                reader.until(lambda: has_read_every_last_offset(reader))
                assert reader.offsets == expected
        worker = AdminClient(login("worker"))
        assert set(worker.list_topics(timeout=30).topics) == {"orders"}
        assert worker.list_topics(TOPIC, 30).topics[TOPIC].error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED


def has_read_every_last_offset(reader):
    """kminion reports nothing before this holds, also for partitions that are empty for the reader."""
    for partition in reader.consumer.assignment():
        _, end = reader.consumer.get_watermark_offsets(partition, 30)
        if reader.last_offsets.get(partition.partition) != end - 1:
            return False
    return True


def test_consoles_can_describe_it_like_any_topic(broker, settings, name):
    before_ms = int(time.time() * 1_000) - 1_000
    commit(settings, name, name, 1)
    with broker.raw() as raw:
        [topic] = raw.call(METADATA, 12, topics=[{"name": TOPIC}]).topics
        numbers = [each.partition_index for each in topic.partitions]

        def locate(timestamp):
            asked = [{"partition_index": number, "timestamp": timestamp} for number in numbers]
            [found] = raw.call(LIST_OFFSETS, 7, topics=[{"name": TOPIC, "partitions": asked}]).topics
            return found.partitions

        used = [(each.partition_index, each.timestamp) for each in locate(before_ms) if each.offset >= 0]
        assert used
        for number, time_ms in used:
            assert before_ms <= time_ms <= locate(-3)[number].timestamp
            assert locate(-1)[number].offset - locate(-2)[number].offset >= 2  # or Burrow skips the partition
        [producers] = raw.call(
            DESCRIBE_PRODUCERS, 0, topics=[{"name": TOPIC, "partition_indexes": numbers}]
        ).topics
        assert [each.error_code for each in producers.partitions] == [0] * len(numbers)
        [directory] = raw.call(DESCRIBE_LOG_DIRS, 4, topics=[{"topic": TOPIC, "partitions": numbers}]).results
        assert [each.partition_index for each in directory.topics[0].partitions] == numbers
        resources = raw.call(LIST_CONFIG_RESOURCES, 1, resource_types=[2]).config_resources
        assert TOPIC in {each.resource_name for each in resources}


@pytest.mark.verify
def test_a_reader_goes_on_through_a_failover(cluster):
    settings = {"bootstrap.servers": cluster.bootstrap}
    groups = [f"group-{number}" for number in range(8)]
    with cluster.native() as client:
        client.topic("orders")
    with reading(settings) as reader:
        for offset in 1, 2:
            for group in groups:
                commit(settings, group, "orders", offset)
            expected = {(group, "orders", 0): offset for group in groups}
            reader.until(lambda expected=expected: reader.offsets == expected)
            if offset == 1:
                cluster.nodes[2].kill()


@pytest.mark.verify
@needs_java
def test_kafkas_formatter_reads_the_records(broker, settings, name, tmp_path):
    commit(settings, name, name, 41)
    formatter = "org.apache.kafka.tools.consumer.OffsetsMessageFormatter"
    with running_tools(tmp_path, broker.bootstrap) as tools:
        _, output = tools.run(
            f"console-consumer --topic {TOPIC} --from-beginning --timeout-ms 5000 --formatter {formatter}"
        )
    assert (
        f'"group":"{name}","topic":"{name}","partition":0}}}},"value":{{"version":3,"data":{{"offset":41,'
        in output
    )
