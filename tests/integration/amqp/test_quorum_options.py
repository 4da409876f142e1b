"""Fair queues, and the delayed retry and strict priorities of RabbitMQ 4.3, whose source gives the outcomes."""

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker

from tests.integration.amqp.broker import wait_until
from tests.integration.amqp.consume_helpers import Inbox, drain, fill, ready

QUORUM = {"x-queue-type": "quorum"}
STRICT = QUORUM | {"x-strict-priorities": True}


def retry(kind, min_ms=3_600_000):
    return QUORUM | {"x-delayed-retry-type": kind, "x-delayed-retry-min": min_ms}


def publish(channel, name, values, first=0):
    for number, value in enumerate(values, first):
        channel.basic_publish("", "q", b"%d" % number, pika.BasicProperties(**{name: value}))
    ready(channel)


def numbers(channel):
    return [number for number, _ in drain(channel)]


def test_a_full_fair_queue_drops_its_oldest_messages_and_delivers_in_turns(channel):
    channel.queue_declare("q", durable=True, arguments={"x-fair-by": "header:tenant", "x-max-length": 5})
    publish(channel, "headers", [{"tenant": each} for each in (1, 1, 1, 1, 1, 2, 2)])
    channel.queue_declare("q", durable=True, arguments={"x-max-length": 5})
    assert numbers(channel) == [2, 5, 3, 6, 4]
    channel.queue_declare("q", durable=True, arguments={"x-fair-by": "header:tenant", "x-max-length": 5})
    with pytest.raises(ChannelClosedByBroker, match="inequivalent arg 'x-fair-by'"):
        channel.queue_declare("q", durable=True, arguments={"x-fair-by": "key", "x-max-length": 5})


@pytest.mark.parametrize("arguments", [{"x-fair-by": "tenant"}, {"x-strict-priorities": 1}])
def test_an_invalid_argument_is_refused(channel, arguments):
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="invalid arg"):
        channel.queue_declare("q", durable=True, arguments=QUORUM | arguments)


@pytest.mark.parametrize(
    ("arguments", "at_once"),
    [
        (retry("all"), []),
        (retry("failed"), [0]),
        (retry("returned"), [1, 2]),
        (retry("disabled"), [0, 1, 2]),
        (retry("all", 0), [0, 1, 2]),
        (retry("all") | {"x-queue-type": "classic"}, [0, 1, 2]),
    ],
)
def test_a_nack_is_a_return_and_a_reject_or_a_close_is_a_failure(channel, arguments, at_once):
    fill(channel, 3, arguments=arguments)
    worker = channel.connection.channel()
    inbox = Inbox(worker)
    inbox.wait(3)
    worker.basic_cancel(inbox.tag)
    worker.basic_nack(1)
    worker.basic_reject(2)
    worker.close()
    assert numbers(channel) == at_once


def test_only_failures_count_toward_the_limit_with_delayed_retry(channel):
    dead_letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead", "x-delivery-limit": 1}
    channel.queue_declare("dead", durable=True)
    fill(channel, 1, arguments=retry("all", 5) | dead_letters)
    inbox = Inbox(channel)
    for tag, settle in enumerate([channel.basic_nack] * 3 + [channel.basic_reject] * 2, 1):
        inbox.wait(tag)
        settle(tag)
    wait_until(lambda: ready(channel, "dead") == 1)


def test_messages_that_wait_for_a_retry_take_up_room_and_can_be_purged(channel):
    fill(channel, 2, arguments=retry("all") | {"x-max-length": 1, "x-overflow": "reject-publish"})
    for _ in range(2):
        channel.basic_nack(channel.basic_get("q")[0].delivery_tag)
    assert numbers(channel) == []
    channel.confirm_delivery()
    with pytest.raises(pika.exceptions.NackError):
        channel.basic_publish("", "q", b"2")
    assert channel.queue_purge("q").method.message_count == 2


def test_strict_priorities_have_32_levels_and_a_default_of_4(channel):
    channel.queue_declare("q", durable=True, arguments=STRICT)
    publish(channel, "priority", [0, 3, None, 4, 5, 30, 31, 255, 31])
    assert numbers(channel) == [6, 7, 8, 5, 4, 2, 3, 1, 0]


def test_a_requeued_message_goes_before_any_priority(channel):
    channel.queue_declare("q", durable=True, arguments=STRICT)
    publish(channel, "priority", [1])
    tag = channel.basic_get("q")[0].delivery_tag
    publish(channel, "priority", [31], 1)
    channel.basic_reject(tag)
    assert numbers(channel) == [0, 1]


@pytest.mark.parametrize("is_strict", [False, True])
def test_stored_messages_are_not_overtaken_when_the_setting_changes(broker, channel, is_strict):
    channel.queue_declare("q", durable=True, arguments=QUORUM | {"x-strict-priorities": is_strict})
    publish(channel, "priority", [None] * 4)
    with broker.native() as client:
        for first, value in (4, not is_strict), (8, is_strict):
            client.queue("q").change(strict_priorities=value)
            publish(channel, "priority", [None] * 4, first)
    assert numbers(channel) == list(range(12))


def test_the_default_priority_of_other_protocols_stays_0(broker, channel):
    channel.queue_declare("q", durable=True, arguments=STRICT)
    with broker.native() as client:
        for priority in 0, 1, 3:
            client.queue("q").publish(b"%d" % priority, priority=priority)
    publish(channel, "priority", [None], 4)
    assert numbers(channel) == [4, 3, 1, 0]
