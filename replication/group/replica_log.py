"""Adapter between the Raft core and a group's on-disk log."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from functools import partial
from operator import attrgetter

from replication.machine.interface import Entry
from replication.raft.log import Vote
from replication.storage.log import GroupLog, HardState


class ReplicaLog:
    """Implements `raft.log.Log` on a GroupLog and buffers appended entries until they are applied."""

    __slots__ = ("_log", "_on_durable", "_unapplied", "writing")

    def __init__(self, log: GroupLog, on_durable: Callable[[int, Exception | None], None]) -> None:
        """Wrap `log`. `on_durable(write id, error)` is called as each write is synced, deferred or fails."""
        self.writing = False
        """True inside `append` and `truncate_after`, where a deferred or failed write calls back at once."""
        self._log = log
        self._on_durable = on_durable
        self._unapplied: list[Entry] = []  # a contiguous suffix of the log

    @property
    def snapshot_index(self) -> int:
        return self._log.snapshot_index

    @property
    def last_index(self) -> int:
        return self._log.last_index

    @property
    def last_term(self) -> int:
        return self._log.last_term

    @property
    def last_offset(self) -> int:
        return self._log.last_offset

    def term_at(self, index: int) -> int | None:
        return self._log.term_at(index)

    def cached(self, first_index: int, max_bytes: int) -> list[Entry] | None:
        return self._log.cached(first_index, max_bytes)

    def append(self, entries: Sequence[Entry], vote: Vote | None, io: int) -> None:
        hard_state = HardState(vote.term, vote.replica) if vote is not None else None
        if entries:
            self._unapplied.extend(entries)
        self.writing = True
        if self._log.append(entries, hard_state, partial(self._on_durable, io)):
            self._on_durable(io, None)
        self.writing = False

    def truncate_after(self, index: int, io: int) -> None:
        while self._unapplied and self._unapplied[-1].index > index:
            self._unapplied.pop()
        self.writing = True
        self._log.truncate_after(index, partial(self._on_durable, io))
        self.writing = False

    def take_unapplied(self, first_index: int, last_index: int, count: int) -> list[Entry]:
        """Remove and return up to `count` entries in the index range, or [] if the first is not buffered."""
        unapplied = self._unapplied
        if unapplied and unapplied[0].index < first_index:
            del unapplied[: bisect_left(unapplied, first_index, key=attrgetter("index"))]
        if not unapplied or unapplied[0].index != first_index:
            return []
        count = min(count, last_index - first_index + 1)
        if count >= len(unapplied):
            self._unapplied = []
            return unapplied
        entries = unapplied[:count]
        del unapplied[:count]
        return entries

    def put_back(self, entries: Sequence[Entry]) -> None:
        """Return entries to the buffer that were taken but not applied."""
        self._unapplied[:0] = entries

    def clear_unapplied(self) -> None:
        """Drop the buffered entries because a snapshot supersedes them."""
        self._unapplied.clear()
