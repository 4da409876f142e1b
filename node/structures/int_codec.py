"""Encode integer arrays for snapshots and commands as little-endian values on every platform."""

from __future__ import annotations

import sys
from array import array


def pack(numbers: array[int]) -> bytes:
    """Encode an integer array as little-endian bytes."""
    return _little(numbers).tobytes()


def unpack(data: bytes, typecode: str = "q") -> array[int]:
    """Decode an integer array. Raises ValueError unless the length is a multiple of the item size."""
    numbers = array(typecode)
    numbers.frombytes(data)
    return _little(numbers)


def _little(numbers: array[int]) -> array[int]:
    if sys.byteorder == "big":
        numbers = numbers[:]
        numbers.byteswap()
    return numbers
