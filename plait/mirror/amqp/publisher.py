"""Publishes to one of RabbitMQ's queues, on the way back."""

from __future__ import annotations

from collections.abc import Sequence

from pika import exceptions

from plait.mirror.amqp.connection import AmqpConnection, EncodedProperties, close
from plait.mirror.link import MirrorError


class Publisher:
    """A transaction confirms many messages at once, but does not say which a full queue has rejected."""

    def __init__(self, connection: AmqpConnection, queue: str, may_reject: bool) -> None:
        self._connection = connection
        self._queue = queue
        self._is_unroutable = False
        self._open(may_reject)

    def _open(self, confirms_each: bool) -> None:
        self._confirms_each = confirms_each
        self._channel = self._connection.channel()
        if confirms_each:
            self._channel.confirm_delivery()
        else:
            self._channel.tx_select()
            self._channel.add_on_return_callback(self._on_return)

    def _on_return(self, *_: object) -> None:
        self._is_unroutable = True

    def publish(self, messages: Sequence[tuple[bytes, bytes]]) -> int:
        """Send (properties, body) pairs in order, and return how many are confirmed."""
        for count, (properties, body) in enumerate(messages):
            try:
                self._channel.basic_publish("", self._queue, body, EncodedProperties(properties), mandatory=True)
            except exceptions.NackError:
                return count
            except exceptions.UnroutableError:
                raise _deleted() from None
        return len(messages) if self._confirms_each or self._commit() else 0

    def _commit(self) -> bool:
        try:
            self._channel.tx_commit()
        except exceptions.ChannelClosedByBroker as error:
            if "partial tx completion" not in error.reply_text:
                raise
            self._open(confirms_each=True)
            return False
        self._connection.receive(0)
        if self._is_unroutable:
            raise _deleted()
        return True

    def close(self) -> None:
        close(self._channel)


def _deleted() -> MirrorError:
    return MirrorError("it was deleted at the other broker")
