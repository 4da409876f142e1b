"""What test_ranges.py shares with other tests."""

from __future__ import annotations

from hypothesis import strategies as st

from node.structures.ranges import Range

OFFSETS = st.integers(0, 40)
RANGES = st.tuples(OFFSETS, OFFSETS)


def offsets_of(pieces: list[Range]) -> set[int]:
    return {offset for first, last in pieces for offset in range(first, last + 1)}


def ranges_of(offsets: set[int]) -> list[Range]:
    """Reference implementation of range normalization."""
    result: list[Range] = []
    for offset in sorted(offsets):
        if result and result[-1][1] == offset - 1:
            result[-1] = (result[-1][0], offset)
        else:
            result.append((offset, offset))
    return result
