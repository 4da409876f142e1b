"""The KIP-848 consumer protocol, with librdkafka and with single requests."""

from contextlib import ExitStack

import pytest
from confluent_kafka import Consumer, ConsumerGroupState, ConsumerGroupType, TopicPartition
from confluent_kafka.admin import AdminClient

from gateways.kafka.errors import Code
from gateways.kafka.schemas.consumer_groups import CONSUMER_GROUP_DESCRIBE, CONSUMER_GROUP_HEARTBEAT
from gateways.kafka.schemas.metadata import FIND_COORDINATOR, METADATA
from gateways.kafka.schemas.offsets import OFFSET_DELETE, OFFSET_FETCH
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.broker import running_broker
from tests.integration.kafka.connections.sasl_helpers import log_in
from tests.integration.kafka.groups.consumer_groups_helpers import settle
from tests.integration.kafka.groups.offsets_helpers import commit, fetch


@pytest.fixture
def consume():
    with ExitStack() as stack:

        def start(server, group, *topics, **settings):
            options = {"bootstrap.servers": server.bootstrap, "group.id": group, "group.protocol": "consumer"}
            consumer = Consumer(options | {key.replace("_", "."): value for key, value in settings.items()})
            stack.callback(consumer.close)
            consumer.subscribe(list(topics))
            return consumer

        yield start


def create(server, *topics, partitions=4):
    with server.native() as client:
        for topic in topics:
            client.topic(topic, partitions=partitions)


def heartbeat(raw, group, member, epoch, **fields):
    return raw.call(CONSUMER_GROUP_HEARTBEAT, 1, group_id=group, member_id=member, member_epoch=epoch, **fields)


def join(raw, group, member, **fields):
    fields = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": [group], "topic_partitions": []} | fields
    return heartbeat(raw, group, member, 0, **fields)


def numbers(response):
    return [number for topic in response.assignment.topic_partitions for number in topic.partitions]


@pytest.mark.verify
def test_members_share_partitions_and_commit(broker, name, consume):
    create(broker, name)
    first = consume(broker, name, name)
    settle([first], [4])
    second = consume(broker, name, name, client_id="second")
    kept, _ = settle([first, second], [2, 2])
    offset = TopicPartition(*min(kept), 7)
    first.commit(offsets=[offset], asynchronous=False)
    assert second.committed([TopicPartition(*min(kept))], timeout=30)[0].offset == 7

    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    group = admin.describe_consumer_groups([name])[name].result(30)
    assert (group.type, group.state) == (ConsumerGroupType.CONSUMER, ConsumerGroupState.STABLE)
    assert {each.client_id: len(each.assignment.topic_partitions) for each in group.members} == {
        "rdkafka": 2,
        "second": 2,
    }

    second.close()
    settle([first], [4])


def test_a_regex_follows_new_and_deleted_topics(broker, name, consume):
    create(broker, f"{name}-1", f"{name}-x", partitions=1)
    consumer = consume(broker, name, f"^{name}-[0-9]")
    assert settle([consumer], [1]) == [{(f"{name}-1", 0)}]
    create(broker, f"{name}-2", partitions=2)
    settle([consumer], [3])
    with broker.native() as client:
        client.delete(f"{name}-1")
    settle([consumer], [2])


def test_a_static_member_gets_its_partitions_back(broker, raw, name):
    create(broker, name)
    first = join(raw, name, "a", instance_id="one")
    assert join(raw, name, "b", instance_id="one").error_code == Code.UNRELEASED_INSTANCE_ID
    assert heartbeat(raw, name, "a", -2, instance_id="one").member_epoch == -2
    assert numbers(join(raw, name, "b", instance_id="one")) == [0, 1, 2, 3]
    assert heartbeat(raw, name, "a", first.member_epoch, instance_id="one").error_code == Code.FENCED_INSTANCE_ID
    (group,) = raw.call(CONSUMER_GROUP_DESCRIBE, 1, group_ids=[name]).groups
    assert [(each.member_id, each.instance_id) for each in group.members] == [("b", "one")]


def test_a_former_owner_cannot_commit(broker, raw, name):
    create(broker, name, partitions=2)
    first = join(raw, name, "a")
    second = join(raw, name, "b")
    assert numbers(second) == []
    revoked = heartbeat(raw, name, "a", first.member_epoch)
    (kept,) = numbers(revoked)

    def commit_first_epoch(number):
        member = {"member_id": "a", "generation_id_or_member_epoch": first.member_epoch}
        return commit(raw, name, {"name": name}, (number, 1, ""), **member)

    assert commit_first_epoch(1 - kept) == [Code.NONE]
    heartbeat(
        raw, name, "a", revoked.member_epoch, topic_partitions=[vars(revoked.assignment.topic_partitions[0])]
    )
    assert numbers(heartbeat(raw, name, "b", second.member_epoch)) == [1 - kept]
    assert commit_first_epoch(1 - kept) == [Code.STALE_MEMBER_EPOCH]
    assert commit_first_epoch(kept) == [Code.NONE]
    assert commit(raw, name, {"name": name}, (0, 1, "")) == [Code.UNKNOWN_MEMBER_ID]
    deleted = raw.call(OFFSET_DELETE, 0, group_id=name, topics=[{"name": name, "partitions": [{}]}])
    assert deleted.topics[0].partitions[0].error_code == Code.GROUP_SUBSCRIBED_TO_TOPIC


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"server_assignor": "sticky"}, Code.UNSUPPORTED_ASSIGNOR),
        ({"subscribed_topic_regex": "("}, Code.INVALID_REGULAR_EXPRESSION),
        ({"subscribed_topic_regex": "a" * 2_001}, Code.INVALID_REGULAR_EXPRESSION),
        ({"subscribed_topic_names": None}, Code.INVALID_REQUEST),
        ({"rebalance_timeout_ms": -1}, Code.INVALID_REQUEST),
        ({"instance_id": ""}, Code.INVALID_REQUEST),
    ],
)
def test_an_invalid_join_creates_no_group(raw, name, fields, code):
    response = join(raw, name, "a", **fields)
    assert (response.error_code, bool(response.error_message)) == (code, True)
    assert raw.call(CONSUMER_GROUP_DESCRIBE, 1, group_ids=[name]).groups[0].error_code == Code.GROUP_ID_NOT_FOUND


def test_unknown_members_and_epochs_are_fenced(raw, name):
    assert heartbeat(raw, name, "a", 1).error_code == Code.UNKNOWN_MEMBER_ID
    epoch = join(raw, name, "a").member_epoch
    assert heartbeat(raw, name, "a", epoch).assignment is None
    assert heartbeat(raw, name, "a", epoch + 1).error_code == Code.FENCED_MEMBER_EPOCH


def test_a_restricted_user_reaches_only_its_topics(tmp_path):
    (tmp_path / "password").write_text("admin-password")
    flags = ["--admin-password-file", str(tmp_path / "password")]
    with running_broker(tmp_path, *flags) as broker, broker.raw() as root, broker.raw() as ann:
        with broker.native(user="admin", password="admin-password") as admin:
            for topic in ("public", "inbox", "secret"):
                admin.topic(topic, partitions=1)
            admin.create_user("ann", "ann-password")
            admin.grant("ann", read="public", write="inbox")
        log_in(root, b"\0admin\0admin-password")
        log_in(ann, b"\0ann\0ann-password")
        denied = Code.TOPIC_AUTHORIZATION_FAILED
        for name in ("inbox", "secret"):
            assert commit(root, "g", {"name": name}, (0, 1, "")) == [Code.NONE]
            assert commit(ann, "g", {"name": name}, (0, 2, "")) == [denied]
            assert fetch(ann, "g", {"name": name}, [0]) == [(0, -1, "", denied)]
            deleted = ann.call(OFFSET_DELETE, 0, group_id="g", topics=[{"name": name, "partitions": [{}]}])
            assert deleted.topics[0].partitions[0].error_code == denied
            assert join(ann, name, "a").error_code == denied
        assert commit(ann, "g", {"name": "public"}, (0, 3, "")) == [Code.NONE]
        assert fetch(ann, "g") == [(0, 3, "", Code.NONE)]
        everything = {"subscribed_topic_names": [], "subscribed_topic_regex": ".*"}
        assert numbers(join(ann, "g", "a", **everything)) == [0]
        (offsets,) = root.call(METADATA, 12, topics=[{"name": "__consumer_offsets"}]).topics
        assert len(numbers(join(root, "g", "b", **everything))) == 2 + len(offsets.partitions)
        (group,) = ann.call(CONSUMER_GROUP_DESCRIBE, 1, group_ids=["g"]).groups
        assert group.error_code == Code.GROUP_AUTHORIZATION_FAILED


@pytest.mark.verify
def test_a_rebalance_survives_the_loss_of_the_coordinator(cluster, name, consume):
    create(cluster, name, partitions=6)
    consumers = [consume(cluster, name, name) for _ in range(2)]
    before = settle(consumers, [3, 3])
    consumers[0].commit(offsets=[TopicPartition(*min(before[0]), 5)], asynchronous=False)
    consumers.append(consume(cluster, name, name))
    with cluster.nodes[0].raw() as raw:
        cluster.node(raw.call(FIND_COORDINATOR, 2, key=name).node_id).kill()
    after = settle(consumers, [2, 2, 2])
    assert after[0] < before[0]
    assert after[1] < before[1]
    assert consumers[2].committed([TopicPartition(*min(before[0]))], timeout=60)[0].offset == 5
    for node in filter(lambda node: node.is_running, cluster.nodes):  # one of them forwards
        with node.raw() as raw:
            assert len(raw.call(CONSUMER_GROUP_DESCRIBE, 1, group_ids=[name]).groups[0].members) == 3
            joined = join(raw, f"{name}-other", "a", subscribed_topic_names=[name])
            member = {"member_id": "a", "generation_id_or_member_epoch": joined.member_epoch}
            assert commit(raw, f"{name}-other", {"name": name}, (0, 1, "m"), **member) == [Code.NONE]
            assert fetch(raw, f"{name}-other") == [(0, 1, "m", Code.NONE)]
            assert heartbeat(raw, f"{name}-other", "b", 1).error_code == Code.UNKNOWN_MEMBER_ID


@pytest.mark.verify
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_consumer_starts_although_its_first_offset_fetch_found_no_coordinator(cluster, name, consume, protocol):
    """librdkafka never asks again after NOT_COORDINATOR or COORDINATOR_NOT_AVAILABLE."""
    with cluster.native() as client:
        client.topic(name).publish(b"first")
    with cluster.nodes[0].raw() as raw:
        coordinator = cluster.node(wait_until(lambda: max(0, raw.call(FIND_COORDINATOR, 2, key=name).node_id)))
    others = [node for node in cluster.nodes if node is not coordinator]

    def lose_the_majority(consumer, partitions):
        for node in others:
            node.kill()

    consumer = consume(cluster, name, name, auto_offset_reset="earliest", group_protocol=protocol)
    consumer.subscribe([name], on_assign=lose_the_majority)
    wait_until(lambda: consumer.poll(0.1) or not others[0].is_running)
    with coordinator.raw() as raw:  # fails after the consumer's request has
        response = raw.call(OFFSET_FETCH, 7, group_id=name, topics=[{"name": name, "partition_indexes": [0]}])
    assert response is None, "a node that is cut off closes the connection"
    for node in others:
        node.launch()
    record = wait_until(lambda: consumer.poll(0.1))
    assert (record.error(), record.value()) == (None, b"first")
