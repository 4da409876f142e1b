"""Prints a remark about many names once."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

NAMES_SHOWN = 3


def group_by_text(texts_by_name: Mapping[str, Sequence[str]]) -> list[str]:
    """Return one line for each text, such as "a, b, c and 26 more: TEXT"."""
    names_by_text: dict[str, list[str]] = {}
    for name, texts in texts_by_name.items():
        for text in dict.fromkeys(texts):
            names_by_text.setdefault(text, []).append(name)
    lines = []
    for text, names in names_by_text.items():
        shown = ", ".join(names[:NAMES_SHOWN])
        if len(names) > NAMES_SHOWN:
            shown += f" and {len(names) - NAMES_SHOWN:,} more"
        lines.append(f"{shown}: {text}")
    return lines
