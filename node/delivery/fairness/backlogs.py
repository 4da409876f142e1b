"""The backlog of each tenant of a fair queue: the offsets of its available records, by priority.

The tenant index knows each record's tenant, and the window knows its state. A record is "available" if it can be
delivered now, and "listed" once it is in its tenant's offsets. Listing happens in small steps, and until then the
record waits in `unlisted`.

Invariant: every available record in the tenant index is either listed or in `unlisted`. The reverse does not hold.
A record that is purged, expires or is leased out of turn stays listed until its tenant's turn, so that the state
machine need not report it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from heapq import nlargest
from operator import attrgetter

from node.delivery.fairness.rotation import Rotation
from node.delivery.fairness.tenant_index import TenantIndex, TenantStart
from node.delivery.inflight_window import InflightWindow
from node.structures.ranges import RangeSet

STEP_RUNS = 1_000
"""About how many runs of records one step lists, which takes a millisecond or two."""
SPARE_RECORDS = 1_000
"""All records are listed again once `listed` exceeds 2 * unsettled + SPARE_RECORDS.

Over half of the listed records are then stale. The margin avoids that work for a small queue.
"""
_LISTED_COUNT = attrgetter("offsets.count")


class TenantBacklogs:
    __slots__ = ("_window", "index", "listed", "rotations", "unlisted")

    def __init__(self, window: InflightWindow) -> None:
        self._window = window
        self.index = TenantIndex(window)
        self.rotations: dict[int, Rotation] = {}
        """For each priority, the tenants that take turns."""
        self.unlisted = RangeSet()
        """Records that may have become available, and wait for `list_some`."""
        self.listed = 0
        """The number of records that were listed, less those that have been selected for delivery since."""

    @property
    def tenant_count(self) -> int:
        return sum([len(rotation.tenants) for rotation in self.rotations.values()])

    def count(self, name: bytes) -> int:
        """Return an upper bound on a tenant's listed records that are available."""
        tenants = [rotation.tenants.get(name) for rotation in self.rotations.values()]
        return sum([tenant.offsets.count for tenant in tenants if tenant is not None])

    def unpark(self, name: bytes) -> None:
        for rotation in self.rotations.values():
            rotation.unpark(name)

    def add(self, starts: Sequence[TenantStart], end: int) -> None:
        """Add the tenants of the records below `end` to the index. Records that it already has are ignored."""
        if end > self.index.end:
            self.unlisted.add(self.index.end, end - 1)
            self.index.add(starts, end)

    def on_available(self, first: int, last: int) -> None:
        """Queue records for listing. Those that the index lacks are queued later, by `add`."""
        self.unlisted.add(first, min(last, self.index.end - 1))

    def list_some(self) -> None:
        """Add the oldest of the unlisted records to their tenants, if they are available."""
        window = self._window
        tenant_runs = self.index.runs
        budget = STEP_RUNS
        while budget > 0 and self.unlisted:
            first, last = next(iter(self.unlisted))
            # Shorten the range, so that it spans at most about `budget` runs in each table that must be searched.
            # A *run* is consecutive records with the same value, and `chunk_end` is the offset after that many.
            end = min(last + 1, tenant_runs.chunk_end(first, budget), window.states.chunk_end(first, budget))
            if window.attributes:
                end = min(end, window.attributes.chunk_end(first, budget))
            self.unlisted.remove(first, end - 1)
            runs_searched = 1 + tenant_runs.changes(first, end - 1) + window.states.changes(first, end - 1)
            budget -= runs_searched
            for priority, _ in window.ready.levels():
                budget -= self._list(priority, first, end)

    def _list(self, priority: int, first: int, end: int) -> int:
        """List the available records of one priority from `first` to before `end`. Return the number of ranges."""
        ranges = 0
        while (available := self._window.next_available(priority, first, end)) is not None:
            if priority not in self.rotations:
                self.rotations[priority] = Rotation()
            low, high = available
            self.listed += self.rotations[priority].add(self.index.tenants(low, high), self._is_retry)
            first = high + 1
            ranges += 1
        return ranges

    def _is_retry(self, offset: int) -> bool:
        state = self._window.states.get(offset)
        return state is not None and state.deliveries > 0

    def drop_stale(self) -> None:
        """Free the tenants' lists of offsets if most of the listed records are no longer available.

        Normally a tenant's turn removes such records, but a queue without consumers has no turns.
        """
        for priority in list(self.rotations):
            if self._window.next_available(priority, 0, self.index.end) is None:
                del self.rotations[priority]
        if self.rotations and self.listed > 2 * self.index.unsettled + SPARE_RECORDS:
            self.rotations.clear()
            self.on_available(self._window.floor, self.index.end)  # list everything again
        if not self.rotations:
            self.listed = 0

    def largest(self, count: int) -> Counter[bytes]:
        """Estimate the available records of the tenants that have the most."""
        sizes: Counter[bytes] = Counter()
        for priority, rotation in self.rotations.items():
            oldest = self._window.next_available(priority, 0, self.index.end)
            if oldest is None:
                continue
            oldest_offset, _ = oldest
            for tenant in nlargest(count, rotation.tenants.values(), key=_LISTED_COUNT):
                tenant.offsets.remove_below(oldest_offset)  # these are no longer available
                sizes[tenant.name] += tenant.offsets.count
        return sizes
