"""Parsing of broker addresses."""

from __future__ import annotations

from collections.abc import Sequence

from plait.wire.errors import BadRequest

NATIVE_PORT = 4150
"""Default port of the native protocol."""


def parse_addresses(address: str | Sequence[str]) -> list[tuple[str, int]]:
    """Parse a list or comma-separated string of "host", "host:port" or "[::1]:port". Raises BadRequest."""
    parts = address.split(",") if isinstance(address, str) else address
    if not isinstance(parts, Sequence) or not all(isinstance(part, str) for part in parts):
        raise BadRequest(f"The address {address!r} is not a string: write it as HOST:PORT.")
    found = [_parse(part.strip()) for part in parts if part.strip()]
    if not found:
        raise BadRequest(f"The address {address!r} names no broker: write it as HOST:PORT.")
    return found


def _parse(text: str) -> tuple[str, int]:
    host, colon, port = text.rpartition(":")
    if not colon or text.endswith("]"):
        host, port = text, str(NATIVE_PORT)
    host = host.removeprefix("[").removesuffix("]")
    if "/" in host:
        raise BadRequest(f"The address {text!r} is not HOST:PORT: remove the URL scheme and path.")
    if not host or not port.isascii() or not port.isdigit() or not 0 < int(port) < 65536:
        raise BadRequest(f"The address {text!r} is not HOST:PORT with a port from 1 to 65535.")
    return host, int(port)
