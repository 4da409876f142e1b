"""Leader hints (KIP-951) in Produce and Fetch responses."""

import pytest

from gateways.kafka.errors import Code
from gateways.kafka.schemas.fetch import FETCH
from gateways.kafka.schemas.metadata import METADATA
from gateways.kafka.schemas.produce import INIT_PRODUCER_ID, PRODUCE
from gateways.kafka.schemas.reassignments import ALTER_PARTITION_REASSIGNMENTS
from plait.wire.batch import BatchBuilder
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.fetching.fetch_helpers import LONG_MS, assert_waiting, body
from tests.integration.kafka.producing.produce_helpers import request, result


def batch(**producer):
    builder = BatchBuilder(**producer)
    builder.append(value=b"one", timestamp_ms=1)
    return builder.build()


def hint(response, partition):
    leader = partition.current_leader
    addresses = [(each.node_id, f"{each.host}:{each.port}") for each in response.node_endpoints]
    return partition.error_code, (leader.leader_id, leader.leader_epoch), addresses


def test_only_clients_that_keep_their_order_are_sent_to_the_leader(cluster, name):
    with cluster.native() as client:
        client.topic(name, replicas=1)
    leader = cluster.leader(name)
    other = next(node for node in cluster.nodes if node is not leader)
    with other.raw() as raw, leader.raw() as direct:

        def described():
            (topic,) = raw.call(METADATA, 12, topics=[{"name": name}]).topics
            return topic if topic.partitions and topic.partitions[0].leader_id == leader.node_id else None

        def fetch(client, **fields):
            response = client.call(FETCH, 16, **body(topic.topic_id, 0, **fields))
            return hint(response, response.responses[0].partitions[0])

        def produce(records):
            response = raw.call(PRODUCE, 10, **request(name, records))
            return hint(response, result(response))

        topic = wait_until(described)
        epoch = topic.partitions[0].leader_epoch
        expected = (leader.node_id, epoch), [(leader.node_id, leader.bootstrap)]
        producer_id = raw.call(INIT_PRODUCER_ID, 4).producer_id
        idempotent = batch(producer_id=producer_id, producer_epoch=0, base_sequence=0)
        assert produce(idempotent) == fetch(raw) == (Code.NOT_LEADER_OR_FOLLOWER, *expected)
        assert produce(batch()) == fetch(direct) == (Code.NONE, (-1, -1), [])
        assert fetch(direct, epoch=epoch - 1) == (Code.FENCED_LEADER_EPOCH, *expected)

        leader.kill()
        wait_until(lambda: produce(idempotent) == fetch(raw) == (Code.NOT_LEADER_OR_FOLLOWER, (-1, -1), []))


@pytest.mark.verify
def test_a_planned_move_never_leaves_a_client_without_a_leader(cluster, name):
    with cluster.native() as client:
        client.topic(name)
    leader = cluster.leader(name)
    successor, bystander = (node for node in cluster.nodes if node is not leader)
    with leader.raw() as consumer, bystander.raw() as admin:

        def described():
            (topic,) = admin.call(METADATA, 12, topics=[{"name": name}]).topics
            return topic if topic.partitions else None

        wait_until(lambda: (topic := described()) and topic.partitions[0].leader_id == leader.node_id)
        long_poll = body(described().topic_id, 0, max_wait_ms=LONG_MS)
        consumer.send(FETCH, 16, **long_poll)
        assert_waiting(leader, consumer)
        partition = {"partition_index": 0, "replicas": [each.node_id for each in (successor, leader, bystander)]}
        admin.call(ALTER_PARTITION_REASSIGNMENTS, 1, topics=[{"name": name, "partitions": [partition]}])
        while (leader_id := described().partitions[0].leader_id) != successor.node_id:
            assert leader_id == leader.node_id
        result = consumer.receive(FETCH, 16).responses[0].partitions[0]
        if result.error_code == Code.NONE:
            result = consumer.call(FETCH, 16, **long_poll).responses[0].partitions[0]
        assert result.current_leader.leader_id == successor.node_id
