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

from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Protocol, Self

from node.delivery import record_state
from node.delivery.attributes import Special, Specials
from node.delivery.history import ABORTED, GONE, SENT_BACK, Trail
from node.delivery.lease_index import LeaseIndex
from node.delivery.priority_queue import Ready
from node.delivery.record_state import (
    DEAD_LETTER_PENDING,
    DELAYED,
    DELIVERIES,
    EXPIRED,
    FREE,
    HELD,
    KINDS,
    LEASED,
    NEVER_MS,
    RETURNED,
    SCHEDULED,
    SUSPICION_MAX,
    UNDELIVERED,
    Blame,
    GivenUp,
    Loss,
    Pending,
    RecordState,
    Rules,
    Summary,
    leaving,
    returned,
)
from node.structures.deadline_index import OFFSET_BITS, OFFSET_MASK
from node.structures.incremental_free import Remains
from node.structures.int_codec import pack, unpack
from node.structures.packed_ranges import PackedRanges
from node.structures.ranges import Range, Ranges, RangeSet, extend, subtract, tidy
from node.structures.run_map import HIGHEST_OFFSET, FrozenRuns, RunMap, unpacked
from node.structures.sorted_ints import SortedNumbers
from replication.machine.interface import STEP_ITEMS, NewerVersion, Steps, finished
from replication.machine.snapshot_rows import pack_rows, unpack_rows

WINDOW_RANGES_MAX = 20_000
"""Exception runs of one subscription beyond which nothing undelivered is leased (returned records still are, or
the window could never empty)."""
WINDOW_RECORDS_MAX = 1_000_000
"""Outstanding records of one subscription beyond which nothing undelivered is leased: acknowledging every other
record of a large lease makes a run of each that is left."""
PLAIN_RANGES_MAX = 1_000
"""Ranges of live records that are listed as such: it is faster to ask, but takes ten times the memory."""
PENDING_RUNS_MAX = 1_000
"""Runs that one listing of what is pending gives at most."""
SNAPSHOT_FORMAT = 3
"""First element of a snapshot with very many runs. One with up to SNAPSHOT_RUNS_MAX has format 2; without specials
and rules it has format 1, and ends before them."""
SNAPSHOT_RUNS_MAX = WINDOW_RANGES_MAX
"""Runs that a snapshot has as a list of numbers."""

Run = tuple[int, int, RecordState]
"""(first, last, state)."""


class Gaps(Protocol):
    """Of a compacted topic (node/state/compaction.py)."""

    def pieces(self, first: int, last: int) -> int: ...
    def stretch(self, first: int, gaps: int) -> int: ...


class Window:
    """The state of one shared subscription of one partition, as the commands find it."""

    __slots__ = (
        "_due",
        "_free_from",
        "_leases",
        "_records",
        "_runs",
        "_specials",
        "discarded",
        "dropped_now",
        "end",
        "gaps",
        "given_up_now",
        "lost_several",
        "on_timeout",
        "promised",
        "ready",
        "rules",
        "suspects",
        "trail",
        "unseen",
        "until",
    )

    def __init__(self, start_offset: int = 0) -> None:
        # Every run lies below it; it is never right behind an UNDELIVERED run, unless of specials.
        self.end = start_offset
        self.rules = Rules()
        self.until = HIGHEST_OFFSET
        """Of a subscription with a filter: undelivered records from here on were not held against it yet, and are
        not to be leased."""
        self.unseen: tuple[PackedRanges, PackedRanges] | None = None
        """Of a topic's subscription: records of transactions that were given up, and of those that are open,
        wherever they are (node/state/transactions.py). Nobody is to have them."""
        self.given_up_now: list[GivenUp] = []
        """What became dead-letter pending since somebody took it out of here."""
        self.dropped_now: Counter[str] = Counter()
        """Records that the current log entry discarded, by reason (node/delivery/discard_counts.py)."""
        self.discarded: list[Remains] = []
        """What was purged at once, and is forgotten little by little. Soft: nothing depends on it."""
        self.trail = Trail()
        """What has happened lately. Soft: no command reads it, no snapshot has it."""
        self.gaps: Gaps | None = None
        """Of a topic's subscription: what compaction has taken, and whoever leases it has to pass over. Soft: only
        the leader's chooser looks at it."""
        self.lost_several: set[str] = set()
        """Consumers that lost one of several leases and still hold others, the last of which was not alone
        either. Replicated: in the partition's snapshot."""
        self.on_timeout: Callable[[str], None] | None = None
        """Called with the consumer whose lease has timed out. Soft: set by the leader."""
        self._specials = Specials()
        self._runs: RunMap[RecordState] = RunMap()
        # Soft, as `ready` is: what the leader's chooser has promised to consumers and not released (leases.py).
        self.promised = RangeSet()
        self._forget_derived()

    # What follows from the runs

    def _forget_derived(self) -> None:
        self._records = [0] * KINDS  # records per kind of exception
        self.suspects = 0  # records with a suspicion, in any state
        self._leases = LeaseIndex()
        self._free_from = 0  # nothing before it is returned or delayed: where to look for the oldest that is
        self._due = SortedNumbers()  # when and where a run begins that has a deadline, as one number each
        # Soft: the returned records that are not promised. No command reads it.
        self.ready = Ready()

    def _derived(self) -> Steps[None]:
        """Rebuild everything that follows from the runs."""
        self._forget_derived()
        for number, (first, last, state) in enumerate(self._runs):
            self._records[state.kind] += last - first + 1
            if state.suspicion:
                self.suspects += last - first + 1
            for low, high in self._pieces(first, last):
                if state.kind == RETURNED:
                    self._offer(low, high)
                if state.kind not in FREE:  # it expires when it comes back
                    self._specials.expiry.hide(low, high)
                elif low == first:
                    self._specials.expiry.again(low, low)
                yield
            if number % STEP_ITEMS == 0:
                yield
        self._leases = yield from LeaseIndex.of_runs(
            (first, last, state.lease_id, state.consumer)
            for first, last, state in self._runs
            if state.kind == LEASED
        )
        runs = ((first, state.until_ms) for first, _, state in self._runs)
        self._due = yield from SortedNumbers.of(
            until_ms << OFFSET_BITS | first for first, until_ms in runs if until_ms < NEVER_MS
        )

    def _pieces(self, first: int, last: int) -> Iterator[Range]:
        """A run of records, in pieces that take one step each."""
        while first <= last:
            until = min(last, self._specials.stretch(first, STEP_ITEMS) - 1) if self._specials else last
            yield first, until
            first = until + 1

    # Questions

    @property
    def floor(self) -> int:
        """Everything below it is done."""
        first = self._runs.first_offset()
        return self.end if first is None else first

    @property
    def outstanding(self) -> int:
        """Records below the end that are not done."""
        return sum(self._records)

    @property
    def leased_count(self) -> int:
        """Records that somebody holds."""
        return self._records[LEASED]

    @property
    def returned_count(self) -> int:
        """Records below the end that can be leased now."""
        return self._records[RETURNED]

    @property
    def range_count(self) -> int:
        """Runs of exceptions, which is what memory follows."""
        return len(self._runs)

    @property
    def sifted_ranges(self) -> int:
        """Those of them that were held against the filter; the others may wait for transactions, or lie between
        what these have given up."""
        return self._runs.count_before(self.until)

    @property
    def room(self) -> int:
        """How many undelivered records the window has room for: 0 when it is full."""
        if self.range_room <= 0:
            return 0
        return max(0, WINDOW_RECORDS_MAX - sum(self._records) + self._records[HELD] + self._specials.waiting)

    @property
    def range_room(self) -> int:
        """How many more runs of exceptions there may be, beside those of specials."""
        return WINDOW_RANGES_MAX + self._specials.ranges - len(self._runs)

    @property
    def specials_records(self) -> int:
        """Records that ask for something and are not done; one that asks for several things counts so often."""
        return self._specials.waiting + self._specials.expiry.records

    def held_records(self, lease_id: int) -> int:
        """Records that a lease still holds."""
        lease = self._leases.by_id.get(lease_id)
        return lease.records if lease is not None else 0

    def leased_by(self, consumer: str) -> int:
        """Records that one consumer holds."""
        return self._leases.records(consumer)

    def held_by(self, consumer: str, lease_id: int, offset: int) -> list[tuple[int, int, int, int]]:
        """What a consumer holds behind that offset of that lease, in the order in which it was leased:
        (lease id, first, last, deliveries)."""
        found: list[tuple[int, int, int, int]] = []
        for held in self._leases.of(consumer):
            if held >= lease_id:
                ranges = self._leases.by_id[held].ranges
                low = offset + 1 if held == lease_id else ranges[0][0]
                for first, last, state in self._runs.within(low, ranges[-1][1]) if low <= ranges[-1][1] else ():
                    if state.lease_id == held:
                        found.append((held, first, last, state.deliveries))
        return found

    def consumers(self) -> list[str]:
        """Who holds at least one record, sorted."""
        return self._leases.consumers()

    def backlog_records(self, next_offset: int) -> int:
        """Records that are not done, delivered or not."""
        return sum(self._records) + max(0, next_offset - self.end)

    def live_ranges(self, next_offset: int) -> Sequence[Range]:
        """The offsets that are not done, tidy."""
        edges = self._runs.edges()
        if self.end < next_offset:
            if edges and edges[-1] == self.end:
                edges[-1] = next_offset
            else:
                edges.extend((self.end, next_offset))
        live = Ranges(edges)
        return live if len(live) > PLAIN_RANGES_MAX else list(live)

    def returned_within(self, first: int = 0, last: int = HIGHEST_OFFSET) -> list[Range]:
        """What of first..last is returned and not leased again, tidy."""
        found: list[Range] = []
        for low, high, state in self._runs.within(first, last):
            if state.kind == RETURNED:
                extend(found, low, high)
        return found

    def next_suspect(self, limit: int, runs_max: int) -> tuple[int, int]:
        """How many records, up to `limit`, can be leased before the next suspect, and its suspicion (0: none was
        found within `runs_max` runs)."""
        before = 0
        for first, last in self.ready:
            for low, high, state in self._runs.runs_from(first):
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
                runs = self._leasable(stamp_ms, first, min(last, self.end - 1))
                found += [(low, high, state.deliveries + 1) for low, high, state in runs]
            if last >= self.end:
                found.append((max(first, self.end), last, 1))
        return found

    def offer_all(self) -> None:
        """Nothing is promised: have all in `ready` that can be leased."""
        self.ready.clear()
        returned = self.returned_within(0, self.until - 1)
        if not self._specials:
            self.ready.plain.fill(returned)
            return
        for low, high in returned:
            self._offer(low, high)

    def offer(self, first: int, last: int) -> None:
        """These are not promised any more: have those of them in `ready` that can be leased."""
        for low, high in self.returned_within(first, last):
            self._offer(low, high)

    def sifted_to(self, offset: int) -> None:
        """All before `offset` were held against the filter: those that are left can be leased."""
        before, self.until = self.until, offset
        self.offer(before, offset - 1)

    def next_deadline_ms(self) -> int | None:
        """The earliest stamp at which `due` has something to do; None: never, as things are."""
        own = self._next_return_ms()
        if not self._specials:
            return own
        times = (own, self._specials.schedule.next_ms(), self._specials.expiry.next_ms())
        return min((when_ms for when_ms in times if when_ms is not None), default=None)

    def _next_return_ms(self) -> int | None:
        first = self._due.first
        return None if first is None else first >> OFFSET_BITS

    def _first_due(self, stamp_ms: int) -> Run | None:
        """Of the runs whose deadline is reached the earliest one, and the lowest of these."""
        if (entry := self._due.first) is None or entry >> OFFSET_BITS > stamp_ms:
            return None
        return self._runs.overlapping(entry & OFFSET_MASK, entry & OFFSET_MASK)[0]

    def runs(self, first: int = 0, last: int = HIGHEST_OFFSET) -> list[Run]:
        """The exceptions in first..last with their states."""
        return self._runs.within(first, last)

    def runs_from(self, first: int) -> Iterator[Run]:
        """The exceptions from `first` on, whole and in order, one by one; nothing may change meanwhile."""
        return self._runs.runs_from(first)

    def _portion(self, first: int, last: int, most: int) -> tuple[int, int]:
        """Of a run of records as much as costs about `most` to change: its last offset, and the cost, which is
        `most` or more unless that is all."""
        if not self._specials:
            return last, 1
        until = min(last, self._specials.stretch(first, most) - 1)
        return until, 1 + self._specials.changes(first, until) if until == last else most

    def costs(self, first: int, last: int) -> int:
        """What changing all of these records touches: runs, what they ask for, and pieces of transactions that the
        subscription comes to."""
        if first == last:
            return 1
        found = (
            1 + self._runs.changes(first, last) + (self._specials.changes(first, last) if self._specials else 0)
        )
        return found + sum(each.pieces(first, last) for each in self.unseen or ())

    def stretch(self, first: int, most: int) -> int:
        """An offset up to which, from `first` on, changing all records costs about so much."""
        until = self._runs.stretch(first, most)
        if self._specials:
            until = min(until, self._specials.stretch(first, most))
        return min([until, *(each.stretch(first, most) for each in self.unseen or ())])

    def cut(self, lease_id: int, first: int, last: int, most: int) -> list[tuple[int, int, int]]:
        """What somebody settles of a lease, in pieces in which changing what it holds costs about `most`."""
        found: list[tuple[int, int, int]] = []
        lease = self._leases.by_id.get(lease_id)
        for low, high in lease.ranges if lease is not None else ():
            at = max(low, first)
            while at <= min(high, last) and (until := self.stretch(at, most)) <= min(high, last):
                found.append((lease_id, first, until - 1))
                first = at = until
        return [*found, (lease_id, first, last)]

    def behind_runs(self, first: int, runs: int) -> int:
        """An offset up to which, from `first` on, there are at most so many exceptions and one more."""
        return self._runs.stretch(first, runs)

    def put_back(self, first: int, last: int) -> None:
        """What was taken out of `ready` is there again."""
        last = min(last, self.end - 1)
        if first <= last:
            priority = next(self._specials.lanes(first, first))[2] if self._specials else 0
            self.ready.add(first, last, priority)

    @property
    def specials(self) -> Specials:
        """What is known of records that ask for something; not to be changed."""
        return self._specials

    def pending(
        self, stamp_ms: int, first: int = 0, consumer: str | None = None, limit: int = PENDING_RUNS_MAX
    ) -> list[Pending]:
        """What is leased from `first` on, to anybody or to one consumer: at most `limit` runs, by offset."""
        found: list[Pending] = []
        for low, high, state in self._runs.overlapping(first, HIGHEST_OFFSET):
            if len(found) >= min(limit, PENDING_RUNS_MAX):
                break
            if state.kind == LEASED and consumer in (None, state.consumer):
                found.append(record_state.pending(max(low, first), high, state, stamp_ms))
        return found

    def summary(self) -> Summary:
        """The subscription in numbers."""
        records = self._records
        return Summary(
            self.floor,
            self.end,
            records[LEASED],
            records[RETURNED],
            records[DELAYED],
            records[DEAD_LETTER_PENDING],
            len(self._runs),
            len(self._leases.consumers()),
        )

    def remains(self) -> list[Remains]:
        """What it consists of, for `discard`; it is not used any more."""
        return [each for table in (self._specials, self.ready, self._runs, self._due) for each in table.remains()]

    # Snapshots

    def snapshot(self) -> list[Any]:
        """The state as plain lists: equal states give equal ones."""
        return finished(self.frozen())

    def frozen(self) -> Steps[list[Any]]:
        """The same in steps, as of now, whatever is changed meanwhile.

        [format, end, [state, ...], [gap, length, number of its state, gap, ...]]: the states are numbered in the
        order in which the runs, by offset, meet them; a gap is the offsets between two runs. In format 2 there
        follow the specials and the rules. In format 3, too, which has the runs as bytes.
        """
        more = [self._specials.snapshot(), list(self.rules)] if self._specials or self.rules != Rules() else []
        return _snapshot(self.end, self._runs.freeze(), more)

    @classmethod
    def restored(cls, snapshot: Sequence[Any], until: int = HIGHEST_OFFSET) -> Steps[Self]:
        """The subscription that `snapshot` described. Raises ValueError for a format of a newer version."""
        form, end, states, flat, *more = snapshot
        if form > SNAPSHOT_FORMAT:
            raise NewerVersion(f"a subscription snapshot of format {form}; this version reads {SNAPSHOT_FORMAT}")
        subscription = cls(end)
        subscription.until = until
        if more:
            subscription._specials = yield from Specials.restored(more[0])
            subscription.rules = Rules(*more[1])
        table: list[RecordState] = []
        for state in unpack_rows(states):
            table.append(RecordState(*state))
            if len(table) % STEP_ITEMS == 0:
                yield
        packed = flat if isinstance(flat, bytes) else pack(array("q", flat))
        yield from subscription._runs.filled((first, last, table[at]) for first, last, at in unpacked(packed))
        yield from subscription._derived()
        return subscription

    # How the state changes

    def _held(self, lease_id: int, first: int, last: int, lost: list[Range]) -> list[Run]:
        """What that lease holds of first..last; all else of it is added to `lost`."""
        lease = self._leases.by_id.get(lease_id)
        if lease is None:
            lost.append((first, last))
            return []
        low, high = max(first, lease.ranges[0][0]), min(last, lease.ranges[-1][1])
        runs = self._runs.within(low, high) if low <= high else []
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

    def _leasable(self, stamp_ms: int, first: int, last: int) -> Iterator[Run]:
        """What of first..last is returned, and may be leased now."""
        for low, high, state in self._runs.within(first, last):
            if state.kind == RETURNED:
                if not self._specials:
                    yield low, high, state
                else:
                    for begin, end in self._specials.leasable(stamp_ms, low, high):
                        yield begin, end, state

    def _come_back(
        self, first: int, last: int, state: RecordState, stamp_ms: int, delay_ms: int = 0, counts: bool = True
    ) -> None:
        """Records that were leased or delayed can be leased again, or later; or never more."""
        self._leave(first, last, state)
        most = self.rules.max_deliveries
        if most and counts and state.kind != DELAYED and state.deliveries - state.excused >= most:
            self._give_up(first, last, state, DELIVERIES)
            return
        self._enter(first, last, returned(state, stamp_ms, delay_ms, counts))

    def _lose(self, first: int, last: int, state: RecordState, stamp_ms: int, loss: Loss) -> None:
        """Requeue leased records that were not settled. Only those to blame move toward `max_deliveries`."""
        if (state.lease_id, last) > (loss.seen_lease_id, loss.seen_offset):
            unseen = max(first, loss.seen_offset + 1) if state.lease_id == loss.seen_lease_id else first
            self._come_back(unseen, last, state, stamp_ms, counts=False)
            self._lower_end()
            if unseen == first:
                return
            last = unseen - 1
        if loss.blame == Blame.ALL or not self.rules.max_deliveries:
            self._come_back(first, last, state, stamp_ms)
            return
        if self.leased_by(state.consumer) > 1:
            self.lost_several.add(state.consumer)
        alone = state.consumer not in self.lost_several and (loss.blame == Blame.SOLE or state.suspicion > 0)
        suspected = loss.blame != Blame.NONE
        counts = suspected and (alone or state.suspicion >= SUSPICION_MAX)
        if suspected and not state.suspicion:
            self.suspects += last - first + 1
        state = state._replace(excused=state.excused + (not counts), suspicion=state.suspicion + suspected)
        self._come_back(first, last, state, stamp_ms)

    def _give_up(self, first: int, last: int, state: RecordState, why: int) -> None:
        """Records that are in no state any more are done, or become dead letters."""
        if self.rules.dead_letters if why != EXPIRED else self.rules.expired_dead_letters:
            self._to_dead_letters(first, last, state, why)
        else:
            self.trail.note(GONE + why, first, last, state)
            self.dropped_now[record_state.REASONS[why]] += last - first + 1
            self._finish(first, last)

    def _to_dead_letters(self, first: int, last: int, state: RecordState, why: int) -> None:
        self.given_up_now.append((first, last, why))
        self.trail.note(why, first, last, state)
        self._enter(first, last, leaving(state))
        self._let_groups_go_on(first, last)

    def _finish(self, first: int, last: int) -> None:
        """Records that are in no state any more are done."""
        self._runs.assign(first, last, None)
        self._let_groups_go_on(first, last)

    def _let_groups_go_on(self, first: int, last: int) -> None:
        for head in self._specials.done(first, last) if self._specials else ():
            state = self._runs.get(head)
            if state is not None and state.kind == RETURNED:
                self._offer(head, head)

    def _offer(self, first: int, last: int) -> None:
        """These are returned: what of them can be leased, and is not promised, is ready."""
        last = min(last, self.until - 1)
        if first > last:
            return
        if not self._specials:
            self.ready.add(first, last)
        else:
            for low, high, priority in self._specials.lanes(first, last):
                self.ready.add(low, high, priority)
        self._keep_promises(first, last)

    def _leave(self, first: int, last: int, state: RecordState) -> None:
        """Records stop being in a state; what they become is said next."""
        self._records[state.kind] -= last - first + 1
        if state.suspicion:
            self.suspects -= last - first + 1
        self._expect_no_more(first, last, state.until_ms)
        if state.kind in FREE and self._specials.expiry.records:
            self._specials.expiry.hide(first, last)
            behind = self._runs.get(last + 1)
            if behind is not None and behind.kind in FREE:
                self._specials.expiry.again(last + 1, last + 1)
        if state.kind == LEASED:
            self._leases.settle(state.lease_id, last - first + 1)
            if self.lost_several and not self.leased_by(state.consumer):
                self.lost_several.discard(state.consumer)
        elif state.kind == RETURNED:
            if not self._specials:
                self.ready.remove(first, last)
                return
            for low, high, priority in self._specials.lanes(first, last):
                self.ready.remove_of(priority, low, high)

    def _enter(self, first: int, last: int, state: RecordState) -> None:
        """Records are in a state from now on. A lease's records are counted by `lease` itself."""
        self._records[state.kind] += last - first + 1
        if state.suspicion:
            self.suspects += last - first + 1
        self._runs.assign(first, last, state)
        if state.kind in FREE:
            self._free_from = min(self._free_from, first)
            if self._specials.expiry.records:  # it may have come while somebody had them
                self._specials.expiry.again(first, last)
        if state.kind == RETURNED:
            self._offer(first, last)
        else:
            self._expect(first, state.until_ms)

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
        behind = self._runs.get(last + 1)
        if behind is not None and behind.until_ms == until_ms:
            self._due.add(when | last + 1)

    def _reach(self, offset: int) -> None:
        """The end is about to pass `offset`: what is undelivered before it stays to be delivered."""
        if self.end < offset:
            self._enter(self.end, offset - 1, UNDELIVERED)

    def _keep_promises(self, first: int, last: int) -> None:
        """Those that were promised before they were ready are not, or two consumers could have them."""
        if self.promised:
            for low, high in self.promised.within(first, last):
                self.ready.remove(low, high)

    def _lower_end(self) -> None:
        """Undelivered records right before the end are just undelivered: one state, one form."""
        state = self._runs.get(self.end - 1) if self.end else None
        if state == UNDELIVERED:
            first, last, _ = self._runs.overlapping(self.end - 1, self.end - 1)[0]
            if self._specials:
                first = self._specials.plain_from(first, last)
            if first > last:
                return
            self._leave(first, last, state)
            self._runs.assign(first, last, None)
            self.end = first


def _snapshot(end: int, runs: FrozenRuns[RecordState], more: list[Any]) -> Steps[list[Any]]:
    """`more`: how the specials come to be, and the rules."""
    states = yield from runs.values()
    numbers = {state: number for number, state in enumerate(states)}
    packed = yield from runs.packed(numbers.__getitem__)
    if more:
        specials, rules = more
        more = [(yield from specials), rules]
    if runs.count > SNAPSHOT_RUNS_MAX:
        return [SNAPSHOT_FORMAT, end, (yield from pack_rows(map(RecordState.to_snapshot, states))), packed, *more]
    return [2 if more else 1, end, [state.to_snapshot() for state in states], unpack(packed).tolist(), *more]


PUBLISHING = RecordState(HELD, 0, 0)
"""Published in a transaction that has not ended."""
Leased = tuple[int, int, int]
"""(first, last, deliveries)."""


class Holding(Window):
    """The part of a shared subscription that transactions change."""

    __slots__ = ()

    def hold(self, first: int, last: int, specials: Iterable[Special] = ()) -> None:
        """A transaction has stored records: the last ones that there are. `specials`: what they ask for."""
        self._reach(first)
        self.end = last + 1
        for special in specials:
            self._specials.place(special)
            self._specials.expiry.hide(special.first, special.last)
        self._enter(first, last, PUBLISHING)

    def let_go(self, stamp_ms: int, first: int, last: int, deliver_at_ms: int = 0) -> None:
        """What is held of these published records is committed: it can be leased, at once or from then on."""
        for low, high, state in self._runs.within(first, last):
            if state.kind != HELD:
                continue
            self._leave(low, high, state)
            if deliver_at_ms > stamp_ms:
                self._specials.schedule.add(low, high, deliver_at_ms)
                self._enter(low, high, SCHEDULED)
            else:
                self._enter(low, high, UNDELIVERED)
        self._lower_end()

    def finish_held(self, first: int, last: int, why: int) -> None:
        """What is held of these records is done: taken and committed, or published and given up. `why`: what the
        trail says of it."""
        for low, high, state in self._runs.within(first, last):
            if state.kind == HELD:
                self.trail.note(why, low, high, state)
                self._leave(low, high, state)
                self._finish(low, high)

    def take(self, items: Iterable[Sequence[int]], taken: Sequence[Range]) -> tuple[list[Range], list[Range]]:
        """A transaction acknowledges records, [lease id, first, last] each: they are held, and their leases over.

        `taken`: what it has taken before, which it may ask for again. Returns (what it took just now, what those
        leases do not hold any more); if any is lost, none is taken.
        """
        wanted: dict[int, list[Range]] = {}
        for lease_id, first, last in items:
            wanted.setdefault(lease_id, []).append((first, last))
        held: list[tuple[int, int, RecordState]] = []
        lost: list[Range] = []
        for lease_id, ranges in wanted.items():
            for first, last in tidy(ranges):  # each record once, however often a client names it
                held += self._held(lease_id, first, last, lost)
        lost = subtract(tidy(lost), taken)
        if lost:
            return [], lost
        for low, high, state in held:
            self._leave(low, high, state)
            self._enter(low, high, state.moved(HELD, consumer=state.consumer))
        return tidy((low, high) for low, high, _ in held), []

    def _without_unseen(self, granted: list[Leased]) -> list[Leased]:
        """What was leased just now, without what nobody is to have. That becomes what it would be if the
        subscription had been there from the beginning: done, where its transaction was given up, else held.

        A subscription learns of such records when it comes to them, or it would take long to begin one.
        """
        assert self.unseen is not None, "there are transactions"
        aborted, open_ = self.unseen
        if not aborted and not open_:
            return granted
        left: list[Leased] = []
        for first, last, deliveries in granted:
            gone, held = aborted.overlapping(first, last), open_.overlapping(first, last)
            for piece in gone:
                self._withhold(*piece, is_open=False)
            for piece in held:
                self._withhold(*piece, is_open=True)
            left += [(*each, deliveries) for each in subtract([(first, last)], tidy((*gone, *held)))]
        return left

    def _withhold(self, first: int, last: int, *, is_open: bool) -> None:
        """All of a transaction's records that lie together, of which some were leased, or would be next."""
        runs = self._runs.within(first, min(last, self.end - 1)) if first < self.end else []
        if last >= self.end:
            runs.append((max(first, self.end), last, UNDELIVERED))
        for low, high, state in runs:
            if low >= self.end:
                self.end = high + 1
            elif state.kind in (LEASED, RETURNED):
                self._leave(low, high, state)
            else:
                continue
            if is_open:
                self._enter(low, high, PUBLISHING)
            else:
                self.trail.note(ABORTED, low, high)
                self._finish(low, high)

    def taken_from_others(self, consumer: str) -> bool:
        """Whether transactions hold what others than that consumer have acknowledged."""
        return self._records[HELD] > 0 and any(
            state.kind == HELD and state.consumer not in ("", consumer) for _, _, state in self._runs
        )

    def give_back(self, stamp_ms: int, first: int, last: int) -> None:
        """What is held of these taken records comes back to its place, as if its lease had ended."""
        for low, high, state in self._runs.within(first, last):
            if state.kind == HELD:
                self.trail.note(SENT_BACK, low, high, state)
                self._come_back(low, high, state, stamp_ms)
