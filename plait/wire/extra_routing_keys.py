"""The record headers that keep a message's CC and BCC routing keys, for routing its dead letter."""

from __future__ import annotations

from collections.abc import Sequence

from plait.wire.names import NAME_BYTES_MAX

CC = "plait.cc"
BCC = "plait.bcc"
KEYS_MAX = 256
"""Maximum keys read from one header."""
_SEPARATOR = b"\xff"
"""Never part of UTF-8."""


def keys_header(name: str, keys: Sequence[str]) -> tuple[str, bytes]:
    return name, _SEPARATOR.join(key.encode(errors="replace") for key in keys)


def read_keys(value: bytes | None) -> list[str]:
    keys = [] if value is None else value.split(_SEPARATOR, KEYS_MAX)[:KEYS_MAX]
    return [key[:NAME_BYTES_MAX].decode(errors="ignore") for key in keys]
