"""Share groups on topics and queues, and group configs."""

import shutil
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource

from gateways.kafka.errors import Code
from gateways.kafka.schemas.consumer_groups import CONSUMER_GROUP_DESCRIBE, CONSUMER_GROUP_HEARTBEAT
from gateways.kafka.schemas.share_groups import SHARE_ACKNOWLEDGE, SHARE_GROUP_HEARTBEAT
from plait.cli.app import run
from tests.compare import install
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.broker import running_broker
from tests.integration.kafka.share_groups.share_scenarios import (
    ACCEPT,
    REJECT,
    RELEASE,
    SCENARIOS,
    Group,
    Member,
    configure,
)


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def group(stack, broker, name):
    return Group(stack, broker.bootstrap, name)


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda each: each.__name__)
def test_answers_as_kafka_does(group, scenario):
    scenario(group)


def test_a_queue_keeps_its_priorities_delays_and_dead_letters(stack, broker, name):
    client = stack.enter_context(broker.native())
    dead = client.queue(f"{name}-dead")
    queue = client.queue(name, max_deliveries=2, dead_letter=dead.name)
    queue.publish(b"delayed", delay_s=3600)
    queue.publish(b"low")
    queue.publish(b"high", priority=5)
    queue.publish(b"for another worker")
    member = Member(stack, broker.bootstrap, name, "a")
    assert member.take(records=1, mode=0) == [(2, 1)]
    assert member.acknowledge((2, 2, REJECT)) == Code.NONE
    for count in 1, 2:
        assert member.take(records=1) == [(1, count)]
        assert member.acknowledge((1, 1, RELEASE)) == Code.NONE
    (other,) = queue.receive(wait_s=30)
    assert (other.value, member.fetch()) == (b"for another worker", [])
    other.nack()
    assert member.take() == [(3, 2)]
    assert member.acknowledge((3, 3, ACCEPT)) == Code.NONE
    assert [dead.receive(1, wait_s=30)[0].value for _ in range(2)] == [b"high", b"low"]


def test_a_changed_config_reaches_the_subscription(group, broker):
    group.publish(5)
    member = group.member()
    group.configure(share_partition_max_record_locks=2)
    assert (member.take(mode=0), member.fetch()) == ([(0, 1), (1, 1)], [])
    assert member.acknowledge((0, 0, ACCEPT)) == Code.NONE
    assert member.take() == [(2, 1)]
    resource = ConfigResource(ConfigResource.Type.GROUP, group.name)
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    described = admin.describe_configs([resource])[resource].result(30)
    assert described["share.partition.max.record.locks"].value == "2"
    assert described["share.delivery.count.limit"].is_default


@pytest.mark.parametrize(
    ("level", "while_open", "after_abort"), [("read_uncommitted", [0, 1], []), ("read_committed", [], [1])]
)
def test_isolation_levels(group, level, while_open, after_abort):
    group.configure(share_isolation_level=level)
    producer = Producer({"bootstrap.servers": group.bootstrap, "transactional.id": group.name})
    producer.init_transactions(30)
    member = group.member()
    producer.begin_transaction()
    producer.produce(group.name, b"aborted")
    producer.flush(30)
    group.publish(1)
    assert [offset for offset, _ in (member.take() if while_open else member.fetch())] == while_open
    producer.abort_transaction(30)
    assert [offset for offset, _ in (member.take() if after_abort else member.fetch())] == after_abort


@pytest.mark.parametrize(("reset", "first"), [("latest", 1), ("by_duration:PT1H", 0), ("by_duration:PT0S", 1)])
def test_a_new_group_starts_where_its_config_says(group, reset, first):
    group.publish(1)
    group.configure(share_auto_offset_reset=reset)
    member = group.member()
    group.publish(1)
    assert member.take(records=1) == [(first, 1)]


@pytest.mark.parametrize(
    "configs",
    [
        {"share_auto_offset_reset": "by_duration:P"},
        {"share_delivery_count_limit": "\N{SUPERSCRIPT FIVE}"},
        {"share_heartbeat_interval_ms": 50_000},
        {"streams_num_standby_replicas": 1},
    ],
)
def test_invalid_configs_are_refused(broker, name, configs):
    with pytest.raises(KafkaException, match="INVALID_CONFIG"):
        configure(broker.bootstrap, name, **configs)


def test_members_expire_after_the_configured_session(group):
    timers = {"session_timeout_ms": 1_000, "heartbeat_interval_ms": 300}
    group.configure(**{f"{kind}_{key}": value for kind in ("share", "consumer") for key, value in timers.items()})
    member = group.member()
    assert member.heartbeat(member.member_epoch).heartbeat_interval_ms == 300
    wait_until(lambda: group.describe().group_state == "Empty", 20)
    fields = {"subscribed_topic_names": [group.name], "topic_partitions": [], "rebalance_timeout_ms": 1_000}
    joined = group.raw.call(CONSUMER_GROUP_HEARTBEAT, 1, group_id=group.name, member_id="a", **fields)
    assert joined.heartbeat_interval_ms == 300
    wait_until(
        lambda: not group.raw.call(CONSUMER_GROUP_DESCRIBE, 1, group_ids=[group.name]).groups[0].members, 20
    )


def test_records_held_from_a_deleted_subscription_are_not_acknowledged_in_its_successor(group, broker):
    group.publish(3)
    member = group.member()
    assert len(member.take()) == 3
    with broker.native() as client:
        client.topic(group.name).delete_subscription(group.name)
    other = group.member("b")
    assert member.acknowledge((0, 2, ACCEPT)) == Code.INVALID_RECORD_STATE
    assert other.take() == [(0, 1), (1, 1), (2, 1)]


def test_a_member_seldom_loses_partitions_while_others_join(group):
    group.grow(60)
    member, held, losses = group.member("z"), set(range(60)), 0
    for name in "abcdefghijklmnopqrst":
        group.member(name)
        response = member.heartbeat(member.member_epoch)
        member.member_epoch = response.member_epoch
        if response.assignment:
            before, held = held, set(response.assignment.topic_partitions[0].partitions)
            losses += bool(before - held)
    assert 1 <= losses <= 2
    assert len(held) <= 24


def test_a_consumer_group_cannot_be_joined_as_a_share_group(group):
    with closing(Consumer({"bootstrap.servers": group.bootstrap, "group.id": group.name})) as consumer:
        consumer.commit(offsets=[TopicPartition(group.name, 0, 0)], asynchronous=False)
    fields = {"group_id": group.name, "member_id": "a", "subscribed_topic_names": [group.name]}
    assert group.raw.call(SHARE_GROUP_HEARTBEAT, 1, **fields).error_code == Code.GROUP_ID_NOT_FOUND


@pytest.mark.verify
def test_offsets_and_configs_survive_a_backup(stack, tmp_path):
    with running_broker(tmp_path / "first") as first:
        group = Group(stack, first.bootstrap, "g")
        group.configure(share_delivery_count_limit=2, share_record_lock_duration_ms=7_000)
        group.publish(3)
        member = group.member()
        assert len(member.take()) == 3
        assert member.acknowledge((1, 1, ACCEPT), epoch=-1) == Code.NONE
        assert run(["backup", str(tmp_path / "backup"), "--server", first.ready["native"]]) == 0
    with running_broker(tmp_path / "second") as second:
        assert run(["restore", str(tmp_path / "backup"), "--server", second.ready["native"]]) == 0
        member = Member(stack, second.bootstrap, "g", "a")
        assert (member.take(), member.take()) == ([(0, 2)], [(2, 2)])  # each last attempt is alone
        assert member.call(SHARE_ACKNOWLEDGE, [(0, 0, RELEASE)]).acquisition_lock_timeout_ms == 7_000
        assert member.fetch() == []


@pytest.mark.verify
def test_consumers_get_held_records_at_once_when_a_leader_is_killed(stack, cluster, name):
    with cluster.native() as client:
        topic = client.topic(name, partitions=20)
        for number in range(200):
            topic.publish(b"%d" % number, partition=number % 20)
    configure(cluster.bootstrap, name, share_auto_offset_reset="earliest", share_record_lock_duration_ms=3_600_000)
    leader = cluster.leader(name)
    assert len(Member(stack, leader.bootstrap, name, "a").take()) == 10
    leader.kill()
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": name, "log_level": 0}
    consumers = [stack.enter_context(closing(ShareConsumer(settings))) for _ in range(3)]
    values = set()
    for each in consumers:
        each.subscribe([name])

    def poll():
        values.update(record.value() for each in consumers for record in each.poll(0.05))
        return len(values) == 200

    wait_until(poll, 40)


@pytest.mark.verify
@pytest.mark.timeout(300)
@pytest.mark.skipif(not (shutil.which("java") and shutil.which("mvn")), reason="needs Java and Maven")
def test_the_java_consumer_and_tool(cluster):
    def java(*arguments):
        command = ["java", "-cp", f"{install.kafka()}/*", *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=120).stdout

    def tool(*arguments):
        main = "org.apache.kafka.tools.consumer.group.ShareGroupCommand"
        return [
            line.split() for line in java(main, "--bootstrap-server", cluster.bootstrap, *arguments).splitlines()
        ]

    kinds, expected = ("ACCEPT", "RELEASE", "REJECT", "RENEW"), []
    with cluster.native() as client:
        for destination in client.topic("orders", partitions=3), client.queue("jobs"):
            for number in range(60):
                value = f"{kinds[number % 4]} {destination.name} {number}"
                destination.publish(
                    value.encode(), **{"partition": number % 3} if destination.name == "orders" else {}
                )
                expected.append(f"{value} {2 if number % 4 == 1 else 1}")
    configure(cluster.bootstrap, "g", share_auto_offset_reset="earliest")
    printed = java(Path(__file__).with_name("ShareWorker.java"), cluster.bootstrap, "g", "orders,jobs", "120")
    assert sorted(printed.splitlines()) == sorted(expected)
    assert ["g", "Empty"] in tool("--list", "--state")
    assert [row[-2:] for row in tool("--describe", "--group", "g") if row[:1] == ["g"]] == [["20", "0"]] * 3
    tool("--reset-offsets", "--group", "g", "--topic", "orders", "--to-earliest", "--execute")
    assert [row[-2:] for row in tool("--describe", "--group", "g") if row[:1] == ["g"]] == [["0", "20"]] * 3
    tool("--delete-offsets", "--group", "g", "--topic", "orders")
    assert tool("--list") == []


def test_a_fair_group_acquires_records_of_each_key(group, broker):
    member = group.member()
    with broker.native() as client:
        client.topic(group.name).change_subscription(group.name, fair_by="key")
    producer = Producer({"bootstrap.servers": group.bootstrap, "compression.type": "lz4"})
    for key in "a" * 20 + "bb":
        producer.produce(group.name, b"x" * 100, key)
    producer.flush(30)
    assert [offset for offset, _ in member.take(records=4, mode=0)] == [0, 1, 20, 21]
