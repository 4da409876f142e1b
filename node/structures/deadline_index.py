"""What happens to which records when: a time per record, kept as runs, and the earliest one at hand.

    add(first, last, when) ──> times: offset -> when, as runs              ──at, within──> asked by offset
                               order: when and offset, as one number each  ──due──> asked by time

What stands in the order is true: its offset has that time. Of each run the first offset stands there, until it is
told; others may, too.

Records can be hidden: they keep their time, and do not stand in the order. The first offset behind them does.
"""

from __future__ import annotations

from collections.abc import Iterator

from node.structures.incremental_free import Remains
from node.structures.run_map import HIGHEST_OFFSET, RunMap, unpacked
from node.structures.sorted_ints import SortedNumbers
from replication.machine.interface import STEP_ITEMS, Steps

OFFSET_BITS = 64
"""An entry of the order is one number, time before offset: a tuple of both would take three times the memory."""
OFFSET_MASK = (1 << OFFSET_BITS) - 1

Timed = tuple[int, int, int]
"""(first, last, when in stamp ms)."""


class Timetable:
    """Times (stamp ms, 0 and up) of records."""

    __slots__ = ("_order", "_times", "records")

    def __init__(self) -> None:
        self._times: RunMap[int] = RunMap()
        self.records = 0
        """How many records have a time."""
        self._order = SortedNumbers()

    def __len__(self) -> int:
        """Runs of records that have one time, which is what memory follows."""
        return len(self._times)

    def add(self, first: int, last: int, when_ms: int) -> None:
        """Records that have no time yet are given one."""
        self._times.assign(first, last, when_ms)
        self.records += last - first + 1
        self._order.add(when_ms << OFFSET_BITS | first)

    def remove(self, first: int, last: int) -> None:
        """These records have no time any more, as far as they had one."""
        cut = self._times.overlapping(first, last) if self.records else []
        if cut:
            self._times.assign(first, last, None)
            for low, high, when_ms in cut:
                low, high = max(low, first), min(high, last)
                self.records -= high - low + 1
                self._order.remove(when_ms << OFFSET_BITS | low, when_ms << OFFSET_BITS | high)
            _, high, when_ms = cut[-1]
            if high > last:
                self._expect(last + 1, when_ms)

    def hide(self, first: int, last: int) -> None:
        """These are not to be told until `again` says so. What is behind them is not told, either, unless `again`
        says so at once."""
        for low, high, when_ms in self.within(first, last):
            self._order.remove(when_ms << OFFSET_BITS | low, when_ms << OFFSET_BITS | high)

    def forget(self, first: int, last: int) -> None:
        """As `remove`, of records that are hidden."""
        gone = self.within(first, last)
        if gone:
            self._times.assign(first, last, None)
            self.records -= sum(high - low + 1 for low, high, _ in gone)

    def remains(self) -> list[Remains]:
        """What it consists of, for `discard`; it is not used any more."""
        return [*self._times.remains(), *self._order.remains()]

    def stretch(self, first: int, runs: int) -> int:
        """See RunMap."""
        return self._times.stretch(first, runs)

    def none_from(self, last: int) -> int:
        """See RunMap."""
        return self._times.none_from(last)

    def changes(self, first: int, last: int) -> int:
        """See RunMap."""
        return self._times.changes(first, last)

    def at(self, offset: int) -> int | None:
        """The time of one record."""
        return self._times.get(offset)

    def within(self, first: int, last: int) -> list[Timed]:
        """The times of first..last, in order, cut to it."""
        return self._times.within(first, last) if self.records else []

    def again(self, first: int, last: int) -> None:
        """What `due` has told already of these is to be told again."""
        for low, _, when_ms in self.within(first, last):
            self._expect(low, when_ms)

    def next_ms(self) -> int | None:
        """The earliest time that `due` has not told."""
        first = self._order.first
        return None if first is None else first >> OFFSET_BITS

    def due(self, stamp_ms: int) -> Iterator[tuple[int, int]]:
        """Runs whose time is reached, by time and offset, told once each; they keep it until they are removed.

        Between two of them the table may change.
        """
        while (when_ms := self.next_ms()) is not None and when_ms <= stamp_ms:
            offset = (self._order.first or 0) & OFFSET_MASK
            self._order.remove(when_ms << OFFSET_BITS | offset, when_ms << OFFSET_BITS | offset)
            ((_, last, _),) = self._times.overlapping(offset, offset)
            yield offset, last

    def coming(self, stamp_ms: int) -> Iterator[tuple[int, int]]:
        """What `due` would tell; nothing is told by this. The table must not change meanwhile."""
        for entry in self._order.until(stamp_ms << OFFSET_BITS | OFFSET_MASK):
            offset = entry & OFFSET_MASK
            ((_, last, _),) = self._times.overlapping(offset, offset)
            yield offset, last

    def clear(self) -> None:
        """Forget all times."""
        self._times.clear()
        self.records = 0
        self._order = SortedNumbers()

    def snapshot(self) -> Steps[bytes]:
        """Canonical bytes, as of now."""
        return self._times.freeze().packed(int)

    @classmethod
    def restored(cls, snapshot: bytes) -> Steps[Timetable]:
        """What `snapshot` described; nothing is hidden. Raises ValueError if it describes nothing."""
        table = cls()
        yield from table._times.filled(unpacked(snapshot))
        for number, (first, last, _) in enumerate(table._times):
            table.records += last - first + 1
            if number % STEP_ITEMS == 0:
                yield
        table._order = yield from SortedNumbers.of(
            when_ms << OFFSET_BITS | first for first, _, when_ms in table._times
        )
        return table

    def _expect(self, offset: int, when_ms: int) -> None:
        self._order.add(when_ms << OFFSET_BITS | offset)


assert HIGHEST_OFFSET <= OFFSET_MASK
