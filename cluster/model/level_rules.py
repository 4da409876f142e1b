"""Rules that declare the feature level of a logged value, and `level_of`, which derives a value's level from them.

A command is logged as a list of its number and its fields. Its rule mirrors that structure, down to the settings
and keys inside the fields. A value needs the highest level of any part that it has.

Rule: whatever the last release does not know declares a level. Any other part needs none, but must be listed, so
that tests/levels can compare the list with what that release knew. Only the catalogue's commands keep their older
levels (cluster/catalogue/command_features.py).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple, TypeAlias

from cluster.model.features import FEATURES, FIRST_FEATURE

UNDECLARED = FEATURES + 1
"""The level of a command or field that no rule has. No cluster reaches it."""
PLAIN = FIRST_FEATURE
"""The rule of a part that is as old as what contains it, and whose values all replicas treat alike."""


class Row(NamedTuple):
    """A list of fields, in this order. A field that is left out at the end needs no level."""

    fields: Mapping[str, Rule]


class Keys(NamedTuple):
    """A mapping, or a list of its keys. Any other key needs no level, because every replica refuses it."""

    keys: Mapping[str, Rule]


class OneOf(NamedTuple):
    """One of these values. Any other needs no level, because every replica refuses it."""

    levels: Mapping[Any, int]


class Each(NamedTuple):
    """The items of a list, or the values of a mapping."""

    item: Rule


class When(NamedTuple):
    """The values for which `applies` is true need `level`."""

    description: str
    applies: Callable[[Any], object]
    level: int


class Record(NamedTuple):
    """A record of this type, all of whose fields are as old as what contains it. A test pins them."""

    type: Any


class Decoded(NamedTuple):
    """Bytes, to whose decoded form `rule` applies."""

    decode: Callable[[bytes], Any]
    rule: Rule


class Kind(NamedTuple):
    """One kind of command or entry."""

    name: str
    since: int
    row: Row


class Kinds(NamedTuple):
    """A list of the number of a kind, followed by its fields."""

    by_number: Mapping[int, Kind]


class FieldsOf(NamedTuple):
    """In a row, a list of the fields of the kind whose number is in the earlier field `selector`."""

    selector: str
    kinds: Kinds


Rule: TypeAlias = "int | Row | Keys | OneOf | Each | When | Record | Decoded | Kinds | FieldsOf | list[Rule]"
"""A number is the level that a part needs whatever its value. In a list, all rules apply."""


def level_of(rule: Rule, value: Any) -> int:
    """Return the feature level that a cluster needs before `value` may enter a log."""
    match rule, value:
        case int(level), _:
            return level
        case list(rules), _:
            return _highest((part, value) for part in rules)
        case Kinds(by_number), [number, *fields]:
            kind = by_number.get(number)
            return UNDECLARED if kind is None else max(kind.since, level_of(kind.row, fields))
        case Row(fields), [*values]:
            return UNDECLARED if len(values) > len(fields) else _highest(_row_parts(fields, values))
        case Keys(keys), Mapping():
            return _highest((keys[key], item) for key, item in value.items() if key in keys)
        case Keys(keys), [*names]:
            return _highest((part, None) for key, part in keys.items() if key in names)
        case Each(part), Mapping():
            return _highest((part, item) for item in value.values())
        case Each(part), [*items]:
            return _highest((part, item) for item in items)
        case Decoded(decode, part), bytes():
            return level_of(part, decode(value))
        case OneOf(levels), Hashable():
            return levels.get(value, FIRST_FEATURE)
        case When(_, applies, level), _ if applies(value):
            return level
    return FIRST_FEATURE


def _row_parts(fields: Mapping[str, Rule], values: list[Any]) -> Iterator[tuple[Rule, Any]]:
    named = dict(zip(fields, values, strict=False))
    for name, value in named.items():
        rule = fields[name]
        if isinstance(rule, FieldsOf) and isinstance(value, list | tuple):
            yield rule.kinds, [named[rule.selector], *value]
        else:
            yield rule, value


def _highest(parts: Iterable[tuple[Rule, Any]]) -> int:
    return max((level_of(rule, value) for rule, value in parts), default=FIRST_FEATURE)


def plain(names: Iterable[Any]) -> dict[Any, Any]:
    """List keys or values that need no level. Declare a later one as in `plain(names) | {"new": LEVEL_11}`."""
    return dict.fromkeys(names, PLAIN)


class Field(NamedTuple):
    name: str
    annotation: str


_PLAIN_TYPES = frozenset(
    ("int", "str", "bool", "None", "list", "tuple", "Sequence", "Range", "Ranges", "LeaseItem", "TopicPartition")
)
"""The types that cannot hold a setting, a key or a record, which a later level might add to."""


def row_of(owner: str, fields: Iterable[Field], rules: Mapping[str, Rule]) -> Row:
    """Return the rule of a command's fields. Raises TypeError if `rules` lacks a field that needs one.

    A field that is not of a plain type needs a rule that lists its contents. Any other is PLAIN by default.
    """
    row: dict[str, Rule] = {}
    for name, annotation in fields:
        is_plain = _PLAIN_TYPES.issuperset(re.findall(r"\w+", annotation))
        if name not in rules and not is_plain:
            raise TypeError(f"field {name} of {owner} declares no feature level; see CONTRIBUTING.md")
        row[name] = rules.get(name, PLAIN)
    if not row.keys() >= rules.keys():
        raise TypeError(f"{owner} has no field {', '.join(rules.keys() - row.keys())}")
    return Row(row)


def struct_row(struct: Any, rules: Mapping[str, Rule]) -> Row:
    """Return the rule of a msgspec struct that is encoded as a list. Raises as `row_of` does."""
    annotations: dict[str, str] = {}
    for base in reversed(struct.__mro__):
        annotations |= vars(base).get("__annotations__", {})
    fields = [Field(name, annotations[name]) for name in struct.__struct_fields__]
    return row_of(struct.__name__, fields, rules)


def struct_kind(struct: Any, since: int = PLAIN, **rules: Rule) -> Kind:
    return Kind(struct.__name__, since, struct_row(struct, rules))


def tuple_row(named_tuple: Any, **rules: Rule) -> Row:
    """Return the rule of a NamedTuple. A field without one of `rules` is PLAIN."""
    assert rules.keys() <= set(named_tuple._fields), rules
    return Row(plain(named_tuple._fields) | rules)
