"""OffsetCommit, OffsetFetch and OffsetDelete."""

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from gateways.kafka.errors import Code
from gateways.kafka.schemas.offsets import OFFSET_COMMIT, OFFSET_DELETE
from gateways.kafka.schemas.topic_admin import CREATE_TOPICS
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.groups.offsets_helpers import commit, fetch


@pytest.fixture
def topic(raw, name):
    """The name and id of a new topic with two partitions."""
    wanted = {"name": name, "num_partitions": 2, "replication_factor": -1}
    return {
        "name": name,
        "topic_id": raw.call(CREATE_TOPICS, 7, topics=[wanted], timeout_ms=30_000).topics[0].topic_id,
    }


def test_every_version_commits_and_fetches(raw, name, topic):
    for version in OFFSET_COMMIT.versions:
        assert commit(raw, name, topic, (1, version, f"é{version}"), version=version) == [0]
        stored = (1, version, f"é{version}", 0)
        assert fetch(raw, name, version=version) == [stored]
        for older in (version, version - 1):
            assert fetch(raw, name, topic, version=older) == [(0, -1, "", 0), stored]


def test_a_bad_partition_does_not_stop_the_others(raw, name, topic):
    assert commit(raw, name, topic, (0, 5, None), (1, 5, "x" * 4_097), (2, 5, ""), (-1, 5, "")) == [
        Code.NONE,
        Code.OFFSET_METADATA_TOO_LARGE,
        Code.UNKNOWN_TOPIC_OR_PARTITION,
        Code.UNKNOWN_TOPIC_OR_PARTITION,
    ]
    assert fetch(raw, name) == [(0, 5, "", 0)]


def test_unknown_topics_members_and_group_names(raw, name, topic):
    missing = {"name": f"{name}-missing", "topic_id": b"x" * 16}
    assert commit(raw, name, missing, (0, 1, "")) == [Code.UNKNOWN_TOPIC_OR_PARTITION]
    assert commit(raw, name, missing, (0, 1, ""), version=10) == [Code.UNKNOWN_TOPIC_ID]
    assert fetch(raw, name, missing, [0]) == [(0, -1, "", Code.NONE)]
    assert fetch(raw, name, missing, [0], version=10) == [(0, -1, "", Code.UNKNOWN_TOPIC_ID)]
    stranger = {"member_id": "stranger", "generation_id_or_member_epoch": 1}
    assert commit(raw, name, topic, (0, 1, ""), **stranger) == [Code.UNKNOWN_MEMBER_ID]
    assert commit(raw, "", topic, (0, 1, "")) == [Code.INVALID_GROUP_ID]
    assert fetch(raw, "", topic, [0], version=1) == [(0, -1, "", Code.INVALID_GROUP_ID)]


def test_offset_delete_removes_single_partitions(raw, name, topic):
    def delete(*numbers):
        partitions = [{"partition_index": number} for number in numbers]
        return raw.call(OFFSET_DELETE, 0, group_id=name, topics=[{"name": name, "partitions": partitions}])

    assert delete(0).error_code == Code.GROUP_ID_NOT_FOUND
    commit(raw, name, topic, (0, 5, "a"), (1, 6, "b"))
    assert [each.error_code for each in delete(0, 7).topics[0].partitions] == [0, Code.UNKNOWN_TOPIC_OR_PARTITION]
    assert fetch(raw, name) == [(1, 6, "b", 0)]


def test_a_client_reads_back_metadata_and_leader_epoch(broker, name, topic):
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": name})
    consumer.commit(offsets=[TopicPartition(name, 1, 42, "checkpoint", 7)], asynchronous=False)
    (found,) = consumer.committed([TopicPartition(name, 1)], timeout=30)
    consumer.close()
    assert (found.offset, found.metadata, found.leader_epoch) == (42, "checkpoint", 7)


def test_require_stable_waits_for_an_open_transaction(broker, raw, name, topic):
    commit(raw, name, topic, (0, 1, ""), (1, 1, ""))
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": name})
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": name})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.send_offsets_to_transaction([TopicPartition(name, 0, 9, "t")], consumer.consumer_group_metadata(), 30)
    assert fetch(raw, name, topic) == [(0, 1, "", 0), (1, 1, "", 0)]
    assert fetch(raw, name, topic, require_stable=True) == [
        (0, -1, "", Code.UNSTABLE_OFFSET_COMMIT),
        (1, 1, "", 0),
    ]
    producer.commit_transaction(30)
    (found,) = consumer.committed([TopicPartition(name, 0)], timeout=30)
    consumer.close()
    assert (found.offset, found.metadata) == (9, "t")


def test_offsets_beyond_the_end_do_not_count_as_consumed(broker, raw, name, topic):
    with broker.native() as client:
        client.topic(name).publish(b"only", partition=0)
        assert commit(raw, name, topic, (0, 2**63 - 1, ""), (1, 2**63 - 1, "")) == [0, 0]

        def acked():
            return sum(each["acked"] or 0 for each in client.overview("topic") if each["name"] == name)

        assert wait_until(acked) == 1
