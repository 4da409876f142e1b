"""Lets a pydantic model read the JSON that it writes.

A model writes each field under its serialization alias, but reads it from its validation alias. Where the two
differ, validation would silently use the field's default, so the keys are renamed first. The model's core schema
says where its fields are.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any

import msgspec

Schema = Mapping[str, Any]
Path = list[str | int]
_WITH_FIELDS = ("model-fields", "dataclass-args", "typed-dict")


def with_validation_aliases(data: bytes, model: Any) -> bytes:
    """Return `data` with the keys that `model` writes replaced by those that it reads."""
    if not _has_asymmetric_aliases(model):
        return data
    try:
        parsed = _DECODER.decode(data)
    except msgspec.DecodeError:
        return data  # pydantic reports it
    _rename(parsed, model.__pydantic_core_schema__, {}, True)
    return msgspec.json.encode(parsed)


_DECODER = msgspec.json.Decoder(float_hook=msgspec.Raw)  # numbers keep all their digits


@lru_cache(maxsize=1_024)
def _has_asymmetric_aliases(model: Any) -> bool:
    pending, seen = [model.__pydantic_core_schema__], set()
    while pending:
        item = pending.pop()
        if id(item) in seen:
            continue
        seen.add(id(item))
        if isinstance(item, Mapping):
            if (
                item.get("validation_alias") != item.get("serialization_alias")
                or item.get("validate_by_alias") is False
            ):
                return True
            pending += item.values()
        elif isinstance(item, list | tuple):
            pending += item
    return False


def _rename(value: Any, schema: Schema, definitions: dict[str, Schema], by_alias: bool) -> None:
    """Rename keys in the parsed JSON `value`, in place."""
    if not isinstance(value, dict | list):
        return
    schema, by_alias = _resolve(schema, definitions, by_alias)
    if schema["type"] in ("union", "tagged-union"):
        # The choice that wrote the value fits it best.
        choices = schema["choices"].values() if isinstance(schema["choices"], dict) else schema["choices"]
        choices = [each[0] if isinstance(each, tuple) else each for each in choices]
        best = max(choices, key=lambda each: _fit(value, _resolve(each, definitions, by_alias)[0]))
        _rename(value, best, definitions, by_alias)
    elif isinstance(value, list):
        items = schema.get("items_schema") or []
        items = items if isinstance(items, list) else [items]  # a tuple has a schema for each position
        for index, item in enumerate(value if items else ()):
            _rename(item, items[min(index, len(items) - 1)], definitions, by_alias)
    elif "values_schema" in schema:
        for item in value.values():
            _rename(item, schema["values_schema"], definitions, by_alias)
    else:
        _rename_fields(value, schema, definitions, by_alias)


def _rename_fields(value: dict[str, Any], schema: Schema, definitions: dict[str, Schema], by_alias: bool) -> None:
    fields = [(written, _paths(name, field, by_alias), field) for name, written, field in _fields(schema)]
    # JSON with only the keys that the model writes is taken as its own, even if one field reads another's key.
    is_own = all(written in value for written, _, _ in fields)
    read = {path[0] for _, paths, _ in fields for path in paths}
    moved = []
    for written, paths, field in fields:
        if written in value:
            _rename(value[written], field["schema"], definitions, by_alias)
            is_foreign = not is_own and (written in read or any(path[0] in value for path in paths))
            if [written] not in paths and not is_foreign:
                moved.append((paths[0], value.pop(written)))
    for path, item in moved:
        _place(value, path, item)


def _resolve(schema: Schema, definitions: dict[str, Schema], by_alias: bool) -> tuple[Schema, bool]:
    """Skip the wrappers around a schema, such as defaults, validators and references."""
    while True:
        definitions.update((each["ref"], each) for each in schema.get("definitions", ()))
        if "config" in schema:
            by_alias = schema["config"].get("validate_by_alias", True)
        if schema["type"] == "definition-ref":
            schema = definitions[schema["schema_ref"]]
        elif inner := schema.get("schema") or schema.get("json_schema") or schema.get("lax_schema"):
            schema = inner
        else:
            return schema, by_alias


def _fields(schema: Schema) -> Iterator[tuple[str, str, Schema]]:
    """Yield the name, the written key and the schema of each field."""
    fields = schema["fields"] if schema["type"] in _WITH_FIELDS else {}
    for name, field in fields.items() if isinstance(fields, dict) else ((each["name"], each) for each in fields):
        yield name, field.get("serialization_alias") or name, field


def _fit(value: Any, schema: Schema) -> int:
    """Score how well a choice of a union matches `value`. Higher is better."""
    if isinstance(value, list):
        return "items_schema" in schema
    if schema["type"] not in _WITH_FIELDS:
        return "values_schema" in schema
    score = 0
    for _, written, field in _fields(schema):
        tags = field["schema"].get("schema", field["schema"]).get("expected")  # of a Literal
        score += -1 if written not in value else -len(value) * 2 if tags and value[written] not in tags else 2
    return score


def _paths(name: str, field: Schema, by_alias: bool) -> list[Path]:
    """Return the places that a field is read from."""
    alias = (field.get("validation_alias") if by_alias else None) or name
    if isinstance(alias, str):
        return [[alias]]
    return list(alias) if isinstance(alias[0], list) else [alias]


def _place(container: Any, path: Path, item: Any) -> Any:
    """Store `item` at `path`, creating dicts and lists on the way. Return the container."""
    if not path:
        return item
    key = path[0]
    if isinstance(key, str):
        container = container if isinstance(container, dict) else {}
        container[key] = _place(container.get(key), path[1:], item)
    else:
        container = container if isinstance(container, list) else []
        container += [None] * ((key + 1 if key >= 0 else -key) - len(container))
        container[key] = _place(container[key], path[1:], item)
    return container
