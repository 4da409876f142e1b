"""The log interface that the Raft core uses.

Writes are visible immediately. Each carries a sequence number `io`, which the driver passes to
`RaftCore.persisted` once the write is synced. Entries at or below `snapshot_index` may still be readable, with
gaps, but the core ignores them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from replication.machine.interface import Entry


@dataclass(frozen=True, slots=True)
class Vote:
    """Persistent election state: the term and the replica voted for in it, or 0 if none."""

    term: int = 0
    replica: int = 0


@dataclass(frozen=True, slots=True)
class Floor:
    """The most that a replica may have acknowledged before its disk was replaced by an older copy."""

    term: int
    last_entry: tuple[int, int]
    """The term and index. The replica helps to elect no log that ends before this, not even its own."""

    def raised(self, other: Floor) -> Floor:
        return Floor(max(self.term, other.term), max(self.last_entry, other.last_entry))


NO_FLOOR = Floor(0, (0, 0))

SCAN_ENTRIES_MAX = 4_096
"""Maximum entries scanned per probe to find where two logs diverge. The next probe continues from there."""


class Log(Protocol):
    """The log storage of one Raft replica. Only its RaftCore writes to it."""

    @property
    def snapshot_index(self) -> int: ...

    @property
    def last_index(self) -> int:
        """Index of the last entry, or of the snapshot if no entry follows it."""

    @property
    def last_term(self) -> int: ...

    @property
    def last_offset(self) -> int:
        """Offset of the newest published record. Differs from `last_index`, as an entry can hold many records."""

    def term_at(self, index: int) -> int | None:
        """Return an entry's term, or None if it is damaged or outside snapshot_index..last_index."""

    def cached(self, first_index: int, max_bytes: int) -> list[Entry] | None:
        """Return consecutive entries up to `max_bytes` (at least one), or None if they are not in memory."""

    def append(self, entries: Sequence[Entry], vote: Vote | None, io: int) -> None:
        """Append entries and save the vote atomically."""

    def truncate_after(self, index: int, io: int) -> None:
        """Remove the entries after `index`, which must be at least `snapshot_index`."""


def last_possible_match(log: Log, index: int, term: int) -> int:
    """Find the last index at or before `index` whose term is known and at most `term`.

    Two logs may match up to that index. The scan stops after SCAN_ENTRIES_MAX entries or at the snapshot.
    """
    for _ in range(SCAN_ENTRIES_MAX):
        if index <= log.snapshot_index:
            break
        found = log.term_at(index)
        if found is not None and found <= term:
            break
        index -= 1
    return index
