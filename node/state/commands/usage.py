"""Command handlers that track queue usage, for exclusive consumers and auto-delete."""

from __future__ import annotations

from node.state.commands.argument_levels import OWNER
from node.state.commands.declaration import command
from node.state.commands.interface import State


@command(31, arguments=OWNER)
def attach(state: State, _: int, log_time_ms: int, consumer: str, exclusive: bool) -> int:
    """Register a consumer of the queue."""
    return state.usage.attach(log_time_ms, consumer, exclusive)


@command(32)
def unused(state: State, _: int, log_time_ms: int, served_ms: int, limit_ms: int) -> bool:
    """Add to the queue's idle time, and expire the queue at the limit."""
    return state.usage.count_idle(log_time_ms, served_ms, limit_ms)


@command(33)
def touch(state: State, _: int, log_time_ms: int) -> bool:
    """Reset the queue's idle time."""
    return state.usage.touch(log_time_ms)


@command(120)
def expire_if_empty(state: State, _: int, log_time_ms: int) -> bool:
    """Mark the queue for deletion unless a record waits for delivery. Return whether it is marked."""
    if all(each.backlog_records(state.next_offset) == each.window.leased_count for each in state.shared.values()):
        state.usage.touch(log_time_ms)
        state.usage.expired = True
    return state.usage.expired
