"""The arithmetic of Redis's counters."""

from __future__ import annotations

import re
from decimal import Context, Decimal

_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_FLOAT = re.compile(rb"[+-]?(?:(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:e[+-]?[0-9]{1,4})?|inf(?:inity)?)", re.IGNORECASE)
_FLOAT_BYTES_MAX = 5_120
_FLOAT_MAX = Decimal("1.18973e4932")
_PRECISION = Context(prec=20, traps=[])
"""The precision of the C `long double` which Redis uses."""


def add(current: bytes, increment: bytes) -> bytes | str:
    """Return the sum of two signed 64-bit integers as bytes, or the reason for a refusal as a string."""
    if not (_INTEGER.fullmatch(current) and -(2**63) <= int(current) < 2**63):
        return "not_integer"
    total = int(current) + int(increment)
    return b"%d" % total if -(2**63) <= total < 2**63 else "overflow"


def add_float(current: bytes, increment: bytes) -> bytes | str:
    """Return the sum with up to 17 decimal places as bytes, or the reason for a refusal as a string."""
    if not all(len(operand) <= _FLOAT_BYTES_MAX and _FLOAT.fullmatch(operand) for operand in (current, increment)):
        return "not_float"
    total = _PRECISION.add(Decimal(current.decode()), Decimal(increment.decode()))
    if not total.is_finite() or total.copy_abs() > _FLOAT_MAX:
        return "not_finite"
    text = f"{total:.17f}".rstrip("0").rstrip(".")
    return b"0" if text == "-0" else text.encode()
