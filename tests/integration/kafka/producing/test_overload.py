"""Overload slows a producer's connection, and neither drops nor reorders its batches."""

import signal
import socket
import time

import confluent_kafka
import pytest

from gateways.kafka.errors import Code
from gateways.kafka.schemas.metadata import METADATA
from gateways.kafka.schemas.produce import PRODUCE
from plait.wire.batch import encode_batch
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.broker import running_broker
from tests.integration.kafka.producing.produce_helpers import read, request, result
from tests.integration.kafka.raw import encode_request
from tests.sampling import sampled

SMALL_LIMITS = {"partition_in_flight_publishes": 1, "partition_in_flight_bytes": 65_536}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with running_broker(tmp_path_factory.mktemp("overload")) as node, node.native() as client:
        client.change_cluster_settings(SMALL_LIMITS)
        yield node


def numbered(count, size_bytes=0):
    return [b"%d " % number + bytes(size_bytes) for number in range(count)]


def numbers(client, name):
    return [int(message.value.split(b" ")[0]) for message in client.topic(name).read(to_end=True)]


def burst(name, values, **options):
    return b"".join(
        encode_request(PRODUCE, 9, request(name, encode_batch([each], 0), **options)) for each in values
    )


def send_and_close(raw, data):
    raw.socket.sendall(data)
    raw.socket.shutdown(socket.SHUT_WR)


@pytest.mark.verify
@pytest.mark.parametrize("acks", sampled([0, 1, -1], quick=[-1]))
def test_burst_is_stored_once_and_in_order(broker, name, acks):
    settings = {"bootstrap.servers": broker.bootstrap, "acks": acks, "batch.num.messages": 2, "retries": 0}
    producer, errors = confluent_kafka.Producer(settings), []
    with broker.native() as client:
        topic = client.topic(name)
        for value in numbered(600, 30_000):
            producer.produce(name, value, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0
        assert not any(errors)
        read(topic, 600)
        assert numbers(client, name) == list(range(600))


def test_requests_without_acks_are_stored_after_the_client_has_left(broker, name):
    values, metadata = numbered(200), encode_request(METADATA, 9, {"topics": []})
    with broker.native() as client, broker.raw() as raw:
        topic = client.topic(name)
        send_and_close(raw, burst(name, values[:100], acks=0) + metadata + burst(name, values[100:], acks=0))
        assert [message.value for message in read(topic, 200)] == values


def test_batches_wait_in_order_for_a_full_queue(broker, name):
    values = [b"large" * 400, *numbered(20)]
    with broker.native() as client, broker.raw() as raw:
        queue = client.queue(name, max_backlog_bytes=2_500)
        queue.publish(bytes(1_000))
        raw.socket.sendall(burst(name, values, timeout_ms=20_000))
        with queue.consume() as consumer:
            found = []
            for _ in range(1 + len(values)):
                found.append((message := next(consumer)).value)
                message.ack()
        assert found[1:] == values
        assert [result(raw.receive(PRODUCE, 9)).error_code for _ in values] == [Code.NONE] * len(values)


def test_batch_that_times_out_fails_those_behind_it_and_closes_the_connection(broker, name):
    with broker.native() as client, broker.raw() as raw:
        queue = client.queue(name, max_backlog_bytes=2_500)
        queue.publish(bytes(1_000))
        raw.socket.sendall(burst(name, [bytes(2_000), b"would fit"], timeout_ms=100))
        assert [result(raw.receive(PRODUCE, 9)).error_code for _ in range(2)] == [Code.NOT_ENOUGH_REPLICAS] * 2
        assert raw.socket.recv(1) == b""
        assert queue.backlog().records == 1


def test_batches_without_acks_wait_for_disk_space(tmp_path, name):
    with running_broker(tmp_path) as node, node.native() as client, node.raw() as raw:
        topic = client.topic(name)
        client.change_cluster_settings({"min_free_bytes": 1 << 40})
        wait_until(lambda: result(raw.call(PRODUCE, 9, **request(name, encode_batch([b"-1"], 0)))).error_code)
        before = len(numbers(client, name))
        raw.socket.sendall(burst(name, numbered(50), acks=0))
        client.change_cluster_settings({"min_free_bytes": 1 << 20})
        read(topic, before + 50)
        assert numbers(client, name)[before:] == list(range(50))


@pytest.mark.verify
def test_forwarded_burst_keeps_its_order_through_a_leader_failure(cluster, name):
    with cluster.native() as client:
        client.change_cluster_settings(SMALL_LIMITS)
        client.topic(name)
    leader = cluster.leader(name)
    entry, values = next(node for node in cluster.nodes if node is not leader), numbered(2_000, 5_000)
    with entry.native() as client, entry.raw() as raw:
        topic = client.topic(name)
        raw.socket.sendall(burst(name, values[:1_000], acks=0))
        read(topic, 100)
        leader.kill()
        send_and_close(raw, burst(name, values[1_000:], acks=0))
        read(topic, 2_000)
        assert numbers(client, name) == list(range(2_000))


@pytest.mark.verify
def test_batches_in_flight_outlast_a_long_election(cluster, name):
    with cluster.native() as client:
        client.topic(name).publish(b"-1 ")
    leader = cluster.leader(name)
    others = [node for node in cluster.nodes if node is not leader]
    with leader.raw() as raw:
        for node in others:
            node.process.send_signal(signal.SIGSTOP)
        raw.socket.sendall(burst(name, numbered(20), timeout_ms=30_000))
        time.sleep(10)  # longer than one search for a leader
        for node in others:
            node.process.send_signal(signal.SIGCONT)
        assert [result(raw.receive(PRODUCE, 9)).error_code for _ in range(20)] == [Code.NONE] * 20
    with cluster.native() as client:
        assert numbers(client, name) == list(range(-1, 20))


@pytest.mark.verify
def test_batches_without_idempotence_are_forwarded_to_the_leader(cluster, name):
    with cluster.native() as client:
        client.topic(name).publish(b"-1 ")
        leader, values = cluster.leader(name), numbered(200)
        with next(node for node in cluster.nodes if node is not leader).raw() as raw:
            wait_until(lambda: raw.call(METADATA, 9, topics=[{"name": name}]).topics[0].partitions)
            raw.socket.sendall(burst(name, values))
            assert [result(raw.receive(PRODUCE, 9)).error_code for _ in values] == [Code.NONE] * len(values)
        assert numbers(client, name) == list(range(-1, 200))


@pytest.mark.verify
def test_node_without_a_majority_sends_a_producer_away_and_starts_no_later_batch(cluster, name):
    with cluster.native() as client:
        client.topic(name).publish(b"-1 ")
    survivor, *others = cluster.nodes
    with survivor.raw() as raw:

        def knows_no_leader():
            metadata = raw.call(METADATA, 9, topics=[{"name": name}])
            return metadata.topics[0].partitions[0].leader_id == -1

        wait_until(lambda: raw.call(METADATA, 9, topics=[{"name": name}]).topics[0].partitions)
        for node in others:
            node.kill()
        wait_until(knows_no_leader)
        raw.socket.sendall(burst(name, numbered(2), timeout_ms=100))
        assert result(raw.receive(PRODUCE, 9)).error_code == Code.NOT_LEADER_OR_FOLLOWER
