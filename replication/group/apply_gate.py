"""Lets a backup pause a node's state machines, and save a state before it changes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from replication.machine.interface import Range


class Observer(Protocol):
    """A running backup, which is told before the state of a Raft group changes."""

    def before_apply(self, group: int) -> None:
        """Called before the group applies more entries."""

    def before_install(self, group: int) -> None:
        """Called before a snapshot replaces the group's state and the entries of its log."""

    def with_pinned(self, group: object, live: Sequence[Range]) -> Sequence[Range]:
        """Return the message offsets that a `Group` must keep: `live`, and those that the backup still needs."""


class ApplyGate:
    """Shared by the groups of a node. While it is closed, they replicate and commit, but apply nothing."""

    def __init__(self) -> None:
        self.observer: Observer | None = None
        self.closed_by: set[str] = set()
        """Who keeps the gate closed. It is open while this is empty."""
        self.waiting: dict[Callable[[], None], None] = {}
        """An ordered set of callbacks, which are called when the gate opens."""

    def open(self, holder: str) -> None:
        self.closed_by.discard(holder)
        if not self.closed_by:
            waiting = self.waiting
            self.waiting = {}
            for resume in waiting:
                resume()
