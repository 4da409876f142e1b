"""What a transaction holds of a shared subscription until it ends: records that it published, or acknowledged.

                      ┌─ commit ─> undelivered, or scheduled            ┌─ commit ─> done
    stored ──> held ──┤                              leased ──> held ───┤
                      └─ abort ──> done                                 └─ abort ──> returned

What is held is leased to nobody, has no deadline, and keeps its place and that of its message group. Which of the
two it is shows in the deliveries: what is only being published has none.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from node.ranges import Range, subtract, tidy
from node.recordstate import HELD, LEASED, RETURNED, SCHEDULED, UNDELIVERED, RecordState
from node.specials import Special
from node.trail import ABORTED, SENT_BACK
from node.window import Window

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
