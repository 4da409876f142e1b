"""DescribeQuorum, reassignments and aborts by an operator."""

import pytest
from confluent_kafka import KafkaException, Producer

from gateways.kafka.errors import Code
from gateways.kafka.schemas.log_dirs import DESCRIBE_LOG_DIRS
from gateways.kafka.schemas.metadata import METADATA
from gateways.kafka.schemas.quorum import DESCRIBE_QUORUM
from gateways.kafka.schemas.reassignments import ALTER_PARTITION_REASSIGNMENTS, LIST_PARTITION_REASSIGNMENTS
from gateways.kafka.schemas.topic_admin import CREATE_PARTITIONS, CREATE_TOPICS
from gateways.kafka.schemas.transactions import WRITE_TXN_MARKERS
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.producing.produce_helpers import read

INVALID = Code.INVALID_REPLICA_ASSIGNMENT


def quorum(node, topic="__cluster_metadata"):
    with node.raw() as raw:
        response = raw.call(DESCRIBE_QUORUM, 2, topics=[{"topic_name": topic, "partitions": [{}]}])
    return response.topics[0].partitions[0]


def lags(node):
    found = quorum(node)
    return {each.replica_id: found.high_watermark - each.log_end_offset for each in found.current_voters}


def move(raw, name, replicas, partition=0, **options):
    topics = [{"name": name, "partitions": [{"partition_index": partition, "replicas": replicas}]}]
    return (
        raw.call(ALTER_PARTITION_REASSIGNMENTS, 1, topics=topics, **options).responses[0].partitions[0].error_code
    )


def moving(raw):
    topics = raw.call(LIST_PARTITION_REASSIGNMENTS, 0).topics
    return [
        (each.replicas, each.adding_replicas, each.removing_replicas) for one in topics for each in one.partitions
    ]


def holders(cluster, name):
    found = []
    for node in cluster.nodes:
        with node.raw() as raw:
            if raw.call(DESCRIBE_LOG_DIRS, 5, topics=[{"topic": name, "partitions": [0]}]).results[0].topics:
                found.append(node.node_id)
    return sorted(found)


def wait_for_placement(raw, name, replicas):
    def is_placed():
        partition = raw.call(METADATA, 12, topics=[{"name": name}]).topics[0].partitions[0]
        return (partition.leader_id, partition.replica_nodes) == (replicas[0], replicas) and not moving(raw)

    wait_until(is_placed)


@pytest.mark.verify
def test_any_node_describes_the_quorum_and_the_lag_of_a_stopped_voter(cluster, name):
    for node in cluster.nodes:
        wait_until(lambda node=node: lags(node) == {1: 0, 2: 0, 3: 0})
    stopped, asked = (node for node in cluster.nodes if node.node_id != quorum(node).leader_id)
    stopped.kill()
    with asked.native() as client:
        client.topic(name)
    assert lags(asked)[stopped.node_id] > 0
    times = {each.replica_id: each.last_caught_up_timestamp for each in quorum(asked).current_voters}
    assert times[stopped.node_id] == -1 < times[quorum(asked).leader_id]
    assert quorum(asked, name).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.verify
def test_a_partition_moves_under_load_and_a_stuck_move_is_cancelled(cluster, name):
    with cluster.nodes[0].native() as client, cluster.nodes[0].raw() as raw:
        topic = client.topic(name, replicas=1)
        assert [move(raw, name, nodes) for nodes in ([], [1, 1], [9], [-1], [1] * 5_000)] == [INVALID] * 5
        assert move(raw, name, [1], partition=1) == move(raw, "missing", [1]) == Code.UNKNOWN_TOPIC_OR_PARTITION
        assert move(raw, name, None) == Code.NO_REASSIGNMENT_IN_PROGRESS
        assert move(raw, name, [1, 2], allow_replication_factor_change=False) == Code.INVALID_REPLICATION_FACTOR

        producer, sent = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True}), []
        for replicas in ([2], [3, 1], [2, 3, 1], [1]):
            assert move(raw, name, replicas) == Code.NONE
            for _ in range(200):
                sent.append(b"%d" % len(sent))
                producer.produce(name, sent[-1])
            wait_for_placement(raw, name, replicas)
        wait_until(lambda: holders(cluster, name) == [1])  # a replica that a move added
        assert producer.flush(30) == 0
        assert [each.value for each in read(topic, len(sent))] == sent

        cluster.node(3).kill()
        assert move(raw, name, [3]) == Code.NONE
        assert moving(raw) == [([3, 1], [3], [1])]
        assert move(raw, name, None) == Code.NONE
        wait_for_placement(raw, name, [1])


@pytest.mark.verify
def test_new_partitions_get_their_assigned_order_even_while_a_node_is_down(cluster, name):
    assigned = [[3, 2, 1], [3, 1, 2], [3, 2, 1], [2, 3, 1], [2, 1, 3]]
    with cluster.nodes[0].raw() as raw:

        def partitions():
            return raw.call(METADATA, 12, topics=[{"name": name}]).topics[0].partitions

        def grow(count):
            added = [{"broker_ids": assigned[count - 1]}]
            topics = [{"name": name, "count": count, "assignments": added}]
            return raw.call(CREATE_PARTITIONS, 3, topics=topics, timeout_ms=30_000).results[0].error_code

        first = [{"partition_index": number, "broker_ids": assigned[number]} for number in (2, 0, 1)]
        topic = {"name": name, "num_partitions": -1, "replication_factor": -1, "assignments": first}
        assert raw.call(CREATE_TOPICS, 7, topics=[topic], timeout_ms=30_000).topics[0].error_code == Code.NONE
        assert grow(4) == Code.NONE
        assert [each.replica_nodes for each in partitions()] == assigned[:4]
        wait_until(lambda: [each.leader_id for each in partitions()] == [3, 3, 3, 2])

        cluster.nodes[-1].kill()
        assert grow(5) == Code.NONE
        assert [each.replica_nodes for each in partitions()] == assigned


def test_only_an_abort_marker_that_matches_ends_a_transaction(broker, raw, name):
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": name, "log_level": 0})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce(name, b"one")
    assert producer.flush(30) == 0

    def write(partition=0, copies=1, **changes):
        marker = {"producer_id": found["producer_id"], "producer_epoch": found["epoch"]} | changes
        marker["topics"] = [{"name": name, "partition_indexes": [partition]}]
        return (
            raw.call(WRITE_TXN_MARKERS, 1, markers=[marker] * copies).markers[0].topics[0].partitions[0].error_code
        )

    with broker.native() as client:
        found = client.describe_transaction(name)
        assert write(transaction_result=True) == write(copies=2) == Code.INVALID_REQUEST
        assert write(partition=1) == write(producer_id=1) == Code.INVALID_TXN_STATE
        assert write(producer_epoch=9) == Code.INVALID_PRODUCER_EPOCH
        assert client.describe_transaction(name)["state"] == "ongoing"
    assert write() == Code.NONE
    with pytest.raises(KafkaException, match="fenced"):
        producer.commit_transaction(30)
