"""Looks up the declarations of partition commands."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from inspect import signature
from typing import Any

from cluster.model.level_rules import Kinds, level_of
from node.state.commands.declaration import DECLARATIONS, KINDS, Declaration
from node.state.commands.interface import State
from replication.machine.interface import NewerVersion
from replication.runtime.modules import import_all

import_all("node.state.commands")
_UNKNOWN = Declaration(lambda: None)  # accepts no arguments, so applying it raises NewerVersion
COMMAND_LEVELS = Kinds(KINDS)


def command_level(command: Sequence[Any]) -> int:
    """Return the feature level that a command needs with these arguments."""
    return level_of(COMMAND_LEVELS, command)


def declaration_of(command: Sequence[Any]) -> Declaration:
    return DECLARATIONS.get(command[0], _UNKNOWN)


def apply_command(state: State, lease_id: int, log_time_ms: int, command: Sequence[Any]) -> Any:
    """Run a command's handler. Raises NewerVersion for an unknown command or number of arguments."""
    handler = DECLARATIONS.get(command[0], _UNKNOWN).handler
    arguments = (state, lease_id, log_time_ms, *command[1:])
    try:
        return handler(*arguments)
    except TypeError:
        if _accepts(handler, arguments):  # a bug inside the handler
            raise
    raise NewerVersion(f"this version does not know the command {command!r}; upgrade this node")


def _accepts(handler: Callable[..., Any], arguments: Sequence[Any]) -> bool:
    try:
        signature(handler).bind(*arguments)
    except TypeError:
        return False
    return True
