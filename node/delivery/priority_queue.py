"""The ready set: leasable offsets in delivery order, by descending priority and then by offset.

A record is *leasable* if it may be delivered to a consumer now. This set lists only the records that have a stored
delivery state (inflight_window.py). The rest of the backlog is delivered after them. Ranges are inclusive.
"""

from __future__ import annotations

from collections.abc import Iterator

from node.structures.incremental_free import Garbage
from node.structures.ranges import Range, RangeSet


class ReadyQueue:
    """Offsets ready for delivery, one set per priority, excluding those already picked for a lease."""

    __slots__ = ("_higher_levels", "default_level")

    def __init__(self) -> None:
        self.default_level = RangeSet()
        """The offsets with priority 0."""
        self._higher_levels: dict[int, RangeSet] = {}  # non-empty sets for priorities above 0, highest first

    def __iter__(self) -> Iterator[Range]:
        """Iterate over the ranges in delivery order."""
        for level in self._higher_levels.values():
            yield from level
        yield from self.default_level

    def levels(self) -> Iterator[tuple[int, RangeSet]]:
        """Yield (priority, offsets), highest priority first. Callers must not modify the sets."""
        yield from self._higher_levels.items()
        yield 0, self.default_level

    @property
    def count(self) -> int:
        count = self.default_level.count
        if self._higher_levels:
            count += sum(level.count for level in self._higher_levels.values())
        return count

    def add(self, first: int, last: int, priority: int = 0) -> None:
        if priority == 0:
            self.default_level.add(first, last)
            return
        if priority not in self._higher_levels:
            self._higher_levels[priority] = RangeSet()
            self._higher_levels = dict(sorted(self._higher_levels.items(), reverse=True))
        self._higher_levels[priority].add(first, last)

    def remove(self, first: int, last: int) -> None:
        """Remove a range from every priority level."""
        removed = self.default_level.remove(first, last)
        remaining = last - first + 1 - removed  # each offset is in at most one level, so the search can end early
        if not remaining or not self._higher_levels:
            return
        for priority, level in list(self._higher_levels.items()):
            removed = level.remove(first, last)
            if removed and not level:
                del self._higher_levels[priority]
            remaining -= removed
            if not remaining:
                return

    def remove_at_priority(self, priority: int, first: int, last: int) -> None:
        if priority == 0:
            self.default_level.remove(first, last)
        elif (level := self._higher_levels.get(priority)) is not None:
            level.remove(first, last)
            if not level:
                del self._higher_levels[priority]

    def at_priority(self, priority: int) -> RangeSet | None:
        """Return the offsets of one priority, which callers must not modify."""
        return self._higher_levels.get(priority) if priority else self.default_level

    def take(self, priority: int, limit: int, ranges_max: int) -> list[Range]:
        """Remove and return the lowest offsets of a priority: up to `limit`, in `ranges_max` ranges."""
        if not priority:
            return self.default_level.take(limit, ranges_max)
        level = self._higher_levels.get(priority)
        if level is None:
            return []
        taken = level.take(limit, ranges_max)
        if not level:
            del self._higher_levels[priority]
        return taken

    def priority_of_oldest(self) -> int:
        """Return the priority of the lowest offset. The queue must not be empty."""
        heads = [(level.first, priority) for priority, level in self.levels() if level]
        _, priority = min(heads)
        return priority

    def take_garbage(self) -> list[Garbage]:
        """Hand over the internal containers for incremental freeing. The queue is unusable afterwards."""
        return [
            garbage
            for level in (self.default_level, *self._higher_levels.values())
            for garbage in level.take_garbage()
        ]

    @property
    def has_default_priority_only(self) -> bool:
        return not self._higher_levels

    def clear(self) -> None:
        self.default_level.clear()
        self._higher_levels.clear()
