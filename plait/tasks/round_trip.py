"""Encodes an argument or a result, and checks that it will be decoded as what it is.

Valid JSON is not enough. A `Refund` with the fields of a `Charge` decodes as one, and a `Decimal` as text.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import zip_longest
from typing import Any

from plait.client.messages.values import decode_json, encode_json


def encode_as(value: Any, annotation: Any) -> bytes:
    """Raises TypeError or ValueError."""
    data = encode_json(value)
    try:
        arrived = decode_json(data, annotation)
    except ValueError as error:
        raise ValueError(str(error.__cause__ or error)) from error
    _check_same(value, arrived)
    return data


def _check_same(sent: Any, arrived: Any) -> None:
    try:
        if sent == arrived:
            return
    except ValueError:  # an array compares by element, so only its type is checked
        _parts(sent, arrived)
        return
    parts = _parts(sent, arrived)
    has_equality = any("__eq__" in vars(kind) for kind in type(sent).__mro__[:-1])
    if not parts and has_equality and not isinstance(sent, list | tuple):
        raise ValueError(
            f"{sent!r:.100} would arrive as {arrived!r:.100}; a field is excluded, or a validator changes it again"
        )
    for sent_part, arrived_part in parts:
        _check_same(sent_part, arrived_part)


def _parts(sent: Any, arrived: Any) -> list[tuple[Any, Any]]:
    """Raises TypeError if the two are of different kinds."""
    if isinstance(sent, list | tuple) and isinstance(arrived, list | tuple):
        return list(zip_longest(sent, arrived))
    if isinstance(sent, Mapping) and isinstance(arrived, Mapping):
        for key in sent.keys() - arrived.keys():
            raise TypeError(f"the key {key!r:.100} would not arrive as it is; annotate the type of the keys")
        return [(sent[key], arrived[key]) for key in sent]
    if type(sent) is not type(arrived):
        raise TypeError(
            f"a {type(sent).__name__} would arrive as a {type(arrived).__name__}; annotate it with its own type, "
            "and give the members of a union a tag"
        )
    return [(getattr(sent, name, None), getattr(arrived, name, None)) for name in _field_names(arrived)]


def _field_names(value: Any) -> Iterable[str]:
    for attribute in ("__struct_fields__", "__dataclass_fields__", "__dict__"):
        if names := getattr(value, attribute, None):
            return [name for name in names if not name.startswith("_")]
    return ()
