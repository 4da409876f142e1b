"""Batch compression codecs: gzip, snappy, lz4 and zstd. Each library is imported on first use.

Decompression stops at `max_bytes`, before allocating more memory. The libraries were chosen by measurement: isal
is 12 times as fast as zlib, and cramjam is used only for snappy.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from plait.wire import Buffer
from plait.wire.errors import BatchInvalid

ZSTD_WINDOW_BYTES_MAX = 8 << 20
"""Maximum zstd window, the size that RFC 8878 (3.1.1.1.2) recommends all decoders support."""
SNAPPY_BLOCK_BYTES = 32 << 10
"""Uncompressed size of a snappy block, as in Kafka's Java client."""

FRAMES_MAX = 16
"""Maximum gzip members or lz4 frames per batch. Limited because decoding each one copies the remaining input."""
SNAPPY_BLOCK_BYTES_MIN = 1 << 10
"""Assumed minimum average size of a snappy block, which bounds the number of blocks."""
ZSTD_READ_BYTES = 256 << 10
"""Read size for zstd streams of unknown length."""

_XERIAL = b"\x82SNAPPY\0"
_XERIAL_HEAD = _XERIAL + struct.pack(">ii", 1, 1)
_SIZE = struct.Struct(">i")


def compress(codec: str, data: bytes) -> bytes:
    """Compress data with one of `header.CODECS`."""
    return _COMPRESS[codec](data)


def decompress(codec: str, data: Buffer, max_bytes: int) -> bytes:
    """Decompress data. Raises BatchInvalid if it is corrupt or expands beyond `max_bytes`."""
    return _DECOMPRESS[codec](bytes(data), max_bytes)


def _too_large(max_bytes: int) -> BatchInvalid:
    return BatchInvalid(
        f"decompressed, the batch has over {max_bytes} bytes, which is the limit; send smaller ones"
    )


def _damaged(codec: str, error: Exception | str) -> BatchInvalid:
    return BatchInvalid(f"the batch's {codec} data is damaged: {error}")


def _identity(data: bytes) -> bytes:
    return data


def _check_size(data: bytes, max_bytes: int) -> bytes:
    if len(data) > max_bytes:
        raise _too_large(max_bytes)
    return data


def _gzip(data: bytes) -> bytes:
    from isal import igzip

    return igzip.compress(data, compresslevel=1, mtime=0)


def _gunzip(data: bytes, max_bytes: int) -> bytes:
    from isal import isal_zlib

    out = []
    remaining = max_bytes + 1
    for _ in range(FRAMES_MAX):
        stream = isal_zlib.decompressobj(31)  # 31: gzip framing
        try:
            out.append(stream.decompress(data, remaining))
        except isal_zlib.error as error:  # type: ignore[misc]  # not an exception in isal's stubs
            raise _damaged("gzip", error) from None
        remaining -= len(out[-1])
        if remaining <= 0:
            raise _too_large(max_bytes)
        if not stream.eof:
            raise _damaged("gzip", "it ends too early")
        data = stream.unused_data
        if not data:
            return b"".join(out)
    raise _damaged("gzip", f"it has over {FRAMES_MAX} members")


def _snap(data: bytes) -> bytes:
    from cramjam import snappy

    out = [_XERIAL_HEAD]
    for at in range(0, len(data), SNAPPY_BLOCK_BYTES):
        block = bytes(snappy.compress_raw(data[at : at + SNAPPY_BLOCK_BYTES]))
        out += (_SIZE.pack(len(block)), block)
    return b"".join(out)


def _unsnap(data: bytes, max_bytes: int) -> bytes:
    if not data.startswith(_XERIAL):
        return _unsnap_block(data, max_bytes, max_bytes)
    out: list[bytes] = []
    remaining = max_bytes
    at = len(_XERIAL_HEAD)
    blocks_max = max_bytes // SNAPPY_BLOCK_BYTES_MIN + FRAMES_MAX
    while at != len(data):
        if at + _SIZE.size > len(data):
            raise _damaged("snappy", "it ends too early")
        if len(out) == blocks_max:
            raise _damaged("snappy", f"it has over {blocks_max} blocks")
        (size,) = _SIZE.unpack_from(data, at)
        at += _SIZE.size
        if not 0 < size <= len(data) - at:
            raise _damaged("snappy", f"a block of {size} bytes")
        block = _unsnap_block(data[at : at + size], remaining, max_bytes)
        remaining -= len(block)
        out.append(block)
        at += size
    return b"".join(out)


def _unsnap_block(data: bytes, remaining: int, max_bytes: int) -> bytes:
    import cramjam

    try:
        if cramjam.snappy.decompress_raw_len(data) > remaining:
            raise _too_large(max_bytes)
        return bytes(cramjam.snappy.decompress_raw(data))
    except cramjam.DecompressionError as error:
        raise _damaged("snappy", str(error)) from None


def _lz4(data: bytes) -> bytes:
    import lz4.frame

    return bytes(lz4.frame.compress(data, block_size=lz4.frame.BLOCKSIZE_MAX64KB, block_linked=False))


def _unlz4(data: bytes, max_bytes: int) -> bytes:
    import lz4.frame

    out = []
    remaining = max_bytes + 1
    for _ in range(FRAMES_MAX):
        stream = lz4.frame.LZ4FrameDecompressor()
        try:
            out.append(stream.decompress(data, remaining))
        except RuntimeError as error:
            raise _damaged("lz4", error) from None
        remaining -= len(out[-1])
        if remaining <= 0:
            raise _too_large(max_bytes)
        if not stream.eof:
            raise _damaged("lz4", "it ends too early")
        data = stream.unused_data or b""
        if not data:
            return b"".join(out)
    raise _damaged("lz4", f"it has over {FRAMES_MAX} frames")


def _zstd(data: bytes) -> bytes:
    import zstandard

    return zstandard.ZstdCompressor(level=3).compress(data)


def _unzstd(data: bytes, max_bytes: int) -> bytes:
    import zstandard

    decompressor = zstandard.ZstdDecompressor(max_window_size=ZSTD_WINDOW_BYTES_MAX)
    out = []
    remaining = max_bytes + 1
    try:
        size = zstandard.frame_content_size(data)
        if size > max_bytes:
            raise _too_large(max_bytes)
        if size >= 0:
            return decompressor.decompress(data, allow_extra_data=False)
        # A truncated stream ends silently here. Decoding the records detects the truncation.
        with decompressor.stream_reader(data) as stream:
            while chunk := stream.read(min(remaining, ZSTD_READ_BYTES)):
                out.append(chunk)
                remaining -= len(chunk)
                if remaining <= 0:
                    raise _too_large(max_bytes)
    except zstandard.ZstdError as error:
        raise _damaged("zstd", error) from None
    return b"".join(out)


_COMPRESS: dict[str, Callable[[bytes], bytes]] = {
    "none": _identity,
    "gzip": _gzip,
    "snappy": _snap,
    "lz4": _lz4,
    "zstd": _zstd,
}
_DECOMPRESS: dict[str, Callable[[bytes, int], bytes]] = {
    "none": _check_size,
    "gzip": _gunzip,
    "snappy": _unsnap,
    "lz4": _unlz4,
    "zstd": _unzstd,
}
