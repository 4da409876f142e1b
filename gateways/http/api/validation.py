"""Rewrites msgspec's decoding errors in the terms of JSON."""

from __future__ import annotations

import re

TYPES = {
    "int": "a whole number",
    "float": "a fractional number",
    "str": "a string",
    "bytes": "a Base64 string",
    "bool": "true or false",
    "object": "an object",
    "array": "an array",
}
BOUNDS = {">=": "at least", "<=": "at most"}


def explain(error: Exception, shape: type) -> str:
    problem, _, path = str(error).partition(" - at `$")
    field = path.strip("`.").replace("[...]", " values") or "the body"
    if found := re.fullmatch(r"Expected `int` ([<>]=) (-?\d+)", problem):
        return f"{field} must be {BOUNDS[found[1]]} {int(found[2]):,}"
    if found := re.fullmatch(r"Expected `(\w+)[^`]*`, got `\w+`", problem):
        return f"{field} must be {TYPES.get(found[1], found[1])}"
    if found := re.fullmatch(r"Object contains unknown field `(.*)`", problem, re.DOTALL):
        known = ", ".join(getattr(shape, "__struct_fields__", ()))
        return f"{found[1]!r:.100} is unknown; " + (f"use {known}" if known else "send {}")
    if found := re.fullmatch(r"Object missing required field `(.*)`", problem):
        return f"{found[1]} is missing"
    if isinstance(error, UnicodeError):
        return "it is not valid UTF-8"
    if "truncated" in problem or "surrogate" in problem:
        return "the JSON is incomplete, or has half of a surrogate pair; send binary data as value_base64"
    return f"{field}: {problem}" if path else problem
