"""The seam between a replicated group and the state machine that it drives.

    propose ──> group ──> log ──(synced, committed)──> group ──> apply ──> state machine

A group knows bytes; a state machine knows what they mean. The interface is final: one replica or five, the
state machine sees the same calls in the same order.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any, Protocol, TypeVar

from msgspec import Struct

from replication.runtime.environment import Buffer

T = TypeVar("T")
Steps = Generator[None, None, T]
"""Work in steps of less than 1 ms, between which others have their turns; it ends with what it came to."""

Become = Callable[[], None]
"""Makes what was read the state of a machine, at once and whatever that was before."""

Prepare = Callable[[int, bytes], Awaitable[Become]]
"""Reads a snapshot (index, state) that a log is to begin with; what it gives is to be called when the log does."""

KIND_NOOP = 0
"""The entry with which a new leader opens its term; state machines never see it."""
KIND_MEMBERSHIP = 255
"""An entry with the group's new members; state machines never see it."""


class NewerVersion(ValueError):
    """What only a newer version of the code can read, as it is the one that wrote it. Nothing is skipped: the
    replica stops there."""

    def __str__(self) -> str:
        return f"{super().__str__()}; a newer version of Plait has written it: start this node with that one"


class Entry(Struct, gc=False):
    """One element of a group's log. Never changed once made.

    Made by the hundred thousand a second: a Struct takes a third of a dataclass's time, and the garbage collector
    need not look at it.
    """

    index: int
    """From 1, without gaps."""
    term: int
    kind: int
    """The state machine's own number, 1 to 254; 0 is KIND_NOOP, 255 KIND_MEMBERSHIP."""
    mark: int
    """The first key that the payload covers (a partition: its base offset); never falls."""
    span: int
    """How many keys it covers: [mark, mark + span). 0: covers none, and is dead once a snapshot has it."""
    payload: Buffer


class Proposal(Struct, gc=False):
    """An entry before it has an index and a term."""

    kind: int
    mark: int
    span: int
    payload: Buffer


Range = tuple[int, int]
"""(first, last), both included. Lists of ranges are sorted and do not touch or overlap."""


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """What must outlive the log: with it and the live entries, everything up to `index` can be forgotten."""

    index: int
    term: int
    state: bytes | Steps[bytes]
    live: Sequence[Range]
    """Marks whose entries at or below `index` are still needed."""


class Role(Enum):
    FOLLOWER = "follower"
    LEADER = "leader"
    FENCED = "fenced"
    """This replica serves nothing any more: damaged storage, or an entry that cannot be applied."""


@dataclass(frozen=True, slots=True)
class RoleChange:
    term: int
    role: Role
    ready: bool
    """A leader is ready when the first entry of its own term has been applied."""
    reason: str = ""
    """For people: why a replica is fenced."""


class StateMachine(Protocol):
    """What a group drives. All calls are synchronous and come from the group alone."""

    def apply(self, entries: Iterable[Entry]) -> None:
        """Apply committed entries, in order, each once, and all that come. Raising fences the replica: nothing is
        skipped."""

    def snapshot(self) -> bytes | Steps[bytes]:
        """The state as of the last applied entry, also if that takes steps and others are applied meanwhile; equal
        states give equal bytes."""

    def restore(self, state: bytes) -> Become | Steps[Become]:
        """Read the state that `snapshot` gave, and change nothing yet."""

    def live_entries(self) -> Sequence[Range]:
        """Marks whose payloads are still needed."""

    def role_changed(self, change: RoleChange) -> None:
        """Leadership came or went; proposals of an older term whose entry was not applied are unknown now."""


STEP_ITEMS = 256
"""Items of a long list that one step deals with, where each is a matter of microseconds."""


def settled(values: Iterable[Any]) -> Steps[list[Any]]:
    """The values, with what comes of those that are in steps."""
    found: list[Any] = []
    for value in values:
        found.append((yield from value) if isinstance(value, Generator) else value)
    return found


def finished(steps: Steps[T]) -> T:
    """What it comes to, without a pause."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            found: T = end.value
            return found


def why(error: Exception) -> str:
    """For people: why a replica cannot go on."""
    return str(error) if isinstance(error, NewerVersion) else repr(error)
