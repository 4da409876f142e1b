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

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from node.delivery.attributes import Special
from node.delivery.history import (
    CLAIMED,
    CONSUMER_GONE,
    DROPPED,
    DUPLICATE,
    LEASE_ENDED,
    MOVED,
    SENT_BACK,
    SOUGHT,
    STAYED,
    TAKEN_BACK,
)
from node.delivery.inflight_window import Holding, Run
from node.delivery.lease_index import Lease
from node.delivery.record_state import (
    COUNTED,
    DEAD_LETTER_PENDING,
    DELAYED,
    EXPIRED,
    FREE,
    HELD,
    LEASED,
    NEVER_MS,
    OVERFLOW,
    REJECTED,
    RETURNED,
    SCHEDULED,
    UNDELIVERED,
    Loss,
    RecordState,
    leaving,
    staying,
)
from node.structures.ranges import Range, extend, subtract, tidy
from node.structures.run_map import HIGHEST_OFFSET
from replication.machine.interface import finished

DUE_RUNS_MAX = 400
"""Runs that one `due` brings back, so that it stays far below 5 ms; what remains is due at once again."""
CLAIM_RUNS_MAX = 100
"""Runs that one `claim` takes from others, for the same reason."""
PURGE_RUNS_MAX = 64
"""Runs that one step of a purge goes through, likewise; they cost more where messages ask for something."""
SWEEP_RUNS_MAX = 400
"""Runs of a subscription that may be purged in one step however many messages there are."""
OLDEST_RUNS_MAX = 100
"""Runs that a full queue lets go of at a time, likewise: should it have far more than it may, others go with the
next publishes."""
SOFTLY_DELIVERED = RecordState(RETURNED, 1, 0)
"""What the trail says a record was that was acknowledged by whoever had it softly: it does not know who."""
LeaseItem = tuple[int, int, int]
"""(lease id, first, last): what a consumer settles."""


class Settled(NamedTuple):
    """What became of an ack, return or extend."""

    records: int
    """How many were settled."""
    lost: list[Range]
    """Tidy: what that lease does not hold (any more). Nothing was done to it."""


class SharedSubscription(Holding):
    """The replicated state of one shared subscription of one partition."""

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
        if lease_id in self._leases.by_id and not late:
            return []
        until_ms = min(stamp_ms + lease_ms, NEVER_MS)
        granted: list[tuple[int, int, int]] = []
        before: RecordState | None = None
        terms = until_ms, lease_id, consumer, stamp_ms
        for first, last in tidy((first, last) for first, last in ranges):
            if first < self.end:
                for low, high, state in self._leasable(stamp_ms, first, min(last, self.end - 1)):
                    if state is not before:  # neighbours mostly share one
                        deliveries, before = state.deliveries + 1, state
                        since_ms = state.first_delivery_ms if state.deliveries else stamp_ms
                        leased = RecordState(LEASED, deliveries, since_ms, *terms, state.excused, state.suspicion)
                    self._leave(low, high, state)
                    self._enter(low, high, leased)
                    granted.append((low, high, leased.deliveries))
            first = max(first, self.end)
            if first <= last and (last := min(last, first + self.room - 1)) >= first:
                self._reach(first)
                self.end = last + 1
                leased = RecordState(LEASED, 1, stamp_ms, until_ms, lease_id, consumer, stamp_ms)
                self._enter(first, last, leased)
                granted.append((first, last, 1))
        if granted:
            held: list[Range] = []
            records = 0
            for first, last, _ in granted:
                extend(held, first, last)
                records += last - first + 1
            (self._leases.add_late if late else self._leases.add)(lease_id, consumer, held, records)
        return granted if self.unseen is None else self._without_unseen(granted)

    def make_durable(
        self, leased_ms: int, lease_id: int, consumer: str, ranges: Iterable[Sequence[int]], lease_ms: int
    ) -> None:
        """The leader has leased these softly since `leased_ms` (node/dispatch/soft_leases.py), and perhaps more: what is not done
        of them is leased as if it had been so all along, whether the window has room or not."""
        wanted = tidy((first, last) for first, last in ranges)
        if wanted[-1][1] >= self.end:
            self._reach(wanted[-1][1] + 1)
            self.end = wanted[-1][1] + 1
        self.lease(leased_ms, lease_id, consumer, wanted, lease_ms, late=True)

    def claim(
        self,
        stamp_ms: int,
        lease_id: int,
        consumer: str,
        ranges: Iterable[Sequence[int]],
        lease_ms: int,
        idle_ms: int,
        limit: int,
        counts: bool,
    ) -> list[tuple[int, int, int]]:
        """Lease to a consumer what others have held for at least `idle_ms`: of `ranges`, or of everything what was
        leased first; at most `limit` records. Returns what it got, as `lease`.

        `counts`: it is another delivery. What was delivered often enough, or has expired, comes back instead.
        """
        if lease_id in self._leases.by_id:
            return []
        until_ms = min(stamp_ms + lease_ms, NEVER_MS)
        granted: list[tuple[int, int, int]] = []
        for first, last, state in self._idle(stamp_ms - idle_ms, consumer, ranges, limit):
            self.trail.note(CLAIMED, first, last, state)
            deliveries = state.deliveries + counts
            if 0 < self.rules.max_deliveries < deliveries - state.excused:
                self._come_back(first, last, state, stamp_ms)
                continue
            leased = state.moved(LEASED, until_ms, lease_id, consumer, stamp_ms)._replace(deliveries=deliveries)
            can = self._specials.leasable(stamp_ms, first, last) if self._specials else [(first, last)]
            for low, high in subtract([(first, last)], can):
                self._come_back(low, high, state, stamp_ms)
            for low, high in can:
                self._leave(low, high, state)
                self._enter(low, high, leased)
                granted.append((low, high, deliveries))
        granted.sort()
        if granted:
            held = tidy((first, last) for first, last, _ in granted)
            self._leases.add(lease_id, consumer, held, sum(last - first + 1 for first, last in held))
        return granted

    def _idle(self, since_ms: int, consumer: str, ranges: Iterable[Sequence[int]], limit: int) -> list[Run]:
        """What others than that consumer have held since then, at most `limit` records in CLAIM_RUNS_MAX runs."""
        found: list[Run] = []
        places = tidy((first, last) for first, last in ranges)
        for first, last, state in self._held_within(places) if places else self._held_since(since_ms, consumer):
            if limit <= 0 or len(found) >= CLAIM_RUNS_MAX:
                break
            if state.consumer != consumer and state.leased_ms <= since_ms:
                found.append((first, min(last, first + limit - 1), state))
                limit -= last - first + 1
        return found

    def _held_within(self, ranges: list[Range]) -> Iterator[Run]:
        for first, last in ranges:
            yield from (run for run in self._runs.within(first, last) if run[2].kind == LEASED)

    def _held_since(self, since_ms: int, consumer: str) -> Iterator[Run]:
        """By lease. Leases are numbered as time goes: behind the first one that is younger all are."""
        for lease in self._leases.by_id.values():
            if lease.consumer != consumer:
                for first, last in lease.ranges:
                    for run in self._runs.within(first, last):
                        if run[2].lease_id == lease.lease_id:
                            if run[2].leased_ms > since_ms:
                                return
                            yield run

    def place(self, stamp_ms: int, special: Special) -> None:
        """Records were stored that ask for something: the last ones that there are."""
        first, last = special.first, special.last
        later = special.deliver_at_ms > stamp_ms
        if later or special.priority or special.group or special.expires_at_ms:
            self._reach(first)
            self.end = last + 1
            self._specials.place(special)
            if later:
                self._specials.schedule.add(first, last, special.deliver_at_ms)
            if later or special.group or last >= self.until:
                self._enter(first, last, SCHEDULED if later else UNDELIVERED)
            else:  # the same, but it is known in which lane they are ready
                self._records[RETURNED] += last - first + 1
                self._free_from = min(self._free_from, first)
                self._runs.assign(first, last, UNDELIVERED)
                self.ready.add(first, last, special.priority)
                self._keep_promises(first, last)

    def skip(self, first: int, last: int, why: int = DUPLICATE) -> None:
        """Records were stored that are done at once: the last ones that there are. `why`: what the trail says."""
        self.trail.note(why, first, last)
        self._reach(first)
        self.end = last + 1

    def ack(self, stamp_ms: int, items: Iterable[LeaseItem]) -> Settled:
        """Records are done: they never come again."""

        def done(first: int, last: int, state: RecordState) -> None:
            self.trail.ack(stamp_ms, first, last, state)
            self._leave(first, last, state)
            self._finish(first, last)

        return self._settle(items, done)

    def ack_soft(self, stamp_ms: int, items: Iterable[LeaseItem]) -> Settled:
        """As `ack`, of leases that only the leader knows: here nobody holds the records."""
        count = 0
        lost: list[Range] = []
        for _, first, last in items:
            done: list[Range] = []
            for low, high, state in self._runs.within(first, last) if first < self.end else ():
                if state.kind == RETURNED:
                    self.trail.ack(stamp_ms, low, high, state if state.deliveries else SOFTLY_DELIVERED)
                    self._leave(low, high, state)
                    self._finish(low, high)
                    extend(done, low, high)
            if last >= self.end:
                low = max(first, self.end)
                self.trail.ack(stamp_ms, low, last, SOFTLY_DELIVERED)
                self._reach(low)
                self.end = last + 1
                extend(done, low, last)
            count += sum(high - low + 1 for low, high in done)
            if done != [(first, last)]:
                lost += subtract([(first, last)], done)
        return Settled(count, tidy(lost) if lost else lost)

    def reject(self, stamp_ms: int, items: Iterable[LeaseItem]) -> Settled:
        """Records are given up by who holds them: they go to the dead-letter queue, or are done."""

        def given_up(first: int, last: int, state: RecordState) -> None:
            self._leave(first, last, state)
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
                self.suspects -= last - first + 1
                state = state._replace(suspicion=0)
            self._come_back(first, last, state, stamp_ms, delay_ms, count_delivery)

        settled = self._settle(items, back)
        if not count_delivery:
            self._lower_end()
        return settled

    def extend(self, stamp_ms: int, items: Iterable[LeaseItem], lease_ms: int) -> Settled:
        """Leases last until stamp_ms + lease_ms instead, which may be sooner (0: due now)."""
        until_ms = min(stamp_ms + lease_ms, NEVER_MS)

        def longer(first: int, last: int, state: RecordState) -> None:
            self._expect_no_more(first, last, state.until_ms)
            self._runs.assign(first, last, state._replace(until_ms=until_ms))
            self._expect(first, until_ms)

        return self._settle(items, longer)

    def _settle(self, items: Iterable[LeaseItem], change: Callable[[int, int, RecordState], None]) -> Settled:
        """Change all that these leases hold of the items."""
        count = 0
        lost: list[Range] = []
        for lease_id, first, last in items:
            for low, high, state in self._held(lease_id, first, last, lost):
                change(low, high, state)
                count += high - low + 1
        return Settled(count, tidy(lost) if lost else lost)

    def consumer_gone(self, stamp_ms: int, consumer: str) -> int:
        """Everything that a consumer holds comes back; returns how many records."""
        count = self.leased_by(consumer)
        while self.give_up_leases(stamp_ms, consumer, count):
            pass  # records that ask for something may cost more than one each
        return count

    def give_up_leases(self, stamp_ms: int, consumer: str, most: int, loss: Loss = COUNTED) -> int:
        """What a consumer holds comes back, by lease and offset, until that has cost `most`; what it has cost."""
        done = 0
        for lease_id in self._leases.of(consumer, max(0, most)):  # each costs something
            lease = self._leases.by_id[lease_id]
            for low, high, state in self._of_lease(lease, most - done):
                high, cost = self._portion(low, high, most - done)
                self.trail.note(CONSUMER_GONE, low, high, state)
                self._lose(low, high, state, stamp_ms, loss)
                done += cost
                if done >= most:
                    lease.begins_at(high + 1)
                    return done
        return done

    def _of_lease(self, lease: Lease, most: int) -> list[Run]:
        """The first runs that a lease holds, at most so many."""
        found: list[Run] = []
        for first, last in lease.ranges:
            for run in self._runs.runs_from(first):
                if run[0] > last:
                    break
                if run[2].lease_id == lease.lease_id:
                    found.append(run)
                    if len(found) == most:
                        return found
        return found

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
        if self._specials:
            for bring in (self._bring_scheduled, self._bring_expired):
                more, cost = bring(stamp_ms, most - done)
                records, done = records + more, done + cost
        self._lower_end()
        return records, done

    def first_timeout(self, stamp_ms: int) -> RecordState | None:
        """The state of the run that `due` requeues first, if it is leased."""
        run = self._first_due(stamp_ms)
        return run[2] if run is not None and run[2].kind == LEASED else None

    def foresee(self, stamp_ms: int, most: int) -> None:
        """The leader proposes a `due` of that time that brings so many runs: what is scheduled until then can be
        chosen for a lease that is applied right behind it. Soft, as all that is ready: what does not come is not
        leased."""
        for first, last in islice(self._specials.schedule.coming(stamp_ms), most):
            self._offer(first, last)

    def _bring_back(self, stamp_ms: int, most: int, loss: Loss) -> tuple[int, int]:
        """What was delivered before."""
        records = done = 0
        while done < most and (run := self._first_due(stamp_ms)) is not None:
            first, last, state = run
            last, cost = self._portion(first, last, most - done)
            if state.kind == LEASED:
                self.trail.note(LEASE_ENDED, first, last, state)
                self._lose(first, last, state, stamp_ms, loss)
                if self.on_timeout is not None:
                    self.on_timeout(state.consumer)
            else:
                self._come_back(first, last, state, stamp_ms)
            records, done = records + last - first + 1, done + cost
        return records, done

    def _bring_scheduled(self, stamp_ms: int, most: int) -> tuple[int, int]:
        """What is scheduled for now."""
        records = done = 0
        schedule = self._specials.schedule
        for first, last in schedule.due(stamp_ms):
            if done >= most:
                schedule.again(first, last)
                break
            last, cost = self._portion(first, last, most - done)
            self._leave(first, last, SCHEDULED)
            schedule.remove(first, last)
            self._enter(first, last, UNDELIVERED)
            records, done = records + last - first + 1, done + cost
        return records, done

    def _bring_expired(self, stamp_ms: int, most: int) -> tuple[int, int]:
        """What has expired and nobody holds."""
        records = done = 0
        while done < most and (late := next(self._specials.expiry.coming(stamp_ms), None)) is not None:
            ((_, last, state),) = self._runs.overlapping(late[0], late[0])
            last, cost = self._portion(late[0], min(last, late[1]), most - done)
            self._leave(late[0], last, state)
            self._give_up(late[0], last, state, EXPIRED)
            records, done = records + last - late[0] + 1, done + cost
        return records, done

    def drop(self, stamp_ms: int, last: int, first: int = 0, leased: bool = False) -> int:
        """Records of first..last (below the next offset) are done without an ack: overflow, purge.

        Leased ones are spared unless `leased`; dead-letter-pending ones always. Returns how many were dropped.
        """
        count = 0
        kinds = (RETURNED, DELAYED, LEASED) if leased else (RETURNED, DELAYED)
        for low, high, state in self._runs.within(first, last):
            if state.kind in kinds:
                if state.kind == DELAYED:  # foreseen
                    self.ready.remove(low, high)
                self.trail.note(DROPPED, low, high, state)
                self._leave(low, high, state)
                self._finish(low, high)
                count += high - low + 1
        first = max(first, self.end)
        if first <= last:
            self.trail.note(DROPPED, first, last)
            self._reach(first)
            self.end = last + 1
            count += last - first + 1
        return count

    def purge(self, stamp_ms: int, first: int, before: int, leased: bool) -> tuple[int, int]:
        """Begin to `drop` all that lies from `first` up to `before`; returns how many records are gone, and from
        where on to go on: `before`, when that was all.

        All is gone at once, however much it is, where little is spared; else as much as takes little time.
        """
        first = max(first, self.floor)
        if first >= before:
            return 0, before
        if first == self.floor and len(self._runs) <= SWEEP_RUNS_MAX:
            swept = self._sweep(before, leased)
            if swept is not None:
                return swept, before
        until = min(before, self.stretch(first, PURGE_RUNS_MAX)) if first < self.end else before
        self.ready.remove(first, until - 1)  # all at once: one by one it would cost more
        return self.drop(stamp_ms, until - 1, first, leased), until

    def _sweep(self, before: int, leased: bool) -> int | None:
        """Keep what a purge spares, and nothing else; None, and nothing done: that is too much."""
        spared = (DEAD_LETTER_PENDING, HELD) if leased else (DEAD_LETTER_PENDING, HELD, LEASED)
        kept: list[Run] = []
        gone: list[Range] = []
        for first, last, state in self._runs:
            if state.kind not in spared:
                if first < before:
                    extend(gone, first, min(last, before - 1))
                first = max(first, before)
            if first <= last:
                kept.append((first, last, state))
        specials = self._specials.of(((first, last) for first, last, _ in kept), PURGE_RUNS_MAX)
        if specials is None:
            return None
        if self.end < before:
            extend(gone, self.end, before - 1)
        for first, last in gone:
            self.trail.note(DROPPED, first, last)
        count = self.backlog_records(max(before, self.end))
        self.discarded += [*self._specials.remains(), *self.ready.remains()]
        self._specials, self.end = specials, max(before, self.end)
        self._runs.fill(kept)
        finished(self._derived())
        self.lost_several.intersection_update(self.consumers())
        return count - self.backlog_records(self.end)

    def free(self, first: int, last: int) -> list[Range]:
        """What nobody holds of first..last (below the next offset), also if it is to come later: tidy."""
        found: list[Range] = []
        for low, high, state in self._runs.within(first, last):
            if state.kind in FREE:
                extend(found, low, high)
        if max(first, self.end) <= last:
            extend(found, max(first, self.end), last)
        return found

    def drop_oldest(self, stamp_ms: int, limit: int, next_offset: int) -> int:
        """Drop the oldest records that nobody holds, at most `limit`; returns how many."""
        return sum(self.drop(stamp_ms, last, first) for first, last in self._oldest(limit, next_offset))

    def give_up_oldest(self, stamp_ms: int, limit: int, next_offset: int) -> int:
        """The oldest records that nobody holds, at most `limit`, become dead-letter pending; returns how many."""
        chosen = self._oldest(limit, next_offset)
        for first, last in chosen:
            for low, high, state in self._runs.within(first, last):
                if state.kind == DELAYED:  # foreseen
                    self.ready.remove(low, high)
                self._leave(low, high, state)
                self._to_dead_letters(low, high, state, OVERFLOW)
            if last >= self.end:
                first, self.end = max(first, self.end), last + 1
                self._to_dead_letters(first, last, UNDELIVERED, OVERFLOW)
        return sum(last - first + 1 for first, last in chosen)

    def older(self, limit: int, before: int) -> int:
        """How many of the oldest records that nobody holds, at most `limit`, lie before that offset; no more than
        can go in little time."""
        chosen = self._oldest(limit, before, OLDEST_RUNS_MAX)
        return sum(min(last, before - 1) - first + 1 for first, last in chosen if first < before)

    def take_out(self, first: int, last: int) -> list[Range]:
        """What nobody holds of first..last (below the next offset) is on its way to another queue, and dead-letter
        pending until `given_up`; it keeps its group waiting. Returns which that is, tidy."""
        taken: list[Range] = []
        for low, high, state in self._runs.within(first, last) if first <= last else ():
            if state.kind in FREE:
                if state.kind == DELAYED:  # foreseen
                    self.ready.remove(low, high)
                times = self._specials.schedule.within(low, high) or [(low, high, state.until_ms)]
                self._leave(low, high, state)
                self._specials.schedule.remove(low, high)
                for begin, end, until_ms in times:
                    self._enter(begin, end, leaving(state, until_ms))
                extend(taken, low, high)
        first = max(first, self.end)
        if first <= last:
            self._reach(first)
            self.end = last + 1
            self._enter(first, last, leaving(UNDELIVERED))
            extend(taken, first, last)
        for first, last in taken:
            self.trail.note(TAKEN_BACK, first, last)
        return taken

    def take_back(self, first: int, last: int) -> None:
        """What `take_out` gave of first..last is where it was: it goes nowhere."""
        for low, high, state in self._runs.within(first, last):
            if state.kind == DEAD_LETTER_PENDING:
                self.trail.note(STAYED, low, high)
                self._leave(low, high, state)
                self._enter(low, high, staying(state))
        self._lower_end()

    def given_up(self, first: int, last: int, what: int = MOVED, queue: str = "") -> int:
        """Dead-letter-pending records of first..last are in the dead-letter queue, or `what` else the trail says
        of them; returns how many there were. `queue`: its name, for the trail."""
        count = 0
        for low, high, state in self._runs.within(first, last):
            if state.kind == DEAD_LETTER_PENDING:
                self.trail.note(what, low, high, state, queue=queue)
                self._leave(low, high, state)
                self._finish(low, high)
                count += high - low + 1
        return count

    def _oldest(self, limit: int, next_offset: int, most: int = HIGHEST_OFFSET) -> list[Range]:
        """The oldest records that nobody holds, at most `limit`, in pieces that do not cross the end; until their
        going costs `most`."""
        chosen: list[Range] = []
        left = limit
        if self._records[RETURNED] + self._records[DELAYED]:
            for low, high, state in self._runs.runs_from(self._free_from):
                if left <= 0 or most <= 0:
                    break
                if state.kind in (RETURNED, DELAYED):
                    if not chosen:
                        self._free_from = low
                    high, cost = self._portion(low, min(high, low + left - 1), most)
                    chosen.append((low, high))
                    left, most = left - (high - low + 1), most - cost
        if left > 0 and most > 0 and self.end < next_offset:
            chosen.append((self.end, min(next_offset, self.end + left) - 1))
        return chosen

    def trim(self, start_offset: int) -> int:
        """Records before `start_offset` no longer exist; returns how many were not done yet."""
        if start_offset <= self.floor:
            return 0
        count = max(0, start_offset - self.end)
        for low, high, state in self._runs.within(0, start_offset - 1):
            self._leave(low, high, state)
            count += high - low + 1
        self._finish(0, start_offset - 1)
        self.end = max(self.end, start_offset)
        return count

    def seek(self, offset: int) -> None:
        """Start again: all before `offset` is done, nothing from it on was ever delivered, every lease is lost."""
        self.trail.note(SOUGHT, 0, HIGHEST_OFFSET)
        self.end = offset
        self._runs.clear()
        self._specials.clear()
        self.lost_several.clear()
        self._forget_derived()
