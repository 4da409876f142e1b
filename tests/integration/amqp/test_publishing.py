"""Publishing through AMQP."""

import pika
import pytest


def test_large_body_is_confirmed_and_unroutable_message_is_returned(channel):
    channel.queue_declare("q")
    channel.confirm_delivery()
    channel.basic_publish("", "q", b"x" * (16 << 20), pika.BasicProperties(headers={"a": 1}))
    assert channel.queue_declare("q", passive=True).method.message_count == 1
    with pytest.raises(pika.exceptions.UnroutableError):
        channel.basic_publish("", "nope", b"", mandatory=True)
