"""Consuming with pika and py-amqp on one broker."""

import socket
from itertools import cycle

import amqp
import pika
import pytest
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker

from tests.integration.amqp.broker import wait_until
from tests.integration.amqp.consume_helpers import Inbox, drain, fill, ready


def test_prefetch_limits_deliveries_until_they_are_acknowledged(channel):
    fill(channel, 10)
    channel.basic_qos(prefetch_count=3)
    inbox = Inbox(channel)
    assert inbox.wait(3) == [0, 1, 2]
    assert ready(channel) == 7
    channel.basic_ack(2, multiple=True)
    assert inbox.wait(5) == [0, 1, 2, 3, 4]
    assert ready(channel) == 5
    assert [(method.delivery_tag, method.routing_key) for method, _, _ in inbox.got[:2]] == [(1, "q"), (2, "q")]


@pytest.mark.verify
def test_a_consumer_without_a_prefetch_limit_gets_all_of_a_classic_queue_before_it_acks(channel):
    fill(channel, 4_500)
    assert Inbox(channel).wait(4_500) == list(range(4_500))


def test_get_counts_the_remaining_messages(channel):
    fill(channel, 3)
    assert [channel.basic_get("q")[0].message_count for _ in range(3)] == [2, 1, 0]
    assert channel.basic_get("q") == (None, None, None)


def test_requeued_messages_keep_their_place(channel):
    fill(channel, 4)
    for _ in range(3):
        _, properties, _ = channel.basic_get("q")
        assert properties.headers is None
    channel.basic_reject(2, requeue=False)
    channel.basic_nack(0, multiple=True)
    method, properties, body = channel.basic_get("q")
    assert (body, method.redelivered, properties.headers) == (b"0", True, None)
    channel.basic_recover(requeue=True)
    assert drain(channel) == [(0, True), (2, True), (3, False)]


@pytest.mark.parametrize(
    ("arguments", "added"),
    [
        ({}, {}),
        ({"x-delivery-limit": 5}, {"x-delivery-count": 1}),
        ({"x-queue-type": "quorum", "x-delivery-limit": -1}, {"x-delivery-count": 1}),
    ],
)
def test_only_a_queue_that_counts_deliveries_adds_a_header(channel, arguments, added):
    channel.queue_declare("q", durable=True, arguments=arguments)
    channel.basic_publish("", "q", b"", pika.BasicProperties(headers={"id": "a"}))
    deliveries = channel.consume("q")
    method, first, _ = next(deliveries)
    channel.basic_nack(method.delivery_tag)
    _, second, _ = next(deliveries)
    assert [first.headers, second.headers] == [{"id": "a"}, {"id": "a"} | added]


@pytest.mark.parametrize(
    ("retry_type", "counts"), [("quorum", [None, 1, 2, 3]), ("classic", [None, None, 1, None, 2])]
)
def test_quorum_queues_count_the_rejections_of_a_dead_letter(channel, retry_type, counts):
    for name, kind, target in (("q", "quorum", "retry"), ("retry", retry_type, "q")):
        arguments = {"x-queue-type": kind, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}
        channel.queue_declare(name, durable=True, arguments=arguments)
    channel.basic_publish("", "q", b"", pika.BasicProperties(headers={"id": "a"}))
    for queue, count in zip(cycle(["q", "retry"]), counts):
        method, properties, _ = next(channel.consume(queue))
        channel.cancel()
        assert (method.redelivered, properties.headers.get("x-delivery-count")) == (count is not None, count)
        channel.basic_reject(method.delivery_tag, requeue=False)


def test_closing_the_channel_applies_acks_and_requeues_the_rest_in_order(connection, channel):
    fill(channel, 6)
    channel.basic_get("q")
    channel.basic_qos(prefetch_count=3)
    Inbox(channel).wait(3)
    channel.basic_get("q")
    channel.basic_ack(5)
    channel.close()
    assert drain(connection.channel()) == [(0, True), (1, True), (2, True), (3, True), (5, False)]


def test_losing_the_connection_requeues_its_messages(broker, channel):
    fill(channel, 3)
    with amqp.Connection(broker.ready["amqp"], virtual_host=broker.virtual_host) as lost:
        other, got = lost.channel(), []
        other.basic_get("q")
        other.basic_consume("q", callback=got.append)
        while len(got) < 2:
            lost.drain_events(30)
        other.basic_ack(2)
        lost.sock.shutdown(socket.SHUT_WR)
        wait_until(lambda: ready(channel) == 2)
        lost.collect()
    assert drain(channel) == [(0, True), (2, True)]


def test_messages_stay_unacknowledged_after_cancel(connection, channel):
    fill(channel, 4)
    channel.basic_qos(prefetch_count=3)
    inbox = Inbox(channel)
    inbox.wait(3)
    channel.basic_cancel(inbox.tag)
    declared = channel.queue_declare("q", passive=True).method
    assert (declared.message_count, declared.consumer_count) == (1, 0)
    channel.basic_ack(1)
    channel.basic_nack(2)
    assert drain(channel) == [(1, True), (3, False)]
    channel.close()
    assert drain(connection.channel()) == [(2, True)]


def test_no_ack_ignores_prefetch_and_requeues_nothing(connection, channel):
    fill(channel, 50)
    channel.basic_qos(prefetch_count=1)
    assert Inbox(channel, auto_ack=True).wait(50) == list(range(50))
    channel.close()
    assert drain(connection.channel()) == []


@pytest.mark.parametrize(("tag", "multiple"), [(1, False), (0, False), (3, True)])
def test_an_unknown_delivery_tag_closes_the_channel(connection, channel, tag, multiple):
    fill(channel, 2)
    channel.basic_ack(channel.basic_get("q")[0].delivery_tag)
    channel.basic_get("q")
    channel.basic_ack(tag, multiple)
    with pytest.raises(ChannelClosedByBroker, match=f"406.*unknown delivery tag {tag}"):
        ready(channel)
    assert drain(connection.channel()) == [(1, True)]


@pytest.mark.verify
@pytest.mark.parametrize("closed", [ChannelClosedByBroker, ConnectionClosedByBroker])
def test_messages_are_requeued_before_the_client_gets_an_error(broker, channel, closed):
    for _ in range(20):
        fill(channel, 2)
        failing = broker.connect().channel()
        failing.basic_get("q")
        Inbox(failing, exclusive=True).wait(1)
        with pytest.raises(closed):
            ready(failing, "missing") if closed is ChannelClosedByBroker else failing.basic_qos(prefetch_size=1)
        assert drain(channel) == [(0, True), (1, True)]
        if failing.connection.is_open:
            failing.connection.close()


def test_a_transaction_delays_settlements(connection, channel):
    fill(channel, 3)
    channel.tx_select()
    for _ in range(3):
        channel.basic_get("q")
    channel.basic_nack(2)
    channel.basic_ack(1)
    assert ready(channel) == 0
    channel.tx_rollback()
    channel.basic_ack(2, multiple=True)
    channel.tx_commit()
    channel.basic_ack(3)
    channel.close()
    assert drain(connection.channel()) == [(2, True)]


def test_consumers_take_turns(channel):
    fill(channel, 0)
    inboxes = [Inbox(channel) for _ in range(3)]
    channel.tx_select()  # so that the messages arrive together
    for number in range(9):
        channel.basic_publish("", "q", b"%d" % number)
    channel.tx_commit()
    assert [inbox.wait(3) for inbox in inboxes] == [[0, 3, 6], [1, 4, 7], [2, 5, 8]]


def test_a_consumer_with_priority_is_filled_first(channel):
    fill(channel, 0)
    channel.basic_qos(prefetch_count=2)
    low, high = Inbox(channel), Inbox(channel, arguments={"x-priority": 5})
    for number in range(3):
        channel.basic_publish("", "q", b"%d" % number)
    assert (high.wait(2), low.wait(1)) == ([0, 1], [2])


def test_a_channel_wide_limit_is_shared_and_can_change(connection, channel):
    fill(channel, 5, "a")
    fill(channel, 5, "b")
    channel.basic_qos(prefetch_count=2, global_qos=True)
    a = Inbox(channel, "a")
    a.wait(2)
    b = Inbox(channel, "b")
    wait_until(lambda: ready(channel, "b") == 3)
    channel.basic_ack(1)
    assert b.wait(1) == [0]
    channel.basic_qos(prefetch_count=4, global_qos=True)
    wait_until(lambda: len(a.wait(0) + b.wait(0)) == 5)
    ready(channel, "a")
    written = {"a": a.wait(0), "b": b.wait(0)}
    assert len(written["a"] + written["b"]) == 5
    channel.close()
    other = connection.channel()
    for queue, first in (("a", 1), ("b", 0)):  # those that the limit held back do not count as delivered
        assert drain(other, queue) == [(number, number in written[queue]) for number in range(first, 5)]


def test_a_per_consumer_limit_applies_to_later_consumers(channel):
    fill(channel, 5, "a")
    fill(channel, 5, "b")
    channel.basic_qos(prefetch_count=1)
    a = Inbox(channel, "a")
    channel.basic_qos(prefetch_count=3)
    assert (Inbox(channel, "b").wait(3), a.wait(1), ready(channel, "a")) == ([0, 1, 2], [0], 4)


def test_the_client_of_celery_changes_the_limit_of_running_consumers(broker, channel):
    fill(channel, 5)
    with amqp.Connection(broker.ready["amqp"], virtual_host=broker.virtual_host) as celery:
        worker, got = celery.channel(), []
        worker.basic_qos(0, 1, False)
        assert worker.basic_consume("q", callback=got.append).startswith("amq.ctag-")
        worker.basic_qos(0, 3, False)
        while len(got) < 3:
            celery.drain_events(30)
        assert ready(channel) == 2


def test_an_exclusive_consumer_excludes_others(connection, channel):
    fill(channel, 2)
    channel.basic_get("q")
    inbox = Inbox(channel, exclusive=True)
    inbox.wait(1)
    with pytest.raises(ChannelClosedByBroker, match=r"403.*queue 'q' in vhost .* in exclusive use"):
        Inbox(connection.channel())
    assert channel.basic_get("q")[0] is None, "basic.get is not refused"
    channel.basic_cancel(inbox.tag)
    Inbox(connection.channel(), exclusive=True)


def test_a_quorum_queue_ignores_the_exclusive_flag(connection, channel):
    fill(channel, 0, arguments={"x-queue-type": "quorum"})
    Inbox(channel, exclusive=True)
    Inbox(connection.channel())
    assert channel.queue_declare("q", passive=True).method.consumer_count == 2


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_the_next_single_active_consumer_starts_while_a_cancelled_one_holds_messages(connection, channel, kind):
    fill(channel, 4, arguments={"x-single-active-consumer": True, "x-queue-type": kind})
    channel.basic_qos(prefetch_count=2)
    first, second = Inbox(channel), Inbox(connection.channel())
    assert first.wait(2) == [0, 1]
    assert (ready(channel), second.got) == (2, [])
    channel.basic_cancel(first.tag)
    assert second.wait(2) == [2, 3]
    channel.basic_ack(1)
    channel.close()
    assert second.wait(3) == [2, 3, 1]


def test_a_classic_queue_with_a_single_active_consumer_allows_get(channel):
    fill(channel, 3, arguments={"x-single-active-consumer": True})
    assert channel.basic_get("q")[2] == b"0"
    channel.basic_qos(prefetch_count=1)
    assert Inbox(channel).wait(1) == [1]
    assert drain(channel) == [(2, False)]


@pytest.mark.parametrize("read", [Inbox, pika.adapters.blocking_connection.BlockingChannel.basic_get])
def test_reading_a_missing_or_locked_queue_is_refused(broker, channel, read):
    channel.queue_declare("mine", exclusive=True)
    with broker.connect() as other:
        with pytest.raises(ChannelClosedByBroker, match=r"404.*no queue 'missing'"):
            read(other.channel(), "missing")
        with pytest.raises(ChannelClosedByBroker, match=r"405.*locked queue 'mine'"):
            read(other.channel(), "mine")


def test_deleting_the_queue_cancels_its_consumers(connection, channel):
    fill(channel, 1)
    cancelled, inbox = [], Inbox(channel)
    channel.add_on_cancel_callback(cancelled.append)
    inbox.wait(1)
    connection.channel().queue_delete("q")
    wait_until(lambda: connection.process_data_events(0) or cancelled)
    assert cancelled[0].method.consumer_tag == inbox.tag
    fill(channel, 1)
    channel.basic_ack(1)
    assert drain(channel) == [(0, False)]


def test_an_auto_delete_queue_ends_with_its_consumer_despite_unacknowledged_messages(broker, channel):
    fill(channel, 1, auto_delete=True)
    inbox = Inbox(channel)
    inbox.wait(1)
    channel.basic_cancel(inbox.tag)

    def is_deleted():
        with broker.connect() as other:
            try:
                ready(other.channel())
            except ChannelClosedByBroker as error:
                return error.reply_code == 404

    wait_until(is_deleted)


@pytest.mark.parametrize("on_queue", [False, True])
def test_the_consumer_timeout_closes_the_channel(connection, channel, on_queue):
    timeout = {"x-consumer-timeout": 50}
    fill(channel, 1, arguments=timeout if on_queue else None)
    Inbox(channel, arguments=None if on_queue else timeout)
    with pytest.raises(ChannelClosedByBroker, match=r"406.*acknowledgement on channel 1 timed out"):
        channel.start_consuming()
    other = connection.channel()
    assert wait_until(lambda: drain(other)) == [(0, True)]


def test_unsupported_options_are_refused(broker, channel):
    fill(channel, 0)
    with pytest.raises(ChannelClosedByBroker, match=r"406.*x-priority"):
        Inbox(channel, arguments={"x-priority": "high"})
    with pytest.raises(ConnectionClosedByBroker, match="540"):
        broker.connect().channel().basic_qos(prefetch_size=1)
    with pytest.raises(ConnectionClosedByBroker, match="540"):
        broker.connect().channel().basic_recover(requeue=False)


def test_a_consumer_that_does_not_read_is_paused_and_then_gets_everything(broker, channel):
    channel.queue_declare("q", durable=True)
    padding = b" " * 500_000
    with broker.connect(frame_max=8_192) as slow:
        inbox = Inbox(slow.channel(), auto_ack=True)
        channel.confirm_delivery()
        for number in range(40):
            channel.basic_publish("", "q", b"%d" % number + padding)
        assert ready(channel) > 0
        wait_until(lambda: slow.process_data_events(0.05) or len(inbox.got) == 40)
        assert [body for _, _, body in inbox.got] == [b"%d" % number + padding for number in range(40)]


@pytest.mark.verify
def test_channel_takes_more_than_a_thousand_consumers(channel):
    fill(channel, 0)
    inboxes = [Inbox(channel) for _ in range(1_001)]
    assert channel.queue_declare("q", passive=True).method.consumer_count == len(inboxes)


def test_a_prefetch_applies_to_all_partitions_together(broker, channel):
    with broker.native() as client:
        queue = client.queue("q", partitions=4)
        for number in range(10):
            queue.publish(b"%d" % number, partition=2)
    channel.basic_qos(prefetch_count=3)
    inbox = Inbox(channel)
    assert inbox.wait(3) == [0, 1, 2]
    assert ready(channel) == 7
    channel.basic_ack(3, multiple=True)
    assert inbox.wait(6) == [0, 1, 2, 3, 4, 5]
    assert ready(channel) == 4
