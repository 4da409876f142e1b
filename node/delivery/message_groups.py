"""Message groups: of each one only the oldest record that is not done can be leased.

    group "a":  4 ── 7 ── 9       only 4 may be out; when it is done, 7 may
    group "b":  5 ── 6            5

As Amazon SQS's FIFO queues order by message group. Follows from which records have a group and are not done.
"""

from __future__ import annotations

from collections import deque

from node.structures.incremental_free import Remains


class MessageGroups:
    """The records of one subscription that have a group, by it."""

    __slots__ = ("_done", "_waiting")

    def __init__(self) -> None:
        self._waiting: dict[str, deque[int]] = {}  # offsets, ascending; never empty, and the first is not done
        self._done: set[int] = set()  # of the others: those that were purged, or expired before their turn

    def __len__(self) -> int:
        """How many groups have records."""
        return len(self._waiting)

    def add(self, group: str, first: int, last: int) -> None:
        """Records of a group, behind all that it has."""
        self._waiting.setdefault(group, deque()).extend(range(first, last + 1))

    def first(self, group: str) -> int | None:
        """The one record of a group that can be leased, or is; None: it has none."""
        waiting = self._waiting.get(group)
        return waiting[0] if waiting else None

    def done(self, group: str, first: int, last: int) -> int | None:
        """Records that a group has are done; which one is first by that, if it was not before."""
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

    def remains(self) -> list[Remains]:
        """What it consists of, for `discard`; it is not used any more."""
        return [self._waiting]

    def clear(self) -> None:
        """Forget all groups."""
        self._waiting.clear()
        self._done.clear()
