"""Counts and lists in messages for people."""

from __future__ import annotations

from collections.abc import Sequence

NAMES_SHOWN = 10


def plural(count: int, noun: str, nouns: str = "") -> str:
    """Return "1 message" or "1,200 messages". `nouns` is the plural, if adding an s does not make it."""
    plural_form = nouns or f"{noun}s"
    return f"{count:,} {noun if count == 1 else plural_form}"


def listing(names: Sequence[str]) -> str:
    """Return "'a', 'b'", and for many names the first few with "and 7 more"."""
    shown = ", ".join(map(repr, names[:NAMES_SHOWN]))
    if len(names) > NAMES_SHOWN:
        return f"{shown} and {len(names) - NAMES_SHOWN:,} more"
    return shown


def name_nodes(nodes: Sequence[int]) -> str:
    """Return "node 3" or "nodes 3, 4"."""
    return f"{'node' if len(nodes) == 1 else 'nodes'} {', '.join(map(str, nodes))}"
