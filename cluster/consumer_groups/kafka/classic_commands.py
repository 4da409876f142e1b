"""Commands of classic consumer groups and their encoding in a coordinator partition's log.

A command is the byte CLASSIC_COMMAND followed by the MessagePack array [kind, *fields].
"""

from __future__ import annotations

from msgspec import DecodeError, Struct, msgpack

from cluster.model.command_table import CommandUnknown

CLASSIC_COMMAND = 155
"""First byte, which distinguishes these commands from others in the same log."""


class MemberProfile(Struct, frozen=True, array_like=True):
    """What a member says about itself when it joins."""

    instance_id: str | None
    """Set for a static member, which keeps its assignment across restarts."""
    client_id: str
    client_host: str
    session_ms: int
    rebalance_ms: int
    protocol_type: str
    protocols: list[tuple[str, bytes]]
    """(name, opaque metadata) of each assignment protocol, in order of preference."""
    topics: list[str]
    """The subscribed topics, if the metadata is in the consumer format."""


class Assignment(Struct, frozen=True, array_like=True):
    """What the group's leader assigned to one member."""

    opaque: bytes = b""
    partitions: dict[str, list[int]] = {}
    """Partition numbers by topic, if `opaque` is in the consumer format. Used only to describe the group."""


class Join(Struct, frozen=True, array_like=True, tag=1):
    group: str
    member_id: str
    is_new: bool
    """Whether `member_id` was just issued. If not, the id must already belong to a member of the group."""
    profile: MemberProfile
    log_time_ms: int


class Assign(Struct, frozen=True, array_like=True, tag=2):
    """Store the leader's assignments, which completes a rebalance."""

    group: str
    member_id: str
    generation: int
    assignments: dict[str, Assignment]


class Leave(Struct, frozen=True, array_like=True, tag=3):
    """Remove members that left or whose sessions expired."""

    group: str
    members: list[tuple[str, str | None]]
    """(member id, instance id) pairs. The member id may be empty for a static member."""
    log_time_ms: int


class TimeOutRebalance(Struct, frozen=True, array_like=True, tag=4):
    """Continue a rebalance without the members it waits for, if the group is still in this phase."""

    group: str
    generation: int
    state: str
    log_time_ms: int


class DeleteGroup(Struct, frozen=True, array_like=True, tag=5, omit_defaults=True):
    """Delete a group of any type that has no members, with its committed offsets."""

    group: str
    unstages: bool = False
    """Whether the offsets that open Kafka transactions have staged are deleted too.

    Replay only: it is False in logs from below feature level 9.
    """


class NoteEmpty(Struct, frozen=True, array_like=True, tag=6):
    """Keep a group whose last Kafka member has left, and restart its offsets' expiry."""

    group: str
    log_time_ms: int


ClassicCommand = Join | Assign | Leave | TimeOutRebalance | DeleteGroup | NoteEmpty
_DECODER: msgpack.Decoder[ClassicCommand] = msgpack.Decoder(ClassicCommand)


def encode_classic_command(command: ClassicCommand) -> bytes:
    return bytes((CLASSIC_COMMAND,)) + msgpack.encode(command)


def decode_classic_command(payload: bytes) -> ClassicCommand:
    """Decode a log entry payload. Raises CommandUnknown."""
    try:
        return _DECODER.decode(payload[1:])
    except DecodeError as error:
        raise CommandUnknown(f"invalid classic group command: {payload!r:.100}") from error
