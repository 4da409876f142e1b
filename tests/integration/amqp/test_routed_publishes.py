"""A routed publish is stored once in each destination, and in order, whatever happens to the others."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest
from pamqp.commands import Basic, Confirm, Connection, Queue

from tests.integration.amqp.broker import running_broker, wait_until
from tests.integration.amqp.publishing_helpers import count
from tests.integration.amqp.queues_cluster_helpers import three_brokers
from tests.integration.amqp.raw import RawClient, message

FULL = {"x-max-length": 1, "x-overflow": "reject-publish"}


def fanout(channel, **queues):
    channel.exchange_declare("all", "fanout")
    for name, arguments in queues.items():
        channel.queue_declare(name, durable=True, arguments=arguments)
        channel.queue_bind(name, "all")


def drain(channel, queue):
    deliveries = channel.consume(queue, auto_ack=True) if (total := count(channel, queue)) else ()
    found = [int(next(deliveries)[2].split(b" ")[0]) for _ in range(total)]
    channel.cancel()
    return found


def burst(numbers, size_bytes=0):
    return b"".join(message("", b"%d " % number + bytes(size_bytes), exchange="all") for number in numbers)


def confirms(client, total):
    """Return whether each publish was acknowledged."""
    found = []
    while len(found) < total:
        frame = client.until(Basic.Ack | Basic.Nack)
        found += [isinstance(frame, Basic.Ack)] * (frame.delivery_tag - len(found))
    return found


def test_full_queue_drops_and_counts_while_its_neighbour_gets_one_copy(broker, channel):
    fanout(channel, small=FULL, healthy={})
    for number in range(50):
        channel.basic_publish("all", "", b"%d" % number)
    assert drain(channel, "healthy") == list(range(50))
    assert drain(channel, "small") == [0]
    with broker.native() as client:
        wait_until(lambda: client.describe("small").details.get("discarded") == {"overflow": 49})


def test_full_queue_causes_a_nack_and_no_second_copy(broker, channel):
    fanout(channel, small=FULL, healthy={})
    with RawClient(broker).open() as client:
        client.send(Confirm.Select(), burst(range(20)))
        assert confirms(client, 20) == [True] + [False] * 19
    assert drain(channel, "healthy") == list(range(20))


def test_full_queue_fails_a_transaction(channel):
    fanout(channel, small=FULL, healthy={})
    channel.tx_select()
    for body in (b"0", b"1"):
        channel.basic_publish("all", "", body)
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="partial tx completion"):
        channel.tx_commit()


@pytest.mark.verify
def test_copies_wait_in_order_for_disk_space(tmp_path):
    with running_broker(tmp_path) as broker, broker.native() as admin, broker.connect() as connection:
        fanout(channel := connection.channel(), first={}, second={})
        admin.change_cluster_settings({"min_free_bytes": 1 << 40})
        with RawClient(broker).open() as client, ThreadPoolExecutor() as pool:
            client.send(Confirm.Select())
            blocked, sent = pool.submit(client.until, Connection.Blocked), 0
            while not blocked.done():
                client.send(burst(range(sent, sent + 10)))
                sent += 10
                time.sleep(0.02)
            admin.change_cluster_settings({"min_free_bytes": 1 << 20})
            client.send(burst(range(sent, sent + 500)), Queue.Declare(queue="first", passive=True))
            client.until(Queue.DeclareOk)
        assert drain(channel, "first") == drain(channel, "second") == list(range(sent + 500))


@pytest.mark.verify
def test_many_connections_that_overload_one_queue_keep_their_order(broker, channel):
    fanout(channel, first={})

    def publish(first):
        with RawClient(broker).open() as client:
            client.send(Confirm.Select(), burst(range(first, first + 200), 100_000))
            return confirms(client, 200)

    with ThreadPoolExecutor(16) as pool:
        assert all(map(all, pool.map(publish, range(0, 3_200, 200))))
    found = drain(channel, "first")
    assert sorted(found, key=lambda number: number // 200) == list(range(3_200))


@pytest.mark.verify
def test_exclusive_queue_on_a_killed_node_causes_no_duplicates(tmp_path):
    with three_brokers(tmp_path) as brokers, brokers[0].connect() as connection:
        fanout(channel := connection.channel(), healthy={})
        owner = brokers[2].connect().channel()
        owner.queue_declare("mine", exclusive=True)
        owner.queue_bind("mine", "all")
        with RawClient(brokers[0]).open() as client:
            client.send(Confirm.Select(), burst(range(500)))
            brokers[2].process.kill()
            client.send(burst(range(500, 1_000)))
            assert all(confirms(client, 1_000))
        assert drain(channel, "healthy") == list(range(1_000))


@pytest.mark.verify
def test_publishes_outlast_the_loss_of_a_majority(tmp_path):
    with three_brokers(tmp_path) as brokers, brokers[0].native() as admin:
        with brokers[0].connect() as connection:
            fanout(connection.channel(), first={}, second={})
        with RawClient(brokers[0]).open() as client:
            client.send(Confirm.Select(), burst(range(100)))
            assert all(confirms(client, 100))
            for broker in brokers[1:]:
                broker.process.send_signal(signal.SIGSTOP)
            client.send(burst(range(100, 300)))
            time.sleep(12)  # two searches for a leader
            for broker in brokers[1:]:
                broker.process.send_signal(signal.SIGCONT)
            client.send(burst(range(300, 400)))
            assert all(confirms(client, 400))
        assert admin.queue("first").backlog().records == 400
        with brokers[0].connect() as connection:
            assert (
                drain(connection.channel(), "first") == drain(connection.channel(), "second") == list(range(400))
            )


def test_consumer_that_does_not_read_can_still_publish(broker, channel):
    fanout(channel, results={})
    channel.queue_declare("jobs")
    for _ in range(2):
        channel.basic_publish("", "jobs", bytes(15 << 20))
    assert count(channel, "jobs") == 2
    with RawClient(broker).open() as client:
        client.send(Basic.Consume(queue="jobs"))
        wait_until(lambda: count(channel, "jobs") < 2)
        client.until(Basic.Deliver)
        client.send(burst(range(300), 100_000))
        wait_until(lambda: count(channel, "results") == 300)


def test_waiting_dead_letters_cause_nacks_and_do_not_block_the_neighbour(broker, channel):
    channel.queue_declare("target", durable=True, arguments=FULL)
    channel.basic_publish("", "target", b"fills the target")
    dead_letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "target", "x-message-ttl": 1}
    strict = {"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once", "x-max-length": 10}
    fanout(channel, source=FULL | dead_letters | strict, healthy={})
    with RawClient(broker).open() as client:
        client.send(Confirm.Select(), burst(range(11)))
        assert all(confirms(client, 11))
        wait_until(lambda: count(channel, "source") == 0)
        client.send(burst([11]))
        assert isinstance(client.until(Basic.Ack | Basic.Nack), Basic.Nack)
    assert drain(channel, "healthy") == list(range(12))


@pytest.mark.verify
def test_forwarded_bursts_are_split_at_the_limit_and_the_rejected_are_dead_lettered(tmp_path):
    dead_letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    with three_brokers(tmp_path) as brokers, brokers[0].connect() as connection:
        fanout(channel := connection.channel(), q=FULL | dead_letters | {"x-overflow": "reject-publish-dlx"})
        channel.queue_declare("dead")
        for broker in brokers:
            with RawClient(broker).open() as client:
                client.send(Confirm.Select(), burst(range(20)))
                assert confirms(client, 20) == [True] + [False] * 19
            wait_until(lambda: count(channel, "dead") == 19)
            assert (drain(channel, "q"), drain(channel, "dead")) == ([0], list(range(1, 20)))


@pytest.mark.verify
def test_paused_node_keeps_its_exclusive_queue_and_unacked_messages(tmp_path):
    with three_brokers(tmp_path) as brokers, brokers[0].connect() as connection, brokers[2].connect() as owner:
        fanout(channel := connection.channel(), jobs={})
        (mine := owner.channel()).queue_declare("mine", exclusive=True)
        mine.queue_bind("mine", "all")
        channel.confirm_delivery()
        channel.basic_publish("", "jobs", b"-1")
        assert mine.basic_get("jobs")[2] == b"-1"
        with RawClient(brokers[0]).open() as client:
            brokers[2].process.send_signal(signal.SIGSTOP)
            client.send(Confirm.Select(), burst(range(20)))
            time.sleep(18)  # longer than both timeouts for a node that has exited
            brokers[2].process.send_signal(signal.SIGCONT)
            assert all(confirms(client, 20))
        assert drain(mine, "mine") == drain(channel, "jobs") == list(range(20))
