"""Per-record delivery attributes: delay, TTL, priority and message group.

A subscription indexes a record's attributes from when it is stored until it is done. Records without attributes
cost nothing here. Every replica keeps the index, so a new leader can serve immediately.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from node.delivery.message_groups import MessageGroups
from node.structures.deadline_index import Timetable
from node.structures.incremental_free import Remains
from node.structures.ranges import Range
from node.structures.run_map import FrozenRuns, RunMap, unpacked
from plait.wire.delivery import PRIORITY_MAX
from replication.machine.interface import STEP_ITEMS, Steps
from replication.machine.snapshot_rows import pack_rows, unpack_rows

GROUPED_RECORDS_MAX = 10_000
"""Maximum records changed in one step while message groups are in use, because groups track each record."""


class Special(NamedTuple):
    """The delivery attributes shared by consecutive records of a batch. The field order is stored on disk."""

    first: int
    """The first offset. In a log entry, this is the index within the batch."""
    last: int
    deliver_at_ms: int = 0
    """The earliest log time for delivery, or 0 for no delay."""
    expires_at_ms: int = 0
    """The log time at which the records expire, or 0 for no TTL."""
    priority: int = 0
    """From 0 to 9. Higher priorities are delivered first."""
    group: str = ""
    """The message group, if any. A group's records are leased one at a time, in order."""
    dedup: str = ""
    """The deduplication id, if any. A record that repeats a recent id is not delivered."""
    dedup_until_ms: int = 0
    """The log time at which the deduplication id is forgotten."""

    @property
    def is_plain(self) -> bool:
        """Whether the records are leased immediately and in offset order."""
        return not (self.deliver_at_ms or self.priority or self.group or self.dedup)


class Traits(NamedTuple):
    """The attributes that determine a record's delivery order."""

    priority: int
    group: str


UNGROUPED = tuple(Traits(priority, "") for priority in range(PRIORITY_MAX + 1))
"""Shared instances for ungrouped records, indexed by priority, to save memory."""


class Specials:
    """The attributes of one subscription's unsettled records."""

    __slots__ = ("_traits", "expiry", "groups", "records", "schedule")

    def __init__(self) -> None:
        self._traits: RunMap[Traits] = RunMap()
        self.schedule = Timetable()
        """Delivery times of records published with a delay."""
        self.expiry = Timetable()
        """Expiry times of records with a TTL. Leased and locked records are suspended."""
        self.groups = MessageGroups()
        self.records = 0
        """The number of records with a priority or a message group."""

    def __bool__(self) -> bool:
        return bool(self.records or self.schedule.records or self.expiry.records)

    @property
    def ranges(self) -> int:
        """An upper bound on the window runs caused by attributes."""
        return 2 * (len(self._traits) + len(self.schedule) + len(self.expiry))

    @property
    def waiting(self) -> int:
        """An upper bound on the records held back by a delay, priority or message group."""
        return self.records + self.schedule.records

    def place(self, special: Special) -> None:
        """Index newly stored records, in ascending offset order. The caller adds delayed ones to `schedule`."""
        first, last = special.first, special.last
        if special.priority or special.group:
            traits = Traits(special.priority, special.group) if special.group else UNGROUPED[special.priority]
            self._add(first, last, traits)
        if special.expires_at_ms:
            self.expiry.add(first, last, special.expires_at_ms)

    def done(self, first: int, last: int) -> list[int]:
        """Forget settled records, and return the offsets that became the head of their message group."""
        heads: list[int] = []
        self.schedule.remove(first, last)
        self.expiry.forget(first, last)
        gone = self._traits.within(first, last) if self.records else ()
        for low, high, traits in gone:
            self.records -= high - low + 1
            if traits.group and (head := self.groups.done(traits.group, low, high)) is not None:
                heads.append(head)
        if gone:
            self._traits.assign(first, last, None)
        return heads

    def lanes(self, first: int, last: int) -> Iterator[tuple[int, int, int]]:
        """Split a range into (first, last, priority) runs, omitting records blocked by their message group."""
        for low, high, traits in self._traits.within(first, last):
            if first < low:
                yield first, low - 1, 0
            first = high + 1
            if not traits.group:
                yield low, high, traits.priority
            elif (head := self.groups.first(traits.group)) is not None and low <= head <= high:
                yield head, head, traits.priority
        if first <= last:
            yield first, last, 0

    def leasable(self, stamp_ms: int, first: int, last: int) -> list[Range]:
        """Return the sorted ranges in first..last that have not expired and are not blocked by a message group."""
        if not self.expiry.records and not len(self.groups):
            return [(first, last)]
        late = [(low, high) for low, high, when_ms in self.expiry.within(first, last) if when_ms <= stamp_ms]
        found: list[Range] = []
        for low, high, _ in self.lanes(first, last):
            for begin, end in late:
                if low <= high and begin <= high and low <= end:
                    if low < begin:
                        found.append((low, begin - 1))
                    low = end + 1
            if low <= high:
                found.append((low, high))
        return found

    def plain_from(self, first: int, last: int) -> int:
        """Return where the range's suffix without priority, group or TTL starts, or `last` + 1 if it is empty."""
        return max(first, self._traits.none_from(last), self.expiry.none_from(last))

    def of(self, ranges: Iterable[Range], most: int) -> Specials | None:
        """Copy the attributes of sorted, disjoint `ranges`, or return None if that costs more than `budget`.

        Each run costs 1, and so does each record in a message group.
        """
        left = Specials()
        for first, last in ranges if self else ():
            if self.stretch(first, most) <= last:
                return None
            for low, high, traits in self._traits.within(first, last):
                most -= high - low + 1 if traits.group else 1
                if most >= 0:
                    left._add(low, high, traits)
            for low, high, when_ms in self.schedule.within(first, last):
                left.schedule.add(low, high, when_ms)
                most -= 1
            for low, high, when_ms in self.expiry.within(first, last):
                left.expiry.add(low, high, when_ms)
                most -= 1
            if most < 0:
                return None
        return left

    def remains(self) -> list[Remains]:
        """Hand over the internal containers for incremental freeing. The index is unusable afterwards."""
        tables = (self._traits, self.schedule, self.expiry, self.groups)
        return [remains for table in tables for remains in table.remains()]

    def stretch(self, first: int, runs: int) -> int:
        """Return the exclusive end of a range from `first` that is cheap to remove.

        The range has at most `runs` + 1 runs per table and GROUPED_RECORDS_MAX grouped records.
        """
        tables = (self._traits, self.schedule, self.expiry)
        until = min(table.stretch(first, runs) for table in tables)
        return min(until, first + GROUPED_RECORDS_MAX) if len(self.groups) else until

    def changes(self, first: int, last: int) -> int:
        """Count how often the attributes change within first..last."""
        return sum(table.changes(first, last) for table in (self._traits, self.schedule, self.expiry))

    def _add(self, first: int, last: int, traits: Traits) -> None:
        self._traits.assign(first, last, traits)
        self.records += last - first + 1
        if traits.group:
            self.groups.add(traits.group, first, last)

    def clear(self) -> None:
        self._traits.clear()
        self.schedule.clear()
        self.expiry.clear()
        self.groups.clear()
        self.records = 0

    def snapshot(self) -> Steps[list[Any]]:
        """Encode the current state in steps as [[ordering, ...], runs of ordering numbers, schedule, expiry]."""
        return _snapshot(self._traits.freeze(), self.schedule.snapshot(), self.expiry.snapshot())

    @classmethod
    def restored(cls, snapshot: list[Any]) -> Steps[Specials]:
        """Rebuild the index from a snapshot. The caller must suspend the expiry of leased and locked records."""
        table, numbered, schedule, expiry = snapshot
        specials = cls()
        specials.schedule = yield from Timetable.restored(schedule)
        specials.expiry = yield from Timetable.restored(expiry)
        known: list[Traits] = []
        for each in unpack_rows(table):
            known.append(Traits(*each))
            if len(known) % STEP_ITEMS == 0:
                yield
        yield from specials._traits.filled((first, last, known[at]) for first, last, at in unpacked(numbered))
        for number, (first, last, traits) in enumerate(specials._traits):
            specials.records += last - first + 1
            if traits.group:
                specials.groups.add(traits.group, first, last)
            if number % STEP_ITEMS == 0:
                yield
        return specials


def _snapshot(traits: FrozenRuns[Traits], schedule: Steps[bytes], expiry: Steps[bytes]) -> Steps[list[Any]]:
    table = yield from traits.values()
    numbers = {each: number for number, each in enumerate(table)}
    runs = yield from traits.packed(numbers.__getitem__)
    return [(yield from pack_rows(table)), runs, (yield from schedule), (yield from expiry)]
