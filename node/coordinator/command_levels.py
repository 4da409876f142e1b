"""The feature levels of the commands in a coordinator's log (see cluster/model/level_rules.py).

A command's first byte names its family, and each family has its own encoding.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec import msgpack
from msgspec.structs import astuple

from cluster.consumer_groups.commands import GROUP_COMMAND, GROUP_COMMANDS, CommitAsMember
from cluster.consumer_groups.kafka import classic_commands as classic
from cluster.consumer_groups.kafka.consumer_protocol import HEARTBEAT_COMMAND, Heartbeat
from cluster.model.level_rules import (
    PLAIN,
    UNDECLARED,
    Decoded,
    Kind,
    Kinds,
    Record,
    Row,
    Rule,
    level_of,
    struct_kind,
)
from cluster.transactions.commands import (
    TRANSACTION_COMMAND,
    TRANSACTION_COMMANDS,
    StageGroupOffsets,
    StageOffsets,
)
from node.coordinator import offsets
from node.coordinator.kafka.group_offsets import GROUP_OFFSETS_COMMAND, CommitGroupOffsets, DeleteGroupOffsets

REWIND_COMMAND = 246
"""First byte of the command that moves the log time back after a clock error. The new time follows as CBOR."""


class Family(NamedTuple):
    kinds: Kinds
    to_list: Callable[[bytes], list[Any]]
    """Decodes a command to its number and its fields."""


def _tagged(*commands: tuple[Any, int, dict[str, Rule]]) -> Family:
    """Declare a family of tagged structs in MessagePack, each with its level and the rules of its fields."""
    kinds = {kind.__struct_config__.tag: struct_kind(kind, since, **rules) for kind, since, rules in commands}
    return Family(Kinds(kinds), lambda encoded: msgpack.decode(encoded[1:]))


def _offsets_to_list(encoded: bytes) -> list[Any]:
    return [encoded[0], *astuple(offsets.decode_command(encoded))]


_COMMIT = struct_kind(offsets.CommitOffsets, annotations=PLAIN)
_OFFSET_KINDS = {
    offsets.COMMIT: _COMMIT,
    offsets.SEEK: _COMMIT,
    offsets.FENCED_COMMIT: _COMMIT,
    offsets.FORGET_TOPIC: struct_kind(offsets.ForgetTopic),
    offsets.FORGET_SUBSCRIPTION: struct_kind(offsets.ForgetSubscription),
    offsets.RESOLVE: struct_kind(offsets.ResolveStart),
}
_OFFSETS = Family(Kinds(_OFFSET_KINDS), _offsets_to_list)
_NESTED_COMMIT = Decoded(_offsets_to_list, Kinds({offsets.COMMIT: _COMMIT, offsets.FENCED_COMMIT: _COMMIT}))
_KAFKA_COMMITS = Record(offsets.CommitOffsets)

_GROUPS = Family(GROUP_COMMANDS.levels({CommitAsMember: {"commit": _NESTED_COMMIT}}), GROUP_COMMANDS.read_list)
_TRANSACTIONS = Family(
    TRANSACTION_COMMANDS.levels(
        {StageOffsets: {"commit": _NESTED_COMMIT}, StageGroupOffsets: {"commits": _KAFKA_COMMITS}}
    ),
    TRANSACTION_COMMANDS.read_list,
)
_CLASSIC_GROUPS = _tagged(
    (classic.Join, PLAIN, {"profile": Record(classic.MemberProfile)}),
    (classic.Assign, PLAIN, {"assignments": Record(classic.Assignment)}),
    (classic.Leave, PLAIN, {}),
    (classic.TimeOutRebalance, PLAIN, {}),
    (classic.DeleteGroup, PLAIN, {}),
    (classic.NoteEmpty, PLAIN, {}),
)
_GROUP_OFFSETS = _tagged(
    (CommitGroupOffsets, PLAIN, {"commits": _KAFKA_COMMITS}),
    (DeleteGroupOffsets, PLAIN, {}),
)
_HEARTBEAT = Kind("Heartbeat", PLAIN, Row({"heartbeat": Record(Heartbeat)}))
_REWIND = Kind("Rewind", PLAIN, Row({"to_ms": PLAIN}))
_SINGLE_COMMANDS = Family(
    Kinds({HEARTBEAT_COMMAND: _HEARTBEAT, REWIND_COMMAND: _REWIND}), lambda encoded: [encoded[0], encoded[1:]]
)

FAMILIES = {
    **dict.fromkeys(_OFFSET_KINDS, _OFFSETS),
    GROUP_COMMAND: _GROUPS,
    TRANSACTION_COMMAND: _TRANSACTIONS,
    classic.CLASSIC_COMMAND: _CLASSIC_GROUPS,
    GROUP_OFFSETS_COMMAND: _GROUP_OFFSETS,
    HEARTBEAT_COMMAND: _SINGLE_COMMANDS,
    REWIND_COMMAND: _SINGLE_COMMANDS,
}
"""By first byte."""


def coordinator_level(command: bytes) -> int:
    family = FAMILIES.get(command[0])
    return UNDECLARED if family is None else level_of(family.kinds, family.to_list(command))
