"""What can be leased now, in the order in which it is: by priority, then by offset.

9  ▒▒ ▒        offsets as ranges, one set for each priority that is in use
4  ▒▒▒▒ ▒
0  ▒ ▒▒▒▒▒▒▒ ......... and then what was never delivered: it is behind all of these
"""

from __future__ import annotations

from collections.abc import Iterator

from node.structures.incremental_free import Remains
from node.structures.ranges import Range, RangeSet


class Ready:
    """Sets of offsets by priority. Soft: it follows from the subscription, less what is promised."""

    __slots__ = ("_above", "plain")

    def __init__(self) -> None:
        self.plain = RangeSet()
        """Those of priority 0."""
        self._above: dict[int, RangeSet] = {}  # by priority from 1 on, highest first; none is empty

    def __iter__(self) -> Iterator[Range]:
        """All of it, in the order in which it is leased."""
        for lane in self._above.values():
            yield from lane
        yield from self.plain

    def lanes(self) -> Iterator[tuple[int, RangeSet]]:
        """The sets with their priorities, in that order; not to be changed."""
        yield from self._above.items()
        yield 0, self.plain

    @property
    def count(self) -> int:
        """How many offsets there are."""
        above = self._above
        return self.plain.count + (sum(lane.count for lane in above.values()) if above else 0)

    def add(self, first: int, last: int, priority: int = 0) -> None:
        """These can be leased."""
        if priority == 0:
            self.plain.add(first, last)
            return
        if priority not in self._above:
            self._above[priority] = RangeSet()
            self._above = dict(sorted(self._above.items(), reverse=True))
        self._above[priority].add(first, last)

    def remove(self, first: int, last: int) -> None:
        """These cannot, whatever their priority."""
        left = last - first + 1 - self.plain.remove(first, last)
        for priority, lane in list(self._above.items()) if left and self._above else ():
            gone = lane.remove(first, last)
            if gone and not lane:
                del self._above[priority]
            left -= gone
            if not left:
                return

    def remove_of(self, priority: int, first: int, last: int) -> None:
        """The same of those that all have that priority."""
        if priority == 0:
            self.plain.remove(first, last)
        elif (lane := self._above.get(priority)) is not None:
            lane.remove(first, last)
            if not lane:
                del self._above[priority]

    def take(self, limit: int, ranges_max: int) -> list[Range]:
        """Take out what is to be leased first, at most `limit` offsets of one priority in so many ranges: tidy."""
        for priority, lane in list(self._above.items()) if self._above else ():
            taken = lane.take(limit, ranges_max)
            if not lane:
                del self._above[priority]
            return taken
        return self.plain.take(limit, ranges_max)

    def remains(self) -> list[Remains]:
        """What it consists of, for `discard`; it is not used any more."""
        return [remains for lane in (self.plain, *self._above.values()) for remains in lane.remains()]

    @property
    def is_plain(self) -> bool:
        """Nothing in it has a priority."""
        return not self._above

    def clear(self) -> None:
        """Nothing can be leased."""
        self.plain.clear()
        self._above.clear()
