"""Lifts a partition's limit on gaps, the ranges of removed offsets, which releases before level 7 needed.

A partition's state starts with the limit, because old logs must replay as they first did. Compaction lifts it
with its first removal. This lifts it for the gaps that an old release or a Redis command has made.
"""

from __future__ import annotations

from typing import Any

from node.state.commands import retention
from node.state.machine import PartitionState

RETRY_MS = 1_000


class GapLimit:
    __slots__ = ("_not_before_ms",)

    def __init__(self) -> None:
        self._not_before_ms = 0

    def lift_due_ms(self, state: PartitionState, log_time_ms: int) -> int | None:
        """Return the log time at which to lift the limit, or None if there is no need."""
        has_had_gaps = state.compaction.end > 0
        if not has_had_gaps or state.compaction.is_unlimited:
            return None
        return max(self._not_before_ms, log_time_ms)

    def lift(self, log_time_ms: int) -> list[Any]:
        """Return the command that lifts the limit, and removes no records."""
        self._not_before_ms = log_time_ms + RETRY_MS
        return retention.compact(b"", lift_limit=True)
