"""Packed ranges behave as sets of offsets do."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from node.structures.packed_ranges import PackedRanges
from node.structures.ranges import Range, normalize
from node.structures.run_map import HIGHEST_OFFSET
from tests.unit.node.structures.ranges_helpers import OFFSETS, RANGES, offsets_of, ranges_of


@given(st.lists(st.tuples(st.booleans(), RANGES), max_size=30), RANGES, st.integers(1, 4))
def test_packed_ranges_match_a_set(operations: list[tuple[bool, Range]], asked: Range, most: int) -> None:
    fast, slow = PackedRanges(), set[int]()
    for adds, (first, last) in operations:
        span = set(range(first, last + 1))
        if not adds:
            gone = normalize([(first, first + 1), (last, last + 3)])
            fast.remove(gone)
            slow -= offsets_of(gone)
        elif span:
            fast.add(first, last)
            slow |= span
        assert list(fast) == ranges_of(slow)
    assert (len(fast), bool(fast), fast.first) == (len(ranges_of(slow)), bool(slow), min(slow, default=None))
    assert [offset in fast for offset in range(42)] == [offset in slow for offset in range(42)]
    assert list(PackedRanges.restored(fast.snapshot())) == list(PackedRanges(ranges_of(slow))) == list(fast)
    first, last = asked
    if first <= last:
        touched = [each for each in ranges_of(slow) if offsets_of([each]) & set(range(first, last + 1))]
        assert fast.overlapping(first, last) == touched
        assert fast.count_overlapping(first, last) == len(touched)
    following = [low for low, high in ranges_of(slow) if high >= first][most:]
    assert fast.chunk_end(first, most) == (following[0] if following else HIGHEST_OFFSET)


@given(st.sets(OFFSETS))
def test_adjacent_ranges_merge(offsets: set[int]) -> None:
    fast = PackedRanges()
    for offset in offsets:
        fast.add(offset, offset)
    assert list(fast) == ranges_of(offsets)
