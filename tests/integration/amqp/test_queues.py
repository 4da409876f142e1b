"""queue.declare, delete and purge."""

import pika
import pytest

from tests.integration.amqp.broker import wait_until
from tests.integration.amqp.queues_helpers import exists, publish, refusal


def test_declaring_again_compares_flags_and_known_arguments(broker, connection, channel):
    label = f"for queue 'q' in vhost '{broker.virtual_host}'"
    channel.queue_declare("q", durable=True, arguments={"x-message-ttl": 1000, "x-other": 1})
    channel.queue_declare("q", durable=True, arguments={"x-message-ttl": 1000, "x-queue-type": "classic"})
    assert refusal(connection, lambda ch: ch.queue_declare("q")) == (
        406,
        f"PRECONDITION_FAILED - inequivalent arg 'durable' {label}: received 'false' but current is 'true'",
    )
    assert refusal(connection, lambda ch: ch.queue_declare("q", durable=True))[1].endswith(
        f"'x-message-ttl' {label}: received none but current is the value '1000' of type 'signedint'"
    )
    assert refusal(connection, lambda ch: ch.queue_declare("q", durable=True, exclusive=True))[0] == 405
    assert refusal(connection, lambda ch: ch.queue_declare("amq.q"))[0] == 403
    assert refusal(connection, lambda ch: ch.queue_declare("r", arguments={"x-expires": 0}))[0] == 406
    assert refusal(connection, lambda ch: ch.queue_declare("r", passive=True)) == (
        404,
        f"NOT_FOUND - no queue 'r' in vhost '{broker.virtual_host}'",
    )


def test_a_native_queue_must_agree_only_with_named_arguments(broker, connection, channel):
    with broker.native() as client:
        client.queue("q", message_ttl_ms=60_000, partitions=2).publish(b"one")
    assert channel.queue_declare("q", durable=True).method.message_count == 1
    channel.queue_declare("q", durable=True, arguments={"x-message-ttl": 60_000, "x-queue-type": "quorum"})
    for arguments in ({"x-message-ttl": 5}, {"x-queue-type": "stream"}):
        assert (
            refusal(connection, lambda ch, a=arguments: ch.queue_declare("q", durable=True, arguments=a))[0] == 406
        )


def test_exclusive_queue_is_locked_and_gone_before_close_ok(broker, connection):
    owner = broker.connect()
    name = owner.channel().queue_declare("", exclusive=True).method.queue
    assert name.startswith("amq.gen-")
    for action in ("queue_declare", "queue_purge", "queue_delete"):
        assert refusal(connection, lambda ch, action=action: getattr(ch, action)(name))[0] == 405
    owner.close()
    assert not exists(connection, name)


def test_unused_queue_expires(broker, channel):
    channel.queue_declare("q", arguments={"x-expires": 50})
    with broker.native() as client:
        wait_until(lambda: not client.list())


def take_all(channel, queue):
    return list(iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None))


def test_counts_purge_and_conditional_delete(connection, channel):
    channel.queue_declare("q")
    publish(channel, "q", b"1", b"2", b"3")
    assert channel.queue_declare("q").method.message_count == 3
    held = channel.basic_get("q")[0]
    assert refusal(connection, lambda ch: ch.queue_delete("q", if_empty=True))[1].endswith(" not empty")
    assert channel.queue_purge("").method.message_count == 2
    channel.basic_nack(held.delivery_tag)
    assert channel.queue_delete("q").method.message_count == 1
    assert channel.queue_delete("q").method.message_count == 0
    channel.queue_declare("q")
    tag = channel.basic_consume("q", print)
    assert channel.queue_declare("q", passive=True).method.consumer_count == 1
    assert refusal(connection, lambda ch: ch.queue_delete("q", if_unused=True))[1].endswith(" in use")
    channel.basic_cancel(tag)
    channel.queue_delete("q", if_unused=True, if_empty=True)
    assert not exists(connection, "q")


def test_auto_delete_queue_is_gone_once_its_last_consumer_has_left(connection, channel):
    channel.queue_declare("q", auto_delete=True)
    other = connection.channel()
    other.basic_consume("q", print)
    channel.basic_cancel(channel.basic_consume("q", print))
    assert exists(connection, "q")
    other.close()
    channel.queue_declare("q", auto_delete=True, arguments={"x-max-length": 1})
    channel.basic_cancel(channel.basic_consume("q", print))
    assert not exists(connection, "q")


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ({}, [b"0", b"9", b"3", b"5"]),
        ({"x-max-priority": 10}, [b"9", b"5", b"3", b"0"]),
        ({"x-max-priority": 3}, [b"9", b"3", b"5", b"0"]),
        ({"x-max-length": 2}, [b"3", b"5"]),
    ],
)
def test_priorities_and_length_limits(channel, arguments, expected):
    channel.queue_declare("q", arguments=arguments)
    for priority in (0, 9, 3, 5):
        publish(channel, "q", b"%d" % priority, priority=priority)
    assert take_all(channel, "q") == expected


def test_reject_publish_nacks_when_the_queue_is_full(channel):
    channel.queue_declare("q", arguments={"x-max-length": 2, "x-overflow": "reject-publish"})
    channel.confirm_delivery()
    with pytest.raises(pika.exceptions.NackError):
        publish(channel, "q", b"1", b"2", b"3")
    assert take_all(channel, "q") == [b"1", b"2"]


@pytest.mark.parametrize(
    ("arguments", "expiration"), [({"x-message-ttl": 0}, None), ({}, "0"), ({"x-max-priority": 5}, "0")]
)
def test_a_ttl_of_zero_delivers_only_to_a_ready_consumer(connection, channel, arguments, expiration):
    channel.queue_declare("q", arguments=arguments)
    publish(channel, "q", b"missed", expiration=expiration)
    wait_until(lambda: channel.queue_declare("q", passive=True).method.message_count == 0)
    received = []
    channel.basic_consume("q", lambda *delivery: received.append(delivery[3]), auto_ack=True)
    publish(channel, "q", b"seen", expiration=expiration, priority=3)
    wait_until(lambda: connection.process_data_events() or received)
    assert received == [b"seen"]


def test_delivery_limit_counts_redeliveries(channel):
    channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 1})
    publish(channel, "q", b"poison")
    for _ in range(2):
        channel.basic_reject(channel.basic_get("q")[0].delivery_tag)
    assert take_all(channel, "q") == []


def test_each_queue_has_all_priorities_up_to_its_own_maximum(channel):
    expected = {
        9: [9, 10, 50, 254, 255, 2, 1, 0],
        10: [10, 50, 254, 255, 9, 2, 1, 0],
        255: [255, 254, 50, 10, 9, 2, 1, 0],
    }
    for maximum in expected:
        channel.queue_declare(f"q{maximum}", arguments={"x-max-priority": maximum})
        channel.queue_bind(f"q{maximum}", "amq.fanout")
    channel.confirm_delivery()
    for priority in (0, 1, 2, 9, 10, 50, 254, 255):
        channel.basic_publish("amq.fanout", "", b"%d" % priority, pika.BasicProperties(priority=priority))
    assert {maximum: list(map(int, take_all(channel, f"q{maximum}"))) for maximum in expected} == expected


def test_native_and_amqp_priorities_share_one_scale(broker, channel):
    channel.queue_declare("q", arguments={"x-max-priority": 255})
    channel.confirm_delivery()
    for priority in (8, 9, 10, 200):
        publish(channel, "q", b"%d" % priority, priority=priority)
    with broker.native() as client:
        client.queue("q").publish(b"native", priority=9, headers={"amqp.priority": "1"})
        page = client.queue("q").peek(1, order="delivery")
        peeked = [each.value for each in page]
        while page.after:
            page = client.queue("q").peek(1, order="delivery", after=page.after)
            peeked += [each.value for each in page]
    assert peeked == take_all(channel, "q") == [b"200", b"10", b"9", b"native", b"8"]


def test_a_peek_repeats_nothing_when_a_priority_above_nine_arrives_between_pages(broker, channel):
    channel.queue_declare("q", arguments={"x-max-priority": 255})
    channel.confirm_delivery()
    for body, priority in ((b"first", 9), (b"second", 9), (b"low", 1)):
        publish(channel, "q", body, priority=priority)
    with broker.native() as client:
        first_page = client.queue("q").peek(1, order="delivery")
        publish(channel, "q", b"late", priority=200)
        second_page = client.queue("q").peek(10, order="delivery", after=first_page.after)
    assert [each.value for each in first_page] == [b"first"]
    assert [each.value for each in second_page] == [b"second", b"low"]


def test_a_quorum_queue_has_two_priorities_and_every_third_message_is_the_oldest(channel):
    channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
    for priority in (0, 4, 5, 9, 6, 200, 7):
        publish(channel, "q", b"%d" % priority, priority=priority)
    assert list(map(int, take_all(channel, "q"))) == [5, 9, 0, 6, 200, 4, 7]


@pytest.mark.parametrize(
    ("kind", "argument"),
    [("quorum", "x-max-priority"), ("classic", "x-delivery-limit"), ("stream", "x-consumer-timeout")],
)
def test_declaring_again_ignores_the_arguments_that_rabbitmq_ignores(channel, kind, argument):
    channel.queue_declare("q", durable=True, arguments={"x-queue-type": kind})
    again = channel.queue_declare("q", durable=True, arguments={"x-queue-type": kind, argument: 5})
    assert again.method.queue == "q"
