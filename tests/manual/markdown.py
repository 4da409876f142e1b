"""Format tables, and replace the marked parts of a page."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

PART = re.compile(
    r"(?P<begin><!-- (?P<name>[\w ]+): made by scripts/docs -->).*?(?P<end><!-- end of (?P=name) -->)", re.S
)
"""Within a paragraph, a marker must not begin a line: GitHub would show that line as raw HTML."""


def table(titles: Sequence[str], rows: Iterable[Sequence[str]], numeric_columns: int = 0) -> str:
    """Format a table whose last `numeric_columns` are aligned to the right."""
    head, *body = ("| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in (titles, *rows))
    return "\n".join([head, "|" + "-|" * (len(titles) - numeric_columns) + "-:|" * numeric_columns, *body])


def cells(row: str) -> list[str]:
    return [cell.strip() for cell in row.strip().strip("|").split("|")]


def tables_in(page: str) -> Iterator[tuple[list[str], list[list[str]]]]:
    """Yield each table's titles and rows."""
    for text in re.findall(r"(?:^\|.*\n?)+", page, re.M):
        titles, _, *rows = map(cells, text.splitlines())
        yield titles, rows


def from_help(text: str) -> str:
    """Put the flags and setting names of a plain help text in backticks."""
    return re.sub(r"`[^`]*`|(--[a-z-]+|\b\w+_\w+)", lambda found: f"`{found[1]}`" if found[1] else found[0], text)


def replace_parts(page: str, parts: Mapping[str, str]) -> str:
    """Put each part between its markers. Raises ValueError unless the page marks exactly these parts."""
    if unmatched := parts.keys() ^ {found["name"] for found in PART.finditer(page)}:
        raise ValueError(f"these parts lack either their markers or a generator: {', '.join(sorted(unmatched))}")

    def replace(found: re.Match[str]) -> str:
        text = parts[found["name"]]
        return ("\n\n" if "\n" in text else "").join([found["begin"], text, found["end"]])

    return PART.sub(replace, page)
