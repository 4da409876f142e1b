"""A shared subscription: leases and acknowledgements per record, replicated.

    0 ......... floor .................... end ................. next offset
      all done        done, except:            never delivered
                      leased | returned | delayed | dead-letter pending

                         lease           ack
            undelivered ───────> leased ───────> done <─── moved ─── dead-letter pending <─── given up:
               ^                 │    ^            ^                                          delivered too often,
               │ due  return,    │    │ lease      └── drop, expiry: undelivered,             rejected, expired,
    scheduled ─┘      due, gone  v    │              returned, delayed, scheduled             too many
                                returned <─── due ─── delayed <─── return with a delay

Only the exceptions are stored, as runs of equal state, so memory follows what is outstanding and never the
backlog. The lowest of `returned` and `end` is next, which puts a returned record back where it was. Records that
ask for a time, a priority or the order of a group (node/delivery/attributes.py) lie below the end as soon as they are stored.

Pure and deterministic: the state changes by commands only, each with the leader's stamp (ms, never falling), and
equal states have equal snapshots whatever their histories. The form is that of rabbit_fifo's checkout and of
KIP-932's share-partition state (SPSO, SPEO, state batches).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import NamedTuple, Protocol

from node.delivery import record_state
from node.delivery.attributes import Special
from node.delivery.history import (
    ABORTED,
    CONSUMER_GONE,
    DROPPED,
    DUPLICATE,
    GONE,
    LEASE_ENDED,
    MOVED,
    SENT_BACK,
    SOUGHT,
    Trail,
)
from node.delivery.inflight_window import InflightWindow
from node.delivery.record_state import (
    COUNTED,
    DEAD_LETTER_PENDING,
    DELAYED,
    DELIVERIES,
    EXPIRED,
    HELD,
    LEASED,
    NEVER_MS,
    PUBLISHING,
    REJECTED,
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
from node.structures.incremental_free import Remains
from node.structures.packed_ranges import PackedRanges
from node.structures.ranges import Range, Ranges, extend, subtract, tidy
from node.structures.run_map import HIGHEST_OFFSET

DUE_RUNS_MAX = 400
"""Runs that one `due` brings back, so that it stays far below 5 ms; what remains is due at once again."""

PLAIN_RANGES_MAX = 1_000
"""Ranges of live records that are listed as such: it is faster to ask, but takes ten times the memory."""

PENDING_RUNS_MAX = 1_000
"""Runs that one listing of what is pending gives at most."""

SOFTLY_DELIVERED = RecordState(RETURNED, 1, 0)
"""What the trail says a record was that was acknowledged by whoever had it softly: it does not know who."""

LeaseItem = tuple[int, int, int]
"""(lease id, first, last): what a consumer settles."""

Leased = tuple[int, int, int]
"""(first, last, deliveries)."""


class Gaps(Protocol):
    """Of a compacted topic (node/state/compaction.py)."""

    def pieces(self, first: int, last: int) -> int: ...
    def stretch(self, first: int, gaps: int) -> int: ...


class Settled(NamedTuple):
    """What became of an ack, return or extend."""

    records: int
    """How many were settled."""
    lost: list[Range]
    """Tidy: what that lease does not hold (any more). Nothing was done to it."""


class SharedSubscription:
    """The delivery rules of one shared subscription in one partition, applied to its in-flight window."""

    def __init__(self, start_offset: int = 0) -> None:
        self.window = InflightWindow(start_offset)
        self.rules = Rules()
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
        self.on_timeout: Callable[[str], None] | None = None
        """Called with the consumer whose lease has timed out. Soft: set by the leader."""

    # Storing and leasing

    def place(self, stamp_ms: int, special: Special) -> None:
        """Records were stored that ask for something: the last ones that there are."""
        window = self.window
        first, last = special.first, special.last
        later = special.deliver_at_ms > stamp_ms
        if later or special.priority or special.group or special.expires_at_ms:
            window.fill_to(first)
            window.end = last + 1
            window.specials.place(special)
            if later:
                window.specials.schedule.add(first, last, special.deliver_at_ms)
            if later or special.group or last >= window.until:
                window.enter(first, last, SCHEDULED if later else UNDELIVERED)
            else:  # the same, but it is known in which lane they are ready
                window.enter_ready(first, last, special.priority)

    def skip(self, first: int, last: int, why: int = DUPLICATE) -> None:
        """Records were stored that are done at once: the last ones that there are. `why`: what the trail says."""
        self.trail.note(why, first, last)
        self.window.fill_to(first)
        self.window.end = last + 1

    def lease(
        self,
        stamp_ms: int,
        lease_id: int,
        consumer: str,
        ranges: Iterable[Sequence[int]],
        lease_ms: int,
        late: bool = False,
    ) -> list[tuple[int, int, int]]:
        """Lease what is available of `ranges` until stamp_ms + lease_ms; all below the next offset.

        The leader chose the ranges; what is no longer returned or undelivered is skipped, so is what the window
        has no room for. Returns what was leased: (first, last, deliveries including this one), in order. A lease
        id is used once: one that still holds records leases nothing. `late`: see `make_durable`.
        """
        window = self.window
        if lease_id in window.leases.by_id and not late:
            return []
        until_ms = min(stamp_ms + lease_ms, NEVER_MS)
        granted: list[tuple[int, int, int]] = []
        before: RecordState | None = None
        terms = until_ms, lease_id, consumer, stamp_ms
        for first, last in tidy((first, last) for first, last in ranges):
            if first < window.end:
                for low, high, state in window.leasable(stamp_ms, first, min(last, window.end - 1)):
                    if state is not before:  # neighbours mostly share one
                        deliveries, before = state.deliveries + 1, state
                        since_ms = state.first_delivery_ms if state.deliveries else stamp_ms
                        leased = RecordState(LEASED, deliveries, since_ms, *terms, state.excused, state.suspicion)
                    window.leave(low, high, state)
                    window.enter(low, high, leased)
                    granted.append((low, high, leased.deliveries))
            first = max(first, window.end)
            if first <= last and (last := min(last, first + window.room - 1)) >= first:
                window.fill_to(first)
                window.end = last + 1
                leased = RecordState(LEASED, 1, stamp_ms, until_ms, lease_id, consumer, stamp_ms)
                window.enter(first, last, leased)
                granted.append((first, last, 1))
        if granted:
            held: list[Range] = []
            records = 0
            for first, last, _ in granted:
                extend(held, first, last)
                records += last - first + 1
            (window.leases.add_late if late else window.leases.add)(lease_id, consumer, held, records)
        return granted if self.unseen is None else self._without_unseen(granted)

    def make_durable(
        self, leased_ms: int, lease_id: int, consumer: str, ranges: Iterable[Sequence[int]], lease_ms: int
    ) -> None:
        """The leader has leased these softly since `leased_ms` (node/dispatch/soft_leases.py), and perhaps more: what is not done
        of them is leased as if it had been so all along, whether the window has room or not."""
        wanted = tidy((first, last) for first, last in ranges)
        if wanted[-1][1] >= self.window.end:
            self.window.fill_to(wanted[-1][1] + 1)
            self.window.end = wanted[-1][1] + 1
        self.lease(leased_ms, lease_id, consumer, wanted, lease_ms, late=True)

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
        window = self.window
        runs = window.states.within(first, min(last, window.end - 1)) if first < window.end else []
        if last >= window.end:
            runs.append((max(first, window.end), last, UNDELIVERED))
        for low, high, state in runs:
            if low >= window.end:
                window.end = high + 1
            elif state.kind in (LEASED, RETURNED):
                window.leave(low, high, state)
            else:
                continue
            if is_open:
                window.enter(low, high, PUBLISHING)
            else:
                self.trail.note(ABORTED, low, high)
                window.finish(low, high)

    # Settling

    def ack(self, stamp_ms: int, items: Iterable[LeaseItem]) -> Settled:
        """Records are done: they never come again."""

        def done(first: int, last: int, state: RecordState) -> None:
            self.trail.ack(stamp_ms, first, last, state)
            self.window.leave(first, last, state)
            self.window.finish(first, last)

        return self._settle(items, done)

    def ack_soft(self, stamp_ms: int, items: Iterable[LeaseItem]) -> Settled:
        """As `ack`, of leases that only the leader knows: here nobody holds the records."""
        window = self.window
        count = 0
        lost: list[Range] = []
        for _, first, last in items:
            done: list[Range] = []
            for low, high, state in window.states.within(first, last) if first < window.end else ():
                if state.kind == RETURNED:
                    self.trail.ack(stamp_ms, low, high, state if state.deliveries else SOFTLY_DELIVERED)
                    window.leave(low, high, state)
                    window.finish(low, high)
                    extend(done, low, high)
            if last >= window.end:
                low = max(first, window.end)
                self.trail.ack(stamp_ms, low, last, SOFTLY_DELIVERED)
                window.fill_to(low)
                window.end = last + 1
                extend(done, low, last)
            count += sum(high - low + 1 for low, high in done)
            if done != [(first, last)]:
                lost += subtract([(first, last)], done)
        return Settled(count, tidy(lost) if lost else lost)

    def reject(self, stamp_ms: int, items: Iterable[LeaseItem]) -> Settled:
        """Records are given up by who holds them: they go to the dead-letter queue, or are done."""

        def given_up(first: int, last: int, state: RecordState) -> None:
            self.window.leave(first, last, state)
            self._give_up(first, last, state, REJECTED)

        return self._settle(items, given_up)

    def return_(
        self, stamp_ms: int, items: Iterable[LeaseItem], delay_ms: int = 0, count_delivery: bool = True
    ) -> Settled:
        """Records come back to where they were, at once or after `delay_ms`.

        `count_delivery` False: this delivery is taken as not made (the consumer never saw it).
        """

        def back(first: int, last: int, state: RecordState) -> None:
            self.trail.note(SENT_BACK, first, last, state, stamp_ms + delay_ms if delay_ms else 0)
            if state.suspicion and count_delivery:  # its consumer survived it
                self.window.suspects -= last - first + 1
                state = state._replace(suspicion=0)
            self.requeue(first, last, state, stamp_ms, delay_ms, count_delivery)

        settled = self._settle(items, back)
        if not count_delivery:
            self.window.lower_end()
        return settled

    def extend(self, stamp_ms: int, items: Iterable[LeaseItem], lease_ms: int) -> Settled:
        """Leases last until stamp_ms + lease_ms instead, which may be sooner (0: due now)."""
        until_ms = min(stamp_ms + lease_ms, NEVER_MS)

        def longer(first: int, last: int, state: RecordState) -> None:
            self.window.set_deadline(first, last, state, until_ms)

        return self._settle(items, longer)

    def _settle(self, items: Iterable[LeaseItem], change: Callable[[int, int, RecordState], None]) -> Settled:
        """Change all that these leases hold of the items."""
        count = 0
        lost: list[Range] = []
        for lease_id, first, last in items:
            for low, high, state in self.window.leased_runs(lease_id, first, last, lost):
                change(low, high, state)
                count += high - low + 1
        return Settled(count, tidy(lost) if lost else lost)

    # Lost consumers and deadlines

    def consumer_gone(self, stamp_ms: int, consumer: str) -> int:
        """Everything that a consumer holds comes back; returns how many records."""
        count = self.leased_by(consumer)
        while self.give_up_leases(stamp_ms, consumer, count):
            pass  # records that ask for something may cost more than one each
        return count

    def give_up_leases(self, stamp_ms: int, consumer: str, most: int, loss: Loss = COUNTED) -> int:
        """What a consumer holds comes back, by lease and offset, until that has cost `most`; what it has cost."""
        window = self.window
        done = 0
        for lease_id in window.leases.of(consumer, max(0, most)):  # each costs something
            lease = window.leases.by_id[lease_id]
            for low, high, state in window.runs_of_lease(lease, most - done):
                high, cost = window.chunk(low, high, most - done)
                self.trail.note(CONSUMER_GONE, low, high, state)
                self._lose(low, high, state, stamp_ms, loss)
                done += cost
                if done >= most:
                    lease.begins_at(high + 1)
                    return done
        return done

    def next_deadline_ms(self) -> int | None:
        """The earliest stamp at which `due` has something to do; None: never, as things are."""
        window = self.window
        own = window.next_requeue_ms()
        if not window.specials:
            return own
        times = (own, window.specials.schedule.next_ms(), window.specials.expiry.next_ms())
        return min((when_ms for when_ms in times if when_ms is not None), default=None)

    def due(self, stamp_ms: int) -> int:
        """Leases whose deadline is reached and delays that are over come back, what has expired is given up.

        Returns how many records.
        Until this says so a late holder may still settle. At most DUE_RUNS_MAX runs come back at a time, the
        earliest first: if more are due, `next_deadline_ms` is still not above `stamp_ms`.
        """
        return self.due_runs(stamp_ms, DUE_RUNS_MAX)[0]

    def due_runs(self, stamp_ms: int, most: int, loss: Loss = COUNTED) -> tuple[int, int]:
        """The same until it has cost `most`: (records, what it has cost). Costs are the same on all replicas."""
        records, done = self._bring_back(stamp_ms, most, loss)
        if self.window.specials:
            for bring in (self._bring_scheduled, self._bring_expired):
                more, cost = bring(stamp_ms, most - done)
                records, done = records + more, done + cost
        self.window.lower_end()
        return records, done

    def first_timeout(self, stamp_ms: int) -> RecordState | None:
        """The state of the run that `due` requeues first, if it is leased."""
        run = self.window.first_due(stamp_ms)
        return run[2] if run is not None and run[2].kind == LEASED else None

    def foresee(self, stamp_ms: int, most: int) -> None:
        """The leader proposes a `due` of that time that brings so many runs: what is scheduled until then can be
        chosen for a lease that is applied right behind it. Soft, as all that is ready: what does not come is not
        leased."""
        for first, last in islice(self.window.specials.schedule.coming(stamp_ms), most):
            self.window.make_ready(first, last)

    def _bring_back(self, stamp_ms: int, most: int, loss: Loss) -> tuple[int, int]:
        """What was delivered before."""
        records = done = 0
        while done < most and (run := self.window.first_due(stamp_ms)) is not None:
            first, last, state = run
            last, cost = self.window.chunk(first, last, most - done)
            if state.kind == LEASED:
                self.trail.note(LEASE_ENDED, first, last, state)
                self._lose(first, last, state, stamp_ms, loss)
                if self.on_timeout is not None:
                    self.on_timeout(state.consumer)
            else:
                self.requeue(first, last, state, stamp_ms)
            records, done = records + last - first + 1, done + cost
        return records, done

    def _bring_scheduled(self, stamp_ms: int, most: int) -> tuple[int, int]:
        """What is scheduled for now."""
        window = self.window
        records = done = 0
        schedule = window.specials.schedule
        for first, last in schedule.due(stamp_ms):
            if done >= most:
                schedule.again(first, last)
                break
            last, cost = window.chunk(first, last, most - done)
            window.leave(first, last, SCHEDULED)
            schedule.remove(first, last)
            window.enter(first, last, UNDELIVERED)
            records, done = records + last - first + 1, done + cost
        return records, done

    def _bring_expired(self, stamp_ms: int, most: int) -> tuple[int, int]:
        """What has expired and nobody holds."""
        window = self.window
        records = done = 0
        while done < most and (late := next(window.specials.expiry.coming(stamp_ms), None)) is not None:
            ((_, last, state),) = window.states.overlapping(late[0], late[0])
            last, cost = window.chunk(late[0], min(last, late[1]), most - done)
            window.leave(late[0], last, state)
            self._give_up(late[0], last, state, EXPIRED)
            records, done = records + last - late[0] + 1, done + cost
        return records, done

    # Requeueing, dead-lettering and dropping

    def requeue(
        self, first: int, last: int, state: RecordState, stamp_ms: int, delay_ms: int = 0, counts: bool = True
    ) -> None:
        """Records that were leased or delayed can be leased again, or later; or never more."""
        self.window.leave(first, last, state)
        most = self.rules.max_deliveries
        if most and counts and state.kind != DELAYED and state.deliveries - state.excused >= most:
            self._give_up(first, last, state, DELIVERIES)
            return
        self.window.enter(first, last, returned(state, stamp_ms, delay_ms, counts))

    def _lose(self, first: int, last: int, state: RecordState, stamp_ms: int, loss: Loss) -> None:
        """Requeue leased records that were not settled. Only those to blame move toward `max_deliveries`."""
        window = self.window
        if (state.lease_id, last) > (loss.seen_lease_id, loss.seen_offset):
            unseen = max(first, loss.seen_offset + 1) if state.lease_id == loss.seen_lease_id else first
            self.requeue(unseen, last, state, stamp_ms, counts=False)
            window.lower_end()
            if unseen == first:
                return
            last = unseen - 1
        if loss.blame == Blame.ALL or not self.rules.max_deliveries:
            self.requeue(first, last, state, stamp_ms)
            return
        if self.leased_by(state.consumer) > 1:
            window.lost_several.add(state.consumer)
        alone = state.consumer not in window.lost_several and (loss.blame == Blame.SOLE or state.suspicion > 0)
        suspected = loss.blame != Blame.NONE
        counts = suspected and (alone or state.suspicion >= SUSPICION_MAX)
        if suspected and not state.suspicion:
            window.suspects += last - first + 1
        state = state._replace(excused=state.excused + (not counts), suspicion=state.suspicion + suspected)
        self.requeue(first, last, state, stamp_ms)

    def _give_up(self, first: int, last: int, state: RecordState, why: int) -> None:
        """Records that are in no state any more are done, or become dead letters."""
        if self.rules.dead_letters if why != EXPIRED else self.rules.expired_dead_letters:
            self.dead_letter(first, last, state, why)
        else:
            self.trail.note(GONE + why, first, last, state)
            self.dropped_now[record_state.REASONS[why]] += last - first + 1
            self.window.finish(first, last)

    def dead_letter(self, first: int, last: int, state: RecordState, why: int) -> None:
        self.given_up_now.append((first, last, why))
        self.trail.note(why, first, last, state)
        self.window.enter(first, last, leaving(state))
        self.window.advance_groups(first, last)

    def given_up(self, first: int, last: int, what: int = MOVED, queue: str = "") -> int:
        """Dead-letter-pending records of first..last are in the dead-letter queue, or `what` else the trail says
        of them; returns how many there were. `queue`: its name, for the trail."""
        count = 0
        for low, high, state in self.window.states.within(first, last):
            if state.kind == DEAD_LETTER_PENDING:
                self.trail.note(what, low, high, state, queue=queue)
                self.window.leave(low, high, state)
                self.window.finish(low, high)
                count += high - low + 1
        return count

    def drop(self, stamp_ms: int, last: int, first: int = 0, leased: bool = False) -> int:
        """Records of first..last (below the next offset) are done without an ack: overflow, purge.

        Leased ones are spared unless `leased`; dead-letter-pending ones always. Returns how many were dropped.
        """
        window = self.window
        count = 0
        kinds = (RETURNED, DELAYED, LEASED) if leased else (RETURNED, DELAYED)
        for low, high, state in window.states.within(first, last):
            if state.kind in kinds:
                if state.kind == DELAYED:  # foreseen
                    window.ready.remove(low, high)
                self.trail.note(DROPPED, low, high, state)
                window.leave(low, high, state)
                window.finish(low, high)
                count += high - low + 1
        first = max(first, window.end)
        if first <= last:
            self.trail.note(DROPPED, first, last)
            window.fill_to(first)
            window.end = last + 1
            count += last - first + 1
        return count

    def trim(self, start_offset: int) -> int:
        """Records before `start_offset` no longer exist; returns how many were not done yet."""
        window = self.window
        if start_offset <= window.floor:
            return 0
        count = max(0, start_offset - window.end)
        for low, high, state in window.states.within(0, start_offset - 1):
            window.leave(low, high, state)
            count += high - low + 1
        window.finish(0, start_offset - 1)
        window.end = max(window.end, start_offset)
        return count

    def seek(self, offset: int) -> None:
        """Start again: all before `offset` is done, nothing from it on was ever delivered, every lease is lost."""
        self.trail.note(SOUGHT, 0, HIGHEST_OFFSET)
        self.window.reset(offset)

    # Queries

    def consumers(self) -> list[str]:
        """Who holds at least one record, sorted."""
        return self.window.leases.consumers()

    def leased_by(self, consumer: str) -> int:
        """Records that one consumer holds."""
        return self.window.leases.records(consumer)

    def held_records(self, lease_id: int) -> int:
        """Records that a lease still holds."""
        lease = self.window.leases.by_id.get(lease_id)
        return lease.records if lease is not None else 0

    def held_by(self, consumer: str, lease_id: int, offset: int) -> list[tuple[int, int, int, int]]:
        """What a consumer holds behind that offset of that lease, in the order in which it was leased:
        (lease id, first, last, deliveries)."""
        found: list[tuple[int, int, int, int]] = []
        for held in self.window.leases.of(consumer):
            if held >= lease_id:
                ranges = self.window.leases.by_id[held].ranges
                low = offset + 1 if held == lease_id else ranges[0][0]
                for first, last, state in (
                    self.window.states.within(low, ranges[-1][1]) if low <= ranges[-1][1] else ()
                ):
                    if state.lease_id == held:
                        found.append((held, first, last, state.deliveries))
        return found

    def taken_from_others(self, consumer: str) -> bool:
        """Whether transactions hold what others than that consumer have acknowledged."""
        return self.window.counts[HELD] > 0 and any(
            state.kind == HELD and state.consumer not in ("", consumer) for _, _, state in self.window.states
        )

    def pending(
        self, stamp_ms: int, first: int = 0, consumer: str | None = None, limit: int = PENDING_RUNS_MAX
    ) -> list[Pending]:
        """What is leased from `first` on, to anybody or to one consumer: at most `limit` runs, by offset."""
        found: list[Pending] = []
        for low, high, state in self.window.states.overlapping(first, HIGHEST_OFFSET):
            if len(found) >= min(limit, PENDING_RUNS_MAX):
                break
            if state.kind == LEASED and consumer in (None, state.consumer):
                found.append(record_state.pending(max(low, first), high, state, stamp_ms))
        return found

    def backlog_records(self, next_offset: int) -> int:
        """Records that are not done, delivered or not."""
        return sum(self.window.counts) + max(0, next_offset - self.window.end)

    def live_ranges(self, next_offset: int) -> Sequence[Range]:
        """The offsets that are not done, tidy."""
        window = self.window
        edges = window.states.edges()
        if window.end < next_offset:
            if edges and edges[-1] == window.end:
                edges[-1] = next_offset
            else:
                edges.extend((window.end, next_offset))
        live = Ranges(edges)
        return live if len(live) > PLAIN_RANGES_MAX else list(live)

    def summary(self) -> Summary:
        """The subscription in numbers."""
        window = self.window
        records = window.counts
        return Summary(
            window.floor,
            window.end,
            records[LEASED],
            records[RETURNED],
            records[DELAYED],
            records[DEAD_LETTER_PENDING],
            len(window.states),
            len(window.leases.consumers()),
        )

    def costs(self, first: int, last: int) -> int:
        """What changing all of these records touches: runs, what they ask for, and pieces of transactions that the
        subscription comes to."""
        if first == last:
            return 1
        found = (
            1
            + self.window.states.changes(first, last)
            + (self.window.specials.changes(first, last) if self.window.specials else 0)
        )
        return found + sum(each.pieces(first, last) for each in self.unseen or ())

    def stretch(self, first: int, most: int) -> int:
        """An offset up to which, from `first` on, changing all records costs about so much."""
        until = self.window.states.stretch(first, most)
        if self.window.specials:
            until = min(until, self.window.specials.stretch(first, most))
        return min([until, *(each.stretch(first, most) for each in self.unseen or ())])

    def cut(self, lease_id: int, first: int, last: int, most: int) -> list[tuple[int, int, int]]:
        """What somebody settles of a lease, in pieces in which changing what it holds costs about `most`."""
        found: list[tuple[int, int, int]] = []
        lease = self.window.leases.by_id.get(lease_id)
        for low, high in lease.ranges if lease is not None else ():
            at = max(low, first)
            while at <= min(high, last) and (until := self.stretch(at, most)) <= min(high, last):
                found.append((lease_id, first, until - 1))
                first = at = until
        return [*found, (lease_id, first, last)]
