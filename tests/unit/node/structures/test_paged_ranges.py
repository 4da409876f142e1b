"""`PagedRanges`, compared with lists of ranges."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from node.structures.paged_ranges import PAGE_OFFSETS, PagedRanges, paged
from node.structures.ranges import Range, RangeSet, count, intersect, normalize, subtract

END = 1 << 41
OFFSETS = st.builds(
    lambda page, near: max(0, page * PAGE_OFFSETS + near),
    st.sampled_from([0, 1, 2, 5, 1 << 24]),
    st.integers(-6, 6),
)
SPANS = st.tuples(OFFSETS, OFFSETS).map(lambda ends: (min(ends), max(ends)))
RANGES = st.lists(SPANS, max_size=1) | st.lists(OFFSETS.map(lambda offset: (offset, offset)))


@settings(max_examples=500)
@given(st.lists(RANGES, max_size=4), SPANS, RANGES)
def test_operations_match_lists(additions: list[list[Range]], span: Range, others: list[Range]) -> None:
    fast, slow = PagedRanges(), list[Range]()
    for ranges in additions:
        before, slow = slow, normalize(slow + ranges)
        copy = fast.copy()
        assert fast.add(ranges) == count(slow) - count(before)
        assert (list(copy), list(fast), fast[:]) == (before, slow, slow)
    first, last = span
    assert fast.snapshot() == paged(RangeSet(slow).frozen()).snapshot(), "equal sets give equal bytes"
    assert list(PagedRanges.restored(fast.snapshot())) == slow
    assert fast.count_within(first, last) == count(intersect(slow, [span]))
    assert fast.count_within(0, END) == count(slow)
    assert list(fast.complement(first, last)) == subtract([span], slow)
    assert fast.remove_below(first) == count(intersect(slow, [(0, first - 1)]))
    assert list(fast) == intersect(slow, [(first, END)])
    fast.replace_from(last, paged(others))
    assert list(fast) == normalize(
        intersect(slow, [(first, last - 1)]) + intersect(normalize(others), [(last, END)])
    )
