"""Exchanges and bindings through pika."""

from decimal import Decimal

import pytest
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker

REFUSALS = [
    (lambda c: c.exchange_declare("nope", passive=True), 404, "no exchange 'nope' in vhost"),
    (lambda c: c.exchange_declare("y", "zz"), 406, "unknown exchange type 'zz'"),
    (lambda c: c.exchange_declare("y", "x-delayed-message"), 406, "x-delayed-type"),
    (lambda c: c.exchange_declare("amq.y"), 403, "contains reserved prefix"),
    (lambda c: c.exchange_declare(""), 403, "operation not permitted on the default exchange"),
    (lambda c: c.exchange_declare("x", "topic"), 406, "received 'topic' but current is 'direct'"),
    (lambda c: c.exchange_declare("x", durable=True), 406, "inequivalent arg 'durable' for exchange 'x'"),
    (lambda c: c.exchange_declare("x", arguments={"alternate-exchange": "a"}), 406, "'a' but current is none"),
    (lambda c: c.exchange_delete("amq.direct"), 403, "deletion of system exchange"),
    (lambda c: c.exchange_delete("x", if_unused=True), 406, "in use"),
    (lambda c: c.exchange_bind("nope", "x"), 404, "no exchange 'nope'"),
    (lambda c: c.queue_bind("q", "nope"), 404, "no exchange 'nope'"),
    (lambda c: c.queue_bind("nope", "x"), 404, "no queue 'nope'"),
    (lambda c: c.queue_bind("q", ""), 403, "default exchange"),
    (lambda c: c.queue_bind("q", "amq.headers", arguments={"x-match": "zz"}), 406, "Invalid x-match"),
    (lambda c: c.queue_bind("private", "x"), 405, "cannot obtain exclusive access"),
    (lambda c: c.queue_unbind("private", "x"), 405, "cannot obtain exclusive access"),
]


def test_refusals_have_rabbitmq_codes_and_texts(broker, connection, channel):
    channel.exchange_declare("x")
    channel.queue_declare("q")
    channel.queue_bind("q", "x")
    with broker.connect() as owner:
        owning = owner.channel()
        owning.queue_declare("private", exclusive=True)
        owning.queue_bind("private", "x")
        for request, code, text in REFUSALS:
            with pytest.raises(ChannelClosedByBroker) as closed:
                request(connection.channel())
            assert closed.value.reply_code == code, closed.value
            assert text in closed.value.reply_text


def test_removing_what_does_not_exist_succeeds(channel):
    channel.exchange_declare("amq.direct", durable=True)
    channel.exchange_delete("nope")
    channel.exchange_unbind("nope", "amq.direct")
    channel.queue_unbind("nope", "nope")
    assert channel.is_open


def test_typed_headers_route_through_an_exchange_binding(channel):
    wanted = {"n": 7, "ok": True, "price": Decimal("1.5"), "tags": ["a"]}
    channel.queue_declare("q")
    channel.exchange_bind("amq.headers", "amq.topic", "order.#")
    channel.queue_bind("q", "amq.headers", arguments=wanted)
    channel.basic_publish("amq.topic", "order.new", b"no", BasicProperties(headers=wanted | {"n": 8}))
    channel.basic_publish("amq.topic", "order.new", b"yes", BasicProperties(headers=wanted))
    assert channel.queue_declare("q", passive=True).method.message_count == 1


def test_the_blocking_sdk_shares_exchanges_with_amqp_clients(broker, channel):
    with broker.native() as client:
        events, queue = client.exchange("events", "fanout"), client.queue("q")
        client.exchange("amq.direct").bind(events, "key")
        events.bind(queue)
        channel.exchange_declare("events", "fanout", durable=True)
        channel.basic_publish("amq.direct", "key", b"from pika")
        message = next(iter(queue.consume()))
        assert (message.value, dict(message.headers)["plait.routing-key"]) == (b"from pika", b"key")
        assert events.publish({"id": 1}) == 1
