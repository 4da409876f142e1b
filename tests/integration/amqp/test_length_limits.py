"""x-max-length and x-max-length-bytes. The expected outcomes are those of RabbitMQ 4.2.

There, a burst overshoots a quorum queue's limit further.
"""

import pika
import pytest

from tests.integration.amqp.broker import wait_until
from tests.integration.amqp.consume_helpers import Inbox, drain, ready

REJECT = {"x-overflow": "reject-publish"}
QUORUM = {"x-queue-type": "quorum"}
DEAD_LETTERS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


def declare(channel, arguments):
    channel.queue_declare("dead", durable=True)
    channel.queue_declare("q", durable=True, arguments=arguments)


def burst(channel, sizes, first=0, priority=None):
    """Publish numbered messages of these sizes in one write, and wait until the queue has handled them."""
    for number, size in enumerate(sizes, first):
        channel._impl.basic_publish("", "q", b"%0*d" % (size, number), pika.BasicProperties(priority=priority))
    ready(channel)


def numbers(channel, queue="q"):
    return [number for number, _ in drain(channel, queue)]


@pytest.mark.parametrize(
    ("arguments", "kept"),
    [
        ({"x-max-length": 3}, [7, 8, 9]),
        ({"x-max-length": 3, "x-max-priority": 5}, [7, 8, 9]),
        ({"x-max-length": 3} | QUORUM, [7, 8, 9]),
        ({"x-max-length": 3} | REJECT, [2, 3, 4]),
        ({"x-max-length": 3} | REJECT | QUORUM, [2, 3, 4, 5]),
        ({"x-max-length": 0}, []),
        ({"x-max-length-bytes": 3_000}, [7, 8, 9]),
        ({"x-max-length-bytes": 3_000} | REJECT, [2, 3, 4]),
        ({"x-max-length-bytes": 0}, []),
    ],
)
def test_a_burst_fills_the_consumer_first_and_unacknowledged_messages_do_not_count(channel, arguments, kept):
    declare(channel, arguments)
    channel.basic_qos(prefetch_count=2)
    inbox = Inbox(channel)
    burst(channel, [1_000] * 10, priority=1)
    assert inbox.wait(2) == [0, 1]
    assert ready(channel) == len(kept)
    assert numbers(channel) == kept


@pytest.mark.parametrize(
    ("arguments", "kept"),
    [({}, [3, 4]), (REJECT, [0, 1, 3]), (REJECT | QUORUM, [0, 1, 2]), ({"x-max-length": 1}, [4])],
)
def test_the_byte_limit_counts_exactly_the_bodies(channel, arguments, kept):
    declare(channel, {"x-max-length-bytes": 1_000} | arguments)
    burst(channel, [400, 500, 950, 100, 1])
    assert numbers(channel) == kept


@pytest.mark.parametrize("limit", [{"x-max-length": 0}, {"x-max-length-bytes": 2}])
def test_a_message_that_cannot_fit_is_rejected_even_if_a_consumer_is_idle(channel, limit):
    declare(channel, limit | REJECT)
    Inbox(channel)
    channel.confirm_delivery()
    with pytest.raises(pika.exceptions.NackError):
        channel.basic_publish("", "q", b"abc")


def test_drop_head_drops_the_message_that_would_be_delivered_next(channel):
    declare(channel, {"x-max-length": 2, "x-max-priority": 20} | DEAD_LETTERS)
    for number, priority in enumerate([0, 20, 5, 1]):
        burst(channel, [1], number, priority)
    assert numbers(channel) == [3, 0]
    wait_until(lambda: ready(channel, "dead") == 2)
    assert numbers(channel, "dead") == [1, 2]


@pytest.mark.parametrize(
    ("arguments", "delivered", "kept"), [({}, [0, 1], [2]), (QUORUM, [0, 0], [1, 2]), (REJECT, [0, 0], [1, 2])]
)
def test_requeueing_into_a_full_queue(channel, arguments, delivered, kept):
    declare(channel, {"x-max-length": 2} | arguments)
    channel.basic_qos(prefetch_count=1)
    inbox = Inbox(channel)
    burst(channel, [1] * 3)
    inbox.wait(1)
    channel.basic_nack(1)
    assert inbox.wait(2) == delivered
    assert numbers(channel) == kept


def test_messages_with_a_ttl_of_zero_take_no_room(channel):
    declare(channel, {"x-max-length": 1, "x-message-ttl": 0} | REJECT | DEAD_LETTERS)
    burst(channel, [1] * 10)
    wait_until(lambda: ready(channel, "dead") == 10)


@pytest.mark.parametrize(
    ("arguments", "reasons"),
    [
        ({"x-max-length": 2} | REJECT, ["expired"] * 4),
        ({"x-max-length-bytes": 9} | REJECT, ["expired"] * 4),
        ({"x-max-length": 2}, ["expired"] * 4),
        ({"x-max-length": 0}, ["maxlen"] * 4),
        ({"x-max-length-bytes": 5}, ["expired", "maxlen", "expired", "expired"]),
    ],
)
def test_a_burst_with_an_expiration_of_zero_does_not_overflow(channel, arguments, reasons):
    declare(channel, arguments | DEAD_LETTERS)
    bodies = [b"0000", b"11111111", b"2222", b"3333"]
    for body in bodies:
        channel._impl.basic_publish("", "q", body, pika.BasicProperties(expiration="0"))
    wait_until(lambda: ready(channel, "dead") == 4)
    dead = [channel.basic_get("dead") for _ in bodies]
    assert [body for _, _, body in dead] == bodies
    assert [properties.headers["x-first-death-reason"] for _, properties, _ in dead] == reasons


def test_evictions_are_counted_and_a_changed_limit_applies_to_ready_messages(broker, channel):
    declare(channel, {"x-max-length": 0})
    burst(channel, [1] * 3)
    with broker.native() as client:
        queue = client.queue("q")
        wait_until(lambda: queue.describe().discarded == {"overflow": 3})
        queue.change(max_backlog_records=2)
    burst(channel, [1], 3)
    assert channel.basic_get("q")[2] == b"3"
    burst(channel, [1] * 3, 4)
    assert numbers(channel) == [5, 6]
    declare(channel, {"x-max-length": 0})


def test_a_native_limit_still_counts_unacknowledged_messages(broker, channel):
    with broker.native() as client:
        client.queue("q", max_backlog_records=1).publish(b"0")
    channel.basic_get("q")
    channel.confirm_delivery()
    with pytest.raises(pika.exceptions.NackError):
        channel.basic_publish("", "q", b"1")


def test_a_full_dead_letter_queue_drops_and_counts_those_that_do_not_fit(broker, channel):
    channel.queue_declare("dead", arguments={"x-max-length-bytes": 10} | REJECT)
    channel.queue_declare("q", arguments=DEAD_LETTERS)
    burst(channel, [6, 6, 3, 3, 1])
    Inbox(channel).wait(5)
    channel.basic_nack(5, multiple=True, requeue=False)
    with broker.native() as client:
        wait_until(lambda: client.queue("dead").describe().discarded == {"overflow": 2})
    assert numbers(channel, "dead") == [0, 2, 4]


@pytest.mark.parametrize(("kind", "kept"), [({}, [0, 2, 5]), (QUORUM, [3, 4, 5])])
def test_reject_publish_dlx_dead_letters_in_order_and_a_quorum_queue_ignores_it(channel, kind, kept):
    declare(channel, {"x-max-length-bytes": 10, "x-overflow": "reject-publish-dlx"} | DEAD_LETTERS | kind)
    burst(channel, [6, 6, 3, 6, 2, 1], priority=1)
    assert Inbox(channel, "dead").wait(3) == [number for number in range(6) if number not in kept]
    assert numbers(channel) == kept


def test_reject_publish_dlx_also_sends_a_nack(channel):
    declare(channel, {"x-max-length": 0, "x-overflow": "reject-publish-dlx"} | DEAD_LETTERS)
    channel.confirm_delivery()
    with pytest.raises(pika.exceptions.NackError):
        channel.basic_publish("", "q", b"0", pika.BasicProperties(expiration="0"))
    _, properties, _ = next(channel.consume("dead"))
    assert (properties.headers["x-first-death-reason"], ready(channel)) == ("maxlen", 0)


def test_a_full_quorum_queue_still_takes_dead_letters(channel):
    channel.queue_declare("dead", durable=True, arguments={"x-max-length": 1} | REJECT | QUORUM)
    channel.queue_declare("q", arguments={"x-max-length": 0} | DEAD_LETTERS)
    for number in range(5):
        burst(channel, [1], number)
        wait_until(lambda number=number: ready(channel, "dead") == number + 1)


@pytest.mark.parametrize(
    ("limit", "sizes", "taken"),
    [
        ({"x-max-length": 4}, [1] * 10, 4),
        ({"x-max-length": 4} | QUORUM, [1] * 10, 5),
        ({"x-max-length-bytes": 10}, [3, 3, 3, 3, 20, 1, 1], 3),
    ],
)
def test_at_least_once_dead_letters_fill_their_target_and_the_rest_wait(broker, channel, limit, sizes, taken):
    channel.queue_declare("dead", durable=True, arguments=limit | REJECT)
    strategy = {"x-dead-letter-strategy": "at-least-once"}
    channel.queue_declare("q", durable=True, arguments=DEAD_LETTERS | QUORUM | REJECT | strategy)
    burst(channel, sizes)
    Inbox(channel).wait(len(sizes))
    channel.basic_nack(1, requeue=False)
    wait_until(lambda: ready(channel, "dead"))
    channel.basic_nack(len(sizes), multiple=True, requeue=False)
    wait_until(lambda: "dead letters wait" in broker.log.read_text() and ready(channel, "dead") >= taken)
    assert ready(channel, "dead") == taken
    assert Inbox(channel, "dead").wait(len(sizes)) == list(range(len(sizes)))


def test_a_native_batch_that_exceeds_the_limit_gets_an_empty_queue(broker, channel):
    declare(channel, {"x-max-length": 2} | REJECT)
    with broker.native() as client:
        client.queue("q").publish_many([b"0", b"1", b"2"])
    assert numbers(channel) == [0, 1, 2]
