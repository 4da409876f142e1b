"""The permits that one partition has borrowed under one rate limit. No I/O.

Rule: a permit is valid for LOAN_NS from when it was requested, and is then returned. So partitions cannot save
permits up for a burst, and one that cannot use a permit does not waste it.

A key that needs permits is *wanted*, then *asked* for, and after a refusal it is *deferred* until its retry. Only
one request is in flight at a time.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping
from heapq import heappop, heappush

from msgspec import Struct

from node.partition.permit_requests import Grant
from replication.runtime.environment import NS_PER_MS

LOAN_NS = 500 * NS_PER_MS
LOANS_MAX = 500
"""Permits are held or requested for at most this many keys at a time."""


class _Loan(Struct):
    permits: int
    until_ns: int
    is_used: bool = False


class Permits:
    def __init__(self, interval_ns: int) -> None:
        self.interval_ns = interval_ns
        self.count = 0
        """The permits of all keys together."""
        self._loans: OrderedDict[bytes, _Loan] = OrderedDict()  # oldest first, and none is empty
        self._wanted: OrderedDict[bytes, None] = OrderedDict()
        self._asked: dict[bytes, int] | None = None
        self._asked_ns = 0
        self._deferred: dict[bytes, int] = {}  # the time of each key's retry
        self._retries: list[tuple[int, bytes]] = []  # a heap of the same, which may have outdated items
        self._wanted_later: set[bytes] = set()  # the deferred keys whose records wait
        self._unused: Counter[bytes] = Counter()

    @property
    def is_asking(self) -> bool:
        """Whether permits may be about to arrive."""
        return bool(self._asked or self._wanted)

    @property
    def is_exhausted(self) -> bool:
        """Whether records wait for permits, and there are none."""
        return not self.count and (self.is_asking or bool(self._deferred))

    def of(self, key: bytes) -> int:
        loan = self._loans.get(key)
        return 0 if loan is None else loan.permits

    def want(self, key: bytes) -> None:
        if key in self._deferred:
            self._wanted_later.add(key)
        elif self._asked is None or key not in self._asked:
            self._wanted[key] = None

    def use(self, key: bytes, permits: int) -> None:
        # A record that a redrive has reopened can be listed under a key that the index has since forgotten.
        loan = self._loans.get(key)
        if loan is None:
            return
        permits = min(permits, loan.permits)
        loan.permits -= permits
        loan.is_used = True
        self.count -= permits
        if not loan.permits:
            del self._loans[key]

    def undo_use(self, key: bytes, permits: int) -> None:
        """Return the permits of records that were not delivered after all."""
        self._unused[key] += permits
        self._end_deferral(key)
        self.want(key)

    def _end_deferral(self, key: bytes) -> None:
        self._deferred.pop(key, None)
        if key in self._wanted_later:
            self._wanted_later.remove(key)
            self.want(key)

    def advance(self, now_ns: int) -> None:
        """End the loans and the deferrals whose time is up."""
        without_turn = []
        while self._loans:
            key, loan = next(iter(self._loans.items()))
            if loan.until_ns > now_ns:
                break
            del self._loans[key]
            self.count -= loan.permits
            self._unused[key] += loan.permits
            self._end_deferral(key)
            if not loan.is_used:
                without_turn.append(key)
        # These keep their place ahead of the other keys, which could otherwise starve them.
        for key in reversed(without_turn):
            self._wanted[key] = None
            self._wanted.move_to_end(key, last=False)
        while self._retries and self._retries[0][0] <= now_ns:
            retry_ns, key = heappop(self._retries)
            if self._deferred.get(key) == retry_ns:
                self._end_deferral(key)

    def next_ns(self) -> int | None:
        """Return when `advance` has work."""
        times_ns = []
        if self._loans:
            times_ns.append(next(iter(self._loans.values())).until_ns)
        if self._retries:
            retry_ns, _ = self._retries[0]
            times_ns.append(retry_ns)
        return min(times_ns, default=None)

    def begin_request(
        self, demand: Callable[[bytes], int] | None, now_ns: int
    ) -> tuple[dict[bytes, int], dict[bytes, int]] | None:
        """Return the (wanted, unused) permits of the next request, or None if none is due.

        `demand` returns how many permits to request for a key. Without it, permits are only returned.
        """
        if self._asked is not None:
            return None
        wanted: dict[bytes, int] = {}
        while demand is not None and self._wanted and len(wanted) + len(self._loans) < LOANS_MAX:
            key, _ = self._wanted.popitem(last=False)
            records = demand(key)
            if records and key not in self._loans:
                wanted[key] = records
        if not wanted and not self._unused:
            return None
        unused = dict(self._unused)
        self._unused.clear()
        self._asked = wanted
        self._asked_ns = now_ns
        return wanted, unused

    def end_request(self, grants: Mapping[bytes, Grant], now_ns: int) -> None:
        self._asked = None
        for key, grant in grants.items():
            if grant.permits:
                self._loans[key] = _Loan(grant.permits, self._asked_ns + LOAN_NS)
                self.count += grant.permits
            else:
                self._wanted_later.add(key)
            if grant.retry_ns:
                self._deferred[key] = now_ns + grant.retry_ns
                heappush(self._retries, (now_ns + grant.retry_ns, key))
