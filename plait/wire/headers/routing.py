"""The record headers that say how a message was routed. CC and BCC keep its extra keys, for its dead letter."""

from collections.abc import Sequence

from plait.wire.names import NAME_BYTES_MAX

EXCHANGE = "plait.exchange"
"""The exchange that a message was published to. Absent for the default exchange."""
ROUTING_KEY = "plait.routing-key"
"""The routing key. Absent if the message went through the default exchange to the queue that the key names."""
EXCHANGE_DELAY = "x-delay"
"""Milliseconds by which an `x-delayed-message` exchange delays the message."""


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
