"""What test_failed_disk.py shares with other tests."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import trio

from replication.machine.interface import Entry, Range, RestoreCallback, Role, RoleChange


class RecordingMachine:
    """A state machine that keeps what it is told of its role."""

    def __init__(self) -> None:
        self.changes: list[RoleChange] = []
        self.applied: list[Entry] = []
        self.ready = trio.Event()
        self.fenced = trio.Event()

    def apply(self, entries: Iterable[Entry]) -> None:
        """See StateMachine."""
        self.applied.extend(entries)

    def snapshot(self) -> bytes:
        return b""

    def restore(self, state: bytes) -> RestoreCallback:
        """See StateMachine."""
        return lambda: None

    def live_entries(self) -> Sequence[Range]:
        return ()

    def role_changed(self, change: RoleChange) -> None:
        self.changes.append(change)
        if change.ready:
            self.ready.set()
        if change.role is Role.FENCED:
            self.fenced.set()
