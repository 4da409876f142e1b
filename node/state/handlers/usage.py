"""Command handlers that track queue usage, for exclusive consumers and auto-delete."""

from __future__ import annotations

from node.state.handlers.interface import State


def attach(state: State, _: int, log_time_ms: int, consumer: str, exclusive: bool) -> int:
    return state.usage.attach(log_time_ms, consumer, exclusive)


def unused(state: State, _: int, log_time_ms: int, served_ms: int, limit_ms: int) -> bool:
    return state.usage.count_idle(log_time_ms, served_ms, limit_ms)


def touch(state: State, _: int, log_time_ms: int) -> bool:
    return state.usage.touch(log_time_ms)


def expire_if_empty(state: State, _: int, log_time_ms: int) -> bool:
    if all(each.backlog_records(state.next_offset) == each.window.leased_count for each in state.shared.values()):
        state.usage.touch(log_time_ms)
        state.usage.expired = True
    return state.usage.expired
