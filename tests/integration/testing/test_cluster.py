"""The `plait_cluster` fixture."""

import os
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

import plait


@pytest.mark.verify
def test_messages_survive_a_killed_and_an_isolated_leader(plait_cluster):
    assert os.environ["PLAIT_SERVER"] == plait_cluster.address
    with plait_cluster.connect_blocking() as client:
        queue = client.queue("orders")
        queue.publish("0")
        first = plait_cluster.leader("orders")
        first.kill()
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", int(first.kafka_address.rpartition(":")[2])))
        queue.publish("1")
        assert plait_cluster.leader("orders") is not first
        first.restart()
        second = plait_cluster.leader("orders")
        second.isolate()
        assert plait_cluster.leader("orders") is not second
        queue.publish("2")
        second.reconnect()
        for node in plait_cluster.nodes:
            node.kill()
        with pytest.raises(RuntimeError, match="no majority"):
            plait_cluster.leader("orders")
        with ThreadPoolExecutor() as threads:  # the nodes must outlive these threads
            list(threads.map(lambda node: node.restart(), plait_cluster.nodes))
        with queue.consume() as messages:
            for expected in "012":
                message = next(messages)
                assert message.text == expected
                message.ack()
    plait_cluster.wait_until_drained("orders")
    with pytest.raises(plait.NotFound):
        plait_cluster.leader("orders", 1)
