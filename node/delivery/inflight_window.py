"""The in-flight window of a shared subscription: the state of every unsettled record below `end`.

`states` and `attributes` are replicated and go into snapshots. The ready set, lease index, deadlines and counts
are derived from them. To keep these consistent, change a record's state by calling `leave`, then `enter` or
`finish`. `SharedSubscription` decides which transitions to make.

Records from `end` on were never delivered, and need no state. Below `end`, each state has a kind, such as:

- READY: the record waits for delivery. UNDELIVERED is the READY state with no deliveries yet, which a record gets
  if, for example, a later one is leased first.
- DELAYED: it waits for a delay to end.
- LEASED: a consumer has it, and has not yet settled (acked or rejected) it.
- HELD: an open transaction locks it.

A "run" is a range of consecutive records in one state. A record is "free" if it is READY or DELAYED. It is
"reserved" once the leader has picked it for a lease or an eviction that the replicated state does not show yet.

In a message group, records are delivered in order, so only the oldest, its "head", is in the ready set.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence

from cluster.model.time_shift import TimeShift
from node.delivery.attributes import NO_ATTRIBUTES, AttributeIndex
from node.delivery.lease_index import Lease, LeaseIndex
from node.delivery.lease_owners import is_sqs_owner
from node.delivery.priority_queue import ReadyQueue
from node.delivery.record_state import (
    DELAYED,
    FREE,
    HELD,
    KINDS,
    LEASED,
    NEVER_MS,
    READY,
    UNDELIVERED,
    RecordState,
)
from node.structures.deadline_index import OFFSET_BITS, OFFSET_MASK, shifted_queue
from node.structures.incremental_free import Garbage
from node.structures.ranges import Range, RangeSet, extend, subtract
from node.structures.run_map import HIGHEST_OFFSET, RunMap
from node.structures.sorted_ints import SortedInts
from replication.machine.interface import STEP_ITEMS, Steps, run_steps

WINDOW_RANGES_MAX = 20_000
"""Run count at which a subscription stops leasing new records. Returned records are still leased, or the window
could never drain.
"""

WINDOW_RECORDS_MAX = 1_000_000
"""In-flight record count at which a subscription stops leasing new records. The run limit alone is not enough:
acking every other record of a large lease turns each remaining record into a run.
"""

LARGE_WINDOW_MAX = 50_000_000
"""Replaces both limits where `large` is passed. The leader sets that flag while its node has memory to spare."""

WINDOW_LIMIT = "unacknowledged_messages"
"""The name of these limits in `describe` and the metrics."""

Run = tuple[int, int, RecordState]
"""(first offset, last offset, state) of consecutive records in the same state."""


class InflightWindow:
    """The per-record states of one shared subscription, and the indexes derived from them."""

    __slots__ = (
        "_deadlines",
        "_free_from",
        "attributes",
        "cancelled",
        "counts",
        "end",
        "expires",
        "filtered_until",
        "leases",
        "lost_several",
        "on_available",
        "ready",
        "ready_bytes",
        "reserved",
        "states",
        "suspects",
    )

    def __init__(self, start_offset: int = 0) -> None:
        # Every run lies below `end`. `lower_end` removes trailing UNDELIVERED records that have no attributes.
        self.end = start_offset
        self.expires = True
        """Whether TTLs take effect. They do not for a while after a restore (`DeliveryRules.keeps_expired`)."""
        self.filtered_until = HIGHEST_OFFSET
        """The first offset not yet checked against the subscription's filter. Leasing stops here."""
        self.lost_several: dict[str, None] = {}
        """The consumers that have lost the lease of one record and still hold others. Part of the snapshot.

        A lost lease normally counts toward `max_deliveries` only if its consumer held no other record. But records
        are requeued one run at a time, so without this set the last one would seem to have been the only one.
        A dict serves as the set, because an empty dict is smaller.
        """
        self.cancelled: dict[str, None] = {}
        """Consumers that were cancelled and still hold records. Replicated in the partition's snapshot."""
        self.attributes = NO_ATTRIBUTES
        """The delays, TTLs, priorities, message groups and body sizes of the records that have any."""
        self.states: RunMap[RecordState] = RunMap()
        # Offsets that the leader's lease selector has reserved for consumers. Not replicated.
        self.reserved = RangeSet()
        self.on_available: Callable[[int, int], None] | None = None
        """Called with the (first, last) of records that have become available for leasing.

        Only the leader of a fair queue, in which tenants take turns, sets it.
        """
        self._reset_indexes()

    def own_attributes(self) -> AttributeIndex:
        """Return an `attributes` that may be changed, replacing the shared empty index if necessary."""
        if self.attributes is NO_ATTRIBUTES:
            self.attributes = AttributeIndex()
        return self.attributes

    def _reset_indexes(self) -> None:
        self.counts = [0] * KINDS  # record count by state kind
        self.ready_bytes = 0  # body bytes of the READY records that have a size
        self.suspects = 0  # suspected poison messages, in any state
        self.leases = LeaseIndex()
        self._free_from = 0  # search hint: no record below this offset is free
        # One key for each run whose lease or delay has a deadline: `deadline_ms << OFFSET_BITS | first offset`.
        # The smallest key is therefore that of the run that is due first.
        self._deadlines = SortedInts()
        # READY records that are not reserved. Not replicated, so no command's result may depend on this set.
        self.ready = ReadyQueue()

    def rebuild_indexes(self) -> Steps[None]:
        """Rebuild the indexes from `states`, yielding between chunks so the event loop is not blocked."""
        self._reset_indexes()
        yield from self._rebuild_group_locks()
        for number, (first, last, state) in enumerate(self.states):
            self.counts[state.kind] += last - first + 1
            if state.suspicion:
                self.suspects += last - first + 1
            if state.kind == READY or self.attributes.expiry.records:
                yield from self._rebuild_ready_and_expiry(first, last, state)
            if number % STEP_ITEMS == 0:
                yield
        self.leases = yield from LeaseIndex.from_runs(self._leased_runs())
        self._deadlines = yield from SortedInts.build(self._deadline_keys())

    def _rebuild_ready_and_expiry(self, first: int, last: int, state: RecordState) -> Steps[None]:
        """Add one run to the ready set, and stop or start its TTL timers.

        Adjacent records that expire at the same time share one timer, even across runs.
        """
        for low, high in self._rebuild_chunks(first, last):
            if state.kind == READY:
                self.make_ready(low, high)
                self.ready_bytes += self.attributes.sizes.bytes_within(low, high)
            if state.kind not in FREE:  # expiry is suspended until the record is requeued
                self.attributes.expiry.suspend(low, high)
            elif low == first:
                # If this run shares a timer with the previous one, suspending that run has stopped it. Resuming
                # the first record restarts it for all that share it.
                self.attributes.expiry.resume(low, low)
            yield

    def _rebuild_group_locks(self) -> Steps[None]:
        if not len(self.attributes.groups):
            return
        for number, (first, last, state) in enumerate(self.states):
            if state.kind == LEASED and not is_sqs_owner(state.consumer):
                self._lock_groups(first, last)
            if number % STEP_ITEMS == 0:
                yield

    def _leased_runs(self) -> Iterator[tuple[int, int, int, str]]:
        if not self.counts[LEASED]:
            return
        for first, last, state in self.states:
            if state.kind == LEASED:
                yield first, last, state.lease_id, state.consumer

    def _deadline_keys(self) -> Iterator[int]:
        for first, _, state in self.states:
            if state.until_ms < NEVER_MS:
                yield state.until_ms << OFFSET_BITS | first

    def _rebuild_chunks(self, first: int, last: int) -> Iterator[Range]:
        """Split first..last into ranges small enough to index without blocking the event loop."""
        while first <= last:
            until = min(last, self.attributes.chunk_end(first, STEP_ITEMS) - 1) if self.attributes else last
            yield first, until
            first = until + 1

    # Queries

    @property
    def floor(self) -> int:
        """The lowest unsettled offset: every record below it is done."""
        first = self.states.first_offset()
        return self.end if first is None else first

    @property
    def outstanding(self) -> int:
        """The number of unsettled records below `end`."""
        return sum(self.counts)

    @property
    def leased_count(self) -> int:
        return self.counts[LEASED]

    @property
    def range_count(self) -> int:
        """The number of offset ranges stored in the window, which determines memory use."""
        return len(self.states)

    @property
    def filtered_range_count(self) -> int:
        """The number of stored offset ranges already checked against the subscription's filter."""
        return self.states.count_before(self.filtered_until)

    def free_capacity(self, large: bool = False) -> int:
        """Return how many more undelivered records may be leased before the window is full."""
        # The first test is only a shortcut: with fewer runs, there is always room for another.
        if len(self.states) >= WINDOW_RANGES_MAX and self.free_range_capacity(large) <= 0:
            return 0
        records_max = LARGE_WINDOW_MAX if large else WINDOW_RECORDS_MAX
        # Records that wait for a transaction, a delay, their priority or their group do not use up the limit.
        in_flight = sum(self.counts) - self.counts[HELD] - self.attributes.waiting
        return max(0, records_max - in_flight)

    def free_range_capacity(self, large: bool = False) -> int:
        """Return how many more runs fit in the window. Attributes split runs, so their ranges raise the limit."""
        ranges_max = LARGE_WINDOW_MAX if large else WINDOW_RANGES_MAX
        return ranges_max + self.attributes.ranges - len(self.states)

    @property
    def attributed_records(self) -> int:
        """The number of unsettled records with a delay, TTL, priority or group. Some may count more than once."""
        return self.attributes.waiting + self.attributes.expiry.records

    def runs(self, first: int = 0, last: int = HIGHEST_OFFSET) -> list[Run]:
        """Return (first, last, state) for each range of unsettled records, clipped to first..last."""
        return self.states.within(first, last)

    def runs_from(self, first: int) -> Iterator[Run]:
        """Yield (first, last, state) ranges that end at or after `first`. Do not change the window meanwhile."""
        return self.states.runs_from(first)

    def first_unsettled(self, offset: int) -> int:
        """Return the lowest unsettled offset at or after `offset`. It may not have been published yet."""
        for first, _, _ in self.runs_from(offset):
            return max(offset, first)
        return max(offset, self.end)

    def offset_after_runs(self, first: int, runs: int) -> int:
        """Return the offset about `runs` stored ranges after `first`, for splitting work into chunks."""
        return self.states.chunk_end(first, runs)

    def ready_within(self, first: int = 0, last: int = HIGHEST_OFFSET) -> list[Range]:
        """Return the sorted ranges of READY records in first..last, including reserved and blocked ones."""
        found: list[Range] = []
        for low, high, state in self.states.within(first, last):
            if state.kind == READY:
                extend(found, low, high)
        return found

    def free_ranges(self, first: int, last: int) -> list[Range]:
        """Return the normalized ranges of free records in first..last, including those from `end` on.

        `last` must be below the partition's next offset.
        """
        free: list[Range] = []
        for low, high, state in self.states.within(first, last):
            if state.kind in FREE:
                extend(free, low, high)
        if max(first, self.end) <= last:
            extend(free, max(first, self.end), last)
        return free

    def oldest_free(self, limit: int, next_offset: int, budget: int = HIGHEST_OFFSET) -> list[Range]:
        """Return up to `limit` of the oldest free records, including those from `end` on.

        Stops once the work of removing them would reach `budget` (see `chunk`). No range crosses `end`.
        """
        chosen: list[Range] = []
        remaining = limit
        if self.counts[READY] + self.counts[DELAYED]:
            for low, high, state in self.states.runs_from(self._free_from):
                if remaining <= 0 or budget <= 0:
                    break
                if state.kind in (READY, DELAYED):
                    if not chosen:  # this is the oldest free run, so the next search can start here
                        self._free_from = low
                    high, cost = self.chunk(low, min(high, low + remaining - 1), budget)
                    chosen.append((low, high))
                    remaining -= high - low + 1
                    budget -= cost
        if remaining > 0 and budget > 0 and self.end < next_offset:
            chosen.append((self.end, min(next_offset, self.end + remaining) - 1))
        return chosen

    def leased_runs(self, lease_id: int, first: int, last: int, lost: list[Range]) -> list[Run]:
        """Return the parts of first..last that the lease still holds, and append the rest to `lost`."""
        lease = self.leases.by_id.get(lease_id)
        if lease is None:
            lost.append((first, last))
            return []
        lease_first, _ = lease.ranges[0]
        _, lease_last = lease.ranges[-1]
        low = max(first, lease_first)
        high = min(last, lease_last)
        runs = self.states.within(low, high) if low <= high else []
        if len(runs) == 1:
            run_first, run_last, state = runs[0]
            if state.lease_id == lease_id and run_first == first and run_last == last:
                return runs  # the usual case: the lease holds the whole range
        held: list[Run] = []
        unchecked_from = first
        for run in runs:
            run_first, run_last, state = run
            if state.lease_id == lease_id:
                if unchecked_from < run_first:
                    lost.append((unchecked_from, run_first - 1))
                unchecked_from = run_last + 1
                held.append(run)
        if unchecked_from <= last:
            lost.append((unchecked_from, last))
        return held

    def runs_of_lease(self, lease: Lease, limit: int) -> list[Run]:
        """Return the first `limit` (first, last, state) offset ranges that a lease holds."""
        held: list[Run] = []
        for first, last in lease.ranges:
            for run in self.states.runs_from(first):
                run_first, _, state = run
                if run_first > last:
                    break
                if state.lease_id == lease.lease_id:
                    held.append(run)
                    if len(held) == limit:
                        return held
        return held

    def leasable(self, log_time_ms: int, first: int, last: int) -> Iterator[Run]:
        """Yield the parts of first..last that await delivery, unless expired or blocked by a message group."""
        for low, high, state in self.states.within(first, last):
            if state.kind == READY:
                if not self.attributes:
                    yield low, high, state
                else:
                    expired_by_ms = log_time_ms if self.expires else 0  # at time 0, no TTL has ended
                    for begin, end in self.attributes.leasable(expired_by_ms, low, high):
                        yield begin, end, state

    def next_available(self, priority: int, offset: int, end: int) -> Range | None:
        """Return the first range of one priority that the leader can lease, from `offset` up to `end`.

        This `end` is the caller's exclusive limit, and may lie beyond the window's `self.end`.
        """
        level = self.ready.at_priority(priority)
        available = next(level.ranges_from(offset), None) if level else None
        if available is None and not priority:  # the records beyond the window all have priority 0
            available = self._next_unreserved(max(offset, self.end))
        if available is None:
            return None
        first, last = available
        if first >= end:
            return None
        return first, min(last, end - 1)

    def _next_unreserved(self, offset: int) -> Range:
        for first, last in self.reserved.ranges_from(offset):
            if first > offset:
                return offset, first - 1
            offset = last + 1
        return offset, HIGHEST_OFFSET

    def followers(self, log_time_ms: int, head: int) -> Iterator[int]:
        """Yield the records after `head`, the oldest of its message group, while they could be leased with it."""
        attributes = self.attributes
        for group, _, _ in attributes.grouped(head, head):  # runs once, or not at all if `head` has no group
            for offset in attributes.groups.after_head(group):
                state = self.states.get(offset)
                if state is None or state.kind != READY or state.suspicion:
                    return
                if self.expires:
                    for _, _, expires_at_ms in attributes.expiry.within(offset, offset):
                        if expires_at_ms <= log_time_ms:
                            return
                yield offset

    def next_suspect(self, limit: int, runs_max: int) -> tuple[int, int]:
        """Count the ready records, up to `limit`, ahead of the next suspected poison message.

        Returns that count, and how many leases in a row the suspect has lost. The latter is 0 if the search, which
        covers at most `runs_max` runs, finds no suspect.
        """
        before = 0
        for first, last in self.ready:
            for low, high, state in self.states.runs_from(first):
                if low > last:
                    break
                if state.suspicion:
                    return before, state.suspicion
                before += min(high, last) - max(low, first) + 1
                runs_max -= 1
                if before >= limit or runs_max <= 0:
                    return min(before, limit), 0
        return limit, 0

    def would_lease(self, log_time_ms: int, ranges: Iterable[Range]) -> list[tuple[int, int, int]]:
        """Return the (first, last, delivery count) that leasing `ranges` would grant, without changing state."""
        granted: list[tuple[int, int, int]] = []
        for first, last in ranges:
            if first < self.end:
                runs = self.leasable(log_time_ms, first, min(last, self.end - 1))
                granted += [(low, high, state.deliveries + 1) for low, high, state in runs]
            if last >= self.end:
                granted.append((max(first, self.end), last, 1))
        return granted

    def next_requeue_ms(self) -> int | None:
        first_key = self._deadlines.first
        return None if first_key is None else first_key >> OFFSET_BITS

    def first_due(self, log_time_ms: int) -> Run | None:
        """Return the offset range whose lease or delay ends first, if it has ended by `log_time_ms`."""
        key = self._deadlines.first
        if key is None:
            return None
        deadline_ms = key >> OFFSET_BITS
        if deadline_ms > log_time_ms:
            return None
        offset = key & OFFSET_MASK
        return self.states.overlapping(offset, offset)[0]

    def chunk(self, first: int, last: int, budget: int) -> tuple[int, int]:
        """Shorten first..last to fit a work `budget`, counted in offset ranges. Return (new last offset, cost).

        If the range was shortened, the cost is the whole budget.
        """
        if not self.attributes:
            return last, 1
        until = min(last, self.attributes.chunk_end(first, budget) - 1)
        if until != last:
            return until, budget
        return last, 1 + self.attributes.changes(first, last)

    def take_garbage(self) -> list[Garbage]:
        """Hand over the internal containers for incremental freeing. The window is unusable afterwards."""
        tables = (self.attributes, self.ready, self.states, self._deadlines)
        return [garbage for table in tables for garbage in table.take_garbage()]

    # The ready set

    def offer_all(self) -> None:
        """Rebuild `ready` from all leasable records. Call this only when no offsets are reserved."""
        self.ready.clear()
        waiting = self.ready_within(0, self.filtered_until - 1)
        if not self.attributes:
            self.ready.default_level.fill(waiting)
            return
        for low, high in waiting:
            self.make_ready(low, high)

    def offer(self, first: int, last: int) -> None:
        """Make the available records in first..last deliverable again after their reservation ends."""
        for low, high in self.ready_within(first, last):
            self.make_ready(low, high)

    def advance_filter(self, offset: int) -> None:
        """Record that all offsets below `offset` were filtered, and make the matching records leasable."""
        before = self.filtered_until
        self.filtered_until = offset
        self.offer(before, offset - 1)

    def put_back(self, first: int, last: int) -> None:
        """Put back records of one priority that were taken from `ready` but not leased."""
        if self.on_available is not None:
            self.on_available(first, last)
        last = min(last, self.end - 1)  # records from `end` on are available without being in `ready`
        if first <= last:
            priority = 0
            if self.attributes:
                _, _, priority = next(self.attributes.priority_runs(first, first))
            self.ready.add(first, last, priority)

    def make_ready(self, first: int, last: int) -> None:
        """Queue records for delivery, unless not yet filtered, reserved, or blocked by a message group."""
        last = min(last, self.filtered_until - 1)
        if first > last:
            return
        if self.on_available is not None and first < self.end:  # those from `end` on were available before
            self.on_available(first, last)
        if not self.attributes:
            self.ready.add(first, last)
        else:
            for low, high, priority in self.attributes.priority_runs(first, last):
                self.ready.add(low, high, priority)
        self._exclude_reserved(first, last)

    def _exclude_reserved(self, first: int, last: int) -> None:
        """Remove records already picked for a consumer from `ready`, so that they are not delivered twice."""
        if self.reserved:
            for low, high in self.reserved.within(first, last):
                self.ready.remove(low, high)

    # State transitions

    def leave(self, first: int, last: int, state: RecordState) -> None:
        """Remove records from the indexes of their current state. Follow with `enter` or `finish`."""
        self.counts[state.kind] -= last - first + 1
        if state.suspicion:
            self.suspects -= last - first + 1
        self._remove_deadline(first, last, state.until_ms)
        if state.kind in FREE and self.attributes.expiry.records:
            self.attributes.expiry.suspend(first, last)
            # Adjacent records with one expiry time share a timer, so restart it for those that stay free.
            following = self.states.get(last + 1)
            if following is not None and following.kind in FREE:
                self.attributes.expiry.resume(last + 1, last + 1)
        if state.kind == LEASED:
            self.leases.settle(state.lease_id, last - first + 1)
            if self.lost_several and not self.leases.records(state.consumer):
                self.lost_several.pop(state.consumer, None)
            if self.cancelled and not self.leases.records(state.consumer):
                self.cancelled.pop(state.consumer, None)
            # `attributes.records` counts the records with a priority or a message group, so 0 means no groups.
            if self.attributes.records and not is_sqs_owner(state.consumer):
                self._unlock_groups(first, last)
        elif state.kind == READY:
            if not self.attributes:
                self.ready.remove(first, last)
                return
            if self.attributes.sizes.records:
                self.ready_bytes -= self.attributes.sizes.bytes_within(first, last)
            for low, high, priority in self.attributes.priority_runs(first, last):
                self.ready.remove_at_priority(priority, low, high)

    def withdraw(self, first: int, last: int, state: RecordState) -> None:
        """Like `leave`, for records that are removed without a delivery, even before their delay has ended."""
        if state.kind == DELAYED:  # shortly before a delay ends, `anticipate_due` adds the record to `ready`
            self.ready.remove(first, last)
        self.leave(first, last, state)

    def enter(self, first: int, last: int, state: RecordState) -> None:
        """Put records into a state. For LEASED records, the caller must also add the lease to `leases`."""
        self.counts[state.kind] += last - first + 1
        if state.suspicion:
            self.suspects += last - first + 1
        self.states.assign(first, last, state)
        if state.kind in FREE:
            self._free_from = min(self._free_from, first)
            if self.attributes.expiry.records:  # the TTL may have passed while they were leased
                self.attributes.expiry.resume(first, last)
        if state.kind == READY:
            self.make_ready(first, last)
            if self.attributes.sizes.records:
                self.ready_bytes += self.attributes.sizes.bytes_within(first, last)
        else:
            self._add_deadline(first, state.until_ms)
            if state.kind == LEASED and self.attributes.records and not is_sqs_owner(state.consumer):
                self._lock_groups(first, last)

    def _lock_groups(self, first: int, last: int) -> None:
        """Block the message groups of newly leased records. As on AWS, leases of SQS clients take no such lock."""
        for group, low, high in self.attributes.grouped(first, last):
            self.attributes.groups.lock(group, low, high)

    def _unlock_groups(self, first: int, last: int) -> None:
        for group, low, high in self.attributes.grouped(first, last):
            if (head := self.attributes.groups.unlock(group, low, high)) is not None:
                self.offer(head, head)

    def enter_ready(self, first: int, last: int, priority: int) -> None:
        """Add new records without a message group as ready for delivery. Faster than `enter`."""
        self.counts[READY] += last - first + 1
        self._free_from = min(self._free_from, first)
        self.states.assign(first, last, UNDELIVERED)
        # Beyond the window, these records counted as available at priority 0. Any other priority is a change.
        if self.on_available is not None and priority:
            self.on_available(first, last)
        self.ready.add(first, last, priority)
        if self.attributes.sizes.records:
            self.ready_bytes += self.attributes.sizes.bytes_within(first, last)
        self._exclude_reserved(first, last)

    def finish(self, first: int, last: int) -> None:
        """Remove settled records from the window and unblock their message groups. Call `leave` first."""
        self.states.assign(first, last, None)
        self.advance_groups(first, last)

    def advance_groups(self, first: int, last: int) -> None:
        """Forget the attributes of first..last, and make the next record of their message groups ready."""
        if not self.attributes:
            return
        for head in self.attributes.remove(first, last):
            state = self.states.get(head)
            if state is not None and state.kind == READY:
                self.make_ready(head, head)

    def change_owner(self, lease_id: int, owner: str) -> int:
        """Give a whole lease to `owner`, with its id and deadlines. Return the number of runs that it has."""
        lease = self.leases.by_id[lease_id]
        former = lease.consumer
        records = lease.records
        assert is_sqs_owner(former) == is_sqs_owner(owner), "the locks on message groups must stay the same"
        runs = self.runs_of_lease(lease, limit=records)
        for first, last, state in runs:
            self.states.assign(first, last, state._replace(consumer=owner))
        self.leases.settle(lease_id, records)
        self.leases.add_late(lease_id, owner, lease.ranges, records)
        if not self.leases.records(former):
            self.lost_several.pop(former, None)
            self.cancelled.pop(former, None)
        return len(runs)

    def change_leased(self, first: int, last: int, state: RecordState, changed: RecordState) -> None:
        """Change the deadline or the mark of records that stay in their lease."""
        self._remove_deadline(first, last, state.until_ms)
        self.states.assign(first, last, changed)
        self._add_deadline(first, changed.until_ms)

    def shift_times(self, shift: TimeShift) -> None:
        """Move the times in all record states."""

        def convert(states: list[RecordState | None]) -> list[RecordState | None]:
            distinct = dict.fromkeys(states)
            shifted = {state: None if state is None else state.shifted(shift) for state in distinct}
            return [shifted[state] for state in states]

        self.states.convert_from(0, convert)
        self._deadlines = shifted_queue(self._deadlines, shift)
        # A deadline that was shifted to NEVER_MS or beyond is no longer indexed.
        self._deadlines.remove(NEVER_MS << OFFSET_BITS, self._deadlines.last or 0)

    def _add_deadline(self, first: int, until_ms: int) -> None:
        if until_ms < NEVER_MS:
            self._deadlines.add(until_ms << OFFSET_BITS | first)

    def _remove_deadline(self, first: int, last: int, until_ms: int) -> None:
        """Remove first..last from the deadline index, keeping adjacent records that share the deadline."""
        if until_ms == NEVER_MS:
            return
        deadline_bits = until_ms << OFFSET_BITS
        self._deadlines.remove(deadline_bits | first, deadline_bits | last)
        following = self.states.get(last + 1)
        if following is not None and following.until_ms == until_ms:
            self._deadlines.add(deadline_bits | (last + 1))  # the rest of the run needs its own key

    def extend_over(self, first: int, last: int) -> None:
        """Move `end` past first..last, which lie beyond it. They count as done, unless the caller `enter`s them.

        The records that `end` skips on the way become UNDELIVERED.
        """
        if self.end < first:
            self.enter(self.end, first - 1, UNDELIVERED)
        self.end = last + 1

    def track_through(self, last: int) -> None:
        """Give every unsettled record up to `last` a state. Those beyond the window become UNDELIVERED."""
        if self.end <= last:
            self.enter(self.end, last, UNDELIVERED)
            self.end = last + 1

    def trim(self, start_offset: int) -> int:
        """Forget the records before `start_offset`, and return how many of them were unsettled."""
        if start_offset <= self.floor:
            return 0
        count = max(0, start_offset - self.end)
        for low, high, state in self.states.within(0, start_offset - 1):
            self.leave(low, high, state)
            count += high - low + 1
        self.ready.remove(0, start_offset - 1)  # leaving a lease may have unlocked a message group
        self.finish(0, start_offset - 1)
        self.end = max(self.end, start_offset)
        return count

    def set_sizes(self, runs: Sequence[Sequence[int]], last: int) -> None:
        """Record the body sizes of the unsettled records up to `last` that have none yet.

        `runs` is sorted, and each of its items is (first offset, last offset, body size of each record).
        """
        self.track_through(last)
        lowest, _, _ = runs[0]
        lasts = [run_last for _, run_last, _ in runs]
        for low, high, state in self.states.within(lowest, last):
            sizes = self.own_attributes().sizes
            before_bytes = sizes.total_bytes
            sized = [(start, stop) for start, stop, _ in sizes.runs.within(low, high)]
            for start, stop in subtract([(low, high)], sized):
                # start..stop has no size yet. Copy it from the runs that overlap that range.
                for first, run_last, size_bytes in runs[bisect_left(lasts, start) :]:
                    if first > stop:
                        break
                    sizes.add(max(first, start), min(run_last, stop), size_bytes)
            if state.kind == READY:
                self.ready_bytes += sizes.total_bytes - before_bytes

    def lower_end(self) -> None:
        """Move `end` back over trailing UNDELIVERED records, so that equal states have equal snapshots."""
        state = self.states.get(self.end - 1) if self.end else None
        if state == UNDELIVERED:
            first, last, _ = self.states.overlapping(self.end - 1, self.end - 1)[0]
            if self.attributes:
                first = self.attributes.plain_from(first, last)
            if first > last:  # the last record has attributes, so it must stay in the window
                return
            self.leave(first, last, state)
            self.states.assign(first, last, None)
            self.end = first

    def replace(self, runs: list[Run], attributes: AttributeIndex, end: int) -> None:
        """Keep only `runs` and `attributes`, which are a subset of the current ones, and rebuild the indexes."""
        self.attributes = attributes
        self.end = end
        self.states.fill(runs)
        on_available = self.on_available
        # The rebuild would report every ready record to `on_available`. That is needed only with message groups,
        # where removing a record can unblock the next one.
        if not len(attributes.groups):
            self.on_available = None
        run_steps(self.rebuild_indexes())
        self.on_available = on_available
        self.lost_several = {consumer: None for consumer in self.lost_several if self.leases.records(consumer)}
        self.cancelled = {consumer: None for consumer in self.cancelled if self.leases.records(consumer)}

    def reset(self, offset: int) -> None:
        """Empty the window and move its end to `offset`."""
        self.end = offset
        self.states.clear()
        self.attributes.clear()
        self.lost_several.clear()
        self.cancelled.clear()
        self._reset_indexes()
