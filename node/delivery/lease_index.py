"""Index of a subscription's leases by id and by consumer.

The index is derived from the in-flight window's runs and is not part of snapshots.

Lease ids normally arrive in ascending order. A "late" lease is the exception: the leader first kept it in memory
only, and logged it after leases with higher ids. Dicts with None values serve as ordered sets.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import islice

from node.delivery.lease_owners import is_anonymous
from node.structures.ranges import Range, extend, normalize, subtract
from replication.machine.interface import STEP_ITEMS, Steps
from replication.machine.snapshot_rows import sorted_in_steps


class Lease:
    """The records still held under one lease id."""

    __slots__ = ("consumer", "lease_id", "ranges", "records")

    def __init__(self, lease_id: int, consumer: str, ranges: list[Range], records: int) -> None:
        self.lease_id = lease_id
        self.consumer = consumer
        self.ranges = ranges  # sorted and disjoint; they may still include records that have been settled
        self.records = records  # how many it still holds; never 0

    def trim(self, offset: int) -> None:
        """Drop the ranges below `offset`, where the lease holds nothing, to shorten later searches."""
        self.ranges = subtract(self.ranges, [(0, offset - 1)])


class LeaseIndex:
    __slots__ = ("_by_consumer", "_connected", "_is_ordered", "_records", "by_id")

    def __init__(self) -> None:
        self.by_id: dict[int, Lease] = {}  # ascending, which is log order, except for late leases
        self._is_ordered = True  # False from a late lease until `oldest_first` sorts `by_id`
        self._by_consumer: dict[str, dict[int, None]] = {}  # each consumer's lease ids, ascending
        self._connected: dict[str, None] = {}  # the consumers whose leases end with their connection or node
        self._records: dict[str, int] = {}  # how many records each consumer holds; never 0

    def add(self, lease_id: int, consumer: str, ranges: list[Range], records: int) -> None:
        """Add a non-empty lease whose id is higher than all existing ids."""
        self.by_id[lease_id] = Lease(lease_id, consumer, ranges, records)
        if consumer in self._records:
            self._by_consumer[consumer][lease_id] = None
            self._records[consumer] += records
        else:
            self._by_consumer[consumer] = {lease_id: None}
            self._records[consumer] = records
            if not is_anonymous(consumer):
                self._connected[consumer] = None

    def settle(self, lease_id: int, records: int) -> None:
        """Subtract settled records from a lease, and remove the lease once it is empty."""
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
                self._connected.pop(consumer, None)
                if not self.by_id:  # an emptied dict keeps its memory until it is cleared
                    for table in (self.by_id, self._by_consumer, self._records, self._connected):
                        table.clear()

    def lease_ids(self, consumer: str, limit: int | None = None) -> list[int]:
        """Return a consumer's lease ids in ascending order, up to `limit` of them."""
        return list(islice(self._by_consumer.get(consumer, ()), limit))

    def records(self, consumer: str) -> int:
        """Count the records leased to a consumer."""
        return self._records.get(consumer, 0)

    def consumers(self) -> list[str]:
        """Return the sorted ids of the consumers that hold a lease."""
        return sorted(self._by_consumer)

    def holders(self) -> Collection[str]:
        """Like `consumers`, but an unsorted view. A polling client counts as one consumer per request."""
        return self._records.keys()

    def connected(self) -> list[str]:
        """Return the sorted consumers whose leases end with their connection or node, not only by a timeout."""
        return sorted(self._connected)

    def oldest_first(self) -> Iterable[Lease]:
        if not self._is_ordered:
            self.by_id = {lease_id: self.by_id[lease_id] for lease_id in sorted(self.by_id)}
            self._is_ordered = True
        return self.by_id.values()

    def add_late(self, lease_id: int, consumer: str, ranges: list[Range], records: int) -> None:
        """Add records to a lease that may already exist or whose id may be out of order."""
        lease = self.by_id.get(lease_id)
        if lease is None:
            self.add(lease_id, consumer, ranges, records)
            consumer_leases = self._by_consumer[consumer]
            self._is_ordered = False
            # Keep the consumer's ids ascending: move the higher ones behind the new id.
            for higher in _ids_above(lease_id, consumer_leases):
                consumer_leases[higher] = consumer_leases.pop(higher)
        else:
            _, last_held = lease.ranges[-1]
            first_added, _ = ranges[0]
            if last_held < first_added:  # the chunks of a large lease come in order
                for first, last in ranges:
                    extend(lease.ranges, first, last)
            else:
                lease.ranges = normalize([*lease.ranges, *ranges])
            lease.records += records
            self._records[consumer] += records

    @classmethod
    def from_runs(cls, runs: Iterable[tuple[int, int, int, str]]) -> Steps[LeaseIndex]:
        """Build the index from (first, last, lease id, consumer) ranges, yielding between chunks."""
        held: dict[int, tuple[str, list[Range]]] = {}  # (consumer, ranges) by lease id
        for number, (first, last, lease_id, consumer) in enumerate(runs):
            _, ranges = held.setdefault(lease_id, (consumer, []))
            ranges.append((first, last))
            if number % STEP_ITEMS == 0:
                yield
        index = cls()
        lease_ids = yield from sorted_in_steps(held)
        for number, lease_id in enumerate(lease_ids):
            consumer, ranges = held.pop(lease_id)
            index.add(lease_id, consumer, normalize(ranges), sum(last - first + 1 for first, last in ranges))
            if number % STEP_ITEMS == 0:
                yield
        return index


def _ids_above(added_id: int, lease_ids: dict[int, None]) -> list[int]:
    """Return the ids above `added_id`, ascending. `lease_ids` is sorted, except that `added_id` is at its end."""
    descending = reversed(lease_ids)
    next(descending)  # skip `added_id` itself
    higher: list[int] = []
    for lease_id in descending:
        if lease_id < added_id:
            break
        higher.append(lease_id)
    return higher[::-1]
