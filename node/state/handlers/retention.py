"""Command handlers for retention and log compaction of topics."""

from __future__ import annotations

from node.state.compaction import unpacked
from node.state.handlers.interface import State


def trim(state: State, _: int, stamp: int, offset: int) -> None:
    state.trim(offset)


def trim_letters(state: State, _: int, stamp: int, offset: int, lost: int) -> None:
    """Drop the pending dead letters below `lost`, which were blocking retention, then trim to `offset`."""
    for subscribed in state.subscribed.values():
        subscribed.drop_dead_letters(lost)
    state.trim(offset)


def compact(state: State, _: int, stamp_ms: int, ranges: bytes) -> None:
    """Record the ranges that compaction removed."""
    start = state.start_offset
    gone = [(max(first, start), last) for first, last in unpacked(ranges) if last >= start]
    state.compacted.take(gone)
    state.transactions.aborted.remove(gone)  # readers can no longer reach these records


def compacted(state: State, _: int, stamp_ms: int, until: int, tombstones: int, before_ms: int) -> None:
    """Record the end of a compaction pass."""
    state.compacted.passed(until, stamp_ms, tombstones, before_ms)
