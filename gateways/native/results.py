"""Converts the broker's result objects to response fields."""

from __future__ import annotations

from typing import Any

from msgspec import to_builtins

from node.broker import RedriveProgress


def to_wire(result: object) -> Any:
    """Convert a result, or a list of results, to plain dicts and lists for a response frame."""
    if isinstance(result, list):
        return [to_wire(each) for each in result]
    fields = to_builtins(result, builtin_types=(bytes,))
    if isinstance(result, RedriveProgress):  # `from` is a Python keyword
        return {key.removesuffix("_"): value for key, value in fields.items()}
    return fields
