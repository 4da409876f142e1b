"""What is outstanding of a shared subscription: exceptions as runs, what follows from them, and how they change.

    runs      offset -> state, between floor and end          replicated, in the snapshot
    specials  times, priorities, groups                       replicated, in the snapshot
    ready, leases, deadlines, counts                          follow from these, and are rebuilt from them

The commands are in node/delivery/subscription.py; they change the state by the few steps at the end of this file.

What a transaction holds of a shared subscription until it ends: records that it published, or acknowledged.

                      ┌─ commit ─> undelivered, or scheduled            ┌─ commit ─> done
    stored ──> held ──┤                              leased ──> held ───┤
                      └─ abort ──> done                                 └─ abort ──> returned

What is held is leased to nobody, has no deadline, and keeps its place and that of its message group. Which of the
two it is shows in the deliveries: what is only being published has none.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from node.delivery.attributes import Specials
from node.delivery.lease_index import Lease, LeaseIndex
from node.delivery.priority_queue import Ready
from node.delivery.record_state import (
    DELAYED,
    FREE,
    HELD,
    KINDS,
    LEASED,
    NEVER_MS,
    RETURNED,
    UNDELIVERED,
    RecordState,
)
from node.structures.deadline_index import OFFSET_BITS, OFFSET_MASK
from node.structures.incremental_free import Remains
from node.structures.ranges import Range, RangeSet, extend
from node.structures.run_map import HIGHEST_OFFSET, RunMap
from node.structures.sorted_ints import SortedNumbers
from replication.machine.interface import STEP_ITEMS, Steps, finished

WINDOW_RANGES_MAX = 20_000
"""Exception runs of one subscription beyond which nothing undelivered is leased (returned records still are, or
the window could never empty)."""

WINDOW_RECORDS_MAX = 1_000_000
"""Outstanding records of one subscription beyond which nothing undelivered is leased: acknowledging every other
record of a large lease makes a run of each that is left."""

Run = tuple[int, int, RecordState]
"""(first, last, state)."""


class InflightWindow:
    """The per-record states of one shared subscription, and the indexes derived from them."""

    __slots__ = (
        "_due",
        "_free_from",
        "counts",
        "end",
        "leases",
        "lost_several",
        "promised",
        "ready",
        "specials",
        "states",
        "suspects",
        "until",
    )

    def __init__(self, start_offset: int = 0) -> None:
        # Every run lies below it; it is never right behind an UNDELIVERED run, unless of specials.
        self.end = start_offset
        self.until = HIGHEST_OFFSET
        """Of a subscription with a filter: undelivered records from here on were not held against it yet, and are
        not to be leased."""
        self.lost_several: set[str] = set()
        """Consumers that lost one of several leases and still hold others, the last of which was not alone
        either. Replicated: in the partition's snapshot."""
        self.specials = Specials()
        self.states: RunMap[RecordState] = RunMap()
        # Soft, as `ready` is: what the leader's chooser has promised to consumers and not released (leases.py).
        self.promised = RangeSet()
        self._reset_indexes()

    def _reset_indexes(self) -> None:
        self.counts = [0] * KINDS  # records per kind of exception
        self.suspects = 0  # records with a suspicion, in any state
        self.leases = LeaseIndex()
        self._free_from = 0  # nothing before it is returned or delayed: where to look for the oldest that is
        self._due = SortedNumbers()  # when and where a run begins that has a deadline, as one number each
        # Soft: the returned records that are not promised. No command reads it.
        self.ready = Ready()

    def rebuild_indexes(self) -> Steps[None]:
        """Rebuild everything that follows from the runs."""
        self._reset_indexes()
        for number, (first, last, state) in enumerate(self.states):
            self.counts[state.kind] += last - first + 1
            if state.suspicion:
                self.suspects += last - first + 1
            for low, high in self._pieces(first, last):
                if state.kind == RETURNED:
                    self.make_ready(low, high)
                if state.kind not in FREE:  # it expires when it comes back
                    self.specials.expiry.hide(low, high)
                elif low == first:
                    self.specials.expiry.again(low, low)
                yield
            if number % STEP_ITEMS == 0:
                yield
        self.leases = yield from LeaseIndex.of_runs(
            (first, last, state.lease_id, state.consumer)
            for first, last, state in self.states
            if state.kind == LEASED
        )
        runs = ((first, state.until_ms) for first, _, state in self.states)
        self._due = yield from SortedNumbers.of(
            until_ms << OFFSET_BITS | first for first, until_ms in runs if until_ms < NEVER_MS
        )

    def _pieces(self, first: int, last: int) -> Iterator[Range]:
        """A run of records, in pieces that take one step each."""
        while first <= last:
            until = min(last, self.specials.stretch(first, STEP_ITEMS) - 1) if self.specials else last
            yield first, until
            first = until + 1

    # Queries

    @property
    def floor(self) -> int:
        """Everything below it is done."""
        first = self.states.first_offset()
        return self.end if first is None else first

    @property
    def outstanding(self) -> int:
        """Records below the end that are not done."""
        return sum(self.counts)

    @property
    def leased_count(self) -> int:
        """Records that somebody holds."""
        return self.counts[LEASED]

    @property
    def range_count(self) -> int:
        """Runs of exceptions, which is what memory follows."""
        return len(self.states)

    @property
    def sifted_ranges(self) -> int:
        """Those of them that were held against the filter; the others may wait for transactions, or lie between
        what these have given up."""
        return self.states.count_before(self.until)

    @property
    def room(self) -> int:
        """How many undelivered records the window has room for: 0 when it is full."""
        if self.range_room <= 0:
            return 0
        return max(0, WINDOW_RECORDS_MAX - sum(self.counts) + self.counts[HELD] + self.specials.waiting)

    @property
    def range_room(self) -> int:
        """How many more runs of exceptions there may be, beside those of specials."""
        return WINDOW_RANGES_MAX + self.specials.ranges - len(self.states)

    @property
    def specials_records(self) -> int:
        """Records that ask for something and are not done; one that asks for several things counts so often."""
        return self.specials.waiting + self.specials.expiry.records

    def runs(self, first: int = 0, last: int = HIGHEST_OFFSET) -> list[Run]:
        """The exceptions in first..last with their states."""
        return self.states.within(first, last)

    def runs_from(self, first: int) -> Iterator[Run]:
        """The exceptions from `first` on, whole and in order, one by one; nothing may change meanwhile."""
        return self.states.runs_from(first)

    def behind_runs(self, first: int, runs: int) -> int:
        """An offset up to which, from `first` on, there are at most so many exceptions and one more."""
        return self.states.stretch(first, runs)

    def returned_within(self, first: int = 0, last: int = HIGHEST_OFFSET) -> list[Range]:
        """What of first..last is returned and not leased again, tidy."""
        found: list[Range] = []
        for low, high, state in self.states.within(first, last):
            if state.kind == RETURNED:
                extend(found, low, high)
        return found

    def free(self, first: int, last: int) -> list[Range]:
        """What nobody holds of first..last (below the next offset), also if it is to come later: tidy."""
        found: list[Range] = []
        for low, high, state in self.states.within(first, last):
            if state.kind in FREE:
                extend(found, low, high)
        if max(first, self.end) <= last:
            extend(found, max(first, self.end), last)
        return found

    def oldest_free(self, limit: int, next_offset: int, most: int = HIGHEST_OFFSET) -> list[Range]:
        """The oldest records that nobody holds, at most `limit`, in pieces that do not cross the end; until their
        going costs `most`."""
        chosen: list[Range] = []
        left = limit
        if self.counts[RETURNED] + self.counts[DELAYED]:
            for low, high, state in self.states.runs_from(self._free_from):
                if left <= 0 or most <= 0:
                    break
                if state.kind in (RETURNED, DELAYED):
                    if not chosen:
                        self._free_from = low
                    high, cost = self.chunk(low, min(high, low + left - 1), most)
                    chosen.append((low, high))
                    left, most = left - (high - low + 1), most - cost
        if left > 0 and most > 0 and self.end < next_offset:
            chosen.append((self.end, min(next_offset, self.end + left) - 1))
        return chosen

    def leased_runs(self, lease_id: int, first: int, last: int, lost: list[Range]) -> list[Run]:
        """What that lease holds of first..last; all else of it is added to `lost`."""
        lease = self.leases.by_id.get(lease_id)
        if lease is None:
            lost.append((first, last))
            return []
        low, high = max(first, lease.ranges[0][0]), min(last, lease.ranges[-1][1])
        runs = self.states.within(low, high) if low <= high else []
        if len(runs) == 1 and runs[0][2].lease_id == lease_id and runs[0][0] == first and runs[0][1] == last:
            return runs
        held: list[Run] = []
        for run in runs:
            if run[2].lease_id == lease_id:
                if first < run[0]:
                    lost.append((first, run[0] - 1))
                first = run[1] + 1
                held.append(run)
        if first <= last:
            lost.append((first, last))
        return held

    def runs_of_lease(self, lease: Lease, most: int) -> list[Run]:
        """The first runs that a lease holds, at most so many."""
        found: list[Run] = []
        for first, last in lease.ranges:
            for run in self.states.runs_from(first):
                if run[0] > last:
                    break
                if run[2].lease_id == lease.lease_id:
                    found.append(run)
                    if len(found) == most:
                        return found
        return found

    def leasable(self, stamp_ms: int, first: int, last: int) -> Iterator[Run]:
        """What of first..last is returned, and may be leased now."""
        for low, high, state in self.states.within(first, last):
            if state.kind == RETURNED:
                if not self.specials:
                    yield low, high, state
                else:
                    for begin, end in self.specials.leasable(stamp_ms, low, high):
                        yield begin, end, state

    def next_suspect(self, limit: int, runs_max: int) -> tuple[int, int]:
        """How many records, up to `limit`, can be leased before the next suspect, and its suspicion (0: none was
        found within `runs_max` runs)."""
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

    def would_lease(self, stamp_ms: int, ranges: Iterable[Range]) -> list[tuple[int, int, int]]:
        """What of these could be leased now: (first, last, deliveries by then), in order."""
        found: list[tuple[int, int, int]] = []
        for first, last in ranges:
            if first < self.end:
                runs = self.leasable(stamp_ms, first, min(last, self.end - 1))
                found += [(low, high, state.deliveries + 1) for low, high, state in runs]
            if last >= self.end:
                found.append((max(first, self.end), last, 1))
        return found

    def next_requeue_ms(self) -> int | None:
        first = self._due.first
        return None if first is None else first >> OFFSET_BITS

    def first_due(self, stamp_ms: int) -> Run | None:
        """Of the runs whose deadline is reached the earliest one, and the lowest of these."""
        if (entry := self._due.first) is None or entry >> OFFSET_BITS > stamp_ms:
            return None
        return self.states.overlapping(entry & OFFSET_MASK, entry & OFFSET_MASK)[0]

    def chunk(self, first: int, last: int, most: int) -> tuple[int, int]:
        """Of a run of records as much as costs about `most` to change: its last offset, and the cost, which is
        `most` or more unless that is all."""
        if not self.specials:
            return last, 1
        until = min(last, self.specials.stretch(first, most) - 1)
        return until, 1 + self.specials.changes(first, until) if until == last else most

    def remains(self) -> list[Remains]:
        """What it consists of, for `discard`; it is not used any more."""
        return [each for table in (self.specials, self.ready, self.states, self._due) for each in table.remains()]

    # The ready set

    def offer_all(self) -> None:
        """Nothing is promised: have all in `ready` that can be leased."""
        self.ready.clear()
        returned = self.returned_within(0, self.until - 1)
        if not self.specials:
            self.ready.plain.fill(returned)
            return
        for low, high in returned:
            self.make_ready(low, high)

    def offer(self, first: int, last: int) -> None:
        """These are not promised any more: have those of them in `ready` that can be leased."""
        for low, high in self.returned_within(first, last):
            self.make_ready(low, high)

    def sifted_to(self, offset: int) -> None:
        """All before `offset` were held against the filter: those that are left can be leased."""
        before, self.until = self.until, offset
        self.offer(before, offset - 1)

    def put_back(self, first: int, last: int) -> None:
        """What was taken out of `ready` is there again."""
        last = min(last, self.end - 1)
        if first <= last:
            priority = next(self.specials.lanes(first, first))[2] if self.specials else 0
            self.ready.add(first, last, priority)

    def make_ready(self, first: int, last: int) -> None:
        """These are returned: what of them can be leased, and is not promised, is ready."""
        last = min(last, self.until - 1)
        if first > last:
            return
        if not self.specials:
            self.ready.add(first, last)
        else:
            for low, high, priority in self.specials.lanes(first, last):
                self.ready.add(low, high, priority)
        self._keep_promises(first, last)

    def _keep_promises(self, first: int, last: int) -> None:
        """Those that were promised before they were ready are not, or two consumers could have them."""
        if self.promised:
            for low, high in self.promised.within(first, last):
                self.ready.remove(low, high)

    # State transitions

    def leave(self, first: int, last: int, state: RecordState) -> None:
        """Records stop being in a state; what they become is said next."""
        self.counts[state.kind] -= last - first + 1
        if state.suspicion:
            self.suspects -= last - first + 1
        self._expect_no_more(first, last, state.until_ms)
        if state.kind in FREE and self.specials.expiry.records:
            self.specials.expiry.hide(first, last)
            behind = self.states.get(last + 1)
            if behind is not None and behind.kind in FREE:
                self.specials.expiry.again(last + 1, last + 1)
        if state.kind == LEASED:
            self.leases.settle(state.lease_id, last - first + 1)
            if self.lost_several and not self.leases.records(state.consumer):
                self.lost_several.discard(state.consumer)
        elif state.kind == RETURNED:
            if not self.specials:
                self.ready.remove(first, last)
                return
            for low, high, priority in self.specials.lanes(first, last):
                self.ready.remove_of(priority, low, high)

    def enter(self, first: int, last: int, state: RecordState) -> None:
        """Records are in a state from now on. A lease's records are counted by `lease` itself."""
        self.counts[state.kind] += last - first + 1
        if state.suspicion:
            self.suspects += last - first + 1
        self.states.assign(first, last, state)
        if state.kind in FREE:
            self._free_from = min(self._free_from, first)
            if self.specials.expiry.records:  # it may have come while somebody had them
                self.specials.expiry.again(first, last)
        if state.kind == RETURNED:
            self.make_ready(first, last)
        else:
            self._expect(first, state.until_ms)

    def enter_ready(self, first: int, last: int, priority: int) -> None:
        """Fast path of `enter` for new ungrouped records, whose priority the caller already knows."""
        self.counts[RETURNED] += last - first + 1
        self._free_from = min(self._free_from, first)
        self.states.assign(first, last, UNDELIVERED)
        self.ready.add(first, last, priority)
        self._keep_promises(first, last)

    def finish(self, first: int, last: int) -> None:
        """Records that are in no state any more are done."""
        self.states.assign(first, last, None)
        self.advance_groups(first, last)

    def advance_groups(self, first: int, last: int) -> None:
        for head in self.specials.done(first, last) if self.specials else ():
            state = self.states.get(head)
            if state is not None and state.kind == RETURNED:
                self.make_ready(head, head)

    def set_deadline(self, first: int, last: int, state: RecordState, until_ms: int) -> None:
        self._expect_no_more(first, last, state.until_ms)
        self.states.assign(first, last, state._replace(until_ms=until_ms))
        self._expect(first, until_ms)

    def _expect(self, first: int, until_ms: int) -> None:
        """A run that begins there has that deadline now."""
        if until_ms < NEVER_MS:
            self._due.add(until_ms << OFFSET_BITS | first)

    def _expect_no_more(self, first: int, last: int, until_ms: int) -> None:
        """These have that deadline, and are about to have another one, or none."""
        if until_ms == NEVER_MS:
            return
        when = until_ms << OFFSET_BITS
        self._due.remove(when | first, when | last)
        behind = self.states.get(last + 1)
        if behind is not None and behind.until_ms == until_ms:
            self._due.add(when | last + 1)

    def fill_to(self, offset: int) -> None:
        """The end is about to pass `offset`: what is undelivered before it stays to be delivered."""
        if self.end < offset:
            self.enter(self.end, offset - 1, UNDELIVERED)

    def lower_end(self) -> None:
        """Undelivered records right before the end are just undelivered: one state, one form."""
        state = self.states.get(self.end - 1) if self.end else None
        if state == UNDELIVERED:
            first, last, _ = self.states.overlapping(self.end - 1, self.end - 1)[0]
            if self.specials:
                first = self.specials.plain_from(first, last)
            if first > last:
                return
            self.leave(first, last, state)
            self.states.assign(first, last, None)
            self.end = first

    def replace(self, runs: list[Run], specials: Specials, end: int) -> None:
        """Replace the contents of the window and rebuild its indexes."""
        self.specials, self.end = specials, end
        self.states.fill(runs)
        finished(self.rebuild_indexes())
        self.lost_several.intersection_update(self.leases.consumers())

    def reset(self, offset: int) -> None:
        """Empty the window and move its end to `offset`."""
        self.end = offset
        self.states.clear()
        self.specials.clear()
        self.lost_several.clear()
        self._reset_indexes()
