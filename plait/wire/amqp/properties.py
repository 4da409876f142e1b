"""Message properties. They stay encoded, so that those the broker does not change keep their exact bytes."""

from __future__ import annotations

from typing import Final

from plait.wire.amqp.tables import Table, long, read_long, read_short, short, update_table

Properties = dict[str, bytes]
"""The properties that are present, by name, without their length prefixes."""

_SHORT: Final = -1
_LONG: Final = -4
_WIDTHS: Final = {
    "content_type": _SHORT,
    "content_encoding": _SHORT,
    "headers": _LONG,
    "delivery_mode": 1,
    "priority": 1,
    "correlation_id": _SHORT,
    "reply_to": _SHORT,
    "expiration": _SHORT,
    "message_id": _SHORT,
    "timestamp": 8,
    "type": _SHORT,
    "user_id": _SHORT,
    "app_id": _SHORT,
    "cluster_id": _SHORT,
}
PROPERTY_NAMES: Final = tuple(_WIDTHS)
_FIELDS: Final = [(name, 0x8000 >> index, width) for index, (name, width) in enumerate(_WIDTHS.items())]


def decode_properties(data: bytes) -> Properties:
    """Raises one of tables.MALFORMED."""
    flags = data[0] << 8 | data[1]
    found: Properties = {}
    at = 2
    for name, flag, width in _FIELDS:
        if not flags & flag:
            continue
        if width == _SHORT:
            found[name], at = read_short(data, at)
        elif width == _LONG:
            found[name], at = read_long(data, at)
        else:
            found[name] = data[at : at + width]
            at += width
    if at != len(data) or flags & 3:
        raise ValueError("the properties do not match their flags")
    return found


def encode_properties(properties: Properties) -> bytes:
    flags = 0
    parts: list[bytes] = []
    for name, flag, width in _FIELDS:
        value = properties.get(name)
        if value is not None:
            flags |= flag
            parts.append(short(value) if width == _SHORT else long(value) if width == _LONG else value)
    return flags.to_bytes(2, "big") + b"".join(parts)


def with_headers(data: bytes, added: Table, removed: tuple[str, ...] = ()) -> bytes:
    """Set and remove application headers in valid encoded properties."""
    properties = decode_properties(data)
    properties["headers"] = update_table(properties.get("headers", b""), added, removed)
    return encode_properties(properties)
