"""Command handlers for a topic's entries as a Redis stream."""

from __future__ import annotations

from typing import Any

from node.records.stream_ids import Trim
from node.state.handlers.interface import State


def delete(state: State, _: int, log_time_ms: int, entries: list[list[int]]) -> int:
    return sum(state.stream.delete(entries))


def trim(state: State, _: int, log_time_ms: int, fields: list[Any], before: int | None) -> int:
    return state.stream.trim(Trim(*fields), before)


def set_id(
    state: State, _: int, log_time_ms: int, next_offset: int, last_id: int, added: int | None, max_deleted_id: int
) -> None:
    state.stream.set_id(next_offset, last_id, added, max_deleted_id)
