"""ListOffsets, OffsetForLeaderEpoch and DeleteRecords."""

from contextlib import closing

import confluent_kafka
import confluent_kafka.admin
import kafka
import pytest

from gateways.kafka.errors import Code
from gateways.kafka.schemas.list_offsets import LIST_OFFSETS, OFFSET_FOR_LEADER_EPOCH
from tests.integration.kafka.fetching.fetch_helpers import fetch, store
from tests.integration.kafka.fetching.list_offsets_helpers import (
    EARLIEST,
    EARLIEST_LOCAL,
    LATEST,
    LATEST_TIERED,
    MAX_TIMESTAMP,
    delete_records,
    list_offset,
)


@pytest.fixture
def client(broker):
    with broker.native() as connected:
        yield connected


@pytest.fixture
def stamped(client, name):
    """A topic with two batches whose timestamps are out of order."""
    with client.topic(name).producer() as producer:
        for batch in ((100, 900, 300), (200, 500, 500, 400)):
            for timestamp_ms in batch:
                producer.send(b"x", timestamp_ms=timestamp_ms)
            producer.flush()
    return name


def test_offsets_by_timestamp(raw, stamped):
    for version in LIST_OFFSETS.versions:
        assert list_offset(raw, stamped, 101, version) == (1, 900)
    assert list_offset(raw, stamped, 0) == (0, 100)
    assert list_offset(raw, stamped, 901) == list_offset(raw, stamped, LATEST_TIERED) == (-1, -1)
    assert list_offset(raw, stamped, EARLIEST) == list_offset(raw, stamped, EARLIEST_LOCAL) == (0, -1)
    assert list_offset(raw, stamped, LATEST) == (7, -1)
    assert list_offset(raw, stamped, MAX_TIMESTAMP) == (1, 900)
    assert list_offset(raw, stamped, MAX_TIMESTAMP, version=6) == Code.UNSUPPORTED_VERSION
    assert list_offset(raw, stamped, -99) == Code.UNSUPPORTED_VERSION
    assert list_offset(raw, f"{stamped}-missing", LATEST) == Code.UNKNOWN_TOPIC_OR_PARTITION


def test_lookups_skip_deleted_records(raw, stamped):
    assert delete_records(raw, stamped, 2) == (Code.NONE, 2)
    assert list_offset(raw, stamped, EARLIEST) == (2, -1)
    assert list_offset(raw, stamped, 0) == (2, 300)
    assert list_offset(raw, stamped, 301) == list_offset(raw, stamped, MAX_TIMESTAMP) == (4, 500)
    assert fetch(raw, stamped, 1)[0].error_code == Code.OFFSET_OUT_OF_RANGE
    assert delete_records(raw, stamped, -1) == (Code.NONE, 7)
    assert list_offset(raw, stamped, MAX_TIMESTAMP) == list_offset(raw, stamped, 0) == (-1, -1)


def test_delete_records_refuses_bad_offsets_and_compacted_topics(raw, client, stamped):
    assert delete_records(raw, stamped, 8) == delete_records(raw, stamped, -2) == (Code.OFFSET_OUT_OF_RANGE, -1)
    assert delete_records(raw, stamped, 3) == delete_records(raw, stamped, 1) == (Code.NONE, 3)
    compacted = client.topic(f"{stamped}-compacted", cleanup="compact")
    assert delete_records(raw, compacted.name, 0) == (Code.POLICY_VIOLATION, -1)


def test_open_transaction_limits_read_committed_lookups_and_deletion(raw, client, name):
    topic = client.topic(name)
    topic.publish(b"plain", timestamp_ms=1)
    with client.transaction(name) as transaction:
        transaction.publish(topic, b"open", timestamp_ms=2)
        store(transaction)
        for timestamp, uncommitted, committed in (
            (LATEST, (2, -1), (1, -1)),
            (2, (1, 2), (-1, -1)),
            (MAX_TIMESTAMP, (1, 2), (0, 1)),
        ):
            assert list_offset(raw, name, timestamp) == uncommitted
            assert list_offset(raw, name, timestamp, isolation_level=1) == committed
        assert delete_records(raw, name, -1) == (Code.NONE, 1)


def test_known_epochs_end_at_the_high_watermark(raw, stamped):
    def end_of(epoch):
        topics = [{"topic": stamped, "partitions": [{"leader_epoch": epoch}]}]
        (found,) = raw.call(OFFSET_FOR_LEADER_EPOCH, 4, topics=topics).topics[0].partitions
        return found.error_code, found.leader_epoch, found.end_offset

    assert [end_of(epoch) for epoch in (0, 1, 1_000)] == [(0, 0, 7), (0, 1, 7), (0, -1, -1)]


def test_clients_delete_records_and_seek_by_time(broker, stamped):
    admin = confluent_kafka.admin.AdminClient({"bootstrap.servers": broker.bootstrap})
    (deleted,) = admin.delete_records([confluent_kafka.TopicPartition(stamped, 0, 3)]).values()
    assert deleted.result(30).low_watermark == 3
    partition = kafka.TopicPartition(stamped, 0)
    with closing(kafka.KafkaConsumer(bootstrap_servers=broker.bootstrap)) as consumer:
        assert consumer.beginning_offsets([partition]) == {partition: 3}
        assert consumer.offsets_for_times({partition: 450})[partition][:2] == (4, 500)
        assert consumer.offsets_for_times({partition: 501}) == {partition: None}
