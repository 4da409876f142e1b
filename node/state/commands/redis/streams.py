"""Command handlers for a topic's entries as a Redis stream."""

from __future__ import annotations

from typing import Any

from cluster.model.level_rules import Record
from node.records.redis.stream_ids import Trim
from node.state.commands.declaration import command
from node.state.commands.interface import State


@command(215)
def delete(state: State, _: int, log_time_ms: int, entries: list[list[int]], /) -> int:
    """Delete entries, given as [offset, ID], and return how many still existed."""
    return sum(state.stream.delete(entries))


@command(216, arguments={"fields": Record(Trim)})
def trim(state: State, _: int, log_time_ms: int, fields: list[Any], before: int | None, /) -> int:
    """Apply a `Trim` and return the number of removed entries. `before` is the offset of its minimum ID."""
    return state.stream.trim(Trim(*fields), before)


@command(217)
def set_id(
    state: State,
    _: int,
    log_time_ms: int,
    next_offset: int,
    last_id: int,
    added: int | None,
    max_deleted_id: int,
    /,
) -> None:
    """Set a stream's counters."""
    state.stream.set_id(next_offset, last_id, added, max_deleted_id)


@command(242)
def configure(state: State, _: int, now_ms: int, duration_s: int | None, max_size: int | None, /) -> None:
    state.stream.idempotence.configure(duration_s, max_size)
