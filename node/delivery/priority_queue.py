"""The ready set: leasable offsets in delivery order, by descending priority and then by offset.

Records past the end of the in-flight window are not listed. They are delivered after all of these.
"""

from __future__ import annotations

from collections.abc import Iterator

from node.structures.incremental_free import Remains
from node.structures.ranges import Range, RangeSet


class Ready:
    """One offset set per priority. Derived from the window minus reserved offsets, and not replicated."""

    __slots__ = ("_above", "plain")

    def __init__(self) -> None:
        self.plain = RangeSet()
        """The offsets with priority 0."""
        self._above: dict[int, RangeSet] = {}  # non-empty sets for priorities above 0, highest first

    def __iter__(self) -> Iterator[Range]:
        """Iterate over the ranges in delivery order."""
        for lane in self._above.values():
            yield from lane
        yield from self.plain

    def lanes(self) -> Iterator[tuple[int, RangeSet]]:
        """Yield (priority, offsets), highest priority first. Callers must not modify the sets."""
        yield from self._above.items()
        yield 0, self.plain

    @property
    def count(self) -> int:
        """The number of ready offsets."""
        above = self._above
        return self.plain.count + (sum(lane.count for lane in above.values()) if above else 0)

    def add(self, first: int, last: int, priority: int = 0) -> None:
        if priority == 0:
            self.plain.add(first, last)
            return
        if priority not in self._above:
            self._above[priority] = RangeSet()
            self._above = dict(sorted(self._above.items(), reverse=True))
        self._above[priority].add(first, last)

    def remove(self, first: int, last: int) -> None:
        """Remove a range from every priority level."""
        left = last - first + 1 - self.plain.remove(first, last)
        for priority, lane in list(self._above.items()) if left and self._above else ():
            gone = lane.remove(first, last)
            if gone and not lane:
                del self._above[priority]
            left -= gone
            if not left:
                return

    def remove_of(self, priority: int, first: int, last: int) -> None:
        """Remove a range whose priority is known."""
        if priority == 0:
            self.plain.remove(first, last)
        elif (lane := self._above.get(priority)) is not None:
            lane.remove(first, last)
            if not lane:
                del self._above[priority]

    def take(self, limit: int, ranges_max: int) -> list[Range]:
        """Remove and return the next offsets of the highest priority: up to `limit`, in `ranges_max` ranges."""
        for priority, lane in list(self._above.items()) if self._above else ():
            taken = lane.take(limit, ranges_max)
            if not lane:
                del self._above[priority]
            return taken
        return self.plain.take(limit, ranges_max)

    def remains(self) -> list[Remains]:
        """Hand over the internal containers for incremental freeing. The queue is unusable afterwards."""
        return [remains for lane in (self.plain, *self._above.values()) for remains in lane.remains()]

    @property
    def is_plain(self) -> bool:
        """Whether every ready record has priority 0."""
        return not self._above

    def clear(self) -> None:
        self.plain.clear()
        self._above.clear()
