"""Zigzag varints, as Kafka's records use them (Protocol Buffers encoding, chapter "Signed Integers").

Seven bits a byte, the lowest first; the top bit says that more follow. Zigzag turns 0, -1, 1, -2 into 0, 1, 2, 3,
so that numbers near zero are short.
"""

from __future__ import annotations

from plait.wire.errors import BatchInvalid

SHORT_VALUES = 8192
"""Size of the lookup table, which covers all non-negative numbers that encode to one or two bytes."""
VARINT_BYTES_MAX = 10
"""The longest varint: 64 bits, seven at a time."""

SHORT: tuple[bytes, ...] = (
    *(bytes((n << 1,)) for n in range(64)),
    *(bytes((n << 1 & 0x7F | 0x80, n >> 6)) for n in range(64, SHORT_VALUES)),
)
"""Precomputed varints, which avoid a loop on hot paths."""


def varint(value: int) -> bytes:
    """Encode a signed 64-bit integer."""
    if 0 <= value < SHORT_VALUES:
        return SHORT[value]
    rest = value << 1 if value >= 0 else ~(value << 1)
    out = bytearray()
    while rest > 0x7F:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    out.append(rest)
    return bytes(out)


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Decode a signed varint and return (value, next position). Raises BatchInvalid."""
    if at + 1 < len(data):  # one or two bytes are by far the most common
        low = data[at]
        if low < 0x80:
            return (low >> 1) ^ -(low & 1), at + 1
        high = data[at + 1]
        if high < 0x80:
            return ((low >> 1) - 64 + high * 64) ^ -(low & 1), at + 2
    rest, end = read_unsigned(data, at)
    return (rest >> 1) ^ -(rest & 1), end


def read_unsigned(data: bytes, at: int) -> tuple[int, int]:
    """Decode a varint without zigzag decoding and return (value, next position). Raises BatchInvalid."""
    chunk = data[at : at + VARINT_BYTES_MAX]
    value = 0
    for count, byte in enumerate(chunk):
        value |= (byte & 0x7F) << (7 * count)
        if byte < 0x80:
            if value >> 64:
                break
            return value, at + count + 1
    raise BatchInvalid(f"the batch is damaged at byte {at} of its records: a varint is truncated or over 64 bits")
