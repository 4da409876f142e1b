"""Command handlers for retention and log compaction of topics."""

from __future__ import annotations

from node.state.compaction import unpack_ranges
from node.state.handlers.interface import State


def trim(state: State, _: int, log_time_ms: int, offset: int) -> None:
    state.trim(offset)


def trim_dead_letters(state: State, _: int, log_time_ms: int, offset: int, lost: int) -> None:
    """Drop the pending dead letters below `lost`, which were blocking retention, then trim to `offset`."""
    for subscribed in state.topic_subscriptions.values():
        subscribed.drop_dead_letters(lost)
    state.trim(offset)


def compact(state: State, _: int, log_time_ms: int, ranges: bytes, lift_limit: bool = False) -> None:
    """Record the ranges that compaction removed."""
    state.compaction.is_unlimited |= lift_limit
    start = state.start_offset
    removed = [(max(first, start), last) for first, last in unpack_ranges(ranges) if last >= start]
    state.compaction.add_gaps(removed)
    state.transactions.aborted.remove(removed)  # readers can no longer reach these records


def compacted(state: State, _: int, log_time_ms: int, until: int, tombstones: int, before_ms: int) -> None:
    """Record the end of a compaction pass."""
    state.compaction.finish_pass(until, log_time_ms, tombstones, before_ms)
