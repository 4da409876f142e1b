"""Parsing of command arguments."""

from __future__ import annotations

import re

from gateways.redis.errors import NOT_AN_INTEGER, RedisError

_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")


def integer(argument: bytes, error: str = NOT_AN_INTEGER) -> int:
    """Parse a signed 64-bit integer without spaces, a plus sign or leading zeros. Raises RedisError(error)."""
    if _INTEGER.fullmatch(argument) and -(2**63) <= (value := int(argument)) < 2**63:
        return value
    raise RedisError(error)
