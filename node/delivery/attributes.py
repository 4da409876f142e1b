"""Per-record delivery attributes: delay, TTL, priority, message group and body size.

A subscription indexes a record's attributes from when it is stored until it is done. Records without attributes
cost nothing here. Every replica keeps the index, so a new leader can serve immediately.

As in SQS FIFO queues, only the oldest unsettled record of a message group, its "head", can start a lease.

A *run* is a range of consecutive offsets with the same value. Ranges include both `first` and `last`. A record is
*locked* while an open transaction holds its acknowledgement.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple
from zlib import crc32

from node.delivery.body_sizes import BodySizes
from node.delivery.message_groups import MessageGroups
from node.structures.deadline_index import DeadlineIndex
from node.structures.incremental_free import Garbage
from node.structures.numbering import Numbering
from node.structures.ranges import Range
from node.structures.run_map import FrozenRuns, RunMap, unpack_runs
from plait.wire.queue_arguments import AMQP_PRIORITY_MAX
from replication.machine.interface import STEP_ITEMS, Steps, gather_steps
from replication.machine.snapshot_rows import pack_rows, unpack_rows

GROUPED_RECORDS_MAX = 10_000
"""Maximum records changed in one step while message groups are in use, because groups track each record."""


class RecordAttributes(NamedTuple):
    """The delivery attributes shared by consecutive records of a batch. The field order is stored on disk."""

    first: int
    """The first offset. In a log entry, this is the index within the batch."""
    last: int
    deliver_at_ms: int = 0
    """The earliest log time for delivery, or 0 for no delay."""
    expires_at_ms: int = 0
    """The log time at which the records expire, or 0 for no TTL."""
    priority: int = 0
    """From 0 to 255. Higher priorities are delivered first."""
    group: str = ""
    """The message group, if any. A group's records are leased one at a time, in order."""
    dedup: str = ""
    """The deduplication id, if any. A record that repeats a recent id is not delivered."""
    dedup_until_ms: int = 0
    """The log time at which the deduplication id is forgotten, or KNOWN_DUPLICATE."""
    message_id: str = ""
    """What the deduplication table reports to the publishers of duplicates."""
    size_bytes: int = 0
    """The body size of each record, if the queue limits the bytes of its ready messages."""
    job: bytes = b""
    """The encoded `JobOptions`, if the records are jobs."""

    @property
    def is_plain(self) -> bool:
        """Whether the records are leased immediately and in offset order."""
        return not (self.deliver_at_ms or self.priority or self.group or self.dedup)


class Ordering(NamedTuple):
    """The attributes that determine a record's delivery order."""

    priority: int
    group: str


UNGROUPED = tuple(Ordering(priority, "") for priority in range(AMQP_PRIORITY_MAX + 1))
"""Shared instances for ungrouped records, indexed by priority, to save memory."""


class AttributeIndex:
    """The attributes of one subscription's unsettled records."""

    __slots__ = ("_orderings", "expiry", "groups", "records", "schedule", "sizes")

    def __init__(self) -> None:
        self._orderings: RunMap[Ordering] = RunMap()
        self.schedule = DeadlineIndex()
        """Delivery times of records published with a delay."""
        self.expiry = DeadlineIndex()
        """Expiry times of records with a TTL. An entry is "suspended", and never due, while its record is leased
        or locked.
        """
        self.groups = MessageGroups()
        self.sizes = BodySizes()
        self.records = 0
        """The number of records with a priority or a message group."""

    def __bool__(self) -> bool:
        return bool(self.records or self.schedule.records or self.expiry.records or self.sizes.records)

    @property
    def ranges(self) -> int:
        """An upper bound on the extra offset ranges that attributes add to the in-flight window.

        The window stores the records' delivery states as ranges. Each run can split one of them at both its ends.
        """
        return 2 * (len(self._orderings) + len(self.schedule) + len(self.expiry) + len(self.sizes.runs))

    @property
    def waiting(self) -> int:
        """An upper bound on the records held back by a delay, priority or message group."""
        return self.records + self.schedule.records

    def add(self, attrs: RecordAttributes) -> None:
        """Index newly stored records, in ascending offset order. The caller adds delayed ones to `schedule`."""
        assert self is not NO_ATTRIBUTES, "the empty index is shared"
        first = attrs.first
        last = attrs.last
        if attrs.priority or attrs.group:
            ordering = Ordering(attrs.priority, attrs.group) if attrs.group else UNGROUPED[attrs.priority]
            self.add_ordering(first, last, ordering)
        if attrs.expires_at_ms:
            self.expiry.add(first, last, attrs.expires_at_ms)
        if attrs.size_bytes:
            self.sizes.add(first, last, attrs.size_bytes)

    def remove(self, first: int, last: int) -> list[int]:
        """Forget settled records, and return the offsets that became the head of their message group."""
        heads: list[int] = []
        self.schedule.remove(first, last)
        self.expiry.remove_suspended(first, last)
        if self.sizes.records:
            self.sizes.remove(first, last)
        removed = self._orderings.within(first, last) if self.records else ()
        for low, high, ordering in removed:
            self.records -= high - low + 1
            if ordering.group:
                head = self.groups.remove(ordering.group, low, high)
                if head is not None:
                    heads.append(head)
        if removed:
            self._orderings.assign(first, last, None)
        return heads

    def has_priority(self, first: int, last: int, priority: int) -> bool:
        """Return whether all records in first..last have this priority."""
        runs = self._orderings.within(first, last)
        if not priority:  # records of priority 0 need not have an entry
            return not any(ordering.priority for _, _, ordering in runs)
        matching = sum(high - low + 1 for low, high, ordering in runs if ordering.priority == priority)
        return matching == last - first + 1

    def set_priority(self, first: int, last: int, priority: int) -> None:
        """Change the priority of unsettled records. The caller moves them to that level of its `ReadyQueue`."""
        before = self._orderings.within(first, last)
        # First overwrite the whole range as if it had no message groups. Priority 0 needs no entry.
        if priority:
            self._orderings.assign(first, last, UNGROUPED[priority])
            self.records += last - first + 1
        else:
            self._orderings.assign(first, last, None)
        # Then subtract the overwritten runs, which `records` counted before, and put their message groups back.
        for low, high, ordering in before:
            self.records -= high - low + 1
            if ordering.group:
                self._orderings.assign(low, high, Ordering(priority, ordering.group))
                if not priority:  # with a priority, the whole range is already counted
                    self.records += high - low + 1

    def grouped(self, first: int, last: int) -> list[tuple[str, int, int]]:
        """Return (group, first, last) for the ranges in first..last that have a message group."""
        runs = self._orderings.within(first, last)
        return [(ordering.group, low, high) for low, high, ordering in runs if ordering.group]

    def priority_runs(self, first: int, last: int) -> Iterator[tuple[int, int, int]]:
        """Split first..last into (first, last, priority) ranges, omitting records blocked by a message group."""
        for low, high, ordering in self._orderings.within(first, last):
            if first < low:  # the records between two runs have priority 0 and no group
                yield first, low - 1, 0
            first = high + 1  # the start of what is left to split
            if not ordering.group:
                yield low, high, ordering.priority
            else:
                head = self.groups.head(ordering.group)
                if head is not None and low <= head <= high:
                    yield head, head, ordering.priority
        if first <= last:
            yield first, last, 0

    def leasable(self, log_time_ms: int, first: int, last: int) -> list[Range]:
        """Return the sorted ranges in first..last that have not expired and are not blocked by a message group."""
        if not self.expiry.records and not len(self.groups):
            return [(first, last)]
        expired = [(low, high) for low, high, when_ms in self.expiry.within(first, last) if when_ms <= log_time_ms]
        unexpired: list[Range] = []
        for low, high, _ in self.priority_runs(first, last):
            # Cut the expired ranges out of low..high. `low` advances past each one.
            for expired_first, expired_last in expired:
                overlaps = expired_first <= high and low <= expired_last
                if low <= high and overlaps:
                    if low < expired_first:
                        unexpired.append((low, expired_first - 1))
                    low = expired_last + 1
            if low <= high:
                unexpired.append((low, high))
        return unexpired

    def plain_from(self, first: int, last: int) -> int:
        """Return the offset from which no record up to `last` has a priority, group, TTL or size.

        The result is at least `first`."""
        return max(first, *(table.none_from(last) for table in (self._orderings, self.expiry, self.sizes.runs)))

    def subset(self, ranges: Iterable[Range], budget: int) -> AttributeIndex | None:
        """Copy the attributes of sorted, disjoint `ranges`, or return None if that costs more than `budget`.

        Each run costs 1, and so does each record in a message group.
        """
        subset = AttributeIndex()
        if not self:
            return subset
        for first, last in ranges:
            # If `budget` runs do not reach the end of this range, give up without listing its runs.
            if self.chunk_end(first, budget) <= last:
                return None
            for low, high, ordering in self._orderings.within(first, last):
                budget -= (high - low + 1) if ordering.group else 1
                if budget >= 0:
                    subset.add_ordering(low, high, ordering)
            for low, high, when_ms in self.schedule.within(first, last):
                subset.schedule.add(low, high, when_ms)
                budget -= 1
            for low, high, when_ms in self.expiry.within(first, last):
                subset.expiry.add(low, high, when_ms)
                budget -= 1
            for low, high, size_bytes in self.sizes.runs.within(first, last):
                subset.sizes.add(low, high, size_bytes)
                budget -= 1
            if budget < 0:
                return None
        return subset

    def take_garbage(self) -> list[Garbage]:
        """Hand over the internal containers for incremental freeing. The index is unusable afterwards."""
        tables = (self._orderings, self.schedule, self.expiry, self.groups, self.sizes.runs)
        return [garbage for table in tables for garbage in table.take_garbage()]

    def chunk_end(self, first: int, runs: int) -> int:
        """Return the exclusive end offset of a chunk from `first` that is small enough to remove in one step.

        It spans about `runs` runs per attribute table and at most GROUPED_RECORDS_MAX grouped records.
        """
        tables = (self._orderings, self.schedule, self.expiry, self.sizes.runs)
        until = min(table.chunk_end(first, runs) for table in tables)
        return min(until, first + GROUPED_RECORDS_MAX) if len(self.groups) else until

    def changes(self, first: int, last: int) -> int:
        """Count how often the attributes change within first..last."""
        tables = (self._orderings, self.schedule, self.expiry, self.sizes.runs)
        return sum(table.changes(first, last) for table in tables)

    def add_ordering(self, first: int, last: int, ordering: Ordering) -> None:
        self._orderings.assign(first, last, ordering)
        self.records += last - first + 1
        if ordering.group:
            self.groups.add(ordering.group, first, last)

    def clear(self) -> None:
        self._orderings.clear()
        self.schedule.clear()
        self.expiry.clear()
        self.groups.clear()
        self.sizes = BodySizes()
        self.records = 0

    def snapshot(self) -> Steps[list[Any]]:
        """Encode the index for a snapshot, yielding between chunks so the event loop is not blocked."""
        tables = [self.schedule.snapshot(), self.expiry.snapshot()]
        if self.sizes.records:  # the format leaves this table out if it is empty
            tables.append(self.sizes.runs.freeze().packed(int))
        return _snapshot(self._orderings.freeze(), tables)

    @classmethod
    def restored(cls, snapshot: list[Any]) -> Steps[AttributeIndex]:
        """Rebuild the index from a snapshot. The caller must suspend the expiry of leased and locked records."""
        ordering_rows, numbered_runs, schedule, expiry, *optional_tables = snapshot
        index = cls()
        if optional_tables:
            size_runs = optional_tables[0]
            for number, run in enumerate(unpack_runs(size_runs)):
                index.sizes.add(*run)
                if number % STEP_ITEMS == 0:
                    yield
        index.schedule = yield from DeadlineIndex.restored(schedule)
        index.expiry = yield from DeadlineIndex.restored(expiry)
        orderings: list[Ordering] = []
        for row in unpack_rows(ordering_rows):
            orderings.append(Ordering(*row))
            if len(orderings) % STEP_ITEMS == 0:
                yield
        yield from index._orderings.fill_in_steps(_ordering_runs(numbered_runs, orderings))
        for number, (first, last, ordering) in enumerate(index._orderings):
            index.records += last - first + 1
            if ordering.group:
                index.groups.add(ordering.group, first, last)
            if number % STEP_ITEMS == 0:
                yield
        return index


NO_ATTRIBUTES = AttributeIndex()
"""Shared by the subscriptions that never had a record with attributes. See `InflightWindow.own_attributes`."""


def _snapshot(orderings: FrozenRuns[Ordering], other_tables: list[Steps[bytes]]) -> Steps[list[Any]]:
    """Encode [the distinct orderings, the runs that refer to them by number, *the other tables]."""
    numbering: Numbering[Ordering] = Numbering(orderings.count, _ordering_key)
    runs = yield from orderings.packed(numbering.number_of)
    distinct = yield from numbering.finish()
    rows = yield from pack_rows(distinct)
    others = yield from gather_steps(other_tables)
    return [rows, runs, *others]


def _ordering_key(ordering: Ordering) -> int:
    return crc32(ordering.group.encode())


def _ordering_runs(numbered: bytes, orderings: list[Ordering]) -> Iterator[tuple[int, int, Ordering]]:
    for first, last, number in unpack_runs(numbered):
        yield first, last, orderings[number]
