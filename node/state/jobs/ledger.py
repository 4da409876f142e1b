"""Remembers how jobs ended, and where their results and errors are, until the oldest are forgotten.

Rows are collected in *generations*, which are forgotten whole and oldest first. Only the newest one is changed in
place. A job has at most one ending.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from copy import copy
from heapq import merge
from typing import Any, NamedTuple

from node.state.jobs.rows import NO_POINTER, Kind, Row, Rows
from node.structures.ranges import Range, normalize
from replication.machine.interface import Steps

GENERATION_ROWS_MAX = 8_192
GENERATION_MS_MAX = 3_600_000
GENERATION_BYTES_MIN = 16 * 1024
SIZE_STEPS = 16
"""A generation has at most about this fraction of the ledger's size, so a size limit forgets little too much."""


class Fact(NamedTuple):
    """A row's contents for one job."""

    kind: Kind
    pointer: int
    attempts: int
    at_ms: int


class Generation:
    __slots__ = ("began_ms", "endings", "latest_ms", "notes", "outcomes", "size_bytes")

    def __init__(self, began_ms: int) -> None:
        self.began_ms = began_ms
        self.latest_ms = began_ms
        self.size_bytes = 0
        """The estimated size of the records that it keeps in the log."""
        self.endings = Rows()
        self.notes = Rows()
        """The failed attempts and the copies."""
        self.outcomes = Rows()
        """The offsets of the records with results and errors. Only `first` and `count` have a meaning."""

    def facts(self, rows: Rows, offset: int) -> list[Fact]:
        found = []
        for row in rows.covering(offset):
            found.append(
                Fact(Kind(row.kind), row.pointer_of(offset), row.attempts, self.began_ms + row.elapsed_ms)
            )
        return found

    def records(self) -> list[Range]:
        """Return the offsets that it keeps in the log."""
        return normalize([*self.endings.ranges(), *self.outcomes.ranges()])

    def copy(self) -> Generation:
        copied = copy(self)
        copied.endings = self.endings.copy()
        copied.notes = self.notes.copy()
        copied.outcomes = self.outcomes.copy()
        return copied

    def snapshot(self) -> list[Any]:
        tables = (rows.snapshot() for rows in (self.endings, self.notes, self.outcomes))
        return [self.began_ms, self.latest_ms, self.size_bytes, *tables]

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> Generation:
        began_ms, latest_ms, size_bytes, endings, notes, outcomes = snapshot
        generation = cls(began_ms)
        generation.latest_ms = latest_ms
        generation.size_bytes = size_bytes
        generation.endings = Rows.restored(endings)
        generation.notes = Rows.restored(notes)
        generation.outcomes = Rows.restored(outcomes)
        return generation


class Ledger:
    __slots__ = ("generations", "size_bytes")

    def __init__(self) -> None:
        self.generations: list[Generation] = []  # oldest first
        self.size_bytes = 0

    def add_ending(self, first: int, last: int, fact: Fact, size_bytes: int) -> None:
        generation = self._newest(fact.at_ms, size_bytes)
        elapsed_ms = max(0, fact.at_ms - generation.began_ms)
        generation.endings.add(Row(first, last - first + 1, fact.kind, fact.pointer, fact.attempts, elapsed_ms))

    def add_note(self, offset: int, fact: Fact) -> None:
        generation = self._newest(fact.at_ms, size_bytes=0)
        elapsed_ms = max(0, fact.at_ms - generation.began_ms)
        generation.notes.add(Row(offset, 1, fact.kind, fact.pointer, fact.attempts, elapsed_ms))

    def add_outcomes(self, first: int, count: int, size_bytes: int, log_time_ms: int) -> None:
        self._newest(log_time_ms, size_bytes).outcomes.add(Row(first, count, Kind.DONE, NO_POINTER, 0, 0))

    def remove_endings(self, first: int, last: int) -> None:
        for at, generation in enumerate(self.generations):
            if generation.endings.overlaps(first, last):
                changed = generation.copy()  # a snapshot in progress has the original
                changed.endings.remove(first, last)
                self.generations[at] = changed

    def ending(self, offset: int) -> Fact | None:
        for generation in self.generations:
            rows = generation.endings
            if rows.start <= offset < rows.end and (facts := generation.facts(rows, offset)):
                return facts[0]
        return None

    def notes(self, offset: int) -> list[Fact]:
        """Return a job's failed attempts and copies."""
        near = [each for each in self.generations if each.notes.start <= offset < each.notes.end]
        return [fact for generation in near for fact in generation.facts(generation.notes, offset)]

    def continued(self, first: int, last: int) -> Iterator[int]:
        """Yield the offsets in first..last of the jobs that have a copy."""
        for generation in self.generations:
            if generation.notes.overlaps(first, last):
                for offset, _ in generation.notes.ranges(first, [Kind.CONTINUED]):
                    if offset > last:
                        break
                    yield offset

    def ended(self, offset: int, kinds: Collection[int]) -> Iterator[Range]:
        """Yield the sorted offsets, from `offset` on, of the jobs that ended in some ways. Add none meanwhile."""
        return merge(*(generation.endings.ranges(offset, kinds) for generation in self.generations))

    def _begin_generation(self, log_time_ms: int) -> None:
        if self.generations:
            self.generations[-1] = self.generations[-1].copy()  # frees its spare room
        self.generations.append(Generation(log_time_ms))

    def pop_oldest(self) -> Generation:
        oldest = self.generations.pop(0)
        self.size_bytes -= oldest.size_bytes
        return oldest

    def shift_times(self, shift: Callable[[int], int]) -> None:
        for at, generation in enumerate(self.generations):
            latest_ms = shift(generation.latest_ms)
            if latest_ms != generation.latest_ms:
                shifted = generation.copy()  # a snapshot in progress has the original
                shifted.began_ms += latest_ms - generation.latest_ms
                shifted.latest_ms = latest_ms
                self.generations[at] = shifted

    def snapshot(self) -> Steps[list[Any]]:
        """Capture the state now, and encode it in steps."""
        newest = [generation.snapshot() for generation in self.generations[-1:]]
        return _snapshot(self.generations[:-1], newest)

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> Steps[Ledger]:
        ledger = cls()
        for fields in snapshot:
            ledger.generations.append(Generation.restored(fields))
            ledger.size_bytes += ledger.generations[-1].size_bytes
            yield
        return ledger

    def _newest(self, log_time_ms: int, size_bytes: int) -> Generation:
        """Return the generation for a new row, which adds `size_bytes` to it."""
        if not self.generations or self._is_complete(self.generations[-1], log_time_ms):
            self._begin_generation(log_time_ms)
        generation = self.generations[-1]
        generation.latest_ms = max(generation.latest_ms, log_time_ms)
        generation.size_bytes += size_bytes
        self.size_bytes += size_bytes
        return generation

    def _is_complete(self, generation: Generation, log_time_ms: int) -> bool:
        return (
            len(generation.endings) + len(generation.notes) + len(generation.outcomes) >= GENERATION_ROWS_MAX
            or log_time_ms - generation.began_ms >= GENERATION_MS_MAX
            or generation.size_bytes >= max(GENERATION_BYTES_MIN, self.size_bytes // SIZE_STEPS)
        )


def _snapshot(older: list[Generation], newest: list[list[Any]]) -> Steps[list[Any]]:
    encoded = []
    for generation in older:
        encoded.append(generation.snapshot())
        yield
    return encoded + newest
