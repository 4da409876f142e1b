"""The command table: lookup by name and subcommand, and the arity check."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from gateways.redis.errors import RedisError, text, wrong_arity
from gateways.redis.replies import Reply, Status

QUOTED_BYTES_MAX = 128
"""How much of an unknown command its error repeats."""


class Sharing(Enum):
    """Whether a command can share its rounds with those around it; see `parts.py`."""

    NEVER = auto()
    ALWAYS = auto()
    STRINGS = auto()
    """Always, once the node knows which keys are streams."""
    IN_TRANSACTION = auto()
    """Only inside MULTI. A pipeline runs it alone, which bounds the memory for its reply."""


class Command(Struct, frozen=True):
    handler: Callable[[Any], Reply]
    """Takes a `Request`, and returns a reply, a Promise of one or a coroutine."""
    arity: int
    """The number of arguments including the name, or its minimum, negated."""
    sharing: Sharing = Sharing.NEVER
    creates: Callable[[list[bytes]], bytes | None] | None = None
    """Returns the key of the stream that these arguments create if it is missing. It may raise RedisError."""
    keys: Callable[[list[bytes]], list[bytes]] | None = None
    """Returns the streams that these arguments name. It may raise RedisError."""
    blocking: bool = False
    """Whether a disconnect cancels the command."""
    name: str = ""
    """Set by the table."""


Handlers = dict[str, Command]


class CommandTable:
    def __init__(self, handlers: Mapping[str, Command]) -> None:
        self.commands: dict[bytes, Command] = {}
        self.subcommands: dict[bytes, dict[bytes, Command]] = {}
        for name, command in handlers.items():
            first, _, second = name.encode().partition(b" ")
            table = self.subcommands.setdefault(first, {}) if second else self.commands
            table[second or first] = replace(command, name=name)
        for first, table in self.subcommands.items():
            table.setdefault(b"HELP", Command(self._help, 2, name=f"{first.decode()} HELP"))

    def find(self, args: list[bytes]) -> Command:
        """Raises RedisError for an unknown command or the wrong number of arguments."""
        name, count = args[0].upper(), len(args)
        if count > 1 and name in self.subcommands:
            command = self.subcommands[name].get(args[1].upper())
            if command is None:
                raise RedisError(
                    f"unknown subcommand '{text(args[1][:QUOTED_BYTES_MAX])}'. Try {text(name)} HELP."
                )
        elif (command := self.commands.get(name)) is None:
            raise wrong_arity(text(name)) if name in self.subcommands else _unknown(args)
        if count != command.arity and not 0 < -command.arity <= count:
            raise wrong_arity(command.name)
        return command

    def _help(self, request: Any) -> Reply:
        name = request.args[0].upper()
        title = f"{text(name)} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
        return [Status(line) for line in (title, *map(text, self.subcommands[name]))]


def _unknown(args: list[bytes]) -> RedisError:
    quoted = b""
    for argument in args[1:]:
        if len(quoted) >= QUOTED_BYTES_MAX:
            break
        quoted += b"'%b' " % argument[: QUOTED_BYTES_MAX - len(quoted)]
    rest = f", with args beginning with: {text(quoted)}" if quoted else ""
    return RedisError(f"unknown command '{text(args[0][:QUOTED_BYTES_MAX])}'{rest}")
