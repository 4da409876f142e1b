"""Message deduplication: a message that repeats an id within the deduplication window is not delivered."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

from replication.machine.interface import STEP_ITEMS, Steps
from replication.machine.snapshot_rows import pack_rows, unpack_rows
from replication.runtime.empty_deque import EMPTY_DEQUE

DEDUP_IDS_MAX = 500_000
"""Maximum ids per partition while memory is tight. Further ids are refused until old ones expire."""
DEDUP_IDS_LARGE_MAX = 20_000_000
"""The maximum while the node has memory to spare.

These ids must never fill the memory, because the node could not recover: a full node refuses all publishes, and
only a publish with a new id removes expired ones.
"""
EXPIRE_IDS_MAX = 10
"""Maximum ids expired per new id. This bounds the work after a pause in which all ids have expired."""

KNOWN_DUPLICATE = 0
"""The `until_ms` of a record whose original is in another partition."""

DedupEntry = tuple[str, int, int, str, int]
"""(deduplication id, offset, expiry in log time, message id or "", number of time shifts before it was stored)."""
Shifts = tuple[Callable[[int], int], ...]
"""The corrections of the log time after clock errors, oldest first. Each maps a time to the corrected one."""


class ResizeHold(NamedTuple):
    """A partition's promise to take no message group or id that was placed among fewer than `partitions`."""

    partitions: int
    until_ms: int

    def holds(self, partitions: int, log_time_ms: int) -> bool:
        return partitions < self.partitions and log_time_ms < self.until_ms


NO_HOLD = ResizeHold(0, 0)


class DedupTable:
    """The replicated deduplication ids of one partition, or its claims, which have a partition as their offset."""

    __slots__ = ("_entries", "_order", "_shifts")

    def __init__(self) -> None:
        self._entries: dict[str, DedupEntry] = {}  # in insertion order
        # The same order, including superseded entries. The dict cannot serve as the FIFO, because finding its
        # first item gets slower as items are deleted from the front.
        self._order: deque[DedupEntry] = EMPTY_DEQUE
        self._shifts: Shifts = ()

    def __len__(self) -> int:
        return len(self._entries)

    def is_full(self, log_time_ms: int, large: bool = False) -> bool:
        """Return whether the table is at its limit and its oldest id has not expired.

        `large` selects the higher limit, for a node with memory to spare.
        """
        limit = DEDUP_IDS_LARGE_MAX if large else DEDUP_IDS_MAX
        if len(self._entries) < limit:
            return False
        oldest = next(entry for entry in self._order if self._entries.get(entry[0]) is entry)  # entry[0] is the id
        return _expiry_ms(oldest, self._shifts) > log_time_ms

    def record(
        self, dedup_id: str, offset: int, log_time_ms: int, until_ms: int, message_id: str = ""
    ) -> int | None:
        """Remember a stored record's id. Return the original's offset for a duplicate, otherwise None."""
        self.expire(log_time_ms)
        entry = self._entries.get(dedup_id)
        if entry is not None and _expiry_ms(entry, self._shifts) > log_time_ms:
            _, original_offset, _, _, _ = entry
            return original_offset
        self._add(dedup_id, offset, until_ms, message_id)
        return None

    def is_duplicate(
        self, dedup_id: str, offset: int, log_time_ms: int, until_ms: int, message_id: str = ""
    ) -> bool:
        """Return whether a stored record is a duplicate. If it is not, remember its id."""
        if until_ms == KNOWN_DUPLICATE:
            return True
        return self.record(dedup_id, offset, log_time_ms, until_ms, message_id) is not None

    def claim(self, dedup_id: str, partition: int, log_time_ms: int, until_ms: int) -> int:
        """Give an id to a partition, unless another has it. Return the partition that has it now."""
        owner = self.record(dedup_id, partition, log_time_ms, until_ms)
        if owner is None:
            return partition
        if owner == partition and until_ms > _expiry_ms(self._entries[dedup_id], self._shifts):
            # The earlier attempt may have failed, so that the id's window only begins with this one.
            self._add(dedup_id, partition, until_ms, "")
        return owner

    def remembers(self, dedup_id: str, log_time_ms: int) -> bool:
        entry = self._entries.get(dedup_id)
        return entry is not None and _expiry_ms(entry, self._shifts) > log_time_ms

    def remembers_any(self, log_time_ms: int) -> bool:
        return any(_expiry_ms(entry, self._shifts) > log_time_ms for entry in reversed(self._entries.values()))

    def _add(self, dedup_id: str, offset: int, until_ms: int, message_id: str) -> None:
        self._entries.pop(dedup_id, None)  # so that the new entry goes to the end
        entry = (dedup_id, offset, until_ms, message_id, len(self._shifts))
        self._entries[dedup_id] = entry
        if self._order is EMPTY_DEQUE:  # a shared placeholder, which saves memory until the first id
            self._order = deque()
        self._order.append(entry)

    def clear(self) -> None:
        self._entries.clear()
        self._order.clear()

    def shift_times(self, shift: Callable[[int], int]) -> None:
        """Move all expiry times, in constant time: each is shifted when it is read."""
        self._shifts = (*self._shifts, shift) if self._order else ()  # an empty table needs no shifts

    def original(self, dedup_id: str) -> tuple[int, str] | None:
        """Return the (offset, message id) of the record that holds an id, or None if it has been forgotten."""
        entry = self._entries.get(dedup_id)
        if entry is None:
            return None
        _, offset, _, message_id, _ = entry
        return offset, message_id

    def expire(self, log_time_ms: int) -> None:
        """Remove a few expired ids, oldest first, stopping at the first unexpired one."""
        removals_left = EXPIRE_IDS_MAX
        order = self._order
        while removals_left and order:
            entry = order[0]
            dedup_id, _, _, _, _ = entry
            # A superseded entry is not in snapshots, so it must not change what is removed.
            if self._entries.get(dedup_id) is entry:
                if _expiry_ms(entry, self._shifts) > log_time_ms:
                    return
                del self._entries[dedup_id]
                removals_left -= 1
            order.popleft()

    def snapshot(self) -> Steps[list[bytes]]:
        """Encode the entries, oldest first, yielding between chunks. An empty message id is omitted."""
        shifts = self._shifts
        return pack_rows(_row(entry, shifts) for entry in list(self._entries.values()))

    @classmethod
    def restored(cls, snapshot: Iterable[bytes]) -> Steps[DedupTable]:
        table = cls()
        for number, (dedup_id, offset, until_ms, *optional) in enumerate(unpack_rows(snapshot)):
            message_id = optional[0] if optional else ""
            entry = (dedup_id, offset, until_ms, message_id, 0)  # a new table has had no time shifts
            table._entries[dedup_id] = entry
            if table._order is EMPTY_DEQUE:
                table._order = deque()
            table._order.append(entry)
            if number % STEP_ITEMS == 0:
                yield
        return table


def _expiry_ms(entry: DedupEntry, shifts: Shifts) -> int:
    """Return an entry's expiry, corrected by the time shifts that came after it was stored."""
    _, _, until_ms, _, earlier_shifts = entry
    for shift in shifts[earlier_shifts:]:
        until_ms = shift(until_ms)
    return until_ms


def _row(entry: DedupEntry, shifts: Shifts) -> tuple[str | int, ...]:
    dedup_id, offset, _, message_id, _ = entry
    row = dedup_id, offset, _expiry_ms(entry, shifts)
    return (*row, message_id) if message_id else row
