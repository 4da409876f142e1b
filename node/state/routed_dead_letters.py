"""Replicated state of the dead letters that an exchange has routed and that some target has yet to store.

The leader routes the head of the outbox once and writes the chosen targets to the log as a `RoutedBatch`. Each
target then gets its part of each batch in order, from an idempotent producer with one sequence per target. A new
leader therefore resends the same records under the same sequence number, whatever the bindings are by then, and a
full target does not delay the others. A target with a length limit can take its part in several steps.
"""

from __future__ import annotations

from collections import deque
from typing import Any, NamedTuple

from msgspec import Struct

from node.state.producers import SEQUENCES


class OutboxEntry(NamedTuple):
    """Consecutive records that were dead-lettered together."""

    first: int
    last: int
    reason: int
    """A key of `record_state.REASONS`."""
    log_time_ms: int
    """When the records were dead-lettered."""
    error: str = ""
    """The text that the consumer rejected them with."""

    @property
    def records(self) -> int:
        return self.last - self.first + 1


class Route(NamedTuple):
    """The settings that a batch was routed with. The field order is stored on disk."""

    exchange: str
    routing_key: str | None
    """None if each record keeps its own routing keys."""
    default_key: str
    """The routing key of a record that has none: the source queue's name within its namespace."""


class RoutedRange(Struct):
    """Consecutive dead letters with the same targets."""

    entry: OutboxEntry
    targets: set[int]
    """The Raft groups that have yet to store the records."""
    stored: bool = False
    """Whether any target has stored them."""


class RoutedBatch(NamedTuple):
    number: int
    route: Route
    ranges: list[RoutedRange]

    def entries_for(self, target: int) -> list[OutboxEntry]:
        return [each.entry for each in self.ranges if target in each.targets]


class RoutedDeadLetters:
    """The routed batches that each target has yet to store, and each target's next sequence number."""

    __slots__ = ("_next_number", "copies", "pending", "sequences")

    def __init__(self) -> None:
        self.pending: dict[int, deque[RoutedBatch]] = {}
        """Batches by target, oldest first. No deque is empty."""
        self.sequences: dict[int, int] = {}
        """The next sequence number by target, kept until the target is deleted."""
        self.copies = 0
        """The number of pending (range, target) pairs, which bounds the size of this state."""
        self._next_number = 0

    def add(self, route: Route, ranges: list[RoutedRange]) -> None:
        """Append a batch. Every range must have a target."""
        self._enqueue(RoutedBatch(self._next_number, route, ranges))
        self._next_number += 1

    def _enqueue(self, batch: RoutedBatch) -> None:
        for target in sorted({target for each in batch.ranges for target in each.targets}):
            self.pending.setdefault(target, deque()).append(batch)
        self.copies += sum(len(each.targets) for each in batch.ranges)

    def complete(
        self, target: int, number: int, *, stored: bool, part: list[int] | None = None
    ) -> list[RoutedRange]:
        """Remove a target's oldest batch, if it has that number. Return the ranges with no targets left.

        With `part`, which is [the target's next sequence number, records], remove only its first records.
        """
        batches = self.pending.get(target)
        if not batches or batches[0].number != number:
            return []
        if part is None:
            ranges = [each for each in batches.popleft().ranges if target in each.targets]
        elif part[0] == self.sequences.get(target, 0):
            ranges = self._split(batches[0].ranges, target, part[1])
        else:
            return []
        if not batches:
            del self.pending[target]
        if stored:
            records = sum(each.entry.records for each in ranges)
            self.sequences[target] = (self.sequences.get(target, 0) + records) % SEQUENCES
        for each in ranges:
            each.targets.remove(target)
            each.stored |= stored
        self.copies -= len(ranges)
        return [each for each in ranges if not each.targets]

    def _split(self, ranges: list[RoutedRange], target: int, records: int) -> list[RoutedRange]:
        """Return the ranges of a target's first `records`, after splitting the one in which they end."""
        taken = []
        for index, each in enumerate(ranges):
            if records and target in each.targets:
                if records < each.entry.records:
                    rest = each.entry._replace(first=each.entry.first + records)
                    ranges.insert(index + 1, RoutedRange(rest, set(each.targets), each.stored))
                    each.entry = each.entry._replace(last=rest.first - 1)
                    self.copies += len(each.targets)
                taken.append(each)
                records -= each.entry.records
        return taken

    def unfinished(self) -> list[RoutedBatch]:
        """Return the batches that some target has yet to store, oldest first, without their finished ranges."""
        batches = {batch.number: batch for each in self.pending.values() for batch in each}
        return [
            RoutedBatch(number, route, [each for each in ranges if each.targets])
            for number, route, ranges in map(batches.__getitem__, sorted(batches))
        ]

    def snapshot(self) -> list[Any]:
        """Return plain data, which is empty if nothing was ever routed."""
        batches = [
            [number, list(route), [[list(each.entry), sorted(each.targets), each.stored] for each in ranges]]
            for number, route, ranges in self.unfinished()
        ]
        sequences = [list(each) for each in sorted(self.sequences.items())]
        return [self._next_number, sequences, batches] if self._next_number else []

    @classmethod
    def restored(cls, snapshot: list[Any]) -> RoutedDeadLetters:
        routed = cls()
        routed._next_number, sequences, batches = snapshot or (0, [], [])
        routed.sequences = dict(sequences)
        for number, route, rows in batches:
            ranges = [RoutedRange(OutboxEntry(*entry), set(targets), stored) for entry, targets, stored in rows]
            routed._enqueue(RoutedBatch(number, Route(*route), ranges))
        return routed
