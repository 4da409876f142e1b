"""The write buffer: ordering, coalescing, zero-copy sends and watermarks."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gateways.common.write_buffer import JOIN_BYTES_MAX, SEND_BYTES, WriteBuffer


class Watched(WriteBuffer):
    def __init__(self, high_bytes: int = 1000, low_bytes: int = 100) -> None:
        self.events: list[str] = []
        super().__init__(
            high_bytes,
            low_bytes,
            lambda: self.events.append("first"),
            lambda: self.events.append("crowded"),
            lambda: self.events.append("relieved"),
        )


def test_small_frames_are_coalesced() -> None:
    buffer = Watched()
    for number in range(10):
        buffer.append([b"head%d" % number, b"body"])
    assert buffer.take() == b"".join(b"head%dbody" % number for number in range(10))
    assert buffer.take() == b""
    assert buffer.size_bytes == 0


def test_notifies_only_on_becoming_non_empty() -> None:
    buffer = Watched()
    buffer.append([b"a"])
    buffer.append([b"b"])
    buffer.take()
    buffer.append([b"c"])
    assert buffer.events == ["first", "first"]


def test_large_buffer_is_sliced_without_copying() -> None:
    buffer = Watched()
    large = bytes(SEND_BYTES + 10)
    buffer.append([b"head", large])
    assert buffer.take() == b"head"
    first = buffer.take()
    assert isinstance(first, memoryview)
    assert first.obj is large
    assert len(first) == SEND_BYTES
    assert len(buffer.take()) == 10


def test_full_from_high_watermark_until_low_watermark() -> None:
    buffer = Watched(high_bytes=JOIN_BYTES_MAX * 3, low_bytes=JOIN_BYTES_MAX)
    piece = bytes(JOIN_BYTES_MAX + 1)
    for _ in range(2):
        buffer.append([piece])
    assert not buffer.full
    buffer.append([piece])
    assert buffer.full
    buffer.take()
    buffer.take()
    assert buffer.full
    buffer.take()
    assert not buffer.full
    assert buffer.events == ["first", "crowded", "relieved"]


@given(
    st.lists(
        st.lists(st.sampled_from([0, 1, 100, 65_536, 65_537, 90_000, 300_000]), min_size=1, max_size=3), max_size=8
    ),
    st.data(),
)
def test_bytes_come_out_in_order_and_are_counted(frames: list[list[int]], data: st.DataObject) -> None:
    buffer = Watched(high_bytes=100_000, low_bytes=50_000)
    put, got = bytearray(), bytearray()
    for number, sizes in enumerate(frames):
        buffers = [bytes([number]) * size for size in sizes]
        buffer.append(buffers)
        put += b"".join(buffers)
        if data.draw(st.booleans()):
            got += buffer.take()
        assert buffer.size_bytes == len(put) - len(got)
    while piece := buffer.take():
        assert len(piece) <= SEND_BYTES
        got += piece
    assert got == put
    assert buffer.size_bytes == 0
    assert not buffer.full
