"""queue.declare, delete and purge."""

import pika
import pytest

from tests.integration.amqp.broker import wait_until


def refusal(connection, action):
    """Run `action` on a new channel, and return the reply code and text with which the broker closes it."""
    with pytest.raises(pika.exceptions.ChannelClosedByBroker) as closed:
        action(connection.channel())
    return closed.value.reply_code, closed.value.reply_text


def exists(connection, name):
    try:
        connection.channel().queue_declare(name, passive=True)
    except pika.exceptions.ChannelClosedByBroker as error:
        return error.reply_code != 404
    return True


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
