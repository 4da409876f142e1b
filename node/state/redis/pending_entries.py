"""A stream group's pending entries list (PEL): the entries that were delivered and not acknowledged.

After a clock error, all stored times are corrected by a "time shift". The list applies shifts lazily, on reading.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from cluster.model.time_shift import TimeShift
from node.records.redis.stream_ids import ID_MAX
from node.structures.sorted_ints import SortedInts
from replication.machine.interface import Steps
from replication.machine.snapshot_rows import pack_rows, sorted_in_steps

_ID_BITS = ID_MAX.bit_length()
_SEQUENCE_BITS = 64


class PendingEntry(NamedTuple):
    offset: int
    consumer: bytes | None
    """None after a nack, which also sets `delivered_ms` to 0."""
    delivered_ms: int
    deliveries: int
    sequence: int = 0
    """Breaks ties between entries with equal `delivered_ms`.

    Replay only: it is 0 in logs from below feature level 9. The IDs then break the ties.
    """
    shifts: int = 0
    """How many of the list's time shifts are already applied to `delivered_ms`. Snapshots leave this out."""


class PendingEntries:
    """Pending entries by ID, indexed by consumer and by delivery time."""

    def __init__(self) -> None:
        self._entries: dict[int, PendingEntry] = {}
        self._ids = SortedInts()
        self._ids_by_consumer: dict[bytes | None, SortedInts] = {}
        self._by_time: SortedInts | None = None  # built on first use, because most groups never need it
        self._shifts: tuple[TimeShift, ...] = ()
        self.counts: dict[bytes | None, int] = {}
        """The number of entries of each consumer that has any."""

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, entry_id: int) -> bool:
        return entry_id in self._entries

    def __getitem__(self, entry_id: int) -> PendingEntry:
        return _shifted(self._entries[entry_id], self._shifts)

    def get(self, entry_id: int) -> PendingEntry | None:
        entry = self._entries.get(entry_id)
        return None if entry is None else _shifted(entry, self._shifts)

    @property
    def bounds(self) -> tuple[int, int]:
        """The lowest and highest ID, or zeros if there are none."""
        return self._ids.first or 0, self._ids.last or 0

    def ids(self, first: int = 0, last: int = ID_MAX, consumer: bytes | None = None) -> Iterator[int]:
        """Iterate in order over an inclusive range. The list must not change during iteration."""
        index = self._ids if consumer is None else self._ids_by_consumer.get(consumer)
        return iter(()) if index is None else index.between(first, last)

    def longest_idle(self) -> Iterator[int]:
        """Iterate over the IDs by delivery time. The list must not change during iteration."""
        if self._by_time is None:
            keys = [self._time_key(entry_id, entry) for entry_id, entry in self._entries.items()]
            self._by_time = SortedInts.of(keys)
        return (key & ID_MAX for key in self._by_time)  # a key's low bits are the ID

    def put(self, entry_id: int, entry: PendingEntry) -> None:
        """Add or replace an entry. Its `delivered_ms` is taken to include all time shifts so far."""
        if entry.shifts != len(self._shifts):
            entry = entry._replace(shifts=len(self._shifts))
        previous = self._entries.get(entry_id)
        if previous is None:
            self._ids.add(entry_id)
        else:
            self._unindex(entry_id, previous)
        self._entries[entry_id] = entry
        if entry.consumer not in self._ids_by_consumer:
            self._ids_by_consumer[entry.consumer] = SortedInts()
            self.counts[entry.consumer] = 0
        self._ids_by_consumer[entry.consumer].add(entry_id)
        self.counts[entry.consumer] += 1
        if self._by_time is not None:
            self._by_time.add(self._time_key(entry_id, entry))

    def shift_times(self, shift: TimeShift) -> None:
        """Move all delivery times, in constant time: each is shifted when it is read."""
        self._shifts = (*self._shifts, shift) if self._entries else ()
        self._by_time = None

    def remove(self, entry_id: int) -> bool:
        """Remove an entry, and return whether it was pending."""
        entry = self._entries.pop(entry_id, None)
        if entry is not None:
            self._ids.remove(entry_id, entry_id)  # takes an inclusive range
            self._unindex(entry_id, entry)
        return entry is not None

    def snapshot(self) -> Steps[list[Any]]:
        """Encode the entries as they are now, in rows of [ID, *PendingEntry]."""
        return _encode(self._entries.copy(), self._shifts)

    def _unindex(self, entry_id: int, entry: PendingEntry) -> None:
        self._ids_by_consumer[entry.consumer].remove(entry_id, entry_id)
        self.counts[entry.consumer] -= 1
        if not self.counts[entry.consumer]:
            del self._ids_by_consumer[entry.consumer], self.counts[entry.consumer]
        if self._by_time is not None:
            key = self._time_key(entry_id, entry)
            self._by_time.remove(key, key)

    def _time_key(self, entry_id: int, entry: PendingEntry) -> int:
        """Pack (delivery time, sequence, ID) into one integer that sorts in that order."""
        time_ms = _delivered_ms(entry, self._shifts) if self._shifts else entry.delivered_ms
        time_and_sequence = time_ms << _SEQUENCE_BITS | entry.sequence
        return time_and_sequence << _ID_BITS | entry_id


def _delivered_ms(entry: PendingEntry, shifts: tuple[TimeShift, ...]) -> int:
    time_ms = entry.delivered_ms
    for shift in shifts[entry.shifts :]:
        time_ms = shift.of(time_ms)
    return time_ms


def _shifted(entry: PendingEntry, shifts: tuple[TimeShift, ...]) -> PendingEntry:
    if entry.shifts == len(shifts):
        return entry
    return entry._replace(delivered_ms=_delivered_ms(entry, shifts), shifts=len(shifts))


def _row(entry_id: int, entry: PendingEntry) -> list[Any]:
    row = [entry_id, entry.offset, entry.consumer, entry.delivered_ms, entry.deliveries]
    # A sequence of 0 is left out.
    return [*row, entry.sequence] if entry.sequence else row


def _encode(entries: dict[int, PendingEntry], shifts: tuple[TimeShift, ...]) -> Steps[list[Any]]:
    ids = yield from sorted_in_steps(entries)
    return (yield from pack_rows(_row(entry_id, _shifted(entries[entry_id], shifts)) for entry_id in ids))
