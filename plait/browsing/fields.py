"""Decodes a record's headers into the fields that its publisher set, whatever the protocol.

Any client can set any header, so decoding never fails: what is malformed stays as it is stored.
"""

from __future__ import annotations

from contextlib import suppress
from decimal import Decimal
from typing import Any

import msgspec
from msgspec import Struct

from plait.common.times import format_time
from plait.wire.amqp.properties import decode_properties
from plait.wire.amqp.tables import MALFORMED, Table, Timestamp, decode_table
from plait.wire.batch import Record
from plait.wire.errors import BatchInvalid
from plait.wire.headers import dead_letters, delivery, protocols, routing
from plait.wire.mapping.redis import unpack_redis_fields
from plait.wire.queue_arguments import AMQP_PRIORITY

DECODED_BYTES_MAX = 1 << 20
"""Maximum size of a header that is decoded. A gateway writes no larger one."""

_TIME_HEADERS = (dead_letters.TIME, dead_letters.FIRST_DELIVERY, delivery.DELIVER_AT, delivery.EXPIRES_AT)
_TIME_DIGITS_MAX = 19  # as many as a signed 64-bit integer has
_AMQP_NUMBERS = ("delivery_mode", "priority", "timestamp")
_AMQP_TYPES = {
    bool: "boolean",
    int: "integer",
    float: "float",
    Decimal: "decimal",
    bytes: "bytes",
    Timestamp: "timestamp",
    list: "array",
    dict: "table",
}


class Field(Struct):
    name: str
    value: bytes | None
    """Text as UTF-8, numbers in decimal, and arrays and tables as JSON."""
    type: str = ""
    """The AMQP field type or SQS data type. Empty for a string."""
    time_ms: int | None = None
    """The value in Unix milliseconds, if it is a time."""
    is_redundant: bool = False
    """Whether other fields say the same, so that a display can leave this one out."""


class Fields(Struct):
    headers: list[Field]
    """What the application set: headers, SQS message attributes or Redis fields."""
    properties: list[Field]
    """What the protocol or the broker set, named `amqp.*`, `sqs.*`, `redis.*` or `plait.*`."""
    is_packed: bool = False
    """Whether `headers` were decoded from the body, which has a Redis entry's fields if they fit no headers."""

    @property
    def shown(self) -> Fields:
        """The fields without the redundant ones."""
        headers = [field for field in self.headers if not field.is_redundant]
        properties = [field for field in self.properties if not field.is_redundant]
        return Fields(headers, properties, self.is_packed)

    @property
    def error(self) -> bytes | None:
        """A dead letter's error text or, if its consumer gave none, the reason."""
        values = {field.name: field.value for field in self.properties}
        return values.get(dead_letters.ERROR) or values.get(dead_letters.REASON)


def decode_fields(record: Record) -> Fields:
    try:
        stored = record.headers
    except BatchInvalid:  # the headers in a compressed batch may have been stored unchecked
        return Fields([], [Field("plait.malformed-headers", record.packed_headers)])
    fields = Fields([], [])
    for name, value in stored:
        # The Redis and SQS gateways put a prefix before an application's field whose name is reserved.
        if name.startswith(protocols.REDIS_ESCAPED):
            fields.headers.append(Field(name.removeprefix(protocols.REDIS_ESCAPED), value))
        elif name.startswith(protocols.SQS_ESCAPED):
            fields.headers.append(Field(name.removeprefix(protocols.SQS_ESCAPED), value))
        elif name.startswith(protocols.RESERVED_PREFIXES):
            fields.properties.append(_property(name, value))
        else:
            fields.headers.append(Field(name, value))
    # Some properties encode further fields. If such a header is repeated, only the last one is decoded.
    last_by_name = {field.name: field for field in fields.properties}
    for field in last_by_name.values():
        if field.name == protocols.REDIS_PACKED:
            _unpack_redis(fields, field, record.value)
        elif len(field.value or b"") > DECODED_BYTES_MAX:
            continue
        elif field.name == protocols.AMQP_PROPERTIES:
            _decode_amqp(fields, field)
        elif field.name == protocols.SQS_TYPES:
            _add_sqs_types(fields, field)
    return fields


def _property(name: str, value: bytes | None) -> Field:
    if name in _TIME_HEADERS and value and value.isdigit() and len(value) <= _TIME_DIGITS_MAX:
        return Field(name, value, time_ms=int(value))
    if name in (routing.CC, routing.BCC):
        return Field(name, msgspec.json.encode(routing.read_keys(value)), "array")
    return Field(name, value)


def _unpack_redis(fields: Fields, marker: Field, body: bytes | None) -> None:
    """Add the Redis fields that the body holds as [name, value, ...]. `marker` is the header that says so."""
    if packed := unpack_redis_fields(body):
        for name, value in zip(packed[::2], packed[1::2], strict=True):
            fields.headers.append(Field(name.decode(errors="backslashreplace"), value))
        fields.is_packed = True
        marker.is_redundant = True


def _add_sqs_types(fields: Fields, encoded: Field) -> None:
    """Set the SQS data types of the headers from `encoded`, a JSON object that maps their names to types."""
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        types = msgspec.json.decode(encoded.value or b"", type=dict[str, str])
        for header in fields.headers:
            header.type = types.get(header.name, header.type)
        encoded.is_redundant = True


def _decode_amqp(fields: Fields, encoded: Field) -> None:
    """Expand `encoded`, the field that holds all AMQP properties, into one field for each property."""
    try:
        properties = decode_properties(encoded.value or b"")
        table = decode_table(properties.pop("headers", b""))
    except MALFORMED:
        return
    # The AMQP gateway also copies some properties into record headers of their own. Mark those copies as
    # redundant. `copied_headers` maps each such header's name to the value that a copy would have.
    copied_headers = {
        header: properties[name] for name, header in protocols.AMQP_TEXT_PROPERTIES.items() if name in properties
    }
    if "priority" in properties:
        priority = b"%d" % properties["priority"][0]  # from a single byte to decimal text
        copied_headers[AMQP_PRIORITY] = priority
        copied_headers[delivery.PRIORITY] = priority
    for field in (*fields.headers, *fields.properties):
        if field.name in copied_headers and copied_headers[field.name] == field.value:
            field.is_redundant = True
    _add_amqp_types(fields, table)
    decoded = []
    for name, value in properties.items():
        if name in _AMQP_NUMBERS:
            number = int.from_bytes(value)
            time_ms = number * 1_000 if name == "timestamp" else None
            decoded.append(Field(f"amqp.{name}", b"%d" % number, time_ms=time_ms))
        else:
            decoded.append(Field(f"amqp.{name}", value))
    fields.properties = decoded + [field for field in fields.properties if field is not encoded]


def _add_amqp_types(fields: Fields, table: Table) -> None:
    """Complete the record's headers from AMQP's `headers` table, which still has their types and exact values."""
    for header in fields.headers:
        value = table.get(header.name)
        if value is None:
            continue
        header.type = _AMQP_TYPES.get(type(value), "")
        if isinstance(value, Timestamp):
            header.time_ms = value.seconds * 1_000
        elif isinstance(value, Decimal | list | dict):
            header.value = msgspec.json.encode(_readable(value))


def _readable(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _readable(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_readable(item) for item in value]
    if isinstance(value, Timestamp):
        return format_time(value.seconds * 1_000)
    if isinstance(value, Decimal):
        return msgspec.Raw(f"{value:f}".encode())
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else value
