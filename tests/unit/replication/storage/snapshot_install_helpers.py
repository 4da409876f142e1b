"""What test_snapshot_install.py shares with other tests."""

from __future__ import annotations

from collections.abc import Sequence

from replication.machine.interface import Entry
from replication.storage.log import GroupLog
from tests.unit.replication.storage.world import (
    plain,
)


async def install(
    log: GroupLog, index: int, entries: Sequence[Entry], *, term: int = 5, agreed: int = 0, live: bool = True
) -> None:
    """All of one install."""
    one = log.begin_install(index, term, agreed)
    await one.add(entries)
    await one.commit(b"from the leader", [(0, 100_000)] if live else None, 10 * index + 9)


async def by_mark(log: GroupLog) -> list[tuple[int, int, int, int, int, bytes]]:
    """Everything with a span."""
    found: list[Entry] = []
    mark = 0
    while entries := await log.read_from_offset(mark, 700):
        found += entries
        mark = entries[-1].base_offset + entries[-1].record_count
    return plain(found)
