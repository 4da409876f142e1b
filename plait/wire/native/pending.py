"""Pending starts: negative numbers that stand for a start offset which nobody can look up yet.

A reader uses one for a partition that is unavailable. The partition's leader resolves it in LOCATE.
"""

from __future__ import annotations

OFFSET, TIMESTAMP, LOG_TIME = range(3)
"""A start at an offset, or at the first record that has a timestamp, or was stored, at or after a time."""
_VALUE_MAX = (1 << 60) - 1


def pending_start(kind: int, value: int) -> int:
    """Encode an offset, or a Unix time in milliseconds."""
    return ~(min(max(value, 0), _VALUE_MAX) << 2 | kind)


def read_pending_start(pending: int) -> tuple[int, int]:
    """Return the kind and the value."""
    return ~pending & 3, ~pending >> 2
