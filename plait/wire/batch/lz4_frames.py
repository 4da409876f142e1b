"""Decompresses an LZ4 frame in bounded parts.

cramjam decodes only whole frames, and `lz4`, which streams, lacks wheels for musl and for new Pythons. So each run
of blocks is passed to cramjam as a frame of its own.
"""

from __future__ import annotations

from collections.abc import Generator

import cramjam
from xxhash import xxh32, xxh32_intdigest

PART_BYTES = 1 << 20
"""A part ends with the block that could take it to this size. A block has at most 4 MiB."""

_MAGIC = b"\x04\x22\x4d\x18"
_SKIPPABLE_MAGIC = 0x184D2A50
_INDEPENDENT, _BLOCK_CHECKSUMS, _CONTENT_SIZE, _CONTENT_CHECKSUM, _DICTIONARY = 0x20, 0x10, 0x08, 0x04, 0x01
_UNCOMPRESSED = 1 << 31
_END = bytes(4)
_HISTORY_BYTES = 64 << 10
_RATIO_MAX = 255


def read_frame(data: memoryview, blocks_max: int) -> Generator[bytes, None, int]:
    """Yield the content of the first frame, and return the frame's size.

    Raises ValueError if it is damaged, or OverflowError if it has too many blocks.
    """
    if _number(data, 0) & ~0xF == _SKIPPABLE_MAGIC:
        _number(data, end := 8 + _number(data, 4), 0)
        return end
    flags, sizes = _number(data, 4, 1), _number(data, 5, 1)
    at = 7 + (8 if flags & _CONTENT_SIZE else 0) + (4 if flags & _DICTIONARY else 0)
    if data[:4] != _MAGIC or _number(data, at - 1, 1) != _header_checksum(data[4 : at - 1]):
        raise ValueError("its header is invalid")
    descriptor = bytes([flags & ~(_CONTENT_SIZE | _CONTENT_CHECKSUM | _DICTIONARY), sizes])
    header = _MAGIC + descriptor + bytes([_header_checksum(descriptor)])
    block_bytes_max, checksum_bytes = 256 << 2 * (sizes >> 4), 4 if flags & _BLOCK_CHECKSUMS else 0
    content, content_bytes, history = xxh32(), 0, b""
    start, part_bytes_max = at, 0
    for _ in range(blocks_max + 1):
        if word := _number(data, at):
            size = word & ~_UNCOMPRESSED
            at += 4 + size + checksum_bytes
            part_bytes_max += min(block_bytes_max, _RATIO_MAX * size)
            if part_bytes_max < PART_BYTES:
                continue
        try:
            frame = b"".join([header, _stored(history, checksum_bytes), data[start:at], _END])
            part = bytes(memoryview(cramjam.lz4.decompress(frame))[len(history) :])
        except cramjam.DecompressionError as error:
            raise ValueError(error) from None
        if not flags & _INDEPENDENT:
            history = (history + part[-_HISTORY_BYTES:])[-_HISTORY_BYTES:]
        if flags & _CONTENT_CHECKSUM:
            content.update(part)
        start, part_bytes_max, content_bytes = at, 0, content_bytes + len(part)
        yield part
        if not word:
            break
    else:
        raise OverflowError
    if flags & _CONTENT_SIZE and _number(data, 6, 8) not in (0, content_bytes):
        raise ValueError("its size is not the declared one")
    if flags & _CONTENT_CHECKSUM and _number(data, at + 4) != content.intdigest():
        raise ValueError("its checksum is wrong")
    return at + (8 if flags & _CONTENT_CHECKSUM else 4)


def _number(data: memoryview, at: int, size: int = 4) -> int:
    if at + size > len(data):
        raise ValueError("it ends too early")
    return int.from_bytes(data[at : at + size], "little")


def _header_checksum(descriptor: bytes | memoryview) -> int:
    return xxh32_intdigest(descriptor) >> 8 & 0xFF


def _stored(history: bytes, checksum_bytes: int) -> bytes:
    """Return an uncompressed block with the content that linked blocks may refer to."""
    if not history:
        return b""
    checksum = xxh32_intdigest(history).to_bytes(4, "little") if checksum_bytes else b""
    return (len(history) | _UNCOMPRESSED).to_bytes(4, "little") + history + checksum
