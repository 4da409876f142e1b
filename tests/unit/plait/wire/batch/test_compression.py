"""Compression codecs: round trips, corrupt input and decompression bombs."""

from __future__ import annotations

import random
import struct
import tracemalloc

import cramjam
import pytest
import zstandard
from isal import igzip

from plait.wire.batch.compression import (
    FRAMES_MAX,
    SNAPPY_BLOCK_BYTES_MIN,
    ZSTD_WINDOW_BYTES_MAX,
    compress,
    decompress,
)
from plait.wire.batch.header import CODECS
from plait.wire.errors import BatchInvalid

MIB = 1 << 20
REAL = CODECS[1:]
TEXT = b"".join(b"line %d of something that repeats\n" % (n % 1000) for n in range(20_000))
NOISE = random.Random(7).randbytes(300_000)
XERIAL = b"\x82SNAPPY\0" + struct.pack(">ii", 1, 1)


def zstd_stream(data: bytes, **parameters: int) -> bytes:
    """As a streaming producer writes it: without the size in front."""
    settings = zstandard.ZstdCompressionParameters.from_level(3, write_content_size=False, **parameters)
    writer = zstandard.ZstdCompressor(compression_params=settings).compressobj()
    return writer.compress(data) + writer.flush()


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("data", [b"", b"a", TEXT, NOISE], ids=["empty", "one", "text", "noise"])
def test_compression_round_trips(codec, data):
    assert decompress(codec, memoryview(compress(codec, data)), len(data)) == data


@pytest.mark.parametrize("codec", REAL)
def test_the_limit_is_exact(codec):
    packed = compress(codec, TEXT)
    assert decompress(codec, packed, len(TEXT)) == TEXT
    with pytest.raises(BatchInvalid, match="over"):
        decompress(codec, packed, len(TEXT) - 1)


@pytest.mark.parametrize("codec", ["gzip", "snappy", "lz4"])
def test_truncated_data_is_rejected(codec):
    packed = compress(codec, NOISE)
    for cut in (1, 5, len(packed) // 2, len(packed) - 1):
        with pytest.raises(BatchInvalid, match=codec):
            decompress(codec, packed[:-cut], MIB)


@pytest.mark.parametrize("codec", REAL)
@pytest.mark.parametrize("data", [b"", b"\1", b"garbage that is no stream at all", b"\xff" * 100])
def test_garbage_is_refused(codec, data):
    with pytest.raises(BatchInvalid, match=codec):
        decompress(codec, data, MIB)


def xerial_block(data):
    block = bytes(cramjam.snappy.compress_raw(data))
    return XERIAL + struct.pack(">i", len(block)) + block


@pytest.mark.parametrize(
    ("codec", "pack"),
    [
        ("gzip", igzip.compress),
        ("snappy", xerial_block),
        ("lz4", lambda data: compress("lz4", data)),
        ("lz4", lambda data: bytes(cramjam.lz4.compress(data, level=0))),
        ("zstd", lambda data: zstandard.ZstdCompressor().compress(data)),
        ("zstd", zstd_stream),
    ],
)
def test_decompression_bomb_is_rejected_with_bounded_memory(codec, pack):
    bomb = pack(bytes(256 * MIB))
    decompress(codec, compress(codec, b"import the library first"), MIB)
    tracemalloc.start()
    try:
        with pytest.raises(BatchInvalid, match=str(MIB)):
            decompress(codec, bomb, MIB)
        assert tracemalloc.get_traced_memory()[1] < len(bomb) + 8 * MIB
    finally:
        tracemalloc.stop()


def test_declared_size_is_not_trusted():
    raw = bytearray(zstandard.ZstdCompressor().compress(b"x" * 1000))
    assert zstandard.frame_content_size(bytes(raw)) == 1000
    raw[5:7] = b"\xff\xff"  # the size field: 65535 + 256
    with pytest.raises(BatchInvalid):
        decompress("zstd", bytes(raw), MIB)
    with pytest.raises(BatchInvalid):
        decompress("snappy", b"\xff\xff\xff\xff\x0f" + b"abc", MIB)


def test_zstd_streams_without_a_size_are_read():
    assert decompress("zstd", zstd_stream(TEXT), MIB) == TEXT


def test_a_zstd_window_may_be_as_large_as_its_limit():
    log = ZSTD_WINDOW_BYTES_MAX.bit_length() - 1
    assert decompress("zstd", zstd_stream(TEXT, window_log=log), MIB) == TEXT
    with pytest.raises(BatchInvalid, match="zstd"):
        decompress("zstd", zstd_stream(TEXT, window_log=log + 1), MIB)


def test_snappy_is_read_with_and_without_framing():
    raw = bytes(cramjam.snappy.compress_raw(TEXT))
    assert decompress("snappy", raw, MIB) == TEXT
    assert decompress("snappy", XERIAL + struct.pack(">i", len(raw)) + raw, MIB) == TEXT


@pytest.mark.parametrize("size", [0, -1, 1 << 30])
def test_a_snappy_block_of_impossible_size_is_refused(size):
    with pytest.raises(BatchInvalid, match="block"):
        decompress("snappy", XERIAL + struct.pack(">i", size) + b"abc", MIB)


@pytest.mark.parametrize("count", [FRAMES_MAX, FRAMES_MAX + 1])
@pytest.mark.parametrize("codec", ["gzip", "lz4"])
def test_concatenated_frames_are_limited(codec, count):
    packed = compress(codec, b"abc") * count
    if count <= FRAMES_MAX:
        assert decompress(codec, packed, MIB) == b"abc" * count
        return
    with pytest.raises(BatchInvalid, match="over 16"):
        decompress(codec, packed, MIB)


def test_a_flood_of_tiny_snappy_blocks_is_refused():
    block = bytes(cramjam.snappy.compress_raw(b"a"))
    framed = struct.pack(">i", len(block)) + block
    most = MIB // SNAPPY_BLOCK_BYTES_MIN + FRAMES_MAX
    assert decompress("snappy", XERIAL + framed * most, MIB) == b"a" * most
    with pytest.raises(BatchInvalid, match="blocks"):
        decompress("snappy", XERIAL + framed * (most + 1), MIB)
