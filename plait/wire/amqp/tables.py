"""Field tables, with the type letters that RabbitMQ uses.

Values are None, bool, int, float, Decimal, str, bytes, Timestamp, list and dict. A long string that is not UTF-8
decodes to bytes. Decoders raise one of MALFORMED.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from decimal import Decimal
from struct import Struct
from typing import Any, Final

Table = dict[str, Any]

MALFORMED: Final = (ValueError, IndexError, struct.error)
DEPTH_MAX: Final = 32
"""Maximum nesting of tables and arrays."""
SIZE: Final = Struct(">I")
_DECIMAL: Final = Struct(">Bi")
_TIMESTAMP: Final = Struct(">Q")
_NUMBERS: Final = {
    ord(letter): Struct(">" + layout) for letter, layout in zip("tbBsUuIilLfd", "?bBhhHiIqqfd", strict=True)
}


@dataclass(frozen=True, slots=True)
class Timestamp:
    seconds: int


def read_short(data: bytes, at: int) -> tuple[bytes, int]:
    """Read a string with a one-byte length. Like all readers, return the value and the position after it."""
    end = at + 1 + data[at]
    if end > len(data):
        raise ValueError("a short string is truncated")
    return data[at + 1 : end], end


def read_long(data: bytes, at: int) -> tuple[bytes, int]:
    end: int = at + 4 + SIZE.unpack_from(data, at)[0]
    if end > len(data):
        raise ValueError("a long string, array or table is truncated")
    return data[at + 4 : end], end


def short(value: bytes) -> bytes:
    return bytes((len(value),)) + value


def long(value: bytes) -> bytes:
    return SIZE.pack(len(value)) + value


def decode_table(data: bytes, depth: int = 0) -> Table:
    """Decode the entries of a table, without its length prefix."""
    table: Table = {}
    at = 0
    while at < len(data):
        name, at = read_short(data, at)
        table[name.decode()], at = _read_value(data, at, depth)
    return table


def encode_table(table: Table) -> bytes:
    """Encode the entries of a table, without its length prefix."""
    return b"".join([short(name.encode()) + _encode_value(value) for name, value in table.items()])


def update_table(data: bytes, added: Table, removed: tuple[str, ...] = ()) -> bytes:
    """Set and remove entries of an encoded table. The other entries keep their exact bytes."""
    kept: list[bytes] = []
    start = 0
    while start < len(data):
        name, at = read_short(data, start)
        _, end = _read_value(data, at, 0)
        if name.decode() not in added and name.decode() not in removed:
            kept.append(data[start:end])
        start = end
    return b"".join(kept) + encode_table(added)


def _read_value(data: bytes, at: int, depth: int) -> tuple[Any, int]:
    kind = data[at]
    at += 1
    if kind == ord("S"):
        text, at = read_long(data, at)
        try:
            return text.decode(), at
        except UnicodeDecodeError:
            return text, at
    if kind == ord("V"):
        return None, at
    number = _NUMBERS.get(kind)
    if number is not None:
        return number.unpack_from(data, at)[0], at + number.size
    if kind == ord("T"):
        return Timestamp(_TIMESTAMP.unpack_from(data, at)[0]), at + _TIMESTAMP.size
    if kind == ord("D"):
        scale, digits = _DECIMAL.unpack_from(data, at)
        return Decimal(digits).scaleb(-scale), at + _DECIMAL.size
    if kind == ord("x"):
        return read_long(data, at)
    if kind != ord("F") and kind != ord("A"):
        raise ValueError(f"unknown field type {chr(kind)!r}")
    if depth >= DEPTH_MAX:
        raise ValueError(f"tables and arrays are nested more than {DEPTH_MAX} deep")
    content, at = read_long(data, at)
    return (decode_table(content, depth + 1) if kind == ord("F") else _decode_array(content, depth + 1)), at


def _decode_array(data: bytes, depth: int) -> list[Any]:
    items: list[Any] = []
    at = 0
    while at < len(data):
        item, at = _read_value(data, at, depth)
        items.append(item)
    return items


def _encode_value(value: object) -> bytes:
    if isinstance(value, str):
        return b"S" + long(value.encode())
    if value is None:
        return b"V"
    if isinstance(value, bool):
        return b"t\1" if value else b"t\0"
    if isinstance(value, int):  # some clients read "l" as unsigned
        return b"I" + struct.pack(">i", value) if -(1 << 31) <= value < 0 else b"l" + struct.pack(">q", value)
    if isinstance(value, float):
        return b"d" + struct.pack(">d", value)
    if isinstance(value, bytes):
        return b"x" + long(value)
    if isinstance(value, Timestamp):
        return b"T" + _TIMESTAMP.pack(value.seconds)
    if isinstance(value, Decimal):
        scale = max(0, -int(value.as_tuple().exponent))
        return b"D" + _DECIMAL.pack(scale, int(value.scaleb(scale)))
    if isinstance(value, dict):
        return b"F" + long(encode_table(value))
    if isinstance(value, list):
        return b"A" + long(b"".join([_encode_value(item) for item in value]))
    raise TypeError(f"a field table cannot hold {type(value).__name__}")
