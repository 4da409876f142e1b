"""Encode integer arrays for snapshots and commands as 64-bit little-endian values on every platform."""

from __future__ import annotations

import sys
from array import array


def pack(numbers: array[int]) -> bytes:
    """Encode an array of signed 64-bit integers as little-endian bytes."""
    return _little(numbers).tobytes()


def unpack(data: bytes) -> array[int]:
    """Decode an integer array. Raises ValueError unless the length is a multiple of 8."""
    numbers = array("q")
    numbers.frombytes(data)
    return _little(numbers)


def _little(numbers: array[int]) -> array[int]:
    if sys.byteorder == "big":
        numbers = numbers[:]
        numbers.byteswap()
    return numbers
