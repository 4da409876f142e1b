"""What test_attributes_model.py shares with other tests."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import cbor2
from hypothesis import strategies as st

from node.delivery.attributes import RecordAttributes
from node.delivery.claim import claim
from node.delivery.overflow import dead_letter_oldest, drop_oldest
from node.delivery.purge import purge
from node.delivery.record_state import (
    DEAD_LETTER_PENDING,
    DELAYED,
    LEASED,
    NEVER_MS,
    OVERFLOW,
    READY,
    SCHEDULED,
    DeliveryRules,
)
from node.delivery.redrive_locks import lock_for_redrive, unlock_from_redrive
from node.delivery.snapshot import restore_subscription, snapshot_subscription
from node.delivery.subscription import SharedSubscription
from node.dispatch.lease_selector import LeaseSelector
from node.structures.ranges import intersect, normalize
from replication.machine.interface import run_steps
from tests.unit.node.delivery import attributes_model
from tests.unit.node.delivery.attributes_model import DONE, NEW, UNLEASED, Model

RECORDS_MAX = 60
CONSUMERS = ("1.1.1", "1.1.2")
RULES = (
    DeliveryRules(),
    DeliveryRules(2, True, False),
    DeliveryRules(0, True, True),
    DeliveryRules(3, False, False),
)


class History:
    """Two replicas that must match the model. `restored` is rebuilt from snapshots, `steady` never."""

    def __init__(self) -> None:
        self.model = Model()
        self.steady, self.restored = SharedSubscription(), SharedSubscription()
        self.stamp, self.lease_id = 1_000, 0
        self.redriven: dict[int, None] = {}
        """Offsets locked for a redrive."""

    def both(self, command: Callable[..., Any], *args: Any) -> Any:
        answer = command(self.steady, *args)
        assert command(self.restored, *args) == answer
        return answer

    @property
    def next_offset(self) -> int:
        return len(self.model.cells)

    def publish(self, a: int, b: int) -> None:
        count = min(1 + a % 3, RECORDS_MAX - self.next_offset)
        self.model.cells += [attributes_model.Cell()] * count

    def place(self, a: int, b: int) -> None:
        if self.next_offset + 3 > RECORDS_MAX:
            return
        first = self.next_offset
        delay, ttl = (0, 0, 0, 5, 12, 1)[a % 6], (0, 0, 0, 7, 20, 0)[b % 6]
        attributes = RecordAttributes(
            first,
            first + (a // 7) % 3,
            self.stamp + delay if delay else 0,
            self.stamp + delay + ttl if ttl else 0,
            (0, 0, 3, 9)[(a // 3) % 4],
            ("", "", "g", "h")[(b // 5) % 4],
        )
        self.model.store(attributes, self.stamp)
        self.both(SharedSubscription.add_records, self.stamp, attributes)

    def skip(self, a: int, b: int) -> None:
        if self.next_offset < RECORDS_MAX:
            self.model.cells.append(attributes_model.Cell(DONE))
            self.both(SharedSubscription.skip, self.next_offset - 1, self.next_offset - 1)

    def configure(self, a: int, b: int) -> None:
        for each in (self.steady, self.restored, self.model):
            each.rules = RULES[a % len(RULES)]

    def time_passes(self, a: int, b: int) -> None:
        self.stamp += a % 9

    def restart(self, a: int, b: int) -> None:
        self.restored = run_steps(
            restore_subscription(cbor2.loads(cbor2.dumps(run_steps(snapshot_subscription(self.restored)))))
        )

    def lease_what_is_next(self, a: int, b: int) -> None:
        self._lease(a, b, self.model.eligible()[: 1 + a % 4])

    def lease_anything(self, a: int, b: int) -> None:
        self._lease(a, b, [a % RECORDS_MAX, b % RECORDS_MAX, a * b % RECORDS_MAX])

    def _lease(self, a: int, b: int, offsets: list[int]) -> None:
        wanted = [offset for offset in offsets if offset < self.next_offset]
        self.lease_id += 1
        lease_ms, consumer = (1, 5, 9, NEVER_MS)[b % 4], CONSUMERS[a % 2]
        ranges = [(offset, offset) for offset in wanted]
        granted = self.both(SharedSubscription.lease, self.stamp, self.lease_id, consumer, ranges, lease_ms)
        got = [offset for first, last, _ in granted for offset in range(first, last + 1)]
        assert got == self.model.lease(self.stamp, self.lease_id, consumer, wanted, lease_ms)

    def claim(self, a: int, b: int) -> None:
        self.lease_id += 1
        wanted = (self.lease_id, CONSUMERS[a % 2], [], (1, 5, NEVER_MS)[b % 3], a % 4, 1 + b % 3, a % 3 > 0)
        granted = self.both(claim, self.stamp, *wanted)
        got = [offset for first, last, _ in granted for offset in range(first, last + 1)]
        assert got == self.model.claim(self.stamp, *wanted[:2], *wanted[3:])

    def _held(self, a: int, b: int) -> list[int]:
        leased = self.model.of(LEASED)
        return sorted({leased[a % len(leased)], leased[b % len(leased)]}) if leased else []

    def _settle(self, command: str, offsets: list[int], *more: Any) -> None:
        items = [(self.model.cells[offset].lease_id, offset, offset) for offset in offsets]
        assert self.both(getattr(SharedSubscription, command), self.stamp, items, *more) == (len(offsets), [])

    def ack(self, a: int, b: int) -> None:
        held = self._held(a, b)
        self._settle("ack", held)
        for offset in held:
            self.model.finish(offset)

    def reject(self, a: int, b: int) -> None:
        held = self._held(a, b)
        self._settle("reject", held)
        self.model.reject(held)

    def return_(self, a: int, b: int) -> None:
        held, delay_ms, counts = self._held(a, b), (0, 0, 4)[a % 3], b % 3 > 0
        self._settle("return_", held, delay_ms, counts)
        for offset in held:
            self.model.back(offset, self.stamp, delay_ms, counts)

    def consumer_gone(self, a: int, b: int) -> None:
        consumer = CONSUMERS[a % 2]
        held = [offset for offset in self.model.of(LEASED) if self.model.cells[offset].consumer == consumer]
        by_lease = sorted(held, key=lambda offset: (self.model.cells[offset].lease_id, offset))
        assert self.both(SharedSubscription.consumer_gone, self.stamp, consumer) == len(held)
        for offset in by_lease:
            self.model.back(offset, self.stamp)

    def due(self, a: int, b: int) -> None:
        selector, chosen = LeaseSelector(self.steady), list[tuple[int, int]]()
        if a % 2:  # the leader selects records before DUE is applied
            self.steady.anticipate_due(self.stamp, 1 + a % 5)
            chosen = selector.choose(1 + b % 5, self.next_offset)
        for _ in range(RECORDS_MAX):
            self.both(SharedSubscription.due, self.stamp)
            deadline = self.both(SharedSubscription.next_deadline_ms)
            if deadline is None or deadline > self.stamp:
                break
        else:
            raise AssertionError("due records never run out")
        while ranges := selector.choose(RECORDS_MAX, self.next_offset):
            assert not intersect(chosen, ranges), "chosen twice"
        selector.reset()
        self.model.due(self.stamp)

    def due_in_steps(self, a: int, b: int) -> None:
        most = 1 + b % 3
        while self.both(SharedSubscription.due_runs, self.stamp, most)[1] >= most:
            assert run_steps(snapshot_subscription(self.steady)) == run_steps(snapshot_subscription(self.restored))
        self.model.due(self.stamp)

    def drop_oldest(self, a: int, b: int) -> None:
        gone = self.model.of(*UNLEASED)[: a % 4]
        assert self.both(drop_oldest, self.stamp, a % 4, self.next_offset) == len(gone)
        for offset in gone:
            self.model.finish(offset)

    def purge(self, a: int, b: int) -> None:
        before, leased = a % (self.next_offset + 1), b % 3 == 0
        gone = [o for o in self.model.of(*UNLEASED, *((LEASED,) if leased else ())) if o < before]
        count = at = 0
        while at < before:
            some, at = self.both(purge, self.stamp, at, before, leased)
            count += some
        assert count == len(gone)
        for offset in gone:
            self.model.finish(offset)

    def dead_letter_oldest(self, a: int, b: int) -> None:
        # returned and delayed ones first, as they lie below the end
        gone = self.model.of(*UNLEASED)[: a % 3]
        assert self.both(dead_letter_oldest, self.stamp, a % 3, self.next_offset) == len(gone)
        for offset in gone:
            self.model.finish(offset, DEAD_LETTER_PENDING, OVERFLOW)

    def given_up(self, a: int, b: int) -> None:
        waiting = self.model.of(DEAD_LETTER_PENDING)[:1]
        for offset in waiting:
            assert self.both(SharedSubscription.finish_dead_letters, offset, offset) == 1
            self.model.finish(offset)

    def lock_for_redrive(self, a: int, b: int) -> None:
        first = a % (self.next_offset + 1)
        last = min(first + b % 4, self.next_offset - 1)
        there = [offset for offset in self.model.of(*UNLEASED) if first <= offset <= last]
        taken = self.both(lock_for_redrive, first, last)
        assert [offset for low, high in taken for offset in range(low, high + 1)] == there
        self.model.lock_for_redrive(there)
        self.redriven |= dict.fromkeys(there)

    def unlock_from_redrive(self, a: int, b: int) -> None:
        there = [offset for offset in self.redriven if self.model.cells[offset].kind == DEAD_LETTER_PENDING]
        for offset in there[a % 3 : a % 3 + 2]:
            self.both(unlock_from_redrive, offset, offset)
            self.model.unlock_from_redrive([offset])
            del self.redriven[offset]

    def trim(self, a: int, b: int) -> None:
        start = min(a % 20, self.next_offset)
        self.both(SharedSubscription.trim, start)
        for offset in range(start):
            self.model.finish(offset)

    def check_against_model(self) -> None:
        assert run_steps(snapshot_subscription(self.restored)) == run_steps(snapshot_subscription(self.steady))
        expected = sorted(self.model.given_up)
        self.model.given_up = []
        for subscription in (self.steady, self.restored):
            given_up, subscription.new_dead_letters = subscription.new_dead_letters, []
            assert sorted((o, why) for first, last, why in given_up for o in range(first, last + 1)) == expected
            assert [self.kind_of(subscription, offset) for offset in range(self.next_offset)] == [
                cell.kind for cell in self.model.cells
            ]
            self.is_offered(subscription)

    @staticmethod
    def kind_of(subscription: SharedSubscription, offset: int) -> int:
        found = subscription.window.runs(offset, offset)
        if not found:
            return NEW if offset >= subscription.window.end else DONE
        state = found[0][2]
        if state == SCHEDULED:
            return attributes_model.SCHEDULED
        return NEW if state.kind == READY and not state.deliveries else state.kind

    def is_offered(self, subscription: SharedSubscription) -> None:
        """Check that the selector yields exactly the leasable records, in order."""
        selector = LeaseSelector(subscription)
        chosen: list[int] = []
        while ranges := selector.choose(2, self.next_offset):
            assert ranges == normalize(ranges)
            chosen += [offset for first, last in ranges for offset in range(first, last + 1)]
        assert chosen == self.model.eligible()
        selector.reset()
        live = [offset for offset, cell in enumerate(self.model.cells) if cell.kind != DONE]
        assert subscription.live_ranges(self.next_offset) == normalize((offset, offset) for offset in live)
        assert subscription.window.floor == (
            live[0] if live and live[0] < subscription.window.end else subscription.window.end
        )
        assert subscription.summary().delayed == len(self.model.of(DELAYED, attributes_model.SCHEDULED))


COMMANDS: tuple[Callable[[History, int, int], None], ...] = (
    *[History.publish] * 2,
    *[History.place] * 6,
    *[History.lease_what_is_next] * 6,
    *[History.lease_anything] * 2,
    *[History.ack] * 4,
    *[History.return_] * 4,
    *[History.due] * 3,
    History.due_in_steps,
    *[History.time_passes] * 5,
    *[History.claim] * 3,
    History.skip,
    History.reject,
    History.configure,
    History.restart,
    History.consumer_gone,
    History.drop_oldest,
    History.purge,
    History.dead_letter_oldest,
    History.given_up,
    History.lock_for_redrive,
    History.unlock_from_redrive,
    History.trim,
)
NUMBERS = st.integers(0, 9_999)
HISTORIES = st.lists(st.tuples(st.sampled_from(COMMANDS), NUMBERS, NUMBERS), max_size=70)
