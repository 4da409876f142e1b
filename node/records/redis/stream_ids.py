"""Redis stream IDs of a topic's records, and their encoding in batch entries.

An ID is one integer: milliseconds in the high 64 bits and a sequence number in the low 64. Once a Redis client has
written to a topic, the leader stores a `Stamp` with every batch. Other topics store no IDs. Their records have
implicit ones, made of the batch's log time and the record's offset.

An "append" is one XADD. A node sends its clients' appends to the leader in numbered requests.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from functools import lru_cache
from itertools import accumulate
from operator import itemgetter
from typing import NamedTuple

import cbor2

from node.records.entries import read_envelope, read_stamp
from replication.machine.interface import Entry

SEQUENCE_BITS = 64
SEQUENCE_MAX = (1 << SEQUENCE_BITS) - 1
ID_MAX = (1 << (2 * SEQUENCE_BITS)) - 1

NOT_ABOVE_TOP = -1
"""An append's outcome in place of an ID: the requested ID is not above the stream's last one."""
EXHAUSTED = -2
"""An append's outcome in place of an ID: the stream's last ID is ID_MAX."""


class StreamEntry(NamedTuple):
    id: int
    offset: int
    key: bytes | None
    value: bytes | None
    headers: bytes
    """Encoded as in a record."""


class Trim(NamedTuple):
    """Removal of the oldest entries, down to `max_length` entries or up to `min_id`."""

    max_length: int | None
    min_id: int | None = None
    approximate: bool = False
    """Whether to remove only whole blocks of entries."""
    limit: int = 0
    """The most entries to remove, or 0 for no limit."""
    ref: int = 0
    """The treatment of groups' pending entries: 0 for KEEPREF, 1 for DELREF, 2 for ACKED."""

    @property
    def is_atomic(self) -> bool:
        """Whether a stamp can carry the trim, because it needs no look-up. Any other needs a run."""
        return self.min_id is None and not self.ref

    def after(self, removed: int) -> Trim | None:
        """Return the rest of the trim once it has removed some entries, or None if it has reached its limit."""
        if not self.limit:
            return self
        return self._replace(limit=self.limit - removed) if removed < self.limit else None


class Append(NamedTuple):
    """A request to add one entry."""

    key: bytes | None
    value: bytes | None
    headers: bytes
    id: int | None = None
    """None lets the leader choose."""
    any_sequence: bool = False
    """Whether the leader chooses the sequence number within the millisecond of `id`."""
    trim: Trim | None = None
    producer: bytes = b""
    token: bytes = b""
    """With `producer`, identifies an idempotent append: a repeat gets the first ID and stores nothing."""


class Stamp(NamedTuple):
    """What a batch entry stores about its records as stream entries."""

    runs: Sequence[Sequence[int]]
    """(first ID, count) of each run of records with consecutive IDs."""
    request: Sequence[int] = ()
    """(incarnation, number) of the node's request that carried the appends, to recognize a retry.

    A pipelined request has a third item: the number of the request before it.
    """
    skipped: Sequence[Sequence[int]] = ()
    """(position in the request, outcome) of each append that stored no record."""
    trims: Sequence[tuple[int, Trim]] = ()
    """Trims by length, each with the number of the batch's records that precede it."""
    tokens: Sequence[tuple[bytes, bytes, int]] = ()
    """(producer, token, ID) of each idempotent append."""
    program: bytes = b""
    """If the batch is a run, its encoded steps (node/state/commands/redis/runs.py). It then has no `request`."""

    @property
    def last_id(self) -> int:
        first, count = self.runs[-1]
        return first + count - 1

    def outcomes(self) -> list[int]:
        """Return the ID or refusal of each append in the request."""
        outcomes = [entry_id for first, count in self.runs for entry_id in range(first, first + count)]
        for position, outcome in self.skipped:
            outcomes.insert(position, outcome)
        return outcomes

    def encode(self) -> bytes:
        return cbor2.dumps(self if self.program else self[:-1])  # nodes below feature level 11 take five fields

    @classmethod
    def decode(cls, encoded: bytes) -> Stamp:
        runs, request, skipped, trims, tokens, *program = cbor2.loads(encoded)
        return cls(runs, request, skipped, [(count, Trim(*trim)) for count, trim in trims], tokens, *program)


def implicit_id(log_time_ms: int, offset: int) -> int:
    return (log_time_ms << SEQUENCE_BITS) | offset


class BatchIds:
    """The IDs of one batch entry's offsets, including those of removed records.

    For each run of consecutive IDs, `_first_ids` has its first ID and `_starts` its position in the batch.
    `_starts` has one more item: the position at which the last run ends. For example, the IDs 10, 11, 12, 50 and
    51 give `_first_ids` [10, 50] and `_starts` [0, 3, 5].
    """

    __slots__ = ("_base_offset", "_first_ids", "_starts")

    def __init__(self, entry: Entry) -> None:
        self._base_offset = entry.base_offset
        if stamp := read_stamp(entry.payload):
            self._first_ids, self._starts = _runs_of(bytes(stamp))
        else:
            self._first_ids = [implicit_id(read_envelope(entry.payload).log_time_ms, entry.base_offset)]
            self._starts = [0, entry.record_count]

    def between(self, first: int, last: int) -> list[int]:
        """Return the IDs of the offsets first..last."""
        ids: list[int] = []
        run_starts = self._starts
        start = first - self._base_offset
        stop = last + 1 - self._base_offset
        first_run = max(0, bisect_right(run_starts, start) - 1)
        end_run = min(bisect_left(run_starts, stop), len(self._first_ids))
        for run in range(first_run, end_run):
            id_shift = self._first_ids[run] - run_starts[run]  # within a run, ID = position + id_shift
            ids += range(id_shift + max(start, run_starts[run]), id_shift + min(stop, run_starts[run + 1]))
        return ids

    def seek(self, target: int) -> int:
        """Return the first offset whose ID is at least `target`, or the offset after the batch."""
        run = bisect_right(self._first_ids, target) - 1
        if run < 0:
            return self._base_offset
        position = self._starts[run] + (target - self._first_ids[run])
        run_end = self._starts[run + 1]
        return self._base_offset + min(position, run_end)


@lru_cache(maxsize=4)  # a command with many IDs searches the same batch for each
def _runs_of(stamp: bytes) -> tuple[list[int], list[int]]:
    """Return the first ID of each run, and the position in the batch of each run and of the end."""
    runs, *_ = cbor2.loads(stamp)
    return list(map(itemgetter(0), runs)), [0, *accumulate(map(itemgetter(1), runs))]
