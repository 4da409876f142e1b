"""LZ4 frames are read as the reference library reads them."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.wire.batch.compression import compress, compress_chunks, decompress, decompress_chunks
from plait.wire.errors import BatchInvalid

reference = pytest.importorskip("lz4.frame")
WORDS = [random.Random(number).randbytes(300) for number in range(100)]
TEXT = b"".join(random.Random(0).choices(WORDS, k=20_000))
OPTIONS = st.fixed_dictionaries(
    dict.fromkeys(["block_linked", "block_checksum", "content_checksum", "store_size"], st.booleans())
    | {"block_size": st.integers(4, 7)}
)


@given(OPTIONS, st.sampled_from([0, 1, 70_000, 1 << 20, len(TEXT)]))
def test_every_kind_of_frame_is_read_in_bounded_chunks(options, size):
    chunks = list(decompress_chunks("lz4", reference.compress(TEXT[:size], **options), size))
    assert b"".join(chunks) == TEXT[:size]
    assert max(map(len, chunks)) <= 5 << 20


@given(OPTIONS)
def test_a_changed_byte_has_the_same_result_as_in_the_reference(options):
    frame = reference.compress(b"abcd" * 20 + b"the end", **options)
    for at in range(len(frame)):
        for mask in 1, 0x80:
            changed = frame[:at] + bytes([frame[at] ^ mask]) + frame[at + 1 :]
            try:
                expected, used = reference.decompress(changed, return_bytes_read=True)
            except RuntimeError:
                used = None
            if used == len(changed):
                assert decompress("lz4", changed, 1_000) == expected
            else:
                with pytest.raises(BatchInvalid):
                    decompress("lz4", changed, 1_000)


def test_written_frames_have_independent_blocks_as_kafka_requires():
    for frame in compress("lz4", TEXT), b"".join(compress_chunks("lz4", [TEXT[:9], b"", TEXT[9:]])):
        assert (reference.decompress(frame), reference.get_frame_info(frame)["block_linked"]) == (TEXT, False)


def test_skippable_frames_are_skipped_and_floods_of_blocks_are_refused():
    frame = compress("lz4", b"a")
    assert decompress("lz4", b"\x51\x2a\x4d\x18\2\0\0\0ab" + frame, 1) == b"a"
    with pytest.raises(BatchInvalid, match="over 10000"):
        decompress("lz4", frame[:7] + frame[7:-4] * 1_000 + frame[-4:], 10_000)
