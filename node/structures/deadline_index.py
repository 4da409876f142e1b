"""Per-record deadlines, stored as runs and searchable by offset or by time.

A *run* is a range of consecutive offsets with one deadline. The index has two parts:

- `_times` maps each offset to its deadline.
- `_queue` orders the runs by deadline. It has an entry for the first offset of each run, until `pop_due` yields
  that run. It may also have entries for offsets inside a run. Every entry agrees with `_times`.

A *suspended* record keeps its deadline in `_times`, but has no entry in `_queue`, so it does not become due.

A queue entry is `deadline << OFFSET_BITS | offset`, which sorts like the pair (deadline, offset). That expression
is written out wherever it is needed, to save a call per message.
"""

from __future__ import annotations

from collections.abc import Iterator

from cluster.model.time_shift import TimeShift
from node.structures.incremental_free import Garbage
from node.structures.run_map import HIGHEST_OFFSET, RunMap, unpack_runs
from node.structures.sorted_ints import SortedInts
from replication.machine.interface import STEP_ITEMS, Steps

OFFSET_BITS = 64
"""A queue entry packs the deadline above this many offset bits. A tuple would take three times the memory."""
OFFSET_MASK = (1 << OFFSET_BITS) - 1

DeadlineRun = tuple[int, int, int]
"""(first offset, last offset, deadline in milliseconds of log time)."""


class DeadlineIndex:
    """Maps offsets to non-negative deadlines in milliseconds of log time."""

    __slots__ = ("_queue", "_times", "records")

    def __init__(self) -> None:
        self._times: RunMap[int] = RunMap()
        self.records = 0
        """The number of records with a deadline."""
        self._queue = SortedInts()

    def __len__(self) -> int:
        """Count the ranges of consecutive offsets that share a deadline."""
        return len(self._times)

    def add(self, first: int, last: int, deadline_ms: int) -> None:
        """Set the deadline of records that have none."""
        self._times.assign(first, last, deadline_ms)
        self.records += last - first + 1
        self._queue.add(deadline_ms << OFFSET_BITS | first)

    def remove(self, first: int, last: int) -> None:
        cut = self._times.overlapping(first, last) if self.records else []
        if cut:
            self._times.assign(first, last, None)
            for low, high, deadline_ms in cut:
                low = max(low, first)
                high = min(high, last)
                self.records -= high - low + 1
                self._queue.remove(deadline_ms << OFFSET_BITS | low, deadline_ms << OFFSET_BITS | high)
            _, high, deadline_ms = cut[-1]
            if high > last:  # the rest of the last run needs an entry of its own
                self._enqueue(last + 1, deadline_ms)

    def suspend(self, first: int, last: int) -> None:
        """Stop reporting first..last as due until `resume`.

        If a run continues past `last`, its remainder may have no queue entry of its own, and so is suspended too.
        To prevent that, the caller must immediately resume `last` + 1.
        """
        for low, high, deadline_ms in self.within(first, last):
            self._queue.remove(deadline_ms << OFFSET_BITS | low, deadline_ms << OFFSET_BITS | high)

    def remove_suspended(self, first: int, last: int) -> None:
        """Remove the deadlines of records that are suspended."""
        removed = self.within(first, last)
        if removed:
            self._times.assign(first, last, None)
            self.records -= sum(high - low + 1 for low, high, _ in removed)

    def shift_times(self, first: int, shift: TimeShift) -> None:
        """Change the deadlines of the runs that begin at or after `first`. Suspended records stay suspended."""
        start = self._times.convert_from(first, shift.of_each)
        if start != HIGHEST_OFFSET:  # that value means that no run was changed
            self._queue = shifted_queue(self._queue, shift, start)

    def take_garbage(self) -> list[Garbage]:
        """Hand over the internal containers for incremental freeing. The index is unusable afterwards."""
        return [*self._times.take_garbage(), *self._queue.take_garbage()]

    def chunk_end(self, first: int, runs: int) -> int:
        """Return the offset about `runs` deadline changes after `first`, for splitting work into chunks."""
        return self._times.chunk_end(first, runs)

    def none_from(self, last: int) -> int:
        """Return the lowest offset from which no record up to `last` has a deadline."""
        return self._times.none_from(last)

    def changes(self, first: int, last: int) -> int:
        """Count how often the deadline changes within first..last."""
        return self._times.changes(first, last)

    def at(self, offset: int) -> int | None:
        """Return a record's deadline, if it has one."""
        return self._times.get(offset)

    def within(self, first: int, last: int) -> list[DeadlineRun]:
        """Return the (first, last, deadline) ranges in offset order, clipped to first..last."""
        return self._times.within(first, last) if self.records else []

    def resume(self, first: int, last: int) -> None:
        """Let the deadlines in first..last become due again after `suspend` or `pop_due`."""
        for low, _, deadline_ms in self.within(first, last):
            self._enqueue(low, deadline_ms)

    def next_ms(self) -> int | None:
        """Return the earliest deadline that is not suspended or already popped, if any."""
        first = self._queue.first
        return None if first is None else first >> OFFSET_BITS

    def pop_due(self, log_time_ms: int) -> Iterator[tuple[int, int]]:
        """Dequeue and yield due runs, ordered by deadline and offset. They keep their deadline until removed.

        The index may change during iteration.
        """
        while (entry := self._queue.first) is not None:
            deadline_ms = entry >> OFFSET_BITS
            if deadline_ms > log_time_ms:
                return
            offset = entry & OFFSET_MASK
            self._queue.remove(entry, entry)
            _, last, _ = self._times.overlapping(offset, offset)[0]
            yield offset, last

    def peek_due(self, log_time_ms: int) -> Iterator[tuple[int, int]]:
        """Yield the offset ranges that are due, without popping them. The index must not change meanwhile."""
        for entry in self._queue.up_to(log_time_ms << OFFSET_BITS | OFFSET_MASK):
            offset = entry & OFFSET_MASK
            _, last, _ = self._times.overlapping(offset, offset)[0]
            yield offset, last

    def clear(self) -> None:
        self._times.clear()
        self.records = 0
        self._queue = SortedInts()

    def snapshot(self) -> Steps[bytes]:
        """Encode the deadlines, yielding between chunks so the event loop is not blocked."""
        return self._times.freeze().packed(int)  # `int` turns a value into the number to store; it is one already

    @classmethod
    def restored(cls, snapshot: bytes) -> Steps[DeadlineIndex]:
        """Restore a snapshot with every deadline active. Raises ValueError if it is malformed."""
        table = cls()
        yield from table._times.fill_in_steps(unpack_runs(snapshot))
        for number, (first, last, _) in enumerate(table._times):
            table.records += last - first + 1
            if number % STEP_ITEMS == 0:
                yield
        table._queue = yield from SortedInts.build(table._queue_keys())
        return table

    def _queue_keys(self) -> Iterator[int]:
        for first, _, deadline_ms in self._times:
            yield deadline_ms << OFFSET_BITS | first

    def _enqueue(self, offset: int, deadline_ms: int) -> None:
        self._queue.add(deadline_ms << OFFSET_BITS | offset)


def shifted_queue(queue: SortedInts, shift: TimeShift, first: int = 0) -> SortedInts:
    """Return a copy of a queue in which the deadlines of the offsets from `first` on have had a clock correction.

    A shift leaves the deadlines before `since_ms` alone. It adds `by_ms`, which may be negative, to the others,
    but takes none below `since_ms`. This works directly on the packed entries, because a queue can have millions.
    """
    since = shift.since_ms << OFFSET_BITS
    whole_from = shift.whole_from_ms << OFFSET_BITS  # deadlines from here on move by all of `by_ms`
    by = shift.by_ms << OFFSET_BITS
    # Two lists each stay mostly sorted, which makes the final sort quick.
    kept = []
    moved = []
    for entry in queue:
        if entry < since or (entry & OFFSET_MASK) < first:
            kept.append(entry)
        elif entry < whole_from:  # the whole shift would take it below `since_ms`, so it stops there
            moved.append(since | (entry & OFFSET_MASK))
        else:
            moved.append(entry + by)
    return SortedInts.of(kept + moved)


assert HIGHEST_OFFSET <= OFFSET_MASK
