"""Transactions with more separate offset ranges than feature level 6 allows."""

import pytest

from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.broker import running_cluster
from tests.integration.kafka.transactions.interleaving import Writers
from tests.integration.kafka.transactions.transactions_helpers import read


def test_one_commits_and_the_other_aborts(broker, name):
    with broker.native() as client:
        client.topic(name)
    writers = Writers(broker, name)
    writers.take_turns(broker, 2_100)
    writers.end(1, committed=False)
    writers.end(0, committed=True)
    assert read(broker, name) == [b"0:%d" % number for number in range(2_100)]


def test_sdk_transactions_acknowledge_every_second_message(broker, name):
    with broker.native() as client:
        queue, count = client.queue(name), 4_200
        queue.publish_many([b"x"] * count)
        with queue.consume(prefetch=count) as consumer:
            messages = [next(consumer) for _ in range(count)]
            with client.transaction(name, timeout_s=3_600) as transaction:
                for message in messages[::2]:
                    transaction.ack(message)
            wait_until(lambda: queue.backlog().records == count // 2)


@pytest.mark.verify
def test_both_end_after_the_leader_is_killed(tmp_path):
    turns = 25_000
    with running_cluster(tmp_path) as cluster:
        with cluster.native() as client:
            client.topic("events")
        writers, leader = Writers(cluster, "events"), cluster.leader("events")
        writers.take_turns(leader, turns)
        leader.kill()
        writers.end(0, committed=True)
        writers.end(1, committed=False)
        assert read(cluster, "events") == [b"0:%d" % number for number in range(turns)]
