"""Encodes and decodes methods from their layouts.

A layout has one letter per argument: B, H, I and Q are unsigned integers as in `struct`, s is a short string, S a
long string, F a table and b a bit. A "-" marks the next argument as reserved, so it has no field in the class.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from struct import Struct
from typing import Any, ClassVar, TypeVar

import msgspec

from gateways.amqp.errors import AmqpError, Code
from plait.wire.amqp.tables import MALFORMED, decode_table, encode_table, long, read_long, read_short, short

_INTEGERS = {letter: Struct(">" + letter) for letter in "BHIQ"}
_ID = Struct(">HH")
_RESERVED: dict[str, Any] = {"H": 0, "s": "", "S": b"", "b": False}


class Method(msgspec.Struct, frozen=True):
    ID: ClassVar[tuple[int, int]]
    """The class id and the method id."""
    LAYOUT: ClassVar[list[tuple[str, str]]]


M = TypeVar("M", bound=Method)
METHODS: dict[tuple[int, int], type[Method]] = {}


def method(class_id: int, method_id: int, layout: str = "") -> Callable[[type[M]], type[M]]:
    """Register a method class."""

    def register(kind: type[M]) -> type[M]:
        kind.ID, kind.LAYOUT = (class_id, method_id), re.findall(r"(-?)(\w)", layout)
        METHODS[kind.ID] = kind
        return kind

    return register


def name_of(kind: type[Method]) -> str:
    """Return a method's name in the protocol, such as "queue.declare-ok"."""
    group, *words = re.findall("[A-Z][a-z]+", kind.__name__)
    return f"{group}.{'-'.join(words)}".lower()


def decode_method(payload: bytes) -> Method:
    """Raises AmqpError."""
    try:
        method_id = _ID.unpack_from(payload)
        kind = METHODS.get(method_id)
        if kind is None:
            raise AmqpError(Code.NOT_IMPLEMENTED, f"unknown class and method id {method_id}")
        return kind(*_read_arguments(kind, payload))
    except MALFORMED as error:
        raise AmqpError(Code.SYNTAX_ERROR, f"cannot decode method {payload[:4].hex()}: {error}") from None


def _read_arguments(kind: type[Method], payload: bytes) -> list[Any]:
    values: list[Any] = []
    value: Any
    at, bit = _ID.size, 0
    for reserved, letter in kind.LAYOUT:
        if letter == "b":
            at += bit == 0
            value = bool(payload[at - 1] >> bit & 1)
        elif letter == "s":
            text, at = read_short(payload, at)
            value = text.decode()
        elif letter in "SF":
            text, at = read_long(payload, at)
            value = decode_table(text) if letter == "F" else text
        else:
            value = _INTEGERS[letter].unpack_from(payload, at)[0]
            at += _INTEGERS[letter].size
        bit = bit + 1 if letter == "b" else 0
        if not reserved:
            values.append(value)
    if at != len(payload):
        raise ValueError("bytes follow the last argument")
    return values


def encode_method(message: Method) -> bytes:
    payload = bytearray(_ID.pack(*message.ID))
    values = iter(msgspec.structs.astuple(message))
    bit = 0
    for reserved, letter in message.LAYOUT:
        value = _RESERVED[letter] if reserved else next(values)
        if letter == "b":
            if bit == 0:
                payload.append(0)
            payload[-1] |= bool(value) << bit
        elif letter == "s":
            payload += short(value.encode())
        elif letter in "SF":
            payload += long(encode_table(value) if letter == "F" else value)
        else:
            payload += _INTEGERS[letter].pack(value)
        bit = bit + 1 if letter == "b" else 0
    return bytes(payload)
