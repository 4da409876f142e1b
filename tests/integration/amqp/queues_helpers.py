"""What test_queues.py shares with other tests."""

import pika
import pytest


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


def publish(channel, queue, *bodies, **properties):
    for body in bodies:
        channel.basic_publish("", queue, body, pika.BasicProperties(**properties))
