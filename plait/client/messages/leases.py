"""Tracking of a consumer's leases and batching of its settlements (ack, nack, reject, extend). Does no I/O.

A lease is like a visibility timeout in SQS.

Settlements made in one event loop iteration share a SETTLE frame, and adjacent offsets merge into ranges.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence

from plait.client.runtime.future import Future
from plait.wire.errors import LeaseLost, PlaitError
from plait.wire.headers.dead_letters import shorten_error
from plait.wire.native.requests.jobs import OUTCOMES_MAX

SETTLE_FRAME_RANGES_MAX = 2_000
"""Maximum ranges per SETTLE frame."""

Range = tuple[int, int]
"""(first, last) offsets, inclusive."""
LeasedRange = tuple[int, int, int]
"""(lease id, first offset, last offset)."""
_Key = tuple[int, str, int, str, bool]
"""What the records of one settlement share: (partition, action, span_ms, error, can_wait)."""


class Lease:
    """A lease on consecutive records."""

    __slots__ = (
        "ahead",
        "cancelled",
        "deliveries",
        "ends_s",
        "first",
        "incarnation",
        "last",
        "lease_id",
        "open_records",
        "partition",
        "record_ends_s",
        "renewed_s",
        "tracker",
        "valid_until_s",
    )

    def __init__(
        self,
        tracker: LeaseTracker,
        partition: int,
        lease_id: int,
        first: int,
        count: int,
        deliveries: int,
        now_s: float,
    ) -> None:
        self.tracker = tracker
        self.partition = partition
        self.lease_id = lease_id
        self.first = first
        """Advances as records are settled in order. All offsets before it are settled."""
        self.last = first + count - 1
        self.deliveries = deliveries
        self.open_records = count
        """The number of unsettled records: those from `first` to `last`, except any settled out of order."""
        self.ahead: list[int] | None = None
        """Offsets that were settled while an earlier one was still unsettled, or that were passed to `untrack`."""
        self.renewed_s = now_s
        self.incarnation = tracker.incarnation
        """The lease is void once this differs from the tracker's."""
        self.valid_until_s = 0.0
        """The lease is certainly valid until this time. Later, the consumer asks the broker before relying on it.

        Setting it to 0 forces that check.
        """
        self.ends_s = 0.0
        """When the lease times out, by its delivery or its last confirmed renewal."""
        self.record_ends_s: dict[int, float] | None = None
        """Replaces `ends_s` for the offsets that `extend` has named since the last renewal, or that are lost."""
        self.cancelled: Sequence[Range] = ()
        """What the latest renewal has reported as cancelled. It may also have the offsets of other leases."""

    def is_cancelled(self, offset: int) -> bool:
        return any(first <= offset <= last for first, last in self.cancelled)

    def end_s(self, offset: int) -> float:
        """Return when the lease of one record times out, or minus infinity if it is known to have ended."""
        if self.incarnation != self.tracker.incarnation:
            return -math.inf
        if self.record_ends_s is None:
            return self.ends_s
        return self.record_ends_s.get(offset, self.ends_s)

    def set_end(self, offset: int, end_s: float) -> None:
        if self.record_ends_s is None:
            self.record_ends_s = {}
        self.record_ends_s[offset] = end_s

    def is_open(self, offset: int) -> bool:
        return offset >= self.first and offset not in (self.ahead or ())

    def open_ranges(self) -> Iterator[Range]:
        """Yield the ranges of the unsettled records."""
        start = self.first
        for boundary in (*sorted(self.ahead or ()), self.last + 1):
            if start < boundary:
                yield start, boundary - 1
            start = max(start, boundary + 1)

    def on_renewed(self, until_s: float, lost: Sequence[Range]) -> None:
        """Record a confirmed renewal. `lost` may also have the offsets of other leases."""
        self.ends_s = until_s
        self.valid_until_s = until_s
        for first, last in lost:
            for offset in range(max(first, self.first), min(last, self.last) + 1):
                self.set_end(offset, -math.inf)
                self.valid_until_s = 0.0


class Settlement:
    """A batch of acks, nacks, rejects or lease extensions (one action, one partition), and its result."""

    __slots__ = (
        "_frames_in_flight",
        "_items",
        "action",
        "cancelled",
        "error",
        "future",
        "lost",
        "outcome_bytes",
        "outcomes",
        "partition",
        "renews",
        "span_ms",
        "unawaited",
        "unknown_outcome",
    )

    def __init__(self, partition: int, action: str, span_ms: int = 0, error: str = "") -> None:
        self.partition = partition
        self.action = action
        self.span_ms = span_ms
        """The retry delay of a nack, or the new lease duration of an extension."""
        self.error = error
        """The text that a reject records on the dead letters."""
        self.unawaited = False
        """Whether the batch includes a call such as `ack_soon`, whose failure `Consumer.flush` must report."""
        self.unknown_outcome: PlaitError | None = None
        """The error of an earlier attempt that may have been applied. A lost lease then proves nothing."""
        self.lost: list[Range] = []
        """The offsets that the broker did not settle, because their lease had ended."""
        self.cancelled: list[Range] = []
        self.outcomes: dict[tuple[int, int], bytes] | None = None
        """If the records are jobs, each one's encoded `Outcome` by its (lease id, offset)."""
        self.outcome_bytes = 0
        self.renews: list[tuple[Lease, float]] = []
        """The leases being extended, each with its new expiry time if the extension succeeds."""
        self.future: Future[None] = Future()
        self._items: list[list[int]] = []
        """The ranges, each as [lease id, first offset, last offset]. A list lets a range grow in place."""
        self._frames_in_flight = 0
        """How many of this batch's frames await their response."""

    def add(self, lease_id: int, first: int, last: int) -> None:
        """Add a range, merging it with the previous one if adjacent."""
        items = self._items
        if items:
            previous = items[-1]
            previous_lease_id, _, previous_last = previous
            if previous_last + 1 == first and previous_lease_id == lease_id:
                previous[-1] = last
                return
        items.append([lease_id, first, last])

    def frames(self, limit: int = SETTLE_FRAME_RANGES_MAX) -> list[list[list[int]]]:
        """Take all ranges, sorted and merged, in frames of at most `limit` ranges."""
        self._items.sort()
        joined: list[list[int]] = []
        for item in self._items:
            if joined:
                lease_id, first, last = item
                previous = joined[-1]
                previous_lease_id, _, previous_last = previous
                if previous_lease_id == lease_id and previous_last + 1 >= first:
                    previous[-1] = max(previous_last, last)
                    continue
            joined.append(item)
        self._items = []
        frames = [joined[at : at + limit] for at in range(0, len(joined), limit)]
        self._frames_in_flight = len(frames)
        return frames

    def on_response(self, lost: list[Range], cancelled: Sequence[Range] = ()) -> None:
        """Handle one frame's response, which lists the ranges whose lease was lost, and those to stop work on."""
        self.lost += lost
        self.cancelled += cancelled
        self._frames_in_flight -= 1
        if not self._frames_in_flight:
            for lease, until_s in self.renews:
                lease.on_renewed(until_s, self.lost)
                lease.cancelled = self.cancelled
            self.future.resolve(None)

    async def confirmed(self, offset: int) -> None:
        """Wait for the response. Raises the request's error, or LeaseLost if the lease on `offset` was lost."""
        await self.future.wait()
        if self.lost:
            await self.confirmed_all([(offset, offset)])

    async def confirmed_all(self, ranges: Sequence[Range]) -> None:
        """Wait for the response. Raises the request's error, or LeaseLost if a lease in `ranges` was lost."""
        await self.future.wait()
        for first, last in self.lost:
            for low, high in ranges:
                if first <= high and low <= last:
                    raise lease_lost(self.partition, max(first, low), self.action)


class LeaseTracker:
    """All leases of one consumer. Calls `dirty` when acks or other settlements are waiting to be sent.

    `incarnation` increases whenever the broker drops the consumer, which invalidates all earlier leases.
    """

    def __init__(self, dirty: Callable[[], None]) -> None:
        self.incarnation = 0
        self.open_records = 0
        """The number of leased, unsettled records."""
        self.source = ""
        """The queue or topic that the records are from."""
        self.subscription = ""
        """The shared subscription's name, if `source` is a topic."""
        self.namespace = ""
        self.lost_records = 0
        """The number of records whose `ack_soon`, `nack_soon` or `reject_soon` failed on a lost lease."""
        self.has_transactions = False
        """Whether a transaction has ever taken over a record, which then no longer counts as open."""
        self.check_usable: Callable[[], None] = lambda: None
        """Raises if the client is closed, or belongs to another event loop or process."""
        self.clock: Callable[[], float] = lambda: 0.0
        self.record_bytes_max: Callable[[], int] = lambda: 0
        """Returns the broker's limit on a record, which also applies to the outcomes in one request."""
        self.on_ends_changed: Callable[[], None] = lambda: None
        """Called when a lease may end earlier than was known."""
        self.on_can_wait = dirty
        """Called instead of `dirty` for a settlement that can wait for others."""
        self._dirty = dirty  # tells the consumer that it has work, such as settlements to send
        self._leases: dict[Lease, None] = {}  # an ordered set, in the order of delivery
        self._settlements: dict[_Key, Settlement] = {}  # unsent
        self._renewals: list[Settlement] = []  # unsent too
        self._of_jobs: dict[_Key, list[Settlement]] = {}
        """The unsent settlements with outcomes. Each fits in one frame."""

    @property
    def has_unsent(self) -> bool:
        return bool(self._settlements or self._renewals or self._of_jobs)

    def grant(self, partition: int, lease_id: int, first: int, count: int, deliveries: int, now_s: float) -> Lease:
        lease = Lease(self, partition, lease_id, first, count, deliveries, now_s)
        self._leases[lease] = None
        self.open_records += count
        return lease

    def settle(
        self,
        lease: Lease,
        offset: int,
        action: str,
        span_ms: int = 0,
        error: str = "",
        outcome: bytes = b"",
        can_wait: bool = False,
    ) -> Settlement:
        """Queue `action` (such as "ack") for one record. For "return" (nack), `span_ms` is the retry delay.

        A job's `outcome` is stored in the same step.
        """
        if lease.incarnation != self.incarnation:
            return lost_settlement(lease, offset, action)
        if offset == lease.first:
            lease.first = offset + 1
        elif offset < lease.first:
            return _already_settled(lease, action)
        elif lease.ahead is None:
            lease.ahead = [offset]
        else:
            lease.ahead.append(offset)
        lease.open_records -= 1
        self.open_records -= 1
        if not lease.open_records:
            del self._leases[lease]
        key = lease.partition, action, span_ms, error, can_wait
        if outcome:
            settlement = self._add_outcome(key, (lease.lease_id, offset), outcome)
        else:
            settlement = self._settlements.get(key) or self._open(*key)
        settlement.add(lease.lease_id, offset, offset)
        return settlement

    def _add_outcome(self, key: _Key, job: tuple[int, int], outcome: bytes) -> Settlement:
        settlements = self._of_jobs.setdefault(key, [])
        latest = settlements[-1] if settlements else None
        outcomes = None if latest is None else latest.outcomes
        if (
            latest is None
            or outcomes is None
            or len(outcomes) == OUTCOMES_MAX
            or latest.outcome_bytes + len(outcome) > self.record_bytes_max()
        ):
            partition, action, span_ms, error, can_wait = key
            latest = Settlement(partition, action, span_ms, error)
            outcomes = latest.outcomes = {}
            settlements.append(latest)
            self._announce(can_wait)
        outcomes[job] = outcome
        latest.outcome_bytes += len(outcome)
        return latest

    def report_progress(self, lease: Lease, offset: int, report: str) -> None:
        if lease.incarnation == self.incarnation and lease.is_open(offset):
            self._open(lease.partition, "progress", 0, report).add(lease.lease_id, offset, offset)

    def settle_ranges(
        self, partition: int, ranges: Sequence[LeasedRange], action: str, span_ms: int = 0
    ) -> Settlement:
        """Queue `action` for records, without changing which of them count as open."""
        settlement = self._open(partition, action, span_ms)
        for leased in ranges:
            settlement.add(*leased)
        return settlement

    def settle_up_to(
        self, lease: Lease, offset: int, action: str, span_ms: int = 0, error: str = ""
    ) -> tuple[Settlement, list[Range]]:
        """Settle a record and all earlier deliveries from its partition. Also return the affected ranges."""
        if lease.incarnation != self.incarnation:
            return lost_settlement(lease, offset, action), [(offset, offset)]
        if offset < lease.first:
            return _already_settled(lease, action), []
        settlement = self._open(lease.partition, action, span_ms, error)
        settled = []
        for held in list(self._leases):  # in the order of delivery
            if held.partition == lease.partition:
                up_to = offset if held is lease else held.last  # an earlier lease is settled completely
                for first, last in self._take_up_to(held, up_to):
                    settlement.add(held.lease_id, first, last)
                    settled.append((first, last))
            if held is lease:
                break
        return settlement, settled

    def _take_up_to(self, lease: Lease, offset: int) -> list[Range]:
        """Mark a lease's unsettled records through `offset` as settled, and return their ranges."""
        start = lease.first
        taken = []
        ahead = sorted(lease.ahead or ())
        # The unsettled ranges lie between the offsets that were settled out of order.
        boundaries = [settled for settled in ahead if start <= settled <= offset]
        boundaries.append(offset + 1)  # ends the last range
        for boundary in boundaries:
            if start < boundary:
                taken.append((start, boundary - 1))
            start = boundary + 1
        lease.first = max(lease.first, offset + 1)
        lease.ahead = [settled for settled in ahead if settled > offset]
        count = sum(last - first + 1 for first, last in taken)
        lease.open_records -= count
        self.open_records -= count
        if not lease.open_records:
            del self._leases[lease]
        return taken

    def settle_soon(self, lease: Lease, offset: int, action: str, span_ms: int = 0, error: str = "") -> None:
        """Ack, nack or reject a record without waiting. `Consumer.flush` reports failures."""
        self._mark_unawaited(self.settle(lease, offset, action, span_ms, error))

    def settle_up_to_soon(self, lease: Lease, offset: int, action: str, span_ms: int = 0, error: str = "") -> None:
        """Ack, nack or reject a record and its partition's earlier deliveries, without waiting."""
        settlement, _ = self.settle_up_to(lease, offset, action, span_ms, error)
        self._mark_unawaited(settlement)

    def _mark_unawaited(self, settlement: Settlement) -> None:
        settlement.unawaited = True
        # A settlement fails at once if its lease is void. Closing the client voids all leases, and in that case
        # `check_usable` raises Closed.
        if settlement.future.error is not None:
            self.check_usable()
            self.lost_records += 1

    def release(self, lease: Lease, count: int) -> None:
        """Stop tracking `count` records of a lease without settling them."""
        if lease.incarnation == self.incarnation:
            lease.open_records -= count
            self.open_records -= count
            if not lease.open_records:
                del self._leases[lease]

    def untrack(self, lease: Lease, offset: int) -> None:
        """Stop tracking a record that a transaction took over or whose lease was lost."""
        if lease.incarnation == self.incarnation:
            if lease.ahead is None:
                lease.ahead = []
            lease.ahead.append(offset)  # so that `settle_up_to` skips it
        self.release(lease, 1)
        # Wake the consumer. If the application has dropped it, it cancels itself once it has no open record.
        self._dirty()

    async def extend(self, lease: Lease, offset: int, span_ms: int) -> None:
        """Extend one record's lease. Raises LeaseLost."""
        self.check_usable()
        if lease.incarnation != self.incarnation:
            raise lease_lost(lease.partition, offset, "extend")
        until_s = self.clock() + span_ms / 1000
        if until_s < lease.end_s(offset):  # a shorter lease may take effect without a confirmation
            lease.set_end(offset, until_s)
            self.on_ends_changed()
        settlement = self.settle_ranges(lease.partition, [(lease.lease_id, offset, offset)], "extend", span_ms)
        try:
            await settlement.confirmed(offset)
        except LeaseLost:
            lease.set_end(offset, -math.inf)
            self.on_ends_changed()
            raise
        lease.set_end(offset, until_s)

    def renew(self, now_s: float, older_s: float, span_ms: int) -> None:
        """Extend every lease that was granted or renewed at least `older_s` seconds ago."""
        due = [lease for lease in self._leases if now_s - lease.renewed_s >= older_s]
        until_s = now_s + span_ms / 1000
        for leases in _without_overlaps(due):
            settlement = Settlement(leases[0].partition, "extend", span_ms)
            for lease in leases:
                lease.renewed_s = now_s
                if lease.record_ends_s:  # the renewal replaces the ends that `extend` has set
                    lease.record_ends_s = {
                        offset: end_s for offset, end_s in lease.record_ends_s.items() if end_s == -math.inf
                    }
                for first, last in lease.open_ranges():
                    settlement.add(lease.lease_id, first, last)
                settlement.renews.append((lease, until_s))
            self._renewals.append(settlement)
        if due:
            self._dirty()

    def open_ranges(self) -> dict[int, list[LeasedRange]]:
        """Return the unsettled records, by partition."""
        ranges: dict[int, list[LeasedRange]] = {}
        for lease in self._leases:
            of_partition = ranges.setdefault(lease.partition, [])
            of_partition += [(lease.lease_id, first, last) for first, last in lease.open_ranges()]
        return ranges

    def mark_unverified(self) -> None:
        """Treat all leases as possibly expired, since the broker reports a timeout without naming the lease."""
        for lease in self._leases:
            lease.valid_until_s = 0.0

    def collect(self) -> list[Settlement]:
        """Take the settlements that are waiting to be sent."""
        settlements = list(self._settlements.values())
        self._settlements.clear()
        if self._of_jobs:
            settlements += [settlement for of_key in self._of_jobs.values() for settlement in of_key]
            self._of_jobs.clear()
        if self._renewals:
            settlements = self._renewals + settlements
            self._renewals = []
        return settlements

    def forget(self) -> list[Settlement]:
        """Drop all leases on disconnect or close, and return unsent acks and nacks for the caller to fail."""
        self.incarnation += 1
        self._leases.clear()
        self.open_records = 0
        return self.collect()

    def _open(
        self, partition: int, action: str, span_ms: int, error: str = "", can_wait: bool = False
    ) -> Settlement:
        """Return the unsent settlement with these properties, and create it if there is none."""
        key = (partition, action, span_ms, error, can_wait)
        settlement = self._settlements.get(key)
        if settlement is None:
            settlement = self._settlements[key] = Settlement(partition, action, span_ms, error)
            self._announce(can_wait)
        return settlement

    def _announce(self, can_wait: bool) -> None:
        if can_wait:
            self.on_can_wait()
        else:
            self._dirty()


def _without_overlaps(leases: Sequence[Lease]) -> list[list[Lease]]:
    """Group leases so that those of a group have one partition and no offset in common.

    A response names lost offsets without their lease. A consumer that got a message again has two leases for its
    offset, and could not tell which of them was refused.
    """
    groups: dict[int, list[list[Lease]]] = {}  # by partition
    for lease in sorted(leases, key=lambda lease: lease.first):
        of_partition = groups.setdefault(lease.partition, [])
        for group in of_partition:
            if group[-1].last < lease.first:
                group.append(lease)
                break
        else:
            of_partition.append([lease])
    return [group for of_partition in groups.values() for group in of_partition]


def error_text(error: str | None) -> str:
    """Return the text to send for `reject(error=...)`. Raises TypeError."""
    if not isinstance(error, str | None):
        raise TypeError(f"error must be a str, got {type(error).__name__}. For an exception, pass repr(error).")
    return shorten_error(error or "")


def lease_lost(partition: int, offset: int, action: str) -> LeaseLost:
    return LeaseLost(
        f"The lease of offset {offset} in partition {partition} ended before this {action}: it expired, or the "
        "message was already acked, nacked or rejected, or it was claimed or purged. The message may be "
        "redelivered. Settle each delivery once, and use longer leases (lease_s, auto_extend) for slow work.",
        partition=partition,
        offset=offset,
    )


def _already_settled(lease: Lease, action: str) -> Settlement:
    """Return an already successful result for a record that an earlier `up_to=True` call settled."""
    settlement = Settlement(lease.partition, action)
    settlement.future.resolve(None)
    return settlement


def lost_settlement(lease: Lease, offset: int, action: str) -> Settlement:
    settlement = Settlement(lease.partition, action)
    settlement.future.reject(lease_lost(lease.partition, offset, action))
    return settlement
