"""Replays a partition's committed log beside its replicas, for checks that need each command's result."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from node.delivery.record_state import DEAD_LETTER_PENDING, READY
from node.delivery.subscription import SharedSubscription
from node.records.entries import KIND_BATCH, batch_of, decode_commands
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.batch import iterate
from plait.wire.errors import PlaitError
from replication.machine.interface import Entry, run_steps
from tests.sim.cluster.checkers import Broken


class PartitionLog:
    """Also checks, at every entry, that a replica restored from a snapshot behaves like one that replayed."""

    def __init__(self, name: str, is_queue: bool, broken: Broken) -> None:
        self.name = name
        self.state = PartitionState(is_queue)
        self.term = 0
        """That of the last entry."""
        self.values: list[bytes] = []
        """By offset."""
        self.on_record: Callable[[int], None] = lambda offset: None
        self.on_commands: Callable[[list[list[Any]], list[Any]], None] = lambda commands, results: None
        self.checks_snapshots = True
        self._broken = broken

    @property
    def queue(self) -> SharedSubscription:
        return self.state.shared[QUEUE_SUBSCRIPTION]

    def apply(self, entry: Entry) -> None:
        self.term = entry.term
        results = self._apply_twice(entry) if self.checks_snapshots else self.state.apply(entry)
        if entry.kind == KIND_BATCH:
            for record in iterate(batch_of(entry.payload)):
                self.values.append(bytes(record.value or b""))
                self.on_record(record.offset)
        else:
            self.on_commands(decode_commands(entry.payload)[1], results)

    def _apply_twice(self, entry: Entry) -> Any:
        restored = run_steps(PartitionState.restored(self.state.snapshot()))
        results = self.state.apply(entry)
        if _comparable(restored.apply(entry)) != _comparable(results) or _contents(restored) != _contents(
            self.state
        ):
            self._broken(f"{self.name}: entry {entry.index} has another effect after a snapshot")
        return results

    def ready(self) -> list[int]:
        return self._offsets(lambda kind: kind == READY)

    def unsettled(self) -> list[int]:
        """Return the offsets that may still be delivered."""
        return self._offsets(lambda kind: kind != DEAD_LETTER_PENDING)

    def discarded(self) -> int:
        return sum(self.state.discards.snapshot().get(QUEUE_SUBSCRIPTION, {}).values())

    def _offsets(self, wanted: Callable[[int], bool]) -> list[int]:
        window = self.queue.window
        runs = [range(first, last + 1) for first, last, state in window.states if wanted(state.kind)]
        return [offset for run in (*runs, range(window.end, self.state.next_offset)) for offset in run]


def _comparable(results: Any) -> Any:
    """Errors are equal only to themselves."""
    if not isinstance(results, list):
        return results
    return [(type(each), each.message) if isinstance(each, PlaitError) else each for each in results]


def _contents(state: PartitionState) -> list[object]:
    """Return the snapshot, and the indexes that a restore derives from it."""
    windows = [shared.window for shared in state.shared.values()]
    derived = [(each.counts, each.ready_bytes, list(each.ready), each.cancelled) for each in windows]
    return [state.snapshot(), *derived]
