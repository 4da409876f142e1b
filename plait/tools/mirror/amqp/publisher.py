"""Publishes to one of RabbitMQ's queues, for `plait mirror to`.

A message keeps its routing key and CC header, because RabbitMQ needs them to dead-letter it. The default exchange
would route by those keys, so it is used only if they name just this queue. Other messages go through a fanout
exchange that is bound to this queue alone. The mirror leaves that exchange in place, because consumers may
republish a message to the exchange that it came from.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from hashlib import sha256
from itertools import takewhile

from pika import exceptions

from plait.tools.mirror.amqp.connection import AmqpConnection, EncodedProperties, close
from plait.tools.mirror.amqp.messages import Returned, headers_of
from plait.tools.mirror.link import MirrorError
from plait.wire.names import NAME_BYTES_MAX

EXCHANGE_PREFIX = "from-plait."
CONTENT_HEADER_BYTES = 12
"""What a frame has before a message's properties."""


class Publisher:
    """Publishes in transactions, which confirm many messages at once.

    A failed transaction does not say which messages a full queue has rejected. So a queue that may reject, or has
    done so, gets a publisher confirm for each message instead.
    """

    def __init__(self, connection: AmqpConnection, queue: str, may_reject: bool) -> None:
        self._connection = connection
        self._queue = queue
        self._is_unroutable = False
        self._open(confirms_each=may_reject)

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
        """The name of the fanout exchange. The first use declares it and binds the queue."""
        name = EXCHANGE_PREFIX + self._queue
        if len(name.encode()) > NAME_BYTES_MAX:
            name = EXCHANGE_PREFIX + sha256(name.encode()).hexdigest()
        self._channel.exchange_declare(name, "fanout", durable=True, auto_delete=True)
        self._channel.queue_bind(self._queue, name)
        return name

    def publish(self, messages: Sequence[Returned]) -> int:
        """Send messages back to RabbitMQ in order, and return how many of the first ones are confirmed.

        A transaction that fails in part confirms none, although the queue may have stored some.
        """
        messages = self._first_that_fit(messages)
        for count, message in enumerate(messages):
            # The search in the raw bytes spares most messages the decoding of their headers.
            has_cc = b"CC" in message.properties and "CC" in headers_of(message.properties)
            names_only_this_queue = not has_cc and message.routing_key == self._queue
            exchange = "" if names_only_this_queue else self._exchange  # "" is the default exchange
            try:
                self._channel.basic_publish(
                    exchange,
                    message.routing_key,
                    message.body,
                    EncodedProperties(message.properties),
                    mandatory=True,
                )
            except exceptions.NackError:  # only with confirms, so all earlier messages are confirmed
                return count
            except exceptions.UnroutableError:
                raise _deleted() from None
        if self._confirms_each:
            return len(messages)
        is_committed = self._commit()
        return len(messages) if is_committed else 0

    def _first_that_fit(self, messages: Sequence[Returned]) -> Sequence[Returned]:
        """Properties cannot span frames, and RabbitMQ closes the connection after a frame that is too large."""
        limit_bytes = self._connection.frame_bytes_max - CONTENT_HEADER_BYTES
        fitting = list(takewhile(lambda message: len(message.properties) <= limit_bytes, messages))
        if messages and not fitting:
            raise MirrorError(
                f"the next message has {len(messages[0].properties):,} bytes of headers, and a frame takes only "
                f"{limit_bytes:,}; remove the message in Plait"
            )
        return fitting

    def _commit(self) -> bool:
        """Commit the transaction. If the queue has rejected a part of it, switch to confirms and return False."""
        try:
            self._channel.tx_commit()
        except exceptions.ChannelClosedByBroker as error:
            if "partial tx completion" not in error.reply_text:
                raise
            self._open(confirms_each=True)
            return False
        self._connection.receive(0)  # without waiting, runs `_on_return` if RabbitMQ could not route a message
        if self._is_unroutable:
            raise _deleted()
        return True

    def close(self) -> None:
        close(self._channel)


def _deleted() -> MirrorError:
    """Build the error for an unroutable message. It is printed after the queue's name."""
    return MirrorError("it was deleted at the other broker")
