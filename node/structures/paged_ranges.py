"""An offset set for millions of ranges, which takes 4 bytes per range and is cheap to copy.

The set stores sorted edges: first, last + 1, first, last + 1, and so on. A page holds the low 16 bits of the edges
that share their other bits. Pages are immutable: copies share them, and an update replaces only those it touches.
"""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, groupby
from typing import Any, overload

from node.structures.int_codec import pack, unpack
from node.structures.ranges import Range, Ranges, normalize
from node.structures.run_map import HIGHEST_OFFSET
from replication.storage.ranges import CountingRanges

PAGE_OFFSETS = 1 << 16
_LOW = 0 if sys.byteorder == "little" else 3  # the position of the low 16 bits in a 64-bit integer


class _Page:
    __slots__ = ("_whole", "base", "lows")

    def __init__(self, base: int, lows: array[int]) -> None:
        self.base = base
        self.lows = lows
        self._whole: int | None = None

    def edges(self, start: int, stop: int) -> array[int]:
        lows = self.lows[start:stop]
        words = array("H", array("q", (self.base,)).tobytes()) * len(lows)
        words[_LOW::4] = lows
        return array("q", words.tobytes())

    def alternating_sum(self, start: int, stop: int) -> int:
        """Return -edges[start] + edges[start + 1] - edges[start + 2] and so on."""
        is_whole = stop - start == len(self.lows)
        if is_whole and self._whole is not None:
            return self._whole
        found = sum(self.lows[start + 1 : stop : 2]) - sum(self.lows[start:stop:2])
        found -= self.base * ((stop - start) % 2)
        if is_whole:
            self._whole = found
        return found


class PagedRanges(CountingRanges):
    """A mutable set of non-negative offsets, read as a sequence of ranges. Threads may read a copy."""

    __slots__ = ("_bases", "_pages", "_ranks")

    def __init__(self, pages: Iterable[_Page] = ()) -> None:
        self._pages = list(pages)  # none is empty
        self._bases = [page.base for page in self._pages]
        self._ranks = [0, *accumulate(len(page.lows) for page in self._pages)]  # the edges before each page

    @classmethod
    def from_edges(cls, edges: array[int]) -> PagedRanges:
        return cls(_Page(*each) for each in _split(edges).items())

    def copy(self) -> PagedRanges:
        return PagedRanges(self._pages)

    def __len__(self) -> int:
        """Count the ranges, not the offsets."""
        return self._ranks[-1] // 2

    @overload
    def __getitem__(self, at: int) -> Range: ...

    @overload
    def __getitem__(self, at: slice) -> Sequence[Range]: ...

    def __getitem__(self, at: int | slice) -> Range | Sequence[Range]:
        if isinstance(at, slice):
            return [self[each] for each in range(len(self))[at]]
        at = range(len(self))[at]
        return self.edge(2 * at), self.edge(2 * at + 1) - 1

    def __iter__(self) -> Iterator[Range]:
        edges = (page.base + low for page in self._pages for low in page.lows)
        return ((first, stop - 1) for first, stop in zip(edges, edges, strict=True))

    def rank(self, offset: int) -> int:
        """Count the edges up to `offset`. The result is odd if the offset is in the set."""
        at = bisect_right(self._bases, offset) - 1
        return self._ranks[at] + bisect_right(self._pages[at].lows, offset - self._bases[at]) if at >= 0 else 0

    def edge(self, rank: int) -> int:
        """Return the edge that has `rank` edges before it."""
        at = bisect_right(self._ranks, rank) - 1
        return self._bases[at] + self._pages[at].lows[rank - self._ranks[at]]

    def edges(self, low: int, high: int) -> array[int]:
        """Return the edges from rank `low` to the exclusive rank `high`."""
        found = array("q")
        for page, start, stop in self._spans(low, high):
            found += page.edges(start, stop)
        return found

    def count_within(self, first: int, last: int) -> int:
        rank, high = self.rank(first), self.rank(last + 1)
        found = (last + 1) * (high % 2) - first * (rank % 2)
        for page, start, stop in self._spans(rank, high):
            found += page.alternating_sum(start, stop) * (-1 if rank % 2 else 1)
            rank += stop - start
        return found

    def complement(self, first: int, last: int) -> PagedRanges:
        """Return the offsets of first..last that are not in the set."""
        found = PagedRanges(page for page, _, _ in self._spans(self.rank(first), self.rank(last)))
        found._replace(0, first, array("q", () if self.rank(first) % 2 else (first,)))
        found._replace(last + 1, HIGHEST_OFFSET, array("q", () if self.rank(last) % 2 else (last + 1,)))
        return found

    def add(self, ranges: Iterable[Range]) -> int:
        """Add ranges in any order, and return the number of new offsets."""
        added = 0
        for _, group in groupby(normalize(ranges), key=lambda each: each[0] // PAGE_OFFSETS):
            fresh = list(group)
            low, high = self.rank(fresh[0][0] - 1), self.rank(fresh[-1][1] + 1)
            before = self.edges(low - low % 2, high + high % 2)  # with the ranges that touch either end
            merged = _union(before, fresh)
            added += _size(merged) - _size(before)
            self._replace(merged[0], merged[-1], merged)
        return added

    def remove_below(self, offset: int) -> int:
        """Remove the offsets below `offset`, and return their number."""
        if not (rank := self.rank(offset)):
            return 0
        removed = self.count_within(0, offset - 1)
        self._replace(0, offset, array("q", (offset,) * (rank % 2)))
        return removed

    def replace_from(self, offset: int, other: PagedRanges) -> None:
        """Make the set equal to `other` from `offset` on."""
        rank = other.rank(offset)
        edges = array("q", (offset,) * ((self.rank(offset - 1) + rank) % 2)) + other.edges(rank, 2 * len(other))
        self._replace(offset, HIGHEST_OFFSET, edges)

    def snapshot(self) -> list[Any]:
        return [[page.base, pack(page.lows)] for page in self._pages]

    @classmethod
    def restored(cls, snapshot: Iterable[Sequence[Any]]) -> PagedRanges:
        return cls(_Page(base, unpack(lows, "H")) for base, lows in snapshot)

    def _spans(self, low: int, high: int) -> Iterator[tuple[_Page, int, int]]:
        """Yield the slices of pages that hold the edges from rank `low` to the exclusive rank `high`."""
        ranks = self._ranks
        at = bisect_right(ranks, low) - 1
        while low < high:
            stop = min(high, ranks[at + 1])
            yield self._pages[at], low - ranks[at], stop - ranks[at]
            low, at = stop, at + 1

    def _replace(self, first: int, last: int, edges: array[int]) -> None:
        """Replace the edges in first..last with `edges`, which lie in the same span."""
        low, high = bisect_right(self._bases, first - PAGE_OFFSETS), bisect_right(self._bases, last)
        lows = _split(edges)
        if low < high:
            head, tail = self._pages[low], self._pages[high - 1]
            before = head.lows[: bisect_left(head.lows, first - head.base)]
            lows[head.base] = before + lows.get(head.base, array("H"))
            after = tail.lows[bisect_right(tail.lows, last - tail.base) :]
            lows[tail.base] = lows.get(tail.base, array("H")) + after
        pages = [_Page(base, lows[base]) for base in sorted(lows) if lows[base]]
        self._pages[low:high] = pages
        self._bases[low:high] = [page.base for page in pages]
        self._ranks[low:] = accumulate((len(page.lows) for page in self._pages[low:]), initial=self._ranks[low])


def paged(ranges: Sequence[Range]) -> PagedRanges:
    """Return sorted ranges as a `PagedRanges`, which may be the same object."""
    if isinstance(ranges, PagedRanges):
        return ranges
    if isinstance(ranges, Ranges):
        return PagedRanges.from_edges(ranges.edges)
    found = PagedRanges()
    found.add(ranges)
    return found


def _split(edges: array[int]) -> dict[int, array[int]]:
    """Return the low bits of sorted edges, by the base of their page."""
    found, at = {}, 0
    while at < len(edges):
        base = edges[at] - edges[at] % PAGE_OFFSETS
        end = bisect_left(edges, base + PAGE_OFFSETS, at)
        found[base] = array("H", edges[at:end].tobytes())[_LOW::4]
        at = end
    return found


def _size(edges: array[int]) -> int:
    return sum(edges[1::2]) - sum(edges[::2])


def _union(edges: array[int], ranges: Iterable[Range]) -> array[int]:
    """Return `edges` with sorted ranges added that neither overlap nor touch each other."""
    found, at = array("q"), 0
    for first, last in ranges:
        begin = bisect_left(edges, first, at)
        end = bisect_right(edges, last + 1, begin)
        found += edges[at:begin]
        if begin % 2 == 0:
            found.append(first)
        if end % 2 == 0:
            found.append(last + 1)
        at = end
    return found + edges[at:]
