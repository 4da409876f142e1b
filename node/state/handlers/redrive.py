"""Command handlers that start, advance and stop a redrive."""

from __future__ import annotations

from typing import Any

from node.delivery import redrive_locks
from node.state.handlers.interface import State
from node.state.redrive import RedriveSpec
from node.structures.ranges import Range
from plait.wire.errors import InUse, PlaitError


def redrive(state: State, _: int, log_time_ms: int, subscription: str, fields: list[Any]) -> int | PlaitError:
    """Start a redrive and return its record limit. A retry with the same token changes nothing."""
    last, request = state.redrive, RedriveSpec(*fields)
    if last.number and last.spec.token == request.token:
        return last.spec.limit
    if not last.is_finished:
        return InUse(
            f"a redrive is already running ({last.moved:,} messages moved, {last.waiting:,} in flight); "
            "wait for it to finish, or stop it"
        )
    state.redrive = last.next(request, state.start_offset, state.next_offset, state.backlog_records())
    return state.redrive.spec.limit


def redrive_step(
    state: State,
    _: int,
    log_time_ms: int,
    subscription: str,
    number: int,
    at: int,
    until: int,
    picks: list[tuple[str, list[Range]]],
    stayed: list[tuple[str, int]],
) -> None:
    """Advance the redrive's scan to `until`, and queue the records in `picks` for sending. Retries are ignored."""
    redrive, shared = state.redrive, state.shared[subscription]
    if (redrive.number, redrive.scan_offset) != (number, at) or not redrive.is_scanning:
        return
    redrive.scan_offset = until
    for target, ranges in picks:
        for first, last in ranges:
            redrive.enqueue(
                target,
                redrive_locks.lock_for_redrive(shared, first, min(last, first + redrive.remaining - 1)),
                log_time_ms,
            )
    for reason, count in stayed:
        redrive.stayed[reason] = redrive.stayed.get(reason, 0) + count
    redrive.clear_if_finished()


def redriven(
    state: State, _: int, log_time_ms: int, subscription: str, number: int, target: str, first: int, last: int
) -> None:
    """Remove records from this queue once the redrive's target has stored them."""
    if state.redrive.number == number and state.redrive.confirm(target, first, last):
        state.shared[subscription].finish_dead_letters(first, last)
        state.redrive.clear_if_finished()


def redrive_stop(state: State, _: int, log_time_ms: int, subscription: str) -> bool:
    """Stop the redrive and unlock a chunk of its unsent records. Return True when none are left.

    Records that may already have been sent are still moved.
    """
    cancelled = state.redrive.stop()
    for first, last in cancelled:
        redrive_locks.unlock_from_redrive(state.shared[subscription], first, last)
    state.redrive.clear_if_finished()
    return not cancelled


def redrive_back(state: State, _: int, log_time_ms: int, subscription: str, number: int, target: str) -> None:
    """Requeue a chunk of the records that a redrive cannot move because their target was deleted."""
    if state.redrive.number == number:
        for first, last in state.redrive.cancel_target(target):
            redrive_locks.unlock_from_redrive(state.shared[subscription], first, last)
        state.redrive.clear_if_finished()


def redrive_passed(state: State, _: int, log_time_ms: int, subscription: str, number: int) -> None:
    """Record that the rest of redrive `number`'s message limit was handed to the next partition."""
    if state.redrive.number == number:
        state.redrive.passed_on = True
        state.redrive.clear_if_finished()
