"""Message expiry is identical on a long-running replica and a restored one.

Due records are processed in bounded steps. Step boundaries must depend only on replicated state, or replicas
diverge.
"""

from __future__ import annotations

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from node.delivery.attributes import RecordAttributes
from node.delivery.record_state import LEASED
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.state.redrive import RedriveSpec
from node.structures.ranges import Range
from plait.wire.batch import BatchBuilder
from tests.partition_commands import Command
from tests.unit.node.memory_log import command_entry, entry_with

QUEUE = QUEUE_SUBSCRIPTION
CONSUMERS = ("1.1.1", "1.1.2")
PRODUCER = 7
FAR_MS = 1 << 40


class Replicas:
    """Two replicas. `restored` is rebuilt from snapshots, `steady` never."""

    def __init__(self) -> None:
        self.steady, self.restored = PartitionState(True), PartitionState(True)
        self.index, self.stamp = 0, 100
        self.epoch = 0

    def do(self, *command: Any) -> Any:
        """Apply a command to both replicas and compare results and state."""
        self.index += 1
        entry = command_entry(self.index, self.stamp, list(command))
        results = self.steady.apply(entry)
        assert str(self.restored.apply(entry)) == str(results)
        self.are_the_same()
        return results[0]

    def are_the_same(self) -> None:
        assert self.steady.snapshot() == self.restored.snapshot()
        assert self.steady.shared[QUEUE].next_deadline_ms() == self.restored.shared[QUEUE].next_deadline_ms()

    def publish(self, a: int, b: int) -> None:
        self.index += 1
        builder, later = BatchBuilder(), (0, 0, 0, 3)[b % 4]
        attributes = []
        for number in range(1 + a % 4):
            builder.append(b"x", timestamp_ms=1)
            expires_ms = self.stamp + later + (1, 1, 4, 9)[(a >> 2 * number) % 4]
            attributes.append(RecordAttributes(number, number, self.stamp + later if later else 0, expires_ms))
        entry = entry_with(self.index, self.steady.next_offset, builder.build(), self.stamp, attributes[b % 2 :])
        assert self.steady.apply(entry) == self.restored.apply(entry)
        self.are_the_same()

    def restart(self, a: int, b: int) -> None:
        snapshot = self.steady.snapshot()
        self.restored = PartitionState(True)
        self.restored.restore(snapshot)
        self.are_the_same()

    def time_passes(self, a: int, b: int) -> None:
        self.stamp += a % 6

    def due(self, a: int, b: int) -> None:
        self.do(Command.DUE_STEP, 1 + b % 4)

    def _somewhere(self, a: int, b: int) -> list[Range]:
        behind = self.steady.next_offset
        return (
            [(first, min(first + b % 3, behind - 1)) for first in (a % behind, a * b % behind)] if behind else []
        )

    def lease(self, a: int, b: int) -> None:
        self.do(Command.LEASE, QUEUE, CONSUMERS[a % 2], (2, 9, 99)[b % 3], self._somewhere(a, b))

    def _held(self, a: int) -> list[tuple[int, int, int]]:
        runs = [run for run in self.steady.shared[QUEUE].window.runs() if run[2].kind == LEASED]
        return [(state.lease_id, first, last) for first, last, state in runs[a % len(runs) :][:2]] if runs else []

    def settle(self, a: int, b: int) -> None:
        command, *more = (
            (Command.ACK,),
            (Command.RETURN, 0),
            (Command.RETURN, 1 + b % 5),
            (Command.REJECT,),
            (Command.EXTEND, b % 9),
        )[b % 5]
        self.do(command, QUEUE, self._held(a), *more)

    def claim(self, a: int, b: int) -> None:
        self.do(Command.CLAIM, QUEUE, CONSUMERS[a % 2], 9, [], b % 3, 1 + b % 4, True)

    def consumer_goes(self, a: int, b: int) -> None:
        self.do(Command.CONSUMER_GONE_STEP, CONSUMERS[a % 2], 1 + b % 4)

    def take_in_a_transaction(self, a: int, b: int) -> None:
        self.do(Command.BEGIN_TRANSACTION, PRODUCER, self.epoch, FAR_MS)
        self.do(Command.ACK_IN_TRANSACTION, PRODUCER, self.epoch, QUEUE, self._held(a))
        if b % 3:
            self.do(Command.END_TRANSACTION, PRODUCER, self.epoch, b % 3 == 1, FAR_MS, 100)
            self.epoch += 1

    def redrive(self, a: int, b: int) -> None:
        self.do(Command.REDRIVE, QUEUE, list(RedriveSpec(f"{self.index}", "other")))
        found = self.steady.redrive
        picks = [["other/0/9", self._somewhere(a, b)[:1]]]
        self.do(Command.REDRIVE_STEP, QUEUE, found.number, found.scan_offset, self.steady.next_offset, picks, [])
        if b % 2:
            self.do(Command.REDRIVE_BACK, QUEUE, found.number, "other/0/9")

    def purge(self, a: int, b: int) -> None:
        self.do(Command.PURGE, QUEUE, 0, a % (self.steady.next_offset + 1), b % 3 == 0)

    def evict_oldest(self, a: int, b: int) -> None:
        self.do((Command.DROP, Command.DEAD_LETTER)[b % 2], QUEUE, a % 3, self.steady.next_offset)

    def letters_arrive(self, a: int, b: int) -> None:
        if self.steady.outbox:
            head = self.steady.outbox.head()
            self.do(Command.DEAD_LETTERED, QUEUE, head.first, head.last)


STEPS = (
    *[Replicas.publish] * 5,
    *[Replicas.lease] * 5,
    *[Replicas.settle] * 3,
    *[Replicas.due] * 5,
    *[Replicas.restart] * 2,
    *[Replicas.time_passes] * 4,
    Replicas.claim,
    Replicas.consumer_goes,
    Replicas.take_in_a_transaction,
    Replicas.redrive,
    Replicas.purge,
    Replicas.evict_oldest,
    Replicas.letters_arrive,
)
"""Repeated entries act as weights."""
NUMBERS = st.integers(0, 9_999)


@given(st.lists(st.tuples(st.sampled_from(STEPS), NUMBERS, NUMBERS), max_size=50))
@settings(max_examples=60, deadline=None)
def test_due_step_is_identical_on_a_restored_replica(history: Any) -> None:
    replicas = Replicas()
    replicas.do(Command.CONFIGURE, QUEUE, [3, True, True])
    replicas.do(Command.SET_DEAD_LETTER_TARGET, "dead", 1)
    for step, a, b in history:
        step(replicas, a, b)


def test_due_step_skips_expired_leased_records() -> None:
    replicas = Replicas()
    for _ in range(12):
        replicas.publish(0, 0)
    replicas.do(Command.LEASE, QUEUE, CONSUMERS[0], 9_000, [[0, 10]])
    replicas.stamp += 50
    replicas.restart(0, 0)
    assert replicas.do(Command.DUE_STEP, 10) is False, "only one expired record is not leased"
    assert replicas.steady.shared[QUEUE].summary().returned == 0
