"""Consumer group commands in a coordinator partition's log."""

from __future__ import annotations

from msgspec import Struct

from cluster.model.command_table import CommandTable, command

GROUP_COMMAND = 8
"""First byte, which distinguishes group commands from offset commands in the same log."""
GROUP_COMMANDS = CommandTable(first_byte=GROUP_COMMAND)


@command(GROUP_COMMANDS, 1)
class JoinGroup(Struct, frozen=True):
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


@command(GROUP_COMMANDS, 2)
class LeaveGroup(Struct, frozen=True):
    """Remove a member that left or whose session expired."""

    group: str
    member: str
    expired: bool
    log_time_ms: int


@command(GROUP_COMMANDS, 3)
class AcknowledgeAssignment(Struct, frozen=True):
    """Confirm that a member has released all partitions outside its assignment for this generation."""

    group: str
    member: str
    generation: int
    log_time_ms: int


@command(GROUP_COMMANDS, 4)
class PartitionsAdded(Struct, frozen=True):
    """Record a topic's increased partition count."""

    topic_id: int
    partitions: int
    log_time_ms: int


@command(GROUP_COMMANDS, 5)
class CommitAsMember(Struct, frozen=True):
    """Commit offsets, provided that the member still owns the partitions."""

    group: str
    member: str
    generation: int
    """The member's generation when it sent the commit."""
    commit: bytes
    """The encoded offset commit, in the format used without a group."""


GroupCommand = JoinGroup | LeaveGroup | AcknowledgeAssignment | PartitionsAdded | CommitAsMember


def encode_group_command(command: GroupCommand) -> bytes:
    return GROUP_COMMANDS.encode(command)


def decode_group_command(payload: bytes) -> GroupCommand:
    command: GroupCommand = GROUP_COMMANDS.decode(payload)
    return command
