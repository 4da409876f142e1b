"""AMQP connections and channels."""

import pika
import pytest


def test_channel_error_leaves_the_connection_open(connection, channel):
    with pytest.raises(pika.exceptions.ChannelClosedByBroker) as closed:
        channel.tx_commit()
    assert closed.value.args == (406, "PRECONDITION_FAILED - channel is not transactional")
    again = connection.channel(channel.channel_number)
    assert again.flow(True)
    again.close()
