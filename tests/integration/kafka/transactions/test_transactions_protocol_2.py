"""Transaction protocol 2 (KIP-890), with single requests.

Kafka 4.3.1 gives the same answers, apart from retriable errors and where noted.
"""

import pytest

from gateways.kafka.errors import Code
from gateways.kafka.schemas.api_versions import API_VERSIONS
from gateways.kafka.schemas.produce import PRODUCE
from gateways.kafka.schemas.transactions import END_TXN
from plait.wire.batch import BatchBuilder
from plait.wire.batch.header import transactional
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.producing.produce_helpers import request, result
from tests.integration.kafka.transactions.transactions_helpers import RawProducer, committed, read


class Producer(RawProducer):
    def copy(self):
        """Return a producer whose requests carry the present epoch, however late they are sent."""
        late = Producer(self.raw, self.name)
        late.held = self.held
        return late

    def request(self, value, partition=0, sequence=0):
        builder = BatchBuilder(**self.held, base_sequence=sequence)
        builder.append(value, timestamp_ms=1)
        batch = bytes(transactional(builder.build()))
        return {"transactional_id": self.name, **request(self.name, batch, index=partition)}

    def write(self, value, partition=0, sequence=0, version=12):
        return result(self.raw.call(PRODUCE, version, **self.request(value, partition, sequence))).error_code

    def end(self, commit, version=5):
        while (
            response := self.call(END_TXN, version, committed=commit)
        ).error_code == Code.CONCURRENT_TRANSACTIONS:
            pass
        if version >= 5 and not response.error_code:
            self.held = {"producer_id": response.producer_id, "producer_epoch": response.producer_epoch}
        return response.error_code

    def wait_for(self, state):
        wait_until(lambda: self.describe().transaction_state == state)


@pytest.fixture
def producer(broker, raw, name):
    with broker.native() as client:
        client.topic(name, partitions=2)
    producer = Producer(raw, name)
    assert producer.init() == Code.NONE
    return producer


def test_feature_is_finalized(raw):
    response = raw.call(API_VERSIONS, 4, client_software_name="test", client_software_version="1")
    assert {each.name: each.max_version_level for each in response.finalized_features}["transaction.version"] == 2
    assert response.finalized_features_epoch > 0


def test_writes_join_the_transaction_and_each_end_raises_the_epoch(broker, producer):
    for epoch, commit in enumerate((True, False, True), start=1):
        assert producer.write(b"%d" % epoch) == producer.write(b"%d" % epoch, 1) == Code.NONE
        assert producer.stage(version=5) == Code.NONE
        assert sorted(
            next(each for each in producer.describe().topics if each.topic == producer.name).partitions
        ) == [0, 1]
        assert producer.end(commit) == Code.NONE
        assert producer.held["producer_epoch"] == producer.describe().producer_epoch == epoch
    producer.wait_for("CompleteCommit")
    assert sorted(read(broker, producer.name, partitions=2)) == [b"1", b"1", b"3", b"3"]
    assert committed(broker, producer.name) == 5


def test_first_batch_must_have_sequence_zero(broker, producer):
    assert (
        producer.write(b"x", sequence=3) == producer.write(b"x", sequence=4) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    )
    assert producer.write(b"first") == producer.end(True) == Code.NONE
    producer.wait_for("CompleteCommit")
    assert read(broker, producer.name) == [b"first"]


def test_transaction_cannot_continue_in_a_recreated_topic(broker, producer):
    assert producer.write(b"debit") == Code.NONE
    with broker.native() as client:
        client.delete(producer.name)
        client.topic(producer.name)
    assert producer.write(b"credit", sequence=1) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert producer.end(False) == Code.NONE


def test_pipelined_batches_wait_for_the_partition_to_join(broker, producer):
    values = [b"%d" % number for number in range(5)]
    for sequence, value in enumerate(values):
        producer.raw.send(PRODUCE, 12, **producer.request(value, 0, sequence))
    assert [result(producer.raw.receive(PRODUCE, 12)).base_offset for _ in values] == list(range(5))
    assert producer.end(True) == Code.NONE
    assert producer.write(b"x", sequence=5) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert read(broker, producer.name) == values


@pytest.mark.parametrize("commit", [True, False])
def test_late_requests_do_not_reach_the_next_transaction(broker, producer, commit):
    producer.write(b"first")
    late = producer.copy()
    assert producer.end(commit) == Code.NONE
    assert late.write(b"late", 1) == late.stage(version=5) == Code.INVALID_PRODUCER_EPOCH
    producer.wait_for("CompleteCommit" if commit else "CompleteAbort")
    assert producer.write(b"debit") == Code.NONE
    assert late.end(commit) == late.end(commit, version=4) == Code.PRODUCER_FENCED
    assert late.write(b"late", 0, 1) == late.write(b"late", 1) == Code.INVALID_PRODUCER_EPOCH
    assert late.stage(version=5) == Code.INVALID_PRODUCER_EPOCH
    assert producer.write(b"credit", 1) == producer.end(not commit) == Code.NONE
    producer.wait_for("CompleteAbort" if commit else "CompleteCommit")
    assert sorted(read(broker, producer.name, partitions=2)) == ([b"first"] if commit else [b"credit", b"debit"])
    assert committed(broker, producer.name) < 0


@pytest.mark.parametrize("commit", [True, False])
def test_retry_of_an_end_gets_the_same_epoch(producer, commit):
    producer.write(b"x")
    retry = producer.copy()
    assert producer.end(commit) == Code.NONE
    assert retry.end(not commit) == Code.INVALID_TXN_STATE
    assert retry.end(commit) == Code.NONE
    assert retry.held == producer.held


def test_empty_transaction_can_only_be_aborted(producer):
    for epoch in (1, 2):
        late = producer.copy()
        assert producer.end(True) == Code.INVALID_TXN_STATE
        assert producer.end(False) == Code.NONE
        assert producer.held["producer_epoch"] == epoch
        assert late.write(b"late") == Code.INVALID_PRODUCER_EPOCH
        producer.wait_for("CompleteAbort")


def test_producer_continues_after_a_timeout_by_aborting(broker, producer):
    producer.timeout_ms = 1_000
    producer.init()
    producer.write(b"timed out")
    producer.wait_for("CompleteAbort")
    assert producer.write(b"rest", 1) == Code.INVALID_PRODUCER_EPOCH
    assert producer.end(True) == Code.PRODUCER_FENCED  # Kafka: INVALID_TXN_STATE
    assert producer.end(False) == Code.NONE
    assert producer.held["producer_epoch"] == producer.describe().producer_epoch == 2
    assert read(broker, producer.name, partitions=2) == []


def test_fenced_producer_cannot_get_an_epoch_by_aborting(producer):
    producer.write(b"x")
    old = producer.copy()
    producer.end(True)
    new = Producer(producer.raw, producer.name)
    wait_until(lambda: new.init() == Code.NONE)
    assert old.end(False) == producer.end(False) == Code.PRODUCER_FENCED
    assert producer.write(b"x") == Code.INVALID_PRODUCER_EPOCH


def test_producer_changes_protocol_between_transactions(broker, producer):
    assert producer.write(b"x", version=10) == producer.stage(version=3) == Code.INVALID_TXN_STATE
    assert producer.write(b"x", version=11) == producer.stage(version=4) == Code.TRANSACTION_ABORTABLE
    producer.add(0)
    late = producer.copy()
    assert producer.write(b"1", version=11) == producer.end(True, version=4) == Code.NONE
    wait_until(lambda: producer.init() == Code.NONE)
    assert producer.write(b"2") == Code.NONE
    assert late.end(True, version=4) == Code.PRODUCER_FENCED
    assert late.init() == Code.PRODUCER_FENCED  # Kafka aborts the open transaction
    assert producer.end(True) == Code.NONE
    producer.wait_for("CompleteCommit")
    assert read(broker, producer.name) == [b"1", b"2"]


def test_write_with_an_unknown_id_is_refused(producer):
    body = producer.request(b"x") | {"transactional_id": f"{producer.name}-unknown"}
    assert result(producer.raw.call(PRODUCE, 12, **body)).error_code == Code.INVALID_PRODUCER_ID_MAPPING
