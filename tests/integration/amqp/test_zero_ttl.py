"""A message with a TTL of 0 reaches only a consumer that is already waiting."""

import pika
import pytest

from tests.integration.amqp.broker import wait_until

COUNT = 40
KINDS = {"exclusive": {"exclusive": True}, "classic": {"durable": True}, "quorum": {"durable": True}}
SOURCES = ("queue", "message", "policy")


def declare(broker, channel, source, arguments, **flags):
    """Declare the queue "now", and return the properties that complete a TTL of 0 from `source`."""
    if source == "policy":
        with broker.native() as client:
            client.create_namespace(broker.virtual_host)
            client.set_policy("zero", "^now$", {"message-ttl": 0})
    channel.queue_declare(
        "now", arguments=arguments | ({"x-message-ttl": 0} if source == "queue" else {}), **flags
    )
    return pika.BasicProperties(expiration="0" if source == "message" else None)


@pytest.fixture(params=[(kind, source) for kind in KINDS for source in SOURCES], ids="-".join)
def publish(request, broker, channel):
    """Declare the queues "now" and "dead", and return a function that publishes to the first."""
    kind, source = request.param
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    arguments |= {"x-queue-type": "quorum"} if kind == "quorum" else {}
    properties = declare(broker, channel, source, arguments, **KINDS[kind])
    channel.queue_declare("dead", durable=True)
    return lambda: channel.basic_publish("", "now", b"m", properties)


def test_get_and_a_later_consumer_find_it_expired(channel, publish):
    received = []
    for _ in range(COUNT // 2):
        publish()
        assert channel.basic_get("now", auto_ack=True)[0] is None
        publish()
        tag = channel.basic_consume("now", lambda *message: received.append(message), auto_ack=True)
        received.extend(channel.basic_cancel(tag))
    assert not received
    wait_until(lambda: channel.queue_declare("dead", passive=True).method.message_count == COUNT)


def test_a_waiting_consumer_gets_it(channel, publish):
    for _ in range(COUNT):
        messages = channel.consume("now", auto_ack=True, inactivity_timeout=0)
        assert next(messages)[0] is None
        publish()
        wait_until(lambda: next(messages)[0])  # noqa: B023 - called at once
        channel.cancel()


@pytest.mark.parametrize("source", SOURCES)
def test_get_misses_it_in_a_queue_that_waits_for_no_disk(broker, channel, source):
    """Without a dead-letter exchange, an exclusive queue often stores and serves in the same millisecond."""
    properties = declare(broker, channel, source, {}, exclusive=True)
    for _ in range(5 * COUNT):
        channel.basic_publish("", "now", b"m", properties)
        assert channel.basic_get("now", auto_ack=True)[0] is None
