"""Validation and encoding of exchange and binding arguments (AMQP 0-9-1 field tables, 4.2.5.5).

Tables are compared by their canonical encoding, so 1, 1.0 and True are distinct, as they are in AMQP.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import cbor2

from plait.wire.errors import BadRequest, NameInvalid

SHORT_TEXT_BYTES_MAX = 255
"""Maximum UTF-8 length of a name, routing key or argument name (an AMQP short string)."""
ARGUMENTS_BYTES_MAX = 2_048
"""Maximum encoded size of the arguments of one exchange or binding."""
ARGUMENTS_LEVELS_MAX = 8
"""Maximum nesting depth of tables and lists."""
INTEGER_MIN, INTEGER_MAX = -(2**63), 2**64 - 1
"""The range of AMQP's integer types."""

Arguments = Mapping[str, Any]


def encode_arguments(arguments: Arguments) -> bytes:
    """Encode a field table canonically. Raises BadRequest if it is invalid or too large."""
    _check(arguments, 1)
    encoded = cbor2.dumps(arguments, canonical=True)
    if len(encoded) > ARGUMENTS_BYTES_MAX:
        raise BadRequest(
            f"arguments of {len(encoded):,} bytes: at most {ARGUMENTS_BYTES_MAX:,} are allowed; nothing was done"
        )
    return encoded


def check_short_text(label: str, text: str, min_bytes: int = 0) -> str:
    """Validate and return a name or routing key. Raises NameInvalid."""
    size = _size(text)
    if size is None or not min_bytes <= size <= SHORT_TEXT_BYTES_MAX:
        raise NameInvalid(
            f"{label} {text[:20]!r} must be {min_bytes} to {SHORT_TEXT_BYTES_MAX} bytes in UTF-8, without "
            "control characters; nothing was done"
        )
    return text


def _size(text: str) -> int | None:
    """Return the UTF-8 length, or None if the text has control characters or cannot be encoded."""
    if any(character < " " or character == "\x7f" for character in text):
        return None
    try:
        return len(text.encode())
    except UnicodeEncodeError:
        return None


def _check(value: Any, level: int) -> None:
    if level > ARGUMENTS_LEVELS_MAX:
        raise BadRequest(f"arguments have at most {ARGUMENTS_LEVELS_MAX} levels; nothing was done")
    kind = type(value)
    if kind is dict:
        for name, each in value.items():
            if type(name) is not str:
                raise BadRequest(f"an argument name must be a string, not {name!r:.40}; nothing was done")
            check_short_text("argument name", name)
            _check(each, level + 1)
    elif kind in (list, tuple):
        for each in value:
            _check(each, level + 1)
    elif kind is int:
        if not INTEGER_MIN <= value <= INTEGER_MAX:
            raise BadRequest(f"argument {value!r:.40} does not fit in 64 bits; nothing was done")
    elif kind is str:
        _check_text(value)
    elif value is not None and kind not in (bool, float, bytes):
        raise BadRequest(f"an argument has the unsupported type {kind.__name__}; nothing was done")


def _check_text(value: str) -> None:
    try:
        value.encode()
    except UnicodeEncodeError:
        raise BadRequest(f"argument {value!r:.40} cannot be encoded as UTF-8; nothing was done") from None
