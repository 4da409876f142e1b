"""The mapping between a stream entry's fields and a record. Any list of fields survives the round trip.

The first field named `data` (or FastStream's `__data__`) is the body, a last field named `plait.key` is the key,
and the others are headers. An entry without a body field has a null body. Headers named `redis.*` record what else
the round trip needs, such as the position of the body field.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

import msgspec
from msgspec import msgpack

from plait.wire.batch.records import read_headers
from plait.wire.batch.varint import varint
from plait.wire.errors import BatchInvalid
from plait.wire.headers import dead_letters
from plait.wire.headers.protocols import REDIS_ESCAPED, REDIS_PACKED, RESERVED_PREFIXES

BODY_FIELD = b"data"
BODY_FIELDS = (BODY_FIELD, b"__data__")
KEY_FIELD = b"plait.key"
BODY_HEADER = "redis.body"
"""The position and name of the body field, as in "2 data", unless it is first and named `data`."""
RENAMED = b"redis.header."
"""A header named like a body field would hide the body. It becomes a field with this prefix instead."""
FIELDS_AS_HEADERS_MAX = 1_024
"""An entry with this many fields or more is *packed*: all its fields go into the body, and not into headers."""
NO_HEADERS = varint(0)
_CACHED_NAME_BYTES_MAX = 256


Content = tuple[bytes | None, bytes | None, bytes]
"""A record's key, body and encoded headers."""


def to_record(fields: Sequence[bytes]) -> Content:
    """Convert an entry's fields, given as [name, value, name, value, ...], to a record."""
    if len(fields) == 2 and fields[0] == BODY_FIELD:
        return None, fields[1], NO_HEADERS
    if len(fields) >= 2 * FIELDS_AS_HEADERS_MAX:
        return _packed(fields)
    key = None
    end = len(fields)
    if fields[-2] == KEY_FIELD:
        key = fields[-1]
        end -= 2
    body = None
    marker = b""  # the encoded BODY_HEADER, if the entry needs it
    parts: list[bytes] = []  # three for each header: its name, its value's length, and its value
    for at in range(0, end, 2):
        name = fields[at]
        value = fields[at + 1]
        if body is None and name in BODY_FIELDS:
            body = value
            if at > 0 or name != BODY_FIELD:
                marker = _header(BODY_HEADER, b"%d %b" % (at // 2, name))
            continue
        encoded = _cached_name(name) if len(name) <= _CACHED_NAME_BYTES_MAX else _header_name(name)
        if encoded is None:
            return _packed(fields)
        parts += (encoded, varint(len(value)), value)
    header_count = len(parts) // 3
    if marker:
        header_count += 1
    return key, body, b"".join((varint(header_count), *parts, marker))


def to_fields(key: bytes | None, body: bytes | None, headers: bytes) -> list[bytes]:
    """Convert a record from any protocol. Other gateways' headers are left out, and null values are empty."""
    fields: list[bytes] = []
    position = 0  # where the body field goes in `fields`
    body_name = BODY_FIELD
    for name, value in _read_headers(headers):
        if not name.startswith(RESERVED_PREFIXES) or name.startswith(dead_letters.PREFIX):
            # An ordinary header, or one with a dead letter's history, becomes a field.
            field = name.encode()
            fields += (RENAMED + field if field in BODY_FIELDS else field, value or b"")
        elif name.startswith(REDIS_ESCAPED):  # a field whose name `_header_name` had to escape
            fields += (name.removeprefix(REDIS_ESCAPED).encode(), value or b"")
        elif name == BODY_HEADER:
            number, _, named = (value or b"").partition(b" ")
            # Any client can set this header, so ignore a malformed value. A real position has at most 4 digits.
            if number.isdigit() and len(number) < 5 and named in BODY_FIELDS:
                position = 2 * int(number)
                body_name = named
        elif name == REDIS_PACKED:
            unpacked = unpack_redis_fields(body)
            if unpacked:
                return unpacked
    if body is not None:
        fields[position:position] = (body_name, body)  # inserts both items
    if key is not None:
        fields += (KEY_FIELD, key)
    return fields or [BODY_FIELD, b""]  # an entry needs at least one field


def unpack_redis_fields(body: bytes | None) -> list[bytes]:
    """Decode a packed body. Another client may have set the header on anything, which gives an empty list."""
    try:
        fields = msgspec.msgpack.decode(body or b"", type=list[bytes])
    except msgspec.DecodeError:
        return []
    return [] if len(fields) % 2 else fields


def _read_headers(headers: bytes) -> Sequence[tuple[str, bytes | None]]:
    try:
        return () if headers == NO_HEADERS else read_headers(headers)
    except BatchInvalid:  # stored unchecked in a compressed batch; the entries around it must stay readable
        return ()


def _header(name: str, value: bytes) -> bytes:
    return b"".join((varint(len(name)), name.encode(), varint(len(value)), value))


def _header_name(field: bytes) -> bytes | None:
    """Encode a field's name as that of a header, with a prefix if it is reserved. Return None if not UTF-8."""
    try:
        is_reserved = field in BODY_FIELDS or field.decode().startswith(RESERVED_PREFIXES)
    except UnicodeDecodeError:
        return None
    name = REDIS_ESCAPED.encode() + field if is_reserved else field
    return varint(len(name)) + name


_cached_name = lru_cache(maxsize=1_024)(_header_name)


def _packed(fields: Sequence[bytes]) -> Content:
    """Store all fields in the body, as MessagePack. This is for entries whose fields cannot be headers."""
    key = fields[-1] if fields[-2] == KEY_FIELD else None
    return key, msgpack.encode(fields), varint(1) + _header(REDIS_PACKED, b"msgpack")
