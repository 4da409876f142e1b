"""Batch compression codecs: gzip, snappy, lz4 and zstd. Each library is imported on first use.

Decompression yields bounded chunks, and stops at `max_bytes`. The libraries were chosen by measurement: isal
is 12 times as fast as zlib, and cramjam does not stream zstd.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator

from plait.wire import Buffer
from plait.wire.errors import BatchInvalid

ZSTD_WINDOW_BYTES_MAX = 128 << 20
"""Maximum zstd window, which level 22 uses. The decoder touches no more of it than it has decoded."""
CHUNK_BYTES = 1 << 20
"""Maximum size of a decompressed chunk of gzip data."""
SNAPPY_BLOCK_BYTES_MAX = 65 << 20
"""Maximum decompressed size of a snappy block, which cannot be decoded in parts."""
SNAPPY_BLOCK_BYTES = 32 << 10
"""Uncompressed size of a snappy block, as in Kafka's Java client."""

FRAMES_MAX = 16
"""Maximum gzip members or lz4 frames per batch. Limited because each needs a new decoder."""
SNAPPY_BLOCK_BYTES_MIN = 1 << 10
"""Assumed minimum average size of a snappy block, which bounds the number of blocks."""
LZ4_BLOCK_BYTES_MIN = 64
"""The same for an lz4 block."""
ZSTD_READ_BYTES = 256 << 10
"""Read size for zstd streams."""
ZSTD_WHOLE_BYTES_MAX = 16 << 20
"""Maximum declared size of zstd data that is decoded in one call, which is faster and needs no window."""

_XERIAL = b"\x82SNAPPY\0"
_XERIAL_HEAD = _XERIAL + struct.pack(">ii", 1, 1)
_GZIP_FRAMING = 31
_SIZE = struct.Struct(">i")


def compress(codec: str, data: bytes) -> bytes:
    """Compress data with one of `header.CODECS`."""
    return _COMPRESS[codec](data)


def compress_chunks(codec: str, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Like `compress`, for data that is too large to hold. Joined, the results are one frame."""
    return _COMPRESS_CHUNKS[codec](chunks)


def decompress(codec: str, data: Buffer, max_bytes: int) -> bytes:
    """Decompress data. Raises BatchInvalid if it is corrupt or expands beyond `max_bytes`."""
    return b"".join(decompress_chunks(codec, data, max_bytes))


def decompress_chunks(codec: str, data: Buffer, max_bytes: int) -> Iterator[bytes]:
    """Like `decompress`, but in bounded memory. The error may follow some chunks."""
    remaining = max_bytes
    for chunk in _DECOMPRESS[codec](bytes(data), max_bytes):
        remaining -= len(chunk)
        if remaining < 0:
            raise _too_large(max_bytes)
        yield chunk


def _too_large(max_bytes: int) -> BatchInvalid:
    return BatchInvalid(
        f"decompressed, the batch has over {max_bytes} bytes, which is the limit; send smaller ones"
    )


def _damaged(codec: str, error: Exception | str) -> BatchInvalid:
    return BatchInvalid(f"the batch's {codec} data is damaged: {error}")


def _identity(data: bytes) -> bytes:
    return data


def _gzip(data: bytes) -> bytes:
    from isal import igzip

    return igzip.compress(data, compresslevel=1, mtime=0)


def _gzip_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    from isal import isal_zlib

    stream = isal_zlib.compressobj(1, wbits=_GZIP_FRAMING)
    yield from map(stream.compress, chunks)
    yield stream.flush()


def _gunzip(data: bytes, max_bytes: int) -> Iterator[bytes]:
    from isal import igzip_lib

    for _ in range(FRAMES_MAX):
        stream = igzip_lib.IgzipDecompressor(igzip_lib.DECOMP_GZIP)
        while not stream.eof:
            try:
                chunk = stream.decompress(data, min(max_bytes + 1, CHUNK_BYTES))
            except igzip_lib.IsalError as error:  # type: ignore[misc]  # not an exception in isal's stubs
                raise _damaged("gzip", error) from None
            if not chunk and not stream.eof:
                raise _damaged("gzip", "it ends too early")
            yield chunk
            data = b""
        data = stream.unused_data
        if not data:
            return
    raise _damaged("gzip", f"it has over {FRAMES_MAX} members")


def _snap(data: bytes) -> bytes:
    return b"".join(_snap_chunks([data]))


def _snap_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    from cramjam import snappy

    yield _XERIAL_HEAD
    for data in chunks:
        for at in range(0, len(data), SNAPPY_BLOCK_BYTES):
            block = bytes(snappy.compress_raw(data[at : at + SNAPPY_BLOCK_BYTES]))
            yield _SIZE.pack(len(block)) + block


def _unsnap(data: bytes, max_bytes: int) -> Iterator[bytes]:
    block_bytes_max = min(max_bytes, SNAPPY_BLOCK_BYTES_MAX)
    if not data.startswith(_XERIAL):
        yield _unsnap_block(data, block_bytes_max)
        return
    at = len(_XERIAL_HEAD)
    blocks_max = block_bytes_max // SNAPPY_BLOCK_BYTES_MIN + FRAMES_MAX
    for _ in range(blocks_max):
        if at == len(data):
            break
        if at + _SIZE.size > len(data):
            raise _damaged("snappy", "it ends too early")
        (size,) = _SIZE.unpack_from(data, at)
        at += _SIZE.size
        if not 0 < size <= len(data) - at:
            raise _damaged("snappy", f"a block of {size} bytes")
        yield _unsnap_block(data[at : at + size], block_bytes_max)
        at += size
    if at != len(data):
        raise _damaged("snappy", f"it has over {blocks_max} blocks")


def _unsnap_block(data: bytes, max_bytes: int) -> bytes:
    import cramjam

    try:
        if cramjam.snappy.decompress_raw_len(data) > max_bytes:
            raise _too_large(max_bytes)
        return bytes(cramjam.snappy.decompress_raw(data))
    except cramjam.DecompressionError as error:
        raise _damaged("snappy", str(error)) from None


def _lz4(data: bytes) -> bytes:
    return b"".join(_lz4_chunks([data]))


def _lz4_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    from cramjam import lz4

    stream = lz4.Compressor(level=0, content_checksum=False, block_linked=False)
    for data in chunks:
        stream.compress(data)
        yield bytes(stream.flush())
    yield bytes(stream.finish())


def _unlz4(data: bytes, max_bytes: int) -> Iterator[bytes]:
    from plait.wire.batch.lz4_frames import read_frame

    rest = memoryview(data)
    for _ in range(FRAMES_MAX):
        try:
            size = yield from read_frame(rest, max_bytes // LZ4_BLOCK_BYTES_MIN + FRAMES_MAX)
        except ValueError as error:
            raise _damaged("lz4", error) from None
        except OverflowError:
            raise _too_large(max_bytes) from None
        if not (rest := rest[size:]):
            return
    raise _damaged("lz4", f"it has over {FRAMES_MAX} frames")


def _zstd(data: bytes) -> bytes:
    import zstandard

    return zstandard.ZstdCompressor(level=3).compress(data)


def _zstd_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    import zstandard

    stream = zstandard.ZstdCompressor(level=3).compressobj()
    yield from map(stream.compress, chunks)
    yield stream.flush()


def _unzstd(data: bytes, max_bytes: int) -> Iterator[bytes]:
    import zstandard

    decompressor = zstandard.ZstdDecompressor(max_window_size=ZSTD_WINDOW_BYTES_MAX)
    try:
        size = zstandard.frame_content_size(data)
        if size > max_bytes:
            raise _too_large(max_bytes)
        if 0 <= size <= ZSTD_WHOLE_BYTES_MAX:
            yield decompressor.decompress(data, allow_extra_data=False)
            return
        # A truncated stream ends silently here. Decoding the records detects the truncation.
        with decompressor.stream_reader(data) as stream:
            while chunk := stream.read(min(max_bytes + 1, ZSTD_READ_BYTES)):
                yield chunk
    except zstandard.ZstdError as error:
        raise _damaged("zstd", error) from None


_COMPRESS: dict[str, Callable[[bytes], bytes]] = {
    "none": _identity,
    "gzip": _gzip,
    "snappy": _snap,
    "lz4": _lz4,
    "zstd": _zstd,
}
_COMPRESS_CHUNKS: dict[str, Callable[[Iterable[bytes]], Iterator[bytes]]] = {
    "none": iter,
    "gzip": _gzip_chunks,
    "snappy": _snap_chunks,
    "lz4": _lz4_chunks,
    "zstd": _zstd_chunks,
}
_DECOMPRESS: dict[str, Callable[[bytes, int], Iterable[bytes]]] = {
    "none": lambda data, _: [data],
    "gzip": _gunzip,
    "snappy": _unsnap,
    "lz4": _unlz4,
    "zstd": _unzstd,
}
