"""Parsing of broker addresses."""

from __future__ import annotations

from collections.abc import Sequence

from plait.wire.errors import BadRequest

NATIVE_PORT = 4150
"""Default port of the native protocol."""
SCHEME = "plait://"


def parse_addresses(address: str | Sequence[str]) -> list[tuple[str, int]]:
    """Parse a list or comma-separated string of "host", "host:port" or "[::1]:port". Raises BadRequest.

    Each may be written as a URL: "plait://host:port".
    """
    parts = address.split(",") if isinstance(address, str) else address
    if not isinstance(parts, Sequence) or not all(isinstance(part, str) for part in parts):
        raise BadRequest(f"The address {address!r} is not a string: write it as HOST:PORT.")
    found = [_parse(part.strip()) for part in parts if part.strip()]
    if not found:
        raise BadRequest(f"The address {address!r} names no broker: write it as HOST:PORT.")
    return found


def _parse(text: str) -> tuple[str, int]:
    if "@" in text:  # never repeat a password in an error
        raise BadRequest(f"The address of {text.rpartition('@')[2]!r} has a user name: write it as HOST:PORT.")
    bare = text[len(SCHEME) :].removesuffix("/") if text.lower().startswith(SCHEME) else text
    host, colon, port = bare.rpartition(":")
    if not colon or bare.endswith("]"):
        host, port = bare, str(NATIVE_PORT)
    host = host.removeprefix("[").removesuffix("]")
    if "/" in bare or "?" in bare:
        raise BadRequest(
            f"The address {text!r} is not HOST:PORT or {SCHEME}HOST:PORT: remove the URL scheme and path."
        )
    if not host or not port.isascii() or not port.isdigit() or not 0 < int(port) < 65536:
        raise BadRequest(f"The address {text!r} is not HOST:PORT with a port from 1 to 65535.")
    return host, int(port)
