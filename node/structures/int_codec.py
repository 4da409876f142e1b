"""Numbers as bytes, in snapshots and commands: 64 bits each, little endian, whatever the machine."""

from __future__ import annotations

import sys
from array import array


def pack(numbers: array[int]) -> bytes:
    """The numbers, of type "q", as bytes."""
    return _little(numbers).tobytes()


def unpack(data: bytes) -> array[int]:
    """What `pack` was given. Raises ValueError for bytes that are no numbers."""
    numbers = array("q")
    numbers.frombytes(data)
    return _little(numbers)


def _little(numbers: array[int]) -> array[int]:
    if sys.byteorder == "big":
        numbers = numbers[:]
        numbers.byteswap()
    return numbers
