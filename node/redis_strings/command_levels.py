"""The feature levels of the commands in the log of Redis strings (see cluster/model/level_rules.py)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import get_args

from msgspec import msgpack

from cluster.model.level_rules import PLAIN, Each, OneOf, Record, level_of, plain, struct_kind, struct_row
from cluster.model.redis_key_commands import CONDITION_LEVELS, DEADLINE_LEVELS
from node.redis_strings.operations import Action, Command, Operation, Value

_OPERATION = struct_row(
    Operation,
    {
        "action": OneOf(plain(get_args(Action))),
        "values": Record(Value),
        "deadline": DEADLINE_LEVELS,
        "conditions": Each(CONDITION_LEVELS),
        "token": PLAIN,
    },
)
STRING_COMMAND = struct_kind(Command, operations=Each(_OPERATION))


def string_level(parts: Sequence[bytes]) -> int:
    """Return the level that the result of `encode_command` needs."""
    command, *_large_values = parts
    return max(STRING_COMMAND.since, level_of(STRING_COMMAND.row, msgpack.decode(command)))
