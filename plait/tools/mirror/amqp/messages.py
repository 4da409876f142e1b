"""Converts deliveries into Plait's records, and into messages for RabbitMQ."""

from __future__ import annotations

from functools import lru_cache

from msgspec import Struct

from plait.tools.mirror.link import MirrorError
from plait.wire.amqp.properties import decode_properties, encode_properties, with_headers
from plait.wire.amqp.tables import Table, decode_table
from plait.wire.batch import packed_headers, read_headers
from plait.wire.headers.routing import EXCHANGE, ROUTING_KEY
from plait.wire.mapping.amqp import InvalidProperties, translate_properties

STREAM_OFFSET = "x-stream-offset"
ORIGINAL_EXCHANGE = "x-original-exchange"
DELIVERY_COUNTS = ("x-delivery-count", "x-acquired-count")
PERSISTENT = b"\2"
"""The encoded value of the property `delivery_mode`."""


class Delivery(Struct, gc=False):
    tag: int
    exchange: str | bytes
    routing_key: str | bytes
    properties: bytes
    body: bytes


def headers_of(properties: bytes) -> Table:
    return decode_table(decode_properties(properties).get("headers", b""))


def has_own_ttl(delivery: Delivery) -> bool:
    return "expiration" in decode_properties(delivery.properties)


def as_published(properties: bytes, added: tuple[str, ...]) -> bytes:
    """Remove the headers that this kind of queue has `added` to a delivery. Any others are the publisher's."""
    # The search in the raw bytes spares most messages the decoding of their headers.
    if b"x-" not in properties or headers_of(properties).keys().isdisjoint(added):
        return properties
    decoded = decode_properties(with_headers(properties, added={}, removed=added))
    if not decoded["headers"]:
        del decoded["headers"]
    return encode_properties(decoded)


def record_headers(delivery: Delivery, queue: str) -> bytes:
    """Return the packed headers that Plait's AMQP gateway would have stored for the original publish.

    A TTL starts again. No header proves a message's age in its queue, because a client may have republished it.
    """
    return _translated(delivery.properties, delivery.exchange, delivery.routing_key, queue)


@lru_cache(maxsize=64)
def _translated(properties: bytes, exchange: str | bytes, routing_key: str | bytes, queue: str) -> bytes:
    """Pack the properties as record headers. Add the route, unless the message went straight to the queue."""
    try:
        packed = translate_properties(properties).headers
    except InvalidProperties as error:
        raise MirrorError(f"Plait refuses the next message: {error}") from None
    if not exchange and routing_key == queue:
        return packed
    route = [(EXCHANGE, _encoded(exchange))] if exchange else []
    return packed_headers([*read_headers(packed), *route, (ROUTING_KEY, _encoded(routing_key))])


def _encoded(text: str | bytes) -> bytes:
    """Return a name as bytes. pika gives a `str` only if the name is valid UTF-8."""
    return text.encode() if isinstance(text, str) else text


class Returned(Struct, gc=False):
    """A message to publish back to RabbitMQ."""

    routing_key: str | bytes
    properties: bytes
    body: bytes


def to_returned(delivery: Delivery, as_persistent: bool) -> Returned:
    """Convert a delivery from Plait into a message for RabbitMQ.

    It cannot be published to its original exchange, which would also route it to other queues. So that exchange's
    name goes into a header, unless the application has set that header itself, as Spring does.
    """
    properties = delivery.properties
    if delivery.exchange and ORIGINAL_EXCHANGE not in headers_of(properties):
        properties = with_headers(properties, {ORIGINAL_EXCHANGE: delivery.exchange})
    if as_persistent:
        properties = encode_properties(decode_properties(properties) | {"delivery_mode": PERSISTENT})
    return Returned(delivery.routing_key, properties, delivery.body)
