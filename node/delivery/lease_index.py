"""Indexes over a shared subscription's exceptions: who holds what, and what is due when.

Both are derived from the runs and rebuilt from them; nothing here is replicated or in a snapshot.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from node.structures.ranges import Range, subtract, tidy
from replication.machine.interface import STEP_ITEMS, Steps


class Lease:
    """What one lease id still holds."""

    __slots__ = ("consumer", "lease_id", "ranges", "records")

    def __init__(self, lease_id: int, consumer: str, ranges: list[Range], records: int) -> None:
        self.lease_id = lease_id
        self.consumer = consumer
        self.ranges = ranges  # tidy; every record that it holds lies in them, and others may too
        self.records = records  # > 0

    def begins_at(self, offset: int) -> None:
        """It holds nothing before that offset any more: nobody looks there again."""
        self.ranges = subtract(self.ranges, [(0, offset - 1)])


class LeaseIndex:
    """Leases by id and by consumer."""

    __slots__ = ("_by_consumer", "_records", "by_id")

    def __init__(self) -> None:
        self.by_id: dict[int, Lease] = {}  # ascending, as leases are numbered in the order of the log; so below
        self._by_consumer: dict[str, dict[int, None]] = {}
        self._records: dict[str, int] = {}  # by consumer, > 0

    def add(self, lease_id: int, consumer: str, ranges: list[Range], records: int) -> None:
        """A new lease of at least one record; its id is above all others."""
        self.by_id[lease_id] = Lease(lease_id, consumer, ranges, records)
        self._by_consumer.setdefault(consumer, {})[lease_id] = None
        self._records[consumer] = self._records.get(consumer, 0) + records

    def settle(self, lease_id: int, records: int) -> None:
        """A lease lost some of its records; without any it ends."""
        lease = self.by_id[lease_id]
        consumer = lease.consumer
        lease.records -= records
        self._records[consumer] -= records
        if lease.records == 0:
            del self.by_id[lease_id]
            leases = self._by_consumer[consumer]
            del leases[lease_id]
            if not leases:
                del self._by_consumer[consumer]
                del self._records[consumer]

    def of(self, consumer: str, most: int | None = None) -> list[int]:
        """A consumer's lease ids, ascending; at most so many of the lowest."""
        return list(islice(self._by_consumer.get(consumer, ()), most))

    def records(self, consumer: str) -> int:
        """How many records a consumer holds."""
        return self._records.get(consumer, 0)

    def consumers(self) -> list[str]:
        """Who holds at least one record, sorted."""
        return sorted(self._by_consumer)

    def add_late(self, lease_id: int, consumer: str, ranges: list[Range], records: int) -> None:
        """As `add`, of a lease whose id may be lower than a few others, or that holds some records already."""
        lease = self.by_id.get(lease_id)
        if lease is None:
            self.add(lease_id, consumer, ranges, records)
            whose = self._by_consumer[consumer]
            for higher in _higher(reversed(self.by_id)):
                self.by_id[higher] = self.by_id.pop(higher)
            for higher in _higher(reversed(whose)):
                whose[higher] = whose.pop(higher)
        else:
            lease.ranges = tidy([*lease.ranges, *ranges])
            lease.records += records
            self._records[consumer] += records

    @classmethod
    def of_runs(cls, runs: Iterable[tuple[int, int, int, str]]) -> Steps[LeaseIndex]:
        """From the leased runs: (first, last, lease id, consumer)."""
        held: dict[int, tuple[str, list[Range]]] = {}
        for number, (first, last, lease_id, consumer) in enumerate(runs):
            held.setdefault(lease_id, (consumer, []))[1].append((first, last))
            if number % STEP_ITEMS == 0:
                yield
        index = cls()
        for number, (lease_id, (consumer, ranges)) in enumerate(sorted(held.items())):
            index.add(lease_id, consumer, tidy(ranges), sum(last - first + 1 for first, last in ranges))
            if number % STEP_ITEMS == 0:
                yield
        return index


def _higher(downwards: Iterable[int]) -> list[int]:
    """Those before which the first one belongs, ascending; the others descend."""
    ids, found = iter(downwards), list[int]()
    last = next(ids)
    for lease_id in ids:
        if lease_id < last:
            break
        found.append(lease_id)
    return found[::-1]
