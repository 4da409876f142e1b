"""Translates between AMQP messages and records.

The body is the record's value. The header `amqp.properties` holds the encoded properties, so an AMQP consumer gets
the bytes that were published. Those with a meaning in Plait are also stored under Plait's usual header names.
"""

from __future__ import annotations

from decimal import Decimal
from functools import lru_cache
from typing import Any

import msgspec
from msgspec import Struct

from cluster.model.dead_letter_counts import DeathCount, read_counts
from gateways.amqp.deaths import death_headers
from gateways.amqp.errors import AmqpError, Code
from plait.wire.amqp.properties import Properties, decode_properties, encode_properties, with_headers
from plait.wire.amqp.tables import MALFORMED, Table, Timestamp, decode_table, encode_table, short
from plait.wire.batch import Record, packed_headers, read_headers
from plait.wire.headers import delivery
from plait.wire.headers.protocols import AMQP_PROPERTIES, AMQP_TEXT_PROPERTIES
from plait.wire.headers.routing import BCC, CC, EXCHANGE, ROUTING_KEY, keys_header
from plait.wire.queue_arguments import AMQP_PRIORITY

KEY = "plait.key"
"""The application header in which a consumer gets the key of a record."""
SHORT_BYTES_MAX = 255
EXPIRATION_MS_MAX = 10 * 365 * 86_400_000
CACHED_BYTES_MAX = 512
"""Size up to which translations are cached. Larger properties are seldom repeated."""
CONVERTED_BYTES_MAX = 64 * 1024
"""Maximum size of the application headers made from another protocol's message, so that they fit in a frame."""

_OPTIONS = delivery.ONCE | {delivery.GROUP, delivery.PRIORITY}
_RESERVED_PREFIXES = ("plait.", "amqp.")


class Incoming(Struct, frozen=True):
    """What the properties of a published message mean to the broker."""

    headers: bytes
    """The record's headers, encoded."""
    properties: bytes
    """The encoded properties without the BCC header."""
    more_keys: tuple[str, ...]
    """The routing keys in the CC and BCC headers."""
    user_id: bytes | None
    reply_to: bytes | None


class Envelope(Struct, frozen=True):
    """All of a delivered message except its body."""

    exchange: str
    routing_key: str
    route: bytes
    """The exchange and the routing key, encoded."""
    properties: bytes
    deaths: list[DeathCount]


def read_incoming(properties: bytes) -> Incoming:
    """Validate and translate encoded properties. Raises AmqpError."""
    return (_cached_incoming if len(properties) <= CACHED_BYTES_MAX else _incoming)(properties)


def envelope_of(record: Record, queue: str) -> Envelope:
    """Translate a record, published through any protocol, that is delivered from `queue`."""
    return envelope_from(record.packed_headers, record.key, queue)


def envelope_from(headers: bytes, key: bytes | None, queue: str) -> Envelope:
    is_cached = len(headers) <= CACHED_BYTES_MAX and key is None
    return (_cached_envelope if is_cached else _envelope)(headers, key, queue)


def header_bytes(value: Any) -> bytes | None:
    """Convert a field value for a record header: text as UTF-8, and numbers, arrays and tables as JSON."""
    if isinstance(value, str):
        return value.encode()
    return value if value is None or isinstance(value, bytes) else msgspec.json.encode(plain_value(value))


def plain_value(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: plain_value(item) for name, item in value.items()}
    if isinstance(value, list):
        return [plain_value(item) for item in value]
    if isinstance(value, Timestamp):
        return value.seconds
    return float(value) if isinstance(value, Decimal) else value


def _incoming(encoded: bytes) -> Incoming:
    try:
        properties = decode_properties(encoded)
        table = decode_table(properties.get("headers", b""))
    except MALFORMED as error:
        raise AmqpError(Code.SYNTAX_ERROR, f"cannot decode the message properties: {error}") from None
    if "expiration" in properties:
        properties["expiration"] = _expiration(properties["expiration"])
    cc, bcc = _routing_keys(table, "CC"), _routing_keys(table, "BCC")
    if "BCC" in table:
        del table["BCC"]
        encoded = with_headers(encoded, {}, ("BCC",))
    headers: dict[str, bytes | None] = {
        name: header_bytes(value)
        for name, value in table.items()
        if name in _OPTIONS or not name.startswith(_RESERVED_PREFIXES)
    }
    for name, header in AMQP_TEXT_PROPERTIES.items():
        if name in properties:
            headers[header] = properties[name]
    if priority := properties.get("priority", b"\0")[0]:
        headers[delivery.PRIORITY] = b"%d" % min(priority, delivery.PRIORITY_MAX)
        headers[AMQP_PRIORITY] = b"%d" % priority
    headers.update(keys_header(name, keys) for name, keys in ((CC, cc), (BCC, bcc)) if keys)
    headers[AMQP_PROPERTIES] = encoded
    user_id, reply_to = properties.get("user_id"), properties.get("reply_to")
    return Incoming(packed_headers(list(headers.items())), encoded, cc + bcc, user_id, reply_to)


def _expiration(text: bytes) -> bytes:
    if not text.removeprefix(b"-").isdigit():
        problem = "no_integer"
    elif int(text) < 0:
        problem = f"{{value_negative,{int(text)}}}"
    elif int(text) > EXPIRATION_MS_MAX:
        problem = f"{{value_too_large,{int(text)}}}"
    else:
        return b"%d" % max(1, int(text))  # in 1 ms, only a consumer that is ready gets the message
    raise AmqpError(Code.PRECONDITION_FAILED, f"invalid expiration '{text.decode(errors='replace')}': {problem}")


def _routing_keys(table: Table, name: str) -> tuple[str, ...]:
    keys = table.get(name, [])
    if not isinstance(keys, list):
        raise AmqpError(Code.PRECONDITION_FAILED, f"invalid message: header {name} must be an array of strings")
    return tuple(key for key in keys if isinstance(key, str))


def _envelope(packed: bytes, key: bytes | None, queue: str) -> Envelope:
    pairs = read_headers(packed)
    headers = dict(pairs)
    published, removed_expiration = _published_properties(headers)
    properties = published or encode_properties(_converted_properties(headers, key))
    deaths = read_counts(pairs)
    if added := death_headers(deaths, had_zero_ttl=removed_expiration == b"0"):
        properties = with_headers(properties, added)
    exchange = _short_text(headers.get(EXCHANGE) or b"")
    routing_key = _short_text(headers.get(ROUTING_KEY, queue.encode()) or b"")
    route = short(exchange.encode()) + short(routing_key.encode())
    return Envelope(exchange, routing_key, route, properties, deaths)


def _published_properties(headers: dict[str, bytes | None]) -> tuple[bytes | None, bytes | None]:
    """Return the properties of a message published through AMQP, and any expiration that dead-lettering removed.

    Any client can set the header, so check it.
    """
    encoded = headers.get(AMQP_PROPERTIES)
    if not encoded:
        return None, None
    try:
        properties = decode_properties(encoded)
        decode_table(properties.get("headers", b""))
    except MALFORMED:
        return None, None
    if "expiration" in properties and delivery.TTL not in headers:
        expiration = properties.pop("expiration")
        return encode_properties(properties), expiration
    return encoded, None


def _converted_properties(headers: dict[str, bytes | None], key: bytes | None) -> Properties:
    properties: Properties = {"delivery_mode": b"\2"}
    others = {name: value for name, value in headers.items() if not name.startswith(_RESERVED_PREFIXES)}
    for name, header in AMQP_TEXT_PROPERTIES.items():
        value = headers.get(header)
        if value is not None and len(value) <= SHORT_BYTES_MAX:
            properties[name] = value
            others.pop(header, None)
    priority = headers.get(delivery.PRIORITY) or b""
    if len(priority) == 1 and priority.isdigit():
        properties["priority"] = bytes((int(priority),))
    if key is not None:
        others[KEY] = key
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
