"""Consuming on three nodes, with login, and from queues that native producers fill."""

import asyncio
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import product

import aio_pika
import pika
import pytest

from node.partition.consuming.orphaned_leases import SILENT_MS
from node.routing.consumer_proxy import REATTACH_MS
from tests.integration.amqp.broker import running_broker, wait_until
from tests.integration.amqp.consume_helpers import Inbox, drain, fill, ready
from tests.integration.clusters import free_port


@pytest.fixture
def nodes(tmp_path):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]

    def start(number):
        (folder := tmp_path / str(number)).mkdir()
        return stack.enter_context(running_broker(folder, "--peer", peers[number], "--initial", ",".join(peers)))

    with ExitStack() as stack:
        with ThreadPoolExecutor(3) as pool:
            started = list(pool.map(start, range(3)))
        yield started
        for node in started:
            assert "Traceback" not in node.log.read_text()


def leader_and_followers(nodes):
    with nodes[0].native() as client:
        leader = client.queue("q", create=False).describe().details["partitions_detail"][0]["leader"]
    return sorted(nodes, key=lambda node: node.ready["node_id"] != leader)


@pytest.mark.verify
def test_a_leader_kill_is_invisible_to_a_consumer_on_a_follower(nodes):
    with nodes[0].connect() as connection:
        fill(connection.channel(), 300)
    leader, follower, other = leader_and_followers(nodes)

    async def consume():
        async with await aio_pika.connect(follower.url) as connection:
            channel = await connection.channel()
            await channel.set_qos(20, global_=True)
            queue, got = await channel.get_queue("q"), asyncio.Queue()
            held = await queue.get()
            await queue.consume(got.put)
            for number in range(1, 300):
                message = await got.get()
                assert (int(message.body), message.redelivered) == (number, False)
                if number == 50:
                    await channel.set_qos(40, global_=True)
                if number == 100:
                    leader.process.kill()
                await message.ack()
            await held.ack()

    asyncio.run(asyncio.wait_for(consume(), 60))
    with other.connect() as connection:
        assert drain(connection.channel()) == []
    with other.native() as client:
        assert client.queue("q", create=False).describe().details["partitions_detail"][0]["backlog_records"] == 0


@contextmanager
def without_majority(nodes):
    for node in nodes[1:]:
        node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for node in nodes[1:]:
            node.process.send_signal(signal.SIGCONT)


def drain_after_outage(node, connection, count):
    with connection, node.native() as client:
        client.queue("elected")  # the SDK waits through a catalogue election
        channel = connection.channel()
        wait_until(lambda: ready(channel) == count)
        return drain(channel)


@pytest.mark.verify
def test_a_consumer_outlasts_a_long_loss_of_the_majority(nodes):
    with nodes[0].connect() as connection:
        channel = connection.channel()
        fill(channel, 0)
        inbox = Inbox(channel)
        with without_majority(nodes):
            time.sleep(REATTACH_MS / 1_000 + 10)
        channel.basic_publish("", "q", b"7")
        assert inbox.wait(1) == [7]


@pytest.mark.verify
def test_an_error_reaches_a_client_whose_messages_cannot_be_requeued(nodes):
    first, second = (nodes[0].connect().channel() for _ in range(2))
    fill(first, 2)
    first.basic_get("q")
    second.basic_get("q")
    with without_majority(nodes):
        first.basic_ack(7)
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="unknown delivery tag 7"):
            first.basic_qos(prefetch_count=1)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="prefetch_size"):
            second.basic_qos(prefetch_size=1)
    assert drain_after_outage(nodes[0], first.connection, 2) == [(0, True), (1, True)]


@pytest.mark.verify
def test_acks_without_a_majority_stall_no_other_method(nodes):
    channel, other = (nodes[0].connect().channel() for _ in range(2))
    fill(channel, 4)
    for each in (channel, channel, other):
        each.basic_get("q")
    with without_majority(nodes):
        channel.basic_ack(1)
        channel.basic_qos(prefetch_count=1)
        channel.confirm_delivery()
        channel.close()
        other.basic_ack(1)
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="reserved prefix"):
            other.exchange_declare("amq.x")
        other.connection.close()
    assert drain_after_outage(nodes[0], channel.connection, 2) == [(1, True), (3, False)]


@pytest.mark.verify
def test_losing_a_node_requeues_the_messages_of_its_channels(nodes):
    with nodes[0].connect() as connection:
        fill(connection.channel(), 6)
    _, follower, other = leader_and_followers(nodes)
    channel = follower.connect().channel()
    channel.basic_get("q")
    channel.basic_qos(prefetch_count=1, global_qos=True)
    inbox = Inbox(channel)
    inbox.wait(1)
    channel.basic_qos(prefetch_count=2, global_qos=True)
    inbox.wait(2)
    channel.basic_cancel(inbox.tag)
    Inbox(channel)
    channel.basic_ack(2)
    ready(channel)
    follower.process.kill()
    with other.native() as client:  # the SDK waits through a catalogue election, which would fail a declare
        client.queue("elected")
    with other.connect() as connection:
        channel = connection.channel()
        wait_until(lambda: ready(channel) == 5)
        found = drain(channel)
    assert [number for number, _ in found] == [0, 2, 3, 4, 5]
    assert found[:2] == [(0, True), (2, True)]


def test_compressed_batches_in_several_partitions_respect_the_prefetch_limit(broker, channel):
    with broker.native() as client, client.queue("q", partitions=4).producer(compression="zstd") as producer:
        for number in range(80):
            producer.send(b"%d" % number + b" " * 200, key=b"%d" % (number // 5))
    method, _, body = channel.basic_get("q", auto_ack=True)
    assert method.message_count == 79
    channel.basic_qos(prefetch_count=2)
    inbox = Inbox(channel)
    for acked in range(79):
        assert len(inbox.wait(acked + 1)) <= acked + 2
        channel.basic_ack(inbox.got[acked][0].delivery_tag)
    assert sorted([int(body), *inbox.wait(79)]) == list(range(80))


@pytest.mark.verify
def test_revoking_read_permission_cancels_the_consumer(tmp_path):
    (tmp_path / "password").write_text("admin-password")
    with (
        running_broker(tmp_path, "--admin-password-file", str(tmp_path / "password")) as broker,
        broker.native(user="admin", password="admin-password") as client,
    ):
        client.queue("q").publish(b"0")
        client.create_user("worker", "worker-password")
        client.grant("worker", read="q")
        with broker.connect(credentials=pika.PlainCredentials("worker", "worker-password")) as connection:
            channel, cancelled = connection.channel(), []
            channel.add_on_cancel_callback(cancelled.append)
            Inbox(channel).wait(1)
            client.revoke("worker")
            wait_until(lambda: connection.process_data_events(0) or cancelled)
            wait_until(lambda: not client.queue("q").describe().details["partitions_detail"][0]["leased"])
            with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="403"):
                channel.basic_get("q")


@pytest.mark.verify
def test_a_consumer_starts_while_some_partitions_are_unavailable(nodes):
    with nodes[0].native() as client:
        queue = client.queue("q", partitions=3, replicas=1)
        for partition in range(3):
            queue.publish(b"%d" % partition, partition=partition)
        nodes[2].process.kill()
        wait_until(lambda: client.cluster_status()["missing_nodes"])
        client.queue("elected")  # the SDK waits through a catalogue election
    with nodes[0].connect() as connection:
        channel = connection.channel()
        assert channel.queue_declare("q", passive=True).method.message_count == 2
        assert len(Inbox(channel).wait(2)) == 2


@pytest.mark.verify
def test_a_declaration_never_reports_0_while_a_partition_is_unavailable(nodes):
    with nodes[0].native() as client:
        queue = client.queue("q", partitions=3, replicas=1)
        for partition in range(3):
            queue.publish(b"%d" % partition, partition=partition)
        nodes[2].process.kill()
        wait_until(lambda: client.cluster_status()["missing_nodes"])
        client.queue("elected")  # the SDK waits through a catalogue election
    with nodes[0].connect() as connection:
        channel = connection.channel()
        Inbox(channel).wait(2)  # leaves no message ready in the available partitions
        assert channel.queue_declare("q", durable=True).method.message_count == 1
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="CONNECTION_FORCED"):
            channel.queue_declare("q", passive=True)


@pytest.mark.verify
@pytest.mark.parametrize("is_on_leader", [True, False])
def test_exclusive_consumer_of_a_killed_node_is_admitted_at_its_first_try(nodes, is_on_leader):
    with nodes[0].connect() as connection:
        fill(connection.channel(), 2)
    leader, follower, other = leader_and_followers(nodes)
    killed = leader if is_on_leader else follower
    first = killed.connect().channel()
    first.basic_qos(prefetch_count=1)
    next(first.consume("q", exclusive=True))
    with other.connect() as connection:
        deliveries = connection.channel().consume("q", exclusive=True)
        killed.process.kill()
        with pytest.raises(pika.exceptions.StreamLostError):
            first.connection.sleep(10)
        assert [next(deliveries)[2] for _ in range(2)] == [b"0", b"1"]


@pytest.mark.verify
@pytest.mark.parametrize("is_on_leader", [True, False])
def test_idle_consumer_of_a_killed_node_does_not_keep_an_exclusive_one_out(nodes, is_on_leader):
    with nodes[0].connect() as connection:
        connection.channel().queue_declare("q", durable=True, arguments={"x-expires": 600_000})
    leader, follower, other = leader_and_followers(nodes)
    killed = leader if is_on_leader else follower
    first = killed.connect().channel()
    first.basic_consume("q", print)
    with other.connect() as connection:
        channel = connection.channel()
        killed.process.kill()
        with pytest.raises(pika.exceptions.StreamLostError):
            first.connection.sleep(10)
        channel.basic_consume("q", print, exclusive=True)
        assert channel.queue_declare("q", passive=True).method.consumer_count == 1


@pytest.mark.verify
def test_reply_to_a_deleted_queue_does_not_wait_for_its_paused_node(nodes):
    with nodes[0].connect() as connection, nodes[1].native() as client:
        channel = connection.channel()
        brief = channel.queue_declare("", exclusive=True).method.queue
        channel.queue_delete(brief)
        lasting = channel.queue_declare("", exclusive=True).method.queue
        wait_until(lambda: [each.name for each in client.list()] == [lasting])
        channel.queue_delete(lasting)
    with nodes[1].connect() as connection:
        worker = connection.channel()
        worker.confirm_delivery()
        nodes[0].process.send_signal(signal.SIGSTOP)
        given_up_s = time.monotonic() + SILENT_MS / 1_000
        try:
            for queue in brief, lasting:
                with pytest.raises(pika.exceptions.UnroutableError):
                    worker.basic_publish("", queue, b"late", mandatory=True)
            assert time.monotonic() < given_up_s
        finally:
            nodes[0].process.send_signal(signal.SIGCONT)


@pytest.mark.verify
@pytest.mark.parametrize("consumes", [True, False])
def test_a_reject_right_before_a_deletion_is_dead_lettered_through_any_node(nodes, consumes):
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}
    for done, (declaring, rejecting) in enumerate(list(product(nodes, nodes)) * 3, start=1):
        with declaring.connect() as connection:
            channel = connection.channel()
            channel.queue_declare("failed", durable=True)
            channel.queue_declare("jobs", durable=True, arguments=arguments)
            channel.confirm_delivery()
            channel.basic_publish("", "jobs", b"job")
        with rejecting.connect() as connection:
            channel = connection.channel()
            method, _, _ = next(channel.consume("jobs")) if consumes else channel.basic_get("jobs")
            channel.basic_reject(method.delivery_tag, requeue=False)
            channel.queue_delete("jobs")
            assert channel.queue_declare("failed", passive=True).method.message_count == done
