"""Maps a group's log indexes and offsets to the segment parts that hold them.

    part 7   ████████░░████████        ░ corrupt, replaced by entries from the leader
    part 9           ██        ██████
    extents    7       9   7     9     disjoint, in index order

Indexes and offsets increase together, so extents can be searched by either.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass

from replication.storage.segments import Part


@dataclass(slots=True)
class Stretch:
    """A contiguous index range stored in one segment part."""

    part: Part
    first: int
    last: int
    valid_mark: int = -1
    """The highest offset to look up in this extent. Higher offsets belong to later extents."""


class Stretches:
    """The sorted extents of one group's log."""

    def __init__(self, parts: Iterable[Part] = ()) -> None:
        self.parts = [part for part in parts if part.shown]
        """The visible parts, in index order."""
        self.parts.sort(key=lambda part: part.first_index)
        self.all = [Stretch(part, first, last) for part in self.parts for first, last in part.shown]
        self.all.sort(key=lambda stretch: stretch.first)
        self.marked = [stretch for stretch in self.all if stretch.part.marks]
        """The extents whose parts contain records."""
        following: int | None = None
        for stretch in reversed(self.marked):  # offsets of a truncated part may have been reused by later parts
            part = stretch.part
            stretch.valid_mark = part.last_mark if following is None else min(part.last_mark, following - 1)
            if stretch.first == part.first_index:  # the first offset is known only at the start of a part
                following = part.first_mark if following is None else min(part.first_mark, following)

    @property
    def last(self) -> Stretch | None:
        return self.all[-1] if self.all else None

    def of_index(self, index: int) -> Stretch | None:
        """Return the extent containing `index`, or else the next extent."""
        at = bisect_left(self.all, index, key=lambda stretch: stretch.last)
        return self.all[at] if at < len(self.all) else None

    def of_mark(self, mark: int, behind: int) -> Stretch | None:
        """Return the first extent after `after_index` that may contain `offset` or a later offset."""
        marked = self.marked
        for at in range(bisect_left(marked, mark, key=lambda stretch: stretch.valid_mark), len(marked)):
            if marked[at].first > behind:
                return marked[at]
        return None
