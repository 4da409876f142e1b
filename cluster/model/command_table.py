"""Declares the commands of a replicated state machine, and encodes them as the CBOR array [number, *fields].

New versions may only append fields or numbers. A replica must stop at a command that it does not know.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Literal, NamedTuple, TypeVar, get_origin, get_type_hints

import cbor2
import msgspec
from msgspec.structs import astuple

from cluster.model.level_rules import PLAIN, Kind, Kinds, Rule, struct_row
from replication.machine.interface import NewerVersion
from replication.runtime.environment import Buffer

T = TypeVar("T")


class CommandUnknown(NewerVersion):
    """A committed command that this version cannot read."""


class SecretCommand(msgspec.Struct, frozen=True):
    """A command with a password or key, which must not appear in logs."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}(...)"


_DECODED_TYPES: dict[Any, type] = {Mapping: dict, tuple: list, Literal: str}
"""What CBOR decodes a field to, if that is not the field's own type."""


class _Declaration(NamedTuple):
    number: int
    since: int
    fields: Mapping[str, Rule]
    hints: list[Any]
    types: list[type]
    """What CBOR decodes each field to."""
    required: int
    """The fields after these have defaults, and older commands lack them."""


class CommandTable:
    def __init__(
        self, *, first_byte: int | None = None, version: int | None = None, omits_default: bool = False
    ) -> None:
        """`first_byte` tells a table's commands from others in the same log, and `version` begins the array.

        With `omits_default`, a last field that has its default is left out, so that older nodes can decode it.
        """
        self._prefix = b"" if first_byte is None else bytes((first_byte,))
        self._head = [] if version is None else [version]
        self._omits_default = omits_default
        self._declarations: dict[type, _Declaration] = {}
        self.kinds: dict[int, type] = {}

    def add(self, kind: Any, number: int, since: int, fields: Mapping[str, Rule]) -> None:
        assert number not in self.kinds, f"command number {number} is taken"
        hints = list(get_type_hints(kind).values())
        origins = (get_origin(hint) or hint for hint in hints)
        types = [_DECODED_TYPES.get(origin, origin) for origin in origins]
        required = _required_fields(kind)
        self.kinds[number] = kind
        self._declarations[kind] = _Declaration(number, since, fields, hints, types, required)

    def since(self, command: object) -> int:
        return self._declarations[type(command)].since

    def levels(self, contents: Mapping[type, Mapping[str, Rule]]) -> Kinds:
        """Return the rule for the table's commands. Raises TypeError as `row_of` does.

        `contents` has the rules of further fields, by command. A command also has the rules of its base classes.
        """
        kinds = {}
        for kind, declared in self._declarations.items():
            rules: dict[str, Rule] = {}
            for base in reversed(kind.__mro__):
                if base in self._declarations:
                    rules |= self._declarations[base].fields
                    rules |= contents.get(base, {})
            kinds[declared.number] = Kind(kind.__name__, declared.since, struct_row(kind, rules))
        return Kinds(kinds)

    def to_list(self, command: Any) -> list[Any]:
        """Return a command's number and all its fields."""
        return [self._declarations[type(command)].number, *astuple(command)]

    def read_list(self, payload: bytes) -> list[Any]:
        """Return an encoded command's number and the fields that it has."""
        parts: list[Any] = cbor2.loads(payload[len(self._prefix) :])
        return parts[len(self._head) :]

    def encode(self, command: Any) -> bytes:
        values = astuple(command)
        declared = self._declarations[type(command)]
        is_last_optional = len(values) > declared.required
        if self._omits_default and is_last_optional and values[-1:] == command.__struct_defaults__[-1:]:
            values = values[:-1]
        return self._prefix + cbor2.dumps([*self._head, declared.number, *values], canonical=True)

    def decode(self, payload: Buffer) -> Any:
        """Raises CommandUnknown, which omits field values because they may be secret."""
        at = len(self._head)
        try:
            parts = cbor2.loads(bytes(payload[len(self._prefix) :]))
        except (cbor2.CBORError, ValueError, EOFError) as error:
            raise CommandUnknown(f"a command of {len(payload)} bytes is not CBOR: {error}") from error
        is_ours = (
            payload[: len(self._prefix)] == self._prefix and isinstance(parts, list) and parts[:at] == self._head
        )
        if not is_ours or len(parts) <= at:
            raise CommandUnknown(f"{len(payload)} bytes are not a command of a known format")
        number, *values = parts[at:]
        kind = self.kinds.get(number) if isinstance(number, int) else None
        if kind is None:
            raise CommandUnknown(f"there is no command {number!r:.100}")
        _, _, _, hints, types, required = self._declarations[kind]
        found = [type(value) for value in values]
        if len(values) < required or found != types[: len(values)]:
            raise CommandUnknown(
                f"{kind.__name__} with fields of types {[each.__name__ for each in found]!r:.100}"
            )
        try:
            return kind(*map(_convert, values, hints))
        except msgspec.ValidationError as error:
            raise CommandUnknown(f"invalid {kind.__name__}: {error}") from error


def command(
    table: CommandTable, number: int, *, since: int = PLAIN, **fields: Rule
) -> Callable[[type[T]], type[T]]:
    """Make a struct a command of `table` that needs the feature level `since`.

    `fields` has the level or the rule (level_rules.py) of each field that is newer, or is not of a plain type.
    """

    def register(declared: type[T]) -> type[T]:
        table.add(declared, number, since, fields)
        return declared

    return register


def _required_fields(struct: Any) -> int:
    """Count the leading fields that every encoded form has. `log_time_ms` is always one, even with a default."""
    names = struct.__struct_fields__
    without_default = len(names) - len(struct.__struct_defaults__)
    if "log_time_ms" in names:
        return int(max(without_default, names.index("log_time_ms") + 1))
    return without_default


def _convert(value: Any, hint: Any) -> Any:
    return msgspec.convert(value, hint) if type(value) is list and get_origin(hint) is tuple else value


CATALOGUE = CommandTable(version=1)
"""The catalogue's commands, which the modules of this package declare."""
