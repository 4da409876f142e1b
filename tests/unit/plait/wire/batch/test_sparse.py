"""Removing records from a batch gives the format that Kafka's log cleaner writes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.wire.batch import BatchBuilder, decompress_body, iterate, positions, read_header
from plait.wire.batch.sparse import has_gaps, offset_deltas, retain_records

BASE = 1_000


def batch_of(count: int, compression: str = "none") -> bytes:
    builder = BatchBuilder(compression=compression, producer_id=7, producer_epoch=1, base_sequence=40)
    for at in range(count):
        builder.append(b"value %d" % at * (at % 5), b"key %d" % at, [("h", b"%d" % at)], timestamp_ms=500 + at)
    return builder.build(BASE)


def ranges_of(offsets: set[int]) -> list[tuple[int, int]]:
    return [(offset, offset) for offset in sorted(offsets)]


@given(
    st.integers(1, 200),
    st.lists(st.sets(st.integers(BASE - 5, BASE + 205)), min_size=1, max_size=3),
    st.sampled_from(["none", "gzip", "lz4"]),
)
def test_retained_records_are_unchanged(count: int, kept: list[set[int]], compression: str) -> None:
    batch = batch_of(count, compression)
    expected = list(iterate(batch))
    for offsets in kept:  # one that was thinned can be thinned again
        left = retain_records(batch, ranges_of(offsets))
        fewer = [record for record in expected if record.offset in offsets]
        assert (left is None) == (fewer == expected)
        batch, expected = left or batch, fewer
        assert list(iterate(batch)) == expected
        header = read_header(batch)
        assert (header.base_offset, header.last_offset, header.count) == (BASE, BASE + count - 1, len(expected))
        assert (header.producer_id, header.base_sequence, header.max_timestamp_ms) == (7, 40, 499 + count)
        body = decompress_body(batch, header)
        deltas = offset_deltas(body, header, positions(body))
        assert [BASE + delta for delta in deltas] == [record.offset for record in expected]


@pytest.mark.parametrize("kept", [[(0, 2_000)], [(BASE, BASE + 1), (BASE + 2, BASE + 3)]])
def test_a_batch_that_loses_nothing_is_left_alone(kept: list[tuple[int, int]]) -> None:
    assert retain_records(batch_of(4), kept) is None


def test_a_batch_may_be_left_without_records() -> None:
    left = retain_records(batch_of(4), [])
    assert left is not None
    assert has_gaps(read_header(left))
    assert list(iterate(left)) == []
