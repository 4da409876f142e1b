"""Exchanges and bindings through pika."""

from decimal import Decimal

import pika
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


@pytest.mark.parametrize("source", ["routing key", "header", "correlation_id", "message_id", "timestamp"])
def test_consistent_hash_reads_the_key_from_its_source(broker, channel, source):
    arguments = {"routing key": {}, "header": {"hash-header": "h"}}.get(source, {"hash-property": source})
    channel.confirm_delivery()
    with broker.native() as client:
        by_key = client.exchange("by-key", "x-consistent-hash")
        channel.exchange_declare("x", "x-consistent-hash", arguments=arguments)
        for queue in "abc":
            channel.queue_declare(queue, durable=True)
            channel.queue_bind(queue, "x", "1")
            by_key.bind(queue, "1")
        for number in range(20):
            key = str(number)
            given = {"header": {"headers": {"h": key}}, "timestamp": {"timestamp": number}, "routing key": {}}
            properties = pika.BasicProperties(content_type="a/b", priority=1, **given.get(source, {source: key}))
            channel.basic_publish("x", "same" if arguments else key, key.encode(), properties)
            assert by_key.publish(key.encode(), key) == 1
    for queue in "abc":
        bodies = list(iter(lambda queue=queue: channel.basic_get(queue, auto_ack=True)[2], None))
        assert bodies
        assert all(bodies.count(body) == 2 for body in bodies)


@pytest.mark.parametrize(
    ("arguments", "weight", "text"),
    [
        ({}, "0", "its weight"),
        ({}, "", "its weight"),
        ({"hash-header": 1}, "1", "must be a header name"),
        ({"hash-property": "type"}, "1", "Unsupported property: type"),
        ({"hash-header": "h", "hash-property": "timestamp"}, "1", "mutually exclusive"),
    ],
)
def test_consistent_hash_refuses_invalid_arguments_and_weights(channel, arguments, weight, text):
    def declare_and_bind():
        channel.exchange_declare("x", "x-consistent-hash", arguments=arguments)
        channel.exchange_bind("amq.fanout", "x", weight)

    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match=f"406.*{text}"):
        declare_and_bind()


def test_a_wide_fanout_keeps_order_and_each_queues_limit(channel):
    full = {"x-max-length": 5, "x-overflow": "reject-publish"}
    for number in range(9):
        channel.queue_declare(f"q{number}", arguments=None if number else full)
        channel.queue_bind(f"q{number}", "amq.fanout")
    for number in range(30):
        channel.basic_publish("amq.fanout" if number % 10 else "", "q1", b"%d" % number)
    counts = [channel.queue_declare(f"q{number}", passive=True).method.message_count for number in range(3)]
    assert counts == [5, 30, 27]
    assert [int(channel.basic_get("q1")[2]) for _ in range(30)] == [*range(30)]
    channel.confirm_delivery()
    with pytest.raises(pika.exceptions.NackError):
        channel.basic_publish("amq.fanout", "", b"refused by one")
