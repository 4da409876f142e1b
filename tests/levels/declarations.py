"""Lists everything that can enter a log, with the feature level that it declares."""

from __future__ import annotations

import dataclasses
import enum
import typing
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from cluster.catalogue.command_features import CATALOGUE_LEVELS
from cluster.model.features import FLOOR
from cluster.model.level_rules import Decoded, Each, FieldsOf, Keys, Kind, Kinds, OneOf, Record, Row, Rule, When
from node.coordinator.command_levels import FAMILIES
from node.partition.entry_levels import BATCH_FLAGS, BATCH_VERSIONS, COMMAND_VERSIONS
from node.redis_strings.command_levels import STRING_COMMAND
from node.rpc.registry import RPC_TYPES
from node.state.commands.table import COMMAND_LEVELS

Path = tuple[str, ...]


class Declared(NamedTuple):
    log: str
    """One of "catalogue", "partition", "entry", "coordinator" and "strings", or "rpc" for a request."""
    command: str
    """The name of the command's class or handler."""
    path: Path
    """Empty for the command itself. Otherwise a field, then the keys inside it.

    The last part may be a value, as "=refuse", or a description of values, as "?above 1024".
    """
    level: int
    """The level that a command with this part needs at least; see `distinguished_level`."""


def distinguished_level(log: str, level: int) -> int:
    """Only the catalogue tells the levels up to FLOOR apart, because its replay depends on them."""
    return level if log == "catalogue" else max(level, FLOOR)


def declarations() -> list[Declared]:
    """Return every command, field, setting, key and special value, sorted."""
    families = [family.kinds for family in FAMILIES.values()]
    entry_formats = [kind._replace(row=Row({})) for kind in COMMAND_VERSIONS.by_number.values()]
    kinds_by_log = {
        "catalogue": _kinds(CATALOGUE_LEVELS),
        "partition": _kinds(COMMAND_LEVELS),
        "entry": [*_kinds(BATCH_VERSIONS, BATCH_FLAGS), *entry_formats],
        "coordinator": _kinds(*families),
        "strings": [STRING_COMMAND],
        "rpc": [Kind(request.__name__, request.SINCE, Row({})) for request in RPC_TYPES.values()],
    }
    levels: dict[tuple[str, str, Path], int] = {}
    for log, kinds in kinds_by_log.items():
        for kind in kinds:
            for path, level in _parts(kind.row, (), kind.since):
                key = log, kind.name, path
                levels[key] = max(level, levels.get(key, level))
    return sorted(
        Declared(log, name, path, distinguished_level(log, level)) for (log, name, path), level in levels.items()
    )


def _kinds(*tables: Kinds) -> list[Kind]:
    return [kind for table in tables for kind in table.by_number.values()]


def _own_level(rule: Rule) -> int:
    """Return the level that a part needs whatever its value."""
    if isinstance(rule, list):
        return max(map(_own_level, rule))
    return rule if isinstance(rule, int) else 0


def _parts(rule: Rule, path: Path, level: int) -> Iterator[tuple[Path, int]]:
    level = max(level, _own_level(rule))
    yield path, level
    match rule:
        case list():
            for part in rule:
                yield from _parts(part, path, level)
        case Row(named) | Keys(named):
            for name, part in named.items():
                yield from _parts(part, (*path, name), level)
        case Each(part) | Decoded(_, part):
            yield from _parts(part, path, level)
        case Kinds(by_number):
            for kind in by_number.values():
                yield from _parts([kind.since, kind.row], path, level)
        case FieldsOf(_, kinds):
            for kind in kinds.by_number.values():
                yield from _parts([kind.since, kind.row], (*path, kind.name), level)
        case OneOf(levels):
            for value, since in levels.items():
                yield (*path, f"={value}"), max(level, since)
        case When(description, _, since):
            yield (*path, f"?{description}"), max(level, since)
        case Record(kind):
            for inner in _record_paths(kind):
                yield (*path, *inner), level


def _record_paths(kind: Any) -> Iterator[Path]:
    """Yield the fields and the enumerated values of a type, however deep they are."""
    if typing.get_origin(kind) is typing.Literal:
        yield from ((f"={value}",) for value in typing.get_args(kind))
    elif typing.get_origin(kind) is not None:
        for argument in typing.get_args(kind):
            yield from _record_paths(argument)
    elif isinstance(kind, type) and issubclass(kind, enum.Enum):
        yield from ((f"={member.value}",) for member in kind)
    elif isinstance(kind, type) and (issubclass(kind, msgspec.Struct | tuple) or dataclasses.is_dataclass(kind)):
        is_tagged = issubclass(kind, msgspec.Struct) and kind.__struct_config__.tag is not None
        prefix = (kind.__name__,) if is_tagged else ()
        for name, hint in typing.get_type_hints(kind).items():
            yield *prefix, name
            yield from ((*prefix, name, *inner) for inner in _record_paths(hint))
