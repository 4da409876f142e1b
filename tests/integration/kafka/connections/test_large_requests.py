"""Requests that the node answers in time slices, from several clients at once."""

from contextlib import ExitStack

from gateways.kafka.limits import PACED_REQUEST_BYTES
from gateways.kafka.schemas.fetch import FETCH
from gateways.kafka.schemas.metadata import METADATA
from replication.runtime.pacing import LONG_STEP_ITEMS
from tests.integration.kafka.raw import encode_request


def ask_at_once(broker, name):
    """Return the topic from the answers to concurrent requests for all topics, in several versions."""
    with ExitStack() as stack:
        clients = [(stack.enter_context(broker.raw()), version) for version in (1, 12, 7, 12, 1, 12)]
        for client, version in clients:
            client.send(METADATA, version, topics=None)
        answers = [client.receive(METADATA, version) for client, version in clients]
    for answer in answers:
        leaders = {each.leader_id for topic in answer.topics if topic.name == name for each in topic.partitions}
        assert leaders <= {each.node_id for each in answer.brokers}
    return [topic for answer in answers for topic in answer.topics if topic.name == name]


def test_concurrent_clients_see_a_topic_grow_vanish_and_return(broker, name):
    def numbers():
        return [[each.partition_index for each in topic.partitions] for topic in ask_at_once(broker, name)]

    with broker.native() as client:
        client.topic(name, partitions=65)
        assert numbers() == [list(range(65))] * 6
        client.resize(name, partitions=70)
        assert numbers() == [list(range(70))] * 6
        client.delete(name)
        assert numbers() == []
        client.topic(name, partitions=2)
        assert numbers() == [[0, 1]] * 6


def test_a_wide_fetch_has_the_same_records_and_keeps_its_place(broker, raw, name):
    with broker.native() as client:
        client.topic(name, partitions=1).publish(b"kept")
    for count in (LONG_STEP_ITEMS + 1, 1):
        partitions = [{"partition": number, "partition_max_bytes": 1_000} for number in range(count)]
        raw.send(FETCH, 12, max_bytes=1_000, topics=[{"topic": name, "partitions": partitions}])
    wide, narrow = (raw.receive(FETCH, 12).responses[0].partitions for _ in range(2))
    assert [each.partition_index for each in wide] == list(range(LONG_STEP_ITEMS + 1))
    assert b"kept" in bytes(wide[0].records) == bytes(narrow[0].records)


def test_a_large_malformed_request_closes_its_connection(raw):
    frame = encode_request(METADATA, 1, {"topics": [{"name": "x" * PACED_REQUEST_BYTES}]})[4:-1]
    raw.socket.sendall(len(frame).to_bytes(4) + frame)
    assert raw.receive_frame() is None
