"""Generate the tables of limits from limits.txt, whose placeholders name the constants that enforce them.

{module:CONSTANT}          a number
{module:Class().field}     a field's default
{A * B}                    a product, whose factors may also be integers
{A = B}                    constants that must be equal, because one number documents them
{A as size}                A is in bytes, and is shown in the largest exact unit
{A as seconds}             the same for a duration; also `as milliseconds`
"""

from __future__ import annotations

import math
import re
from importlib import import_module

from tests.manual.markdown import cells, table
from tests.tidy.repository import text_of

TEMPLATE = "tests/manual/limits.txt"
SIZES = {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "bytes": 1}
DURATIONS = {"days": 86_400_000, "hours": 3_600_000, "minutes": 60_000, "seconds": 1_000, "ms": 1}
FORMATS = {"size": (1, SIZES), "seconds": (1_000, DURATIONS), "milliseconds": (1, DURATIONS)}
"""The factor that converts a value to the smallest unit, and the units."""


def value_of(reference: str) -> float:
    if reference.isdecimal():
        return int(reference)
    module, path = reference.split(":")
    value = import_module(module)
    for name in path.split("."):
        value = getattr(value, name[:-2])() if name.endswith("()") else getattr(value, name)
    return value


def fill(placeholder: re.Match[str]) -> str:
    expression, _, kind = placeholder[1].partition(" as ")
    value, *others = {math.prod(map(value_of, side.split(" * "))) for side in expression.split(" = ")}
    if others:
        raise ValueError(f"{TEMPLATE}: {expression} no longer holds; give each constant its own placeholder")
    if not kind:
        return f"{value:,}"
    scale, units = FORMATS[kind]
    total = round(value * scale)
    count, unit = next((total // size, unit) for unit, size in units.items() if total % size == 0)
    return f"{count:,} {unit.removesuffix('s') if count == 1 and unit != 'ms' else unit}"


def parts() -> dict[str, str]:
    _, *sections = re.split(r"^\[(.+)\]$", re.sub(r"\{(.+?)\}", fill, text_of(TEMPLATE)), flags=re.M)
    return {
        name: table(("Limit", "Maximum"), map(cells, rows.strip().splitlines()))
        for name, rows in zip(sections[::2], sections[1::2], strict=True)
    }
