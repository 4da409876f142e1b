"""Message groups, as in Amazon SQS FIFO queues: a lease starts at a group's oldest unsettled record, its head.

A lease may also take the records that follow the head. The group is then locked until none of them is leased,
unless an SQS client holds them: as on AWS, a requeued head can then be leased again at once.
This index is derived from the attributes and states of unsettled records.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice

from node.structures.incremental_free import Garbage

LIST_RECORDS_MAX = 64
"""A group with more records moves from a list to a deque, which takes 760 bytes even if it holds only one."""
SCANNED_HEADS_MAX = 1_000
"""How many requeued heads may be passed over to find one whose turn it is."""


class MessageGroups:
    """One subscription's unsettled offsets by message group."""

    __slots__ = ("_done", "_leased", "_waiting")

    def __init__(self) -> None:
        self._waiting: dict[
            str, list[int] | deque[int]
        ] = {}  # ascending offsets; never empty, and the head is unsettled
        self._done: dict[int, None] = {}  # offsets that were purged or expired before reaching the head
        self._leased: dict[str, set[int]] = {}  # no set is empty

    def __len__(self) -> int:
        """Count the groups that have unsettled records."""
        return len(self._waiting)

    def add(self, group: str, first: int, last: int) -> None:
        waiting = self._waiting.get(group)
        if waiting is None:
            waiting = self._waiting[group] = [first]
            first += 1
        elif first <= waiting[-1]:  # a redrive has brought older records back
            for offset in range(first, last + 1):
                if offset in self._done:
                    del self._done[offset]
                else:
                    insort(waiting, offset)
            return
        if isinstance(waiting, list) and len(waiting) + last - first >= LIST_RECORDS_MAX:
            waiting = self._waiting[group] = deque(waiting)
        waiting.extend(range(first, last + 1))

    def head(self, group: str) -> int | None:
        """Return a group's oldest offset, or None if the group is empty or only later records are leased."""
        waiting, leased = self._waiting.get(group), self._leased.get(group)
        return waiting[0] if waiting and (leased is None or waiting[0] in leased) else None

    def after_head(self, group: str) -> Iterator[int]:
        """Yield a group's unsettled offsets in order, except the first."""
        return (offset for offset in islice(self._waiting[group], 1, None) if offset not in self._done)

    def lock(self, group: str, first: int, last: int) -> None:
        """Mark a group's records as leased."""
        self._leased.setdefault(group, set()).update(range(first, last + 1))

    def unlock(self, group: str, first: int, last: int) -> int | None:
        """Mark a group's records as no longer leased. Return its head if this unblocks an earlier record."""
        leased = self._leased[group]
        leased.difference_update(range(first, last + 1))
        if leased:
            return None
        del self._leased[group]
        head = self._waiting[group][0]
        return head if head < first else None

    def remove(self, group: str, first: int, last: int) -> int | None:
        """Mark a group's records as settled. Return the offset of the record that this unblocks, if any."""
        waiting = self._waiting[group]
        if waiting[0] < first:
            self._done.update(dict.fromkeys(range(first, last + 1)))
            return None
        while waiting and (waiting[0] <= last or waiting[0] in self._done):
            self._done.pop(waiting[0], None)
            del waiting[0]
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
        self._leased.clear()


class GroupTurns:
    """Puts a group whose head was requeued behind the groups that are waiting, so that it cannot starve them."""

    __slots__ = ("_due", "_turn")

    def __init__(self) -> None:
        self._turn = 0
        self._due: dict[int, int] = {}  # by the offset of a requeued head

    def next(self, heads: Iterable[tuple[int, bool]], count: int) -> int:
        """Choose among `count` ready heads, given in delivery order as (offset, whether it was requeued)."""
        if len(self._due) > count + SCANNED_HEADS_MAX:  # most of them were deleted meanwhile
            self._due.clear()
        passed: list[tuple[int, int]] = []
        for offset, is_requeued in islice(heads, SCANNED_HEADS_MAX):
            due = self._due.setdefault(offset, self._turn + count - 1) if is_requeued else 0
            passed.append((due, offset))
            if due <= self._turn:
                break
        _, offset = min(passed)
        self._due.pop(offset, None)
        self._turn += 1
        return offset
