"""Command handlers that track queue usage, for exclusive consumers and auto-delete."""

from __future__ import annotations

from node.state.handlers.interface import State


def attend(state: State, _: int, stamp: int, consumer: str, exclusive: bool) -> int:
    return state.usage.attend(stamp, consumer, exclusive)


def unused(state: State, _: int, stamp: int, served_ms: int, limit_ms: int) -> bool:
    return state.usage.count(stamp, served_ms, limit_ms)


def touch(state: State, _: int, stamp: int) -> bool:
    return state.usage.touch(stamp)
