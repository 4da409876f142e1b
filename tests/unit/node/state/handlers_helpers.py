"""What test_handlers.py shares with other tests."""

from __future__ import annotations

from typing import Any

from node.records.entries import LEASE_POSITIONS
from node.state.machine import PartitionState
from tests.partition_commands import Command
from tests.unit.node.memory_log import batch_entry, command_entry


class Log:
    """A queue's state with some messages."""

    def __init__(self, records: int = 10) -> None:
        self.state = PartitionState(is_queue=True)
        self.index = 1
        self.state.apply(batch_entry(1, 0, *[b"%d" % number for number in range(records)]))

    def apply(self, *command: Any, stamp_ms: int = 100) -> Any:
        self.index += 1
        return self.state.apply(command_entry(self.index, stamp_ms, list(command)))[0]

    def lease(self, consumer: str, first: int, last: int, stamp_ms: int = 100) -> int:
        self.apply(Command.LEASE, "", consumer, 60_000, [[first, last]], stamp_ms=stamp_ms)
        return self.index * LEASE_POSITIONS

    def return_(self, lease: int, first: int, last: int) -> None:
        self.apply(Command.RETURN, "", [[lease, first, last]], 0)

    def purge(self, before: int, *, leased: bool = False) -> int:
        """Run a purge to completion and return the number of records removed."""
        gone, at, over = 0, 0, False
        while not over:
            some, at, over = self.apply(Command.PURGE, "", at, before, leased)
            gone += some
        return gone

    @property
    def live(self) -> list[int]:
        return [offset for first, last in self.state.live_entries() for offset in range(first, last + 1)]
