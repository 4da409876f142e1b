"""Records that ask for something: to come later, not too late, sooner than others, or one of a group at a time.

    placed ──deliver at──> scheduled ──due──> undelivered
      │ expires at ──────> expiry ──due──> done, or a dead letter, unless somebody holds it
      └ priority, group ─> traits ──> what of it can be leased, and in which lane

What one shared subscription knows of them beside their states (node/delivery/inflight_window.py), from when they are stored until
they are done. Ordinary records cost nothing here. Every replica keeps it, so a new leader serves at once.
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
"""Records in which there may be some of groups, of those that are purged in one go: each of them costs."""


class Special(NamedTuple):
    """What consecutive records of a batch ask for, all the same."""

    first: int
    """Offset; in an entry, the place in its batch."""
    last: int
    deliver_at_ms: int = 0
    """Stamp before which they are not delivered; 0: at once."""
    expires_at_ms: int = 0
    """Stamp from which they are not delivered any more; 0: never."""
    priority: int = 0
    """0 to 9; the highest first."""
    group: str = ""
    """Of its records one is out at a time, in order; "": of none."""
    dedup: str = ""
    """A record that names the same one as another not long ago is not delivered; "": it names none."""
    dedup_until_ms: int = 0
    """Until when it is remembered."""

    @property
    def is_plain(self) -> bool:
        """They are leased in the order of offsets, and at once."""
        return not (self.deliver_at_ms or self.priority or self.group or self.dedup)


class Traits(NamedTuple):
    """How a record is leased."""

    priority: int
    group: str


UNGROUPED = tuple(Traits(priority, "") for priority in range(PRIORITY_MAX + 1))
"""Those of all records without a group, by priority: a million of them need not have one each."""


class Specials:
    """Those of one subscription that are not done."""

    __slots__ = ("_traits", "expiry", "groups", "records", "schedule")

    def __init__(self) -> None:
        self._traits: RunMap[Traits] = RunMap()
        self.schedule = Timetable()
        """Undelivered, and not before then."""
        self.expiry = Timetable()
        """All that expire; hidden are those that somebody has."""
        self.groups = MessageGroups()
        self.records = 0
        """Records with traits."""

    def __bool__(self) -> bool:
        return bool(self.records or self.schedule.records or self.expiry.records)

    @property
    def ranges(self) -> int:
        """Runs that records have of their own since they are special, at the most."""
        return 2 * (len(self._traits) + len(self.schedule) + len(self.expiry))

    @property
    def waiting(self) -> int:
        """Records that may be undelivered for a reason of their own, at the most."""
        return self.records + self.schedule.records

    def place(self, special: Special) -> None:
        """Records are stored; offsets ascend. Those that come later are not scheduled by this."""
        first, last = special.first, special.last
        if special.priority or special.group:
            traits = Traits(special.priority, special.group) if special.group else UNGROUPED[special.priority]
            self._add(first, last, traits)
        if special.expires_at_ms:
            self.expiry.add(first, last, special.expires_at_ms)

    def done(self, first: int, last: int) -> list[int]:
        """Records are done; which others are first of their groups by that."""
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
        """(first, last, priority) of what could be leased of records that are undelivered or returned."""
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
        """The same at a time, without what has expired, tidy."""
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
        """The lowest offset of a range from which on nothing in it has traits or a time; last + 1: none."""
        return max(first, self._traits.none_from(last), self.expiry.none_from(last))

    def of(self, ranges: Iterable[Range], most: int) -> Specials | None:
        """What is known of these records alone, if that is at most so many runs, or records that have a group. The
        ranges are in order, and apart."""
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
        """What it consists of, for `discard`; it is not used any more."""
        tables = (self._traits, self.schedule, self.expiry, self.groups)
        return [remains for table in tables for remains in table.remains()]

    def stretch(self, first: int, runs: int) -> int:
        """An offset up to which, from `first` on, each table has at most so many runs and one more, and groups
        have GROUPED_RECORDS_MAX records: what `done` takes with ease."""
        tables = (self._traits, self.schedule, self.expiry)
        until = min(table.stretch(first, runs) for table in tables)
        return min(until, first + GROUPED_RECORDS_MAX) if len(self.groups) else until

    def changes(self, first: int, last: int) -> int:
        """How often records ask for something else, within first..last."""
        return sum(table.changes(first, last) for table in (self._traits, self.schedule, self.expiry))

    def _add(self, first: int, last: int, traits: Traits) -> None:
        self._traits.assign(first, last, traits)
        self.records += last - first + 1
        if traits.group:
            self.groups.add(traits.group, first, last)

    def clear(self) -> None:
        """Forget all of them."""
        self._traits.clear()
        self.schedule.clear()
        self.expiry.clear()
        self.groups.clear()
        self.records = 0

    def snapshot(self) -> Steps[list[Any]]:
        """Canonical plain values, as of now: [[traits, ...], runs of their numbers, schedule, expiry]."""
        return _snapshot(self._traits.freeze(), self.schedule.snapshot(), self.expiry.snapshot())

    @classmethod
    def restored(cls, snapshot: list[Any]) -> Steps[Specials]:
        """What `snapshot` described. Whoever knows which of them somebody has hides these from `expiry`."""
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
