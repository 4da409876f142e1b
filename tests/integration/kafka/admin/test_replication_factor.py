"""Replication factor 2 survives a stopped node, as in Kafka, and reads back as 2."""

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

PARTITIONS = 6


@pytest.mark.verify
def test_factor_two_survives_a_stopped_node_and_reads_back(cluster):
    servers = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
    admin = AdminClient(servers)
    admin.create_topics([NewTopic("pairs", PARTITIONS, 2)])["pairs"].result(60)

    def check():
        producer, errors = Producer(servers), []
        for partition in range(PARTITIONS):
            producer.produce("pairs", b"x", partition=partition, on_delivery=lambda error, _: errors.append(error))
        producer.flush(60)
        assert errors == [None] * PARTITIONS
        for each in producer.list_topics("pairs", timeout=60).topics["pairs"].partitions.values():
            assert len(each.replicas) == 2
            assert each.leader in (*each.replicas, -1)

    check()
    cluster.nodes[0].kill()
    check()
