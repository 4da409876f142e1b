"""The arguments of exchanges and bindings: tables of values, as other protocols' clients give them.

A table is told from another one by its canonical bytes: 1, 1.0 and True are three values there, as they are on
AMQP's wire (AMQP 0-9-1, 4.2.5.5 field tables).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import cbor2

from plait.wire.errors import BadRequest, NameInvalid

SHORT_TEXT_BYTES_MAX = 255
"""Bytes (UTF-8) of a name, of a routing key, and of the name of an argument, as AMQP 0-9-1 has them."""
ARGUMENTS_BYTES_MAX = 2_048
"""Bytes of the arguments of one exchange or binding, encoded."""
ARGUMENTS_LEVELS_MAX = 8
"""How deep tables and lists may be in each other."""
WHOLE_MIN, WHOLE_MAX = -(2**63), 2**64 - 1
"""The whole numbers that AMQP's types hold."""

Arguments = Mapping[str, Any]


def encode_arguments(arguments: Arguments) -> bytes:
    """The canonical bytes of a table. Raises BadRequest if it is none, or is too large."""
    _check(arguments, 1)
    encoded = cbor2.dumps(arguments, canonical=True)
    if len(encoded) > ARGUMENTS_BYTES_MAX:
        raise BadRequest(
            f"arguments of {len(encoded):,} bytes: at most {ARGUMENTS_BYTES_MAX:,} are allowed; nothing was done"
        )
    return encoded


def check_short_text(what: str, text: str, least: int = 0) -> str:
    """The text, if it may be such a name or key. Raises NameInvalid."""
    size = _size(text)
    if size is None or not least <= size <= SHORT_TEXT_BYTES_MAX:
        raise NameInvalid(
            f"a {what} is a text of {least} to {SHORT_TEXT_BYTES_MAX} bytes in UTF-8; this one is none "
            f"({text[:20]!r}); nothing was done"
        )
    return text


def _size(text: str) -> int | None:
    """Bytes in UTF-8; None where it cannot be written so, or has what no terminal should see."""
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
                raise BadRequest(f"the name of an argument is a text, not {name!r:.40}; nothing was done")
            check_short_text("name of an argument", name)
            _check(each, level + 1)
    elif kind in (list, tuple):
        for each in value:
            _check(each, level + 1)
    elif kind is int:
        if not WHOLE_MIN <= value <= WHOLE_MAX:
            raise BadRequest(f"an argument is {value!r:.40}, a number that no type holds; nothing was done")
    elif kind is str:
        _check_text(value)
    elif value is not None and kind not in (bool, float, bytes):
        raise BadRequest(f"an argument is a {kind.__name__}, which no table can have; nothing was done")


def _check_text(value: str) -> None:
    try:
        value.encode()
    except UnicodeEncodeError:
        raise BadRequest(f"an argument is no text that UTF-8 can say: {value!r:.40}; nothing was done") from None
