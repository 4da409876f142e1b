"""What test_new_members.py shares with other tests."""

from __future__ import annotations

from collections.abc import Sequence

from replication.machine.interface import Entry
from replication.raft.log import Vote

SECOND_NS = 1_000_000_000


class ListLog:
    """A log without a past, durable as soon as it is written."""

    snapshot_index = 0
    last_offset = 0

    def __init__(self, entries: list[Entry]) -> None:
        self.entries = entries

    @property
    def last_index(self) -> int:
        return len(self.entries)

    @property
    def last_term(self) -> int:
        return self.entries[-1].term

    def term_at(self, index: int) -> int | None:
        if index == 0:
            return 0
        return self.entries[index - 1].term if index <= len(self.entries) else None

    def cached(self, first_index: int, max_bytes: int) -> list[Entry]:
        return self.entries[first_index - 1 :]

    def append(self, entries: Sequence[Entry], vote: Vote | None, io: int) -> None:
        self.entries.extend(entries)

    def truncate_after(self, index: int, io: int) -> None:
        del self.entries[index:]
