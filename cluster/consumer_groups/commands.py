"""Consumer group commands and their encoding in a coordinator partition's log.

A command is the byte GROUP_COMMAND followed by the CBOR array [kind, *fields]. New versions may only append fields
or kinds. A replica must stop at an unknown kind (CommandUnknown).
"""

from __future__ import annotations

from dataclasses import astuple, dataclass
from typing import Any

import cbor2

from cluster.model.commands import CommandUnknown

GROUP_COMMAND = 8
"""First byte, which distinguishes group commands from offset commands in the same log."""


@dataclass(frozen=True, slots=True)
class JoinGroup:
    """Add a member to a group. Rejoining with the same topics does not change the assignment."""

    group: str
    member: str
    client: str
    """The client's display name."""
    topics: tuple[tuple[int, int], ...]
    """(topic id, partition count) of each subscribed topic."""
    session_ms: int
    """The session timeout."""
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class LeaveGroup:
    """Remove a member that left or whose session expired."""

    group: str
    member: str
    expired: bool
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class AcknowledgeAssignment:
    """Confirm that a member has released all partitions outside its assignment for this generation."""

    group: str
    member: str
    generation: int
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class PartitionsAdded:
    """Record a topic's increased partition count."""

    topic_id: int
    partitions: int
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class CommitAsMember:
    """Commit offsets, provided that the member still owns the partitions."""

    group: str
    member: str
    generation: int
    """The member's generation when it sent the commit."""
    commit: bytes
    """The encoded offset commit, in the format used without a group."""


GroupCommand = JoinGroup | LeaveGroup | AcknowledgeAssignment | PartitionsAdded | CommitAsMember

_KINDS: dict[int, tuple[type[GroupCommand], tuple[type, ...]]] = {
    1: (JoinGroup, (str, str, str, list, int, int)),
    2: (LeaveGroup, (str, str, bool, int)),
    3: (AcknowledgeAssignment, (str, str, int, int)),
    4: (PartitionsAdded, (int, int, int)),
    5: (CommitAsMember, (str, str, int, bytes)),
}
_NUMBERS = {kind: number for number, (kind, _) in _KINDS.items()}


def encode_group_command(command: GroupCommand) -> bytes:
    return bytes((GROUP_COMMAND,)) + cbor2.dumps([_NUMBERS[type(command)], *astuple(command)], canonical=True)


def decode_group_command(payload: bytes) -> GroupCommand:
    """Decode a log entry payload. Raises CommandUnknown."""
    try:
        number, *values = cbor2.loads(payload[1:])
        kind, types = _KINDS[number]
    except (cbor2.CBORError, ValueError, TypeError, KeyError, EOFError) as error:
        raise CommandUnknown(f"invalid consumer group command: {payload!r:.100}") from error
    if payload[0] != GROUP_COMMAND or tuple(map(type, values)) != types:
        raise CommandUnknown(f"{kind.__name__} with fields {values!r:.100}")
    if kind is JoinGroup:
        values[3] = _pairs(values[3])
    return kind(*values)


def _pairs(items: list[Any]) -> tuple[tuple[int, int], ...]:
    try:
        return tuple((int(first), int(second)) for first, second in items)
    except (TypeError, ValueError) as error:
        raise CommandUnknown(f"invalid topics in JoinGroup: {items!r:.100}") from error
