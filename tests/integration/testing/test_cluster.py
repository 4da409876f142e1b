"""The `plait_cluster` fixture."""

import os
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise
from urllib.request import urlopen

import pytest
import redis

import plait
from node.clock.monitor import COMPARE_MS
from plait.testing.process import BrokerProcess
from plait.wire.addresses import split_address
from tests.integration.amqp.broker import wait_until
from tests.integration.testing.clients import NAME, PROTOCOLS, Amqp, Kafka, Native, Redis, Sqs, polling

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # pika's blocking connection
DAY_S = 86_400


@pytest.fixture
def stack(plait_cluster):
    with ExitStack() as opened:
        yield opened


def is_confirmed(client):
    try:
        client.send("one")
    except client.errors:
        return False
    return True


def days_ahead(node):
    with redis.Redis.from_url(node.redis_url) as client:
        return round((client.time()[0] - time.time()) / DAY_S)


def assert_no_clock_alarm(cluster):
    for node in cluster.nodes:
        node.process._broker.check_log()
        log = node.process._broker.log.read_text()
        assert "has jumped" not in log
        assert "clock is wrong" not in log


@pytest.mark.verify
def test_the_nodes_share_faults_and_time_through_a_kill_and_a_restart(stack, plait_cluster):
    clients = {node: Sqs(stack, node) for node in plait_cluster.nodes}
    plait_cluster.inject("refuse", NAME, times=4)
    assert [*map(is_confirmed, clients.values())] == [False] * 3
    queue = stack.enter_context(plait_cluster.connect_blocking()).queue("reminders")
    queue.publish("later", delay_s=2 * DAY_S)
    plait_cluster.advance_time(DAY_S)
    assert queue.receive(wait_s=0) == []
    (killed := plait_cluster.leader("reminders")).kill()
    plait_cluster.advance_time(DAY_S)
    assert [each.text for each in queue.receive(wait_s=0)] == ["later"]
    killed.restart()
    with urlopen(f"{killed.http_url}metrics") as response:
        assert b"plait_" in response.read()
    assert [*map(days_ahead, plait_cluster.nodes)] == [2] * 3
    assert not is_confirmed(clients[killed])
    assert [*map(is_confirmed, clients.values())] == [True] * 3
    assert_no_clock_alarm(plait_cluster)
    for node in plait_cluster.nodes:  # the check of the fault's name needs no node
        node.kill()


@pytest.mark.verify
def test_a_chain_of_ttls_crosses_nodes_and_the_leaders_stay(stack, plait_cluster):
    client, names = stack.enter_context(plait_cluster.connect_blocking()), [NAME, "a", "b", "c"]
    last, channel = client.queue(NAME), Amqp(stack, plait_cluster.nodes[0]).channel
    for target, name in pairwise(names):
        arguments = {"x-message-ttl": 1_000_000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}
        channel.queue_declare(name, durable=True, arguments=arguments)
    leaders = [*map(plait_cluster.leader, names)]
    assert len(set(leaders)) > 1
    channel.basic_publish("", "c", b"retry")
    plait_cluster.advance_time(2_900)
    assert last.receive(wait_s=0) == []
    plait_cluster.advance_time(101)
    assert [each.text for each in last.receive(wait_s=0)] == ["retry"]
    until_s = time.monotonic() + 1.2 * COMPARE_MS / 1_000
    while time.monotonic() < until_s:  # so that steps coincide with a comparison of the clocks
        plait_cluster.advance_time(3_600)
    assert [*map(plait_cluster.leader, names)] == leaders
    assert_no_clock_alarm(plait_cluster)


@pytest.mark.verify
def test_time_and_faults_reach_isolated_paused_and_restarted_nodes(stack, plait_cluster):
    node = plait_cluster.nodes[0]
    client = Sqs(stack, node)
    node.isolate()
    plait_cluster.advance_time(DAY_S)
    assert days_ahead(node) == 1
    node.reconnect()
    plait_cluster.advance_time(DAY_S)
    node.process.process.send_signal(signal.SIGSTOP)
    wait_until(lambda: node.process.is_paused)
    plait_cluster.advance_time(DAY_S)
    plait_cluster.inject("refuse", NAME, times=2)
    node.process.process.send_signal(signal.SIGCONT)
    assert (days_ahead(node), is_confirmed(client)) == (3, False)
    plait_cluster.restart()
    assert [*map(days_ahead, plait_cluster.nodes)] == [3] * 3
    assert (is_confirmed(client), is_confirmed(client)) == (False, True)
    assert_no_clock_alarm(plait_cluster)


@pytest.mark.verify
@pytest.mark.plait_faults(disconnect=0)
def test_a_new_leader_does_not_repeat_a_duplicate(stack, plait_cluster):
    client = Native(stack, plait_cluster)
    client.send("one")
    assert wait_until(client.poll) == ["one"]
    plait_cluster.leader(NAME).kill()
    plait_cluster.leader(NAME)
    with polling(client) as received:
        plait_cluster.wait_until_drained(NAME)
    assert received == ["one"]


@pytest.mark.verify
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_every_fault_hits_a_client_of_a_follower(stack, plait_cluster, protocol):
    client = protocol(stack, plait_cluster if protocol is Native else plait_cluster.nodes[0])
    if protocol not in (Native, Kafka):  # which choose their nodes
        follower = next(each for each in plait_cluster.nodes if each is not plait_cluster.leader(NAME))
        if protocol is Redis:
            client.client.xgroup_destroy(NAME, "g")
        client = protocol(stack, follower)
    plait_cluster.inject("duplicate", NAME)
    client.send("one")
    with polling(client) as received:
        plait_cluster.wait_until_drained(NAME)
    assert received == ["one", "one"]
    for kind in "refuse", "disconnect", "lose_confirmation", "throttle":
        plait_cluster.inject(kind, NAME, times=1, delay_s=0.01)
        wait_until(lambda: is_confirmed(client))
    for node in plait_cluster.nodes:
        assert [each["injected"] for each in node.process.call("GET", "testing", "status")["faults"]] == [1] * 5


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


def test_a_broker_that_is_down_keeps_its_ports(tmp_path):
    """Another test's cluster could otherwise get one of them, and fail to start once the broker is back."""
    broker = BrokerProcess(tmp_path, 60)
    for address in (broker.address, broker.http_address, broker.sqs_address):
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind(split_address(address))
