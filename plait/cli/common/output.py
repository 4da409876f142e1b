"""Command output: tables and JSON.

Tables use rich on a terminal. Files and pipes get plain aligned columns, without the cost of importing rich.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping, Sequence
from typing import Any, TextIO

import msgspec

from plait.cli.common.options import Options
from plait.common.escaping import escape, escape_json
from plait.common.times import describe_age

RIGHT = "right"
LEFT = "left"


def print_json(value: Any, file: TextIO | None = None) -> None:
    text = escape_json(msgspec.json.encode(value, enc_hook=str)).decode()
    try:
        print(text, file=file)
    except UnicodeEncodeError:  # the locale lacks a character, which JSON can escape
        print(json.dumps(json.loads(text), separators=(",", ":")), file=file)


def print_line(text: str) -> None:
    """Print one line that may contain names, escaping control characters."""
    print(_encodable(escape(text)))


def _encodable(text: str) -> str:
    """Return the text, or else its ASCII escapes if the locale lacks one of its characters."""
    try:
        text.encode(sys.stdout.encoding or "utf-8", sys.stdout.errors or "strict")
    except UnicodeEncodeError:
        return text.encode("ascii", "backslashreplace").decode()
    return text


def emit(options: Options, result: Any, line: str) -> None:
    """Print `result` if the user passed --json, otherwise `line`."""
    if options.json:
        print_json(result)
    else:
        print_line(line)


def print_table(rows: Sequence[Mapping[str, Any]], columns: Sequence[str], title: str = "") -> None:
    """Print rows as a table, with numeric columns aligned to the right."""
    texts = [[_encodable(format_cell(row.get(column))) for column in columns] for row in rows]
    alignments = []
    for column in columns:
        is_numeric = bool(rows) and all(_is_number(row.get(column)) for row in rows)
        alignments.append(RIGHT if is_numeric else LEFT)
    headings = [column.replace("_", " ") for column in columns]
    title = _encodable(escape(title))
    if sys.stdout.isatty():
        _print_rich(texts, headings, alignments, title)
    else:
        sys.stdout.write(plain_table(texts, headings, alignments, title))


def plain_table(
    texts: Sequence[Sequence[str]], headings: Sequence[str], alignments: Sequence[str], title: str
) -> str:
    lines = [[heading.upper() for heading in headings], *texts]
    widths = [max(len(line[at]) for line in lines) for at in range(len(headings))]
    out = [title] if title else []
    for line in lines:
        cells = [
            text.rjust(width) if alignment == RIGHT else text.ljust(width)
            for text, width, alignment in zip(line, widths, alignments, strict=True)
        ]
        out.append("  ".join(cells).rstrip())
    return "\n".join(out) + "\n"


def _print_rich(
    texts: Sequence[Sequence[str]], headings: Sequence[str], alignments: Sequence[Any], title: str
) -> None:
    from rich import box
    from rich.console import Console
    from rich.table import Table

    table = Table(title=title or None, box=box.SIMPLE_HEAD, title_justify="left", pad_edge=False)
    for heading, alignment in zip(headings, alignments, strict=True):
        table.add_column(heading, justify=alignment, overflow="fold")
    for line in texts:
        table.add_row(*line)
    Console(markup=False, emoji=False).print(table)


def format_cell(value: Any) -> str:
    """Format a table cell, escaping control characters."""
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, int):
        return f"{value:,}"
    if isinstance(value, float):
        return f"{value:,.2f}"
    return escape(str(value))


def _is_number(value: Any) -> bool:
    return value is None or (isinstance(value, int | float) and not isinstance(value, bool))


def format_age(seconds: int | None) -> str | None:
    return None if seconds is None else describe_age(seconds)
