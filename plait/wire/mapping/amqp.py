"""Translates an AMQP message's properties into the headers of a record.

The body is the record's value. The header `amqp.properties` holds the encoded properties, so an AMQP consumer gets
the bytes that were published. Properties that have a meaning in Plait, such as the priority, are also stored under
Plait's usual header names.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Any

import msgspec
from msgspec import Struct

from plait.wire.amqp.properties import decode_properties, with_headers
from plait.wire.amqp.tables import MALFORMED, Table, Timestamp, decode_table
from plait.wire.batch import packed_headers
from plait.wire.headers import delivery, jobs
from plait.wire.headers.protocols import AMQP_PROPERTIES, AMQP_TEXT_PROPERTIES
from plait.wire.headers.routing import BCC, CC, keys_header
from plait.wire.mapping.sqs import MESSAGE_ID, SENDER
from plait.wire.queue_arguments import AMQP_PRIORITY

EXPIRATION_MS_MAX = 10 * 365 * 86_400_000
_OPTIONS = delivery.ONCE | {delivery.GROUP, delivery.PRIORITY, jobs.TASK, jobs.NONCE}
"""The header names of Plait's delivery options. ONCE has those for delays, TTLs and deduplication.

A publisher may set them despite their reserved prefix.
"""
RESERVED_PREFIXES = ("plait.", "amqp.")
_SET_BY_SQS = (SENDER, MESSAGE_ID)
"""SQS consumers trust these headers, so an application header of such a name reaches only AMQP consumers."""


class InvalidProperties(Exception):
    """A message's properties are not acceptable."""


class MalformedProperties(InvalidProperties):
    """A message's properties cannot be decoded."""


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


def header_bytes(value: Any) -> bytes | None:
    """Convert a field value for a record header: text as UTF-8, and numbers, arrays and tables as JSON."""
    if isinstance(value, str):
        return value.encode()
    return value if value is None or isinstance(value, bytes) else msgspec.json.encode(plain_value(value))


def plain_value(value: Any) -> Any:
    """Replace the timestamps and decimals in a field value with numbers, which JSON can hold."""
    if isinstance(value, dict):
        return {name: plain_value(item) for name, item in value.items()}
    if isinstance(value, list):
        return [plain_value(item) for item in value]
    if isinstance(value, Timestamp):
        return value.seconds
    return float(value) if isinstance(value, Decimal) else value


def translate_properties(encoded: bytes) -> Incoming:
    """Convert the encoded properties of a published message. Raises InvalidProperties."""
    try:
        properties = decode_properties(encoded)
        table = decode_table(properties.get("headers", b""))
    except MALFORMED as error:
        raise MalformedProperties(f"cannot decode the message properties: {error}") from None
    if "expiration" in properties:
        properties["expiration"] = _expiration(properties["expiration"])
    cc = _routing_keys(table, "CC")
    bcc = _routing_keys(table, "BCC")
    if "BCC" in table:  # consumers must not see it
        del table["BCC"]
        encoded = with_headers(encoded, added={}, removed=("BCC",))
    headers: dict[str, bytes | None] = {
        name: header_bytes(value)
        for name, value in table.items()
        if name in _OPTIONS or not (name.startswith(RESERVED_PREFIXES) or name in _SET_BY_SQS)
    }
    for name, header in AMQP_TEXT_PROPERTIES.items():
        if name in properties:
            headers[header] = properties[name]
    priority = properties.get("priority", b"\0")[0]  # the property is one byte
    if priority:
        headers[delivery.PRIORITY] = b"%d" % min(priority, delivery.PRIORITY_MAX)
        headers[AMQP_PRIORITY] = b"%d" % priority  # the original value, up to 255
    if cc or bcc:  # each list of routing keys that is not empty gets one of Plait's own headers
        headers.update(keys_header(name, keys) for name, keys in ((CC, cc), (BCC, bcc)) if keys)
    headers[AMQP_PROPERTIES] = encoded
    user_id = properties.get("user_id")
    reply_to = properties.get("reply_to")
    return Incoming(packed_headers(list(headers.items())), encoded, cc + bcc, user_id, reply_to)


def _expiration(text: bytes) -> bytes:
    """Validate the `expiration` property, and return it as a TTL in ms. The error texts are RabbitMQ's."""
    if not text.removeprefix(b"-").isdigit():
        problem = "no_integer"
    elif int(text) < 0:
        problem = f"{{value_negative,{int(text)}}}"
    elif int(text) > EXPIRATION_MS_MAX:
        problem = f"{{value_too_large,{int(text)}}}"
    else:
        # An expiration of 0 means "deliver now or never". Plait's lowest TTL, 1 ms, has that effect.
        return b"%d" % max(1, int(text))
    raise InvalidProperties(f"invalid expiration '{text.decode(errors='replace')}': {problem}")


def _routing_keys(table: Table, name: str) -> tuple[str, ...]:
    if name not in table:
        return ()
    keys = table[name]
    if not isinstance(keys, list):
        raise InvalidProperties(f"invalid message: header {name} must be an array of strings")
    return tuple(key for key in keys if isinstance(key, str))
