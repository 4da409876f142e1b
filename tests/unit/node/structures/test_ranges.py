"""Range sets and lists behave as sets of offsets do."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.structures import ranges
from node.structures.ranges import Range, RangeSet
from tests.unit.node.structures.ranges_helpers import OFFSETS, RANGES, offsets_of, ranges_of

OPERATIONS = st.lists(st.tuples(st.sampled_from(["add", "remove", "take"]), RANGES), max_size=30)


@pytest.fixture(scope="module", autouse=True, params=[4, ranges.BLOCK_EDGES_MAX])
def _blocks(request: pytest.FixtureRequest) -> Iterator[None]:
    """Also run with tiny blocks, so that sets span many of them."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ranges, "BLOCK_EDGES_MAX", request.param)
        yield


@given(OPERATIONS)
def test_range_set_matches_a_set(operations: list[tuple[str, Range]]) -> None:
    fast = RangeSet()
    slow: set[int] = set()
    for name, (first, last) in operations:
        span = set(range(first, last + 1))
        if name == "add":
            assert fast.add(first, last) == len(span - slow)
            slow |= span
        elif name == "remove":
            assert fast.remove(first, last) == len(span & slow)
            slow -= span
        else:
            lowest = ranges_of(set(sorted(slow)[:last]))[:first]
            assert fast.take(last, first) == lowest
            slow -= offsets_of(lowest)
        assert list(fast) == ranges_of(slow)
        assert all(len(block) <= ranges.BLOCK_EDGES_MAX for block in fast._blocks)
        assert fast.count == len(slow)
        assert len(fast) == len(ranges_of(slow))
        assert bool(fast) == bool(slow)
        assert (fast.first, fast.last) == ((min(slow), max(slow)) if slow else (None, None))
        assert [offset in fast for offset in range(42)] == [offset in slow for offset in range(42)]


@given(st.sets(OFFSETS), RANGES)
def test_range_queries_match_a_set(offsets: set[int], asked: Range) -> None:
    fast = RangeSet(ranges_of(offsets))
    first, last = asked
    span = set(range(first, last + 1))
    assert fast.within(first, last) == ranges_of(offsets & span)
    assert fast.missing(first, last) == ranges_of(span - offsets)
    assert list(fast.ranges_from(first)) == ranges_of({offset for offset in offsets if offset >= first})
    if first <= last:
        assert fast.covers(first, last) == (span <= offsets)
        assert fast.frozen().count_within(first, last) == len(span & offsets)
    frozen = fast.frozen()
    fast.remove(first, last)
    assert list(frozen) == ranges_of(offsets)


@given(st.lists(RANGES), st.lists(RANGES))
def test_range_list_operations_match_set_operations(some: list[Range], others: list[Range]) -> None:
    left, right = ranges.normalize(some), ranges.normalize(others)
    assert left == ranges_of(offsets_of(some))
    assert ranges.intersect(left, right) == ranges_of(offsets_of(some) & offsets_of(others))
    assert ranges.subtract(left, right) == ranges_of(offsets_of(some) - offsets_of(others))
    assert ranges.count(left) == len(offsets_of(some))


@given(st.sets(OFFSETS))
def test_fill_equals_repeated_add(offsets: set[int]) -> None:
    filled = RangeSet([(3, 7)])
    filled.fill(ranges_of(offsets))
    assert filled == RangeSet((offset, offset) for offset in offsets)
    assert filled.count == len(offsets)


def test_adjacent_ranges_merge() -> None:
    both = RangeSet([(0, 4), (5, 9)])
    assert list(both) == [(0, 9)]
    assert len(both) == 1


def test_update_changes_few_blocks() -> None:
    many = RangeSet((2 * at, 2 * at) for at in range(10_000))
    before = [block[:] for block in many._blocks]
    many.remove(10_000, 10_000)
    many.add(5_001, 5_001)
    assert sum(block not in before for block in many._blocks) <= 4


def test_extend_merges_only_adjacent_ranges() -> None:
    pieces = [(0, 4)]
    ranges.extend(pieces, 5, 6)
    ranges.extend(pieces, 8, 9)
    assert pieces == [(0, 6), (8, 9)]


def test_range_set_is_unhashable() -> None:
    with pytest.raises(TypeError):
        hash(RangeSet())
