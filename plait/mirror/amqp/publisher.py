"""Publishes to one of RabbitMQ's queues, on the way back.

A message keeps its routing keys, because its dead letter is routed by them. Unless they name only the queue, it
goes through a fanout exchange of that queue alone. The exchange stays, since clients republish through it.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from hashlib import sha256

from pika import exceptions

from plait.mirror.amqp.connection import AmqpConnection, EncodedProperties, close
from plait.mirror.amqp.messages import Returned, headers_of
from plait.mirror.link import MirrorError
from plait.wire.names import NAME_BYTES_MAX

EXCHANGE_PREFIX = "from-plait."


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

    @cached_property
    def _exchange(self) -> str:
        name = EXCHANGE_PREFIX + self._queue
        if len(name.encode()) > NAME_BYTES_MAX:
            name = EXCHANGE_PREFIX + sha256(name.encode()).hexdigest()
        self._channel.exchange_declare(name, "fanout", durable=True, auto_delete=True)
        self._channel.queue_bind(self._queue, name)
        return name

    def publish(self, messages: Sequence[Returned]) -> int:
        """Send the messages in order, and return how many are confirmed."""
        for count, each in enumerate(messages):
            has_cc = b"CC" in each.properties and "CC" in headers_of(each.properties)
            exchange = self._exchange if has_cc or each.routing_key != self._queue else ""
            try:
                self._channel.basic_publish(
                    exchange, each.routing_key, each.body, EncodedProperties(each.properties), mandatory=True
                )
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
