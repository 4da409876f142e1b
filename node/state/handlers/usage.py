"""Command handlers that track queue usage, for exclusive consumers and auto-delete."""

from __future__ import annotations

from node.state.handlers.interface import State


def attach(state: State, _: int, log_time_ms: int, consumer: str, exclusive: bool) -> int:
    return state.usage.attach(log_time_ms, consumer, exclusive)


def unused(state: State, _: int, log_time_ms: int, served_ms: int, limit_ms: int) -> bool:
    return state.usage.count_idle(log_time_ms, served_ms, limit_ms)


def touch(state: State, _: int, log_time_ms: int) -> bool:
    return state.usage.touch(log_time_ms)
