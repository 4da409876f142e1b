"""Counts in messages for people."""

from __future__ import annotations


def plural(count: int, noun: str, nouns: str = "") -> str:
    """Return "1 message" or "1,200 messages". `nouns` is the plural, if adding an s does not make it."""
    return f"{count:,} {noun if count == 1 else nouns or noun + 's'}"
