"""Stream queues and topics."""

from datetime import UTC, datetime

import pika
import pytest

from tests.integration.amqp.broker import wait_until
from tests.integration.amqp.queues_helpers import publish, refusal

STREAM = {"x-queue-type": "stream"}


def consume(connection, position, prefetch=10):
    """Consume "s" on a new channel, and return the channel and a growing list of (headers, body)."""
    channel, received = connection.channel(), []
    channel.basic_qos(prefetch_count=prefetch)
    arguments = {} if position is None else {"x-stream-offset": position}
    channel.basic_consume("s", lambda *each: received.append((each[2].headers, each[3])), arguments=arguments)
    return channel, received


def wait_for(connection, received, count):
    wait_until(lambda: connection.process_data_events() or len(received) >= count)


def test_every_kind_of_offset(connection, channel):
    channel.queue_declare("s", durable=True, arguments=STREAM)
    publish(channel, "s", b"0", b"1", b"2")
    assert channel.queue_declare("s", passive=True).method.message_count == 3
    past, future = datetime(2020, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)
    firsts = {"first": 0, "last": 2, "next": 3, None: 3, 1: 1, 99: 3, "1h": 0, past: 0, future: 3}
    readers = {position: consume(connection, position)[1] for position in firsts}
    publish(channel, "s", b"3")
    for position, first in firsts.items():
        wait_for(connection, readers[position], 4 - first)
        assert readers[position] == [({"x-stream-offset": each}, b"%d" % each) for each in range(first, 4)]


def test_prefetch_limits_delivery_and_deletion_cancels(connection, channel):
    channel.queue_declare("s", durable=True, arguments=STREAM)
    publish(channel, "s", *[b"x"] * 5)
    reading, received = consume(connection, "first", prefetch=2)
    wait_for(connection, received, 2)
    reading.basic_ack(1)
    wait_for(connection, received, 3)
    assert reading.queue_declare("s", passive=True).method.message_count == 5
    connection.process_data_events()
    assert len(received) == 3
    channel.queue_delete("s")
    wait_until(lambda: connection.process_data_events() or not reading.consumer_tags)


def test_a_stream_is_a_topic(broker, connection, channel):
    channel.queue_declare("t", durable=True, arguments=STREAM | {"x-max-age": "2h", "x-max-length-bytes": 9_000})
    with broker.native() as client:
        settings = client.describe("t").settings
        assert (settings["retention_ms"], settings["retention_bytes"]) == (7_200_000, 9_000)
        topic = client.topic("s", partitions=2)
        for number in range(20):
            topic.publish(b"%d" % number, key=b"%d" % number)
    received = consume(connection, "first", prefetch=20)[1]
    wait_for(connection, received, 20)
    assert sorted(int(body) for _, body in received) == list(range(20))
    assert {headers["x-stream-partition"] for headers, _ in received} == {0, 1}


def test_unsupported_use_is_refused(broker, connection, channel):
    channel.queue_declare("s", durable=True, arguments=STREAM)
    assert refusal(connection, lambda ch: ch.basic_consume("s", print))[0] == 406
    assert refusal(connection, lambda _: consume(connection, "soon"))[0] == 406
    for action in ("basic_get", "queue_purge"):
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="NOT_IMPLEMENTED"):
            getattr(broker.connect().channel(), action)("s")
