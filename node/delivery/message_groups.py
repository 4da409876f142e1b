"""Message groups: only the oldest unsettled record of each group can be leased, as in Amazon SQS FIFO queues.

This index is derived from the attributes of unsettled records.
"""

from __future__ import annotations

from collections import deque

from node.structures.incremental_free import Garbage


class MessageGroups:
    """One subscription's unsettled offsets by message group."""

    __slots__ = ("_done", "_waiting")

    def __init__(self) -> None:
        self._waiting: dict[str, deque[int]] = {}  # ascending offsets; never empty, and the head is unsettled
        self._done: set[int] = set()  # offsets that were purged or expired before reaching the head

    def __len__(self) -> int:
        """Count the groups that have unsettled records."""
        return len(self._waiting)

    def add(self, group: str, first: int, last: int) -> None:
        self._waiting.setdefault(group, deque()).extend(range(first, last + 1))

    def head(self, group: str) -> int | None:
        """Return the only offset of a group that may be leased, or None if the group is empty."""
        waiting = self._waiting.get(group)
        return waiting[0] if waiting else None

    def remove(self, group: str, first: int, last: int) -> int | None:
        """Mark a group's records as settled. Return the offset of the record that this unblocks, if any."""
        waiting = self._waiting[group]
        if waiting[0] < first:
            self._done.update(range(first, last + 1))
            return None
        while waiting and (waiting[0] <= last or waiting[0] in self._done):
            self._done.discard(waiting.popleft())
        if not waiting:
            del self._waiting[group]
            return None
        return waiting[0]

    def take_garbage(self) -> list[Garbage]:
        """Hand over the internal containers for incremental freeing. The index is unusable afterwards."""
        return [self._waiting]

    def clear(self) -> None:
        self._waiting.clear()
        self._done.clear()
