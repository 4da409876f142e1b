"""The notation of Kafka's message layouts.

Each line of a table is one field, in wire order: `NAME TYPE [VERSIONS] [null=VERSIONS] [tag=N] [=DEFAULT]`.

    topics []                   an array of structs, whose fields are indented below it
        name string 0-12        versions are `3`, `0-12` or `13+`; the default is all
        id uuid 13+             16 bytes
        replicas []int32        an array of scalars
        rack string?            `?` makes any type nullable, as in `[]?`, `[]string?` and `{}?`
        owner string null=2+    nullable in some versions only
        leader {} 10+ tag=0     one struct; a tagged field is sent only if it differs from its default
            epoch int32 =-1     the default is otherwise zero, empty, or None if the field can be null

The scalars are bool, int8, int16, uint16, int32, int64, float64, uuid, string, bytes and records. Records are
decoded as a memoryview, and encoded from a buffer or a list of buffers, without copying. Names are those of the
protocol guide in snake case.
"""

from __future__ import annotations

import ast
from functools import cached_property
from typing import Any

from msgspec import Struct, field

from gateways.kafka.errors import Scope

ALL_VERSIONS = range(1 << 15)
NO_VERSIONS = range(0)
NO_UUID = bytes(16)
STRUCT = "{}"
_ZEROS: dict[str, Any] = {
    **dict.fromkeys(("int8", "int16", "uint16", "int32", "int64"), 0),
    "bool": False,
    "float64": 0.0,
    "uuid": NO_UUID,
    "string": "",
    "bytes": b"",
    "records": b"",
    STRUCT: None,
}


class Field(Struct):
    name: str
    kind: str
    """A scalar type or STRUCT. For an array, the type of its elements."""
    array: bool
    versions: range = ALL_VERSIONS
    nullable: range = NO_VERSIONS
    tag: int | None = None
    default: Any = None
    fields: list[Field] = field(default_factory=list)


class Api:
    """One request type. `flexible` is the first version with compact lengths and tagged fields, or None."""

    def __init__(
        self,
        key: int,
        name: str,
        versions: str,
        *,
        flexible: int | None,
        request: str,
        response: str,
        scope: Scope = Scope.TOPIC,
        pipelined: bool = False,
    ) -> None:
        self.key = key
        self.name = name
        self.versions = parse_versions(versions)
        self.flexible = NO_VERSIONS if flexible is None else ALL_VERSIONS[flexible:]
        self.scope = scope
        self.pipelined = pipelined
        self._tables = (request, response)

    def __repr__(self) -> str:
        return self.name

    @cached_property
    def request(self) -> list[Field]:
        return parse_table(self._tables[0])

    @cached_property
    def response(self) -> list[Field]:
        return parse_table(self._tables[1])


def parse_versions(text: str) -> range:
    if text.endswith("+"):
        return ALL_VERSIONS[int(text[:-1]) :]
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def parse_table(table: str) -> list[Field]:
    top: list[Field] = []
    parents = [(-1, top)]
    for line in filter(str.strip, table.splitlines()):
        indent = len(line) - len(line.lstrip())
        while indent <= parents[-1][0]:
            parents.pop()
        parsed = _parse_field(*line.split())
        parents[-1][1].append(parsed)
        if parsed.kind == STRUCT:
            parents.append((indent, parsed.fields))
    return top


def _parse_field(name: str, kind: str, *options: str) -> Field:
    parsed = Field(name, kind.removeprefix("[]").removesuffix("?") or STRUCT, kind.startswith("[]"))
    zero = _ZEROS[parsed.kind]
    if kind.endswith("?"):
        parsed.nullable = ALL_VERSIONS
    else:
        parsed.default = () if parsed.array else zero
    for option in options:
        key, equals, value = option.partition("=")
        if not equals:
            parsed.versions = parse_versions(option)
        elif key == "null":
            parsed.nullable, parsed.default = parse_versions(value), None
        elif key == "tag":
            parsed.tag = int(value)
        elif key:
            raise ValueError(f"field {name} has the unknown option {option!r}")
        else:
            parsed.default = ast.literal_eval({"true": "True", "false": "False", "null": "None"}.get(value, value))
    return parsed
