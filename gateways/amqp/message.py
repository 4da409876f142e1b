"""Translates between AMQP messages and records. plait/wire/mapping/amqp.py describes the stored form."""

from __future__ import annotations

from functools import lru_cache

from msgspec import Struct

from cluster.model.dead_letter_counts import DeathCount, read_counts
from gateways.amqp.deaths import death_headers
from gateways.amqp.errors import AmqpError, Code
from plait.wire.amqp.properties import Properties, decode_properties, encode_properties, with_headers
from plait.wire.amqp.tables import MALFORMED, decode_table, encode_table, short
from plait.wire.batch import Record, read_headers
from plait.wire.headers import delivery
from plait.wire.headers.protocols import AMQP_PROPERTIES, AMQP_TEXT_PROPERTIES
from plait.wire.headers.routing import EXCHANGE, ROUTING_KEY
from plait.wire.mapping.amqp import (
    RESERVED_PREFIXES,
    Incoming,
    InvalidProperties,
    MalformedProperties,
    translate_properties,
)

KEY = "plait.key"
"""The application header in which a consumer gets the key of a record."""
SHORT_BYTES_MAX = 255
CACHED_BYTES_MAX = 512
"""Size up to which translations are cached. Larger properties are seldom repeated."""
CONVERTED_BYTES_MAX = 64 * 1024
"""Maximum size of the application headers made from another protocol's message, so that they fit in a frame."""


class Envelope(Struct, frozen=True):
    """All of a delivered message except its body."""

    exchange: str
    routing_key: str
    route: bytes
    """The exchange and the routing key, encoded."""
    properties: bytes
    deaths: list[DeathCount]
    """How often, where and why the message was dead-lettered: the entries of its x-death header."""


def read_incoming(properties: bytes) -> Incoming:
    """Validate and translate encoded properties. Raises AmqpError."""
    if len(properties) <= CACHED_BYTES_MAX:
        return _cached_incoming(properties)
    return _incoming(properties)


def envelope_of(record: Record, queue: str) -> Envelope:
    """Translate a record, published through any protocol, that is delivered from `queue`."""
    return envelope_from(record.packed_headers, record.key, queue)


def envelope_from(headers: bytes, key: bytes | None, queue: str) -> Envelope:
    if len(headers) <= CACHED_BYTES_MAX and key is None:
        return _cached_envelope(headers, key, queue)
    return _envelope(headers, key, queue)


def _incoming(encoded: bytes) -> Incoming:
    try:
        return translate_properties(encoded)
    except MalformedProperties as error:
        raise AmqpError(Code.SYNTAX_ERROR, str(error)) from None
    except InvalidProperties as error:
        raise AmqpError(Code.PRECONDITION_FAILED, str(error)) from None


def _envelope(packed: bytes, key: bytes | None, queue: str) -> Envelope:
    pairs = read_headers(packed)
    headers = dict(pairs)
    published, removed_expiration = _published_properties(headers)
    properties = published or encode_properties(_converted_properties(headers, key))
    deaths = read_counts(pairs)
    # `added` has the x-death headers of a dead letter, and is otherwise empty. They report its original
    # expiration, but one of 0 is stored as a TTL of 1 ms, so only the removed property reveals it.
    added = death_headers(deaths, had_zero_ttl=removed_expiration == b"0")
    if added:
        properties = with_headers(properties, added)
    exchange = _short_text(headers.get(EXCHANGE) or b"")
    routing_key = _short_text(headers.get(ROUTING_KEY, queue.encode()) or b"")
    route = short(exchange.encode()) + short(routing_key.encode())
    return Envelope(exchange, routing_key, route, properties, deaths)


def _published_properties(headers: dict[str, bytes | None]) -> tuple[bytes | None, bytes | None]:
    """Return a message's encoded AMQP properties, and the value of its `expiration` if that had to be removed.

    The AMQP gateway stores the properties in a record header. Clients of other protocols can set that header too,
    so it is validated. If it is missing or invalid, the result is (None, None).
    """
    encoded = headers.get(AMQP_PROPERTIES)
    if not encoded:
        return None, None
    try:
        properties = decode_properties(encoded)
        table = decode_table(properties.get("headers", b""))
    except MALFORMED:
        return None, None
    if (
        delivery.DEDUP in table
    ):  # a consumer that publishes the message again, as Celery's retry does, would lose it
        encoded = with_headers(encoded, added={}, removed=(delivery.DEDUP,))
        properties = decode_properties(encoded)
    # A dead letter must not have an `expiration`. Dead-lettering has removed only the record's TTL header, so
    # remove the property now.
    if "expiration" in properties and delivery.TTL not in headers:
        expiration = properties.pop("expiration")
        return encode_properties(properties), expiration
    return encoded, None


def _converted_properties(headers: dict[str, bytes | None], key: bytes | None) -> Properties:
    """Build AMQP properties for a record that was published through another protocol."""
    properties: Properties = {"delivery_mode": b"\2"}  # persistent
    # The headers that do not become properties go into AMQP's table of application headers.
    others = {name: value for name, value in headers.items() if not name.startswith(RESERVED_PREFIXES)}
    for name, header in AMQP_TEXT_PROPERTIES.items():
        value = headers.get(header)
        if value is not None and len(value) <= SHORT_BYTES_MAX:
            properties[name] = value
            others.pop(header, None)
    priority = headers.get(delivery.PRIORITY) or b""
    if len(priority) == 1 and priority.isdigit():
        properties["priority"] = bytes((int(priority),))
    if key is not None:  # first, so that large headers cannot crowd it out
        others = {KEY: key, **others}
    entries = bytearray()
    for name, value in others.items():
        if len(name.encode()) <= SHORT_BYTES_MAX:
            entry = encode_table({name: _text_if_possible(value)})
            if len(entries) + len(entry) <= CONVERTED_BYTES_MAX:
                entries += entry
    if entries:
        properties["headers"] = bytes(entries)
    return properties


def _text_if_possible(value: bytes | None) -> str | bytes | None:
    try:
        return None if value is None else value.decode()
    except UnicodeDecodeError:
        return value


def _short_text(value: bytes) -> str:
    return value[:SHORT_BYTES_MAX].decode(errors="ignore")


_cached_incoming = lru_cache(maxsize=1_024)(_incoming)
_cached_envelope = lru_cache(maxsize=1_024)(_envelope)
