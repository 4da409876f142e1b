"""Direct reply-to."""

import pika
import pytest

from tests.integration.amqp.broker import wait_until
from tests.integration.amqp.queues_helpers import exists, publish, refusal
from tests.integration.amqp.reply_to_helpers import REPLY_TO


def test_reply_reaches_the_requester_until_it_cancels(broker, connection, channel):
    replies = []
    tag = channel.basic_consume(REPLY_TO, lambda *each: replies.append((each[2].correlation_id, each[3])), True)
    channel.queue_declare("requests")
    channel.confirm_delivery()
    publish(channel, "requests", b"ping", reply_to=REPLY_TO)
    with broker.connect() as server, broker.in_new_host().connect() as stranger:
        serving = server.channel()
        serving.confirm_delivery()
        address = serving.basic_get("requests", auto_ack=True)[1].reply_to
        assert exists(server, address)
        assert not exists(stranger, address)
        serving.basic_publish("", address, b"pong", pika.BasicProperties(correlation_id="7"), mandatory=True)
        wait_until(lambda: connection.process_data_events() or replies)
        assert replies == [("7", b"pong")]
        channel.basic_cancel(tag)
        assert not exists(server, address)
        with pytest.raises(pika.exceptions.UnroutableError):
            serving.basic_publish("", address, b"late", mandatory=True)


def test_misuse_closes_the_channel(connection):
    def request(channel):
        channel.confirm_delivery()
        publish(channel, "requests", b"ping", reply_to=REPLY_TO)

    def consume_twice(channel):
        for _ in range(2):
            channel.basic_consume(REPLY_TO, print, auto_ack=True)

    assert refusal(connection, request) == (406, "PRECONDITION_FAILED - fast reply consumer does not exist")
    assert refusal(connection, consume_twice)[1].endswith("reply consumer already set")
    assert refusal(connection, lambda ch: ch.basic_consume(REPLY_TO, print))[1].endswith("cannot acknowledge")
