"""Command handlers that start, advance and stop a redrive."""

from __future__ import annotations

from typing import Any

from node.delivery import redrive_locks
from node.state.handlers.interface import State
from node.state.redrive import Order
from node.structures.ranges import Range
from plait.wire.errors import InUse, PlaitError


def redrive(state: State, _: int, stamp: int, subscription: str, order: list[Any]) -> int | PlaitError:
    """Start a redrive and return its record limit. A retry with the same token changes nothing."""
    last, wanted = state.redrive, Order(*order)
    if last.number and last.order.token == wanted.token:
        return last.order.limit
    if not last.is_over:
        return InUse(
            f"a redrive is already running ({last.moved:,} messages moved, {last.waiting:,} in flight); "
            "wait for it to finish, or stop it"
        )
    state.redrive = last.next(wanted, state.start_offset, state.next_offset, state.backlog_records())
    return state.redrive.order.limit


def redrive_step(
    state: State,
    _: int,
    stamp: int,
    subscription: str,
    number: int,
    at: int,
    until: int,
    picks: list[tuple[str, list[Range]]],
    stayed: list[tuple[str, int]],
) -> None:
    """Advance the scan and put the picked records into their targets' outboxes. A stale step is ignored."""
    redrive, shared = state.redrive, state.shared[subscription]
    if (redrive.number, redrive.at) != (number, at) or not redrive.is_looking:
        return
    redrive.at = until
    for target, ranges in picks:
        for first, last in ranges:
            redrive.took(target, redrive_locks.take_out(shared, first, min(last, first + redrive.left - 1)), stamp)
    for why, count in stayed:
        redrive.stayed[why] = redrive.stayed.get(why, 0) + count
    redrive.rest()


def redriven(
    state: State, _: int, stamp: int, subscription: str, number: int, target: str, first: int, last: int
) -> None:
    """Finish records that the redrive's target has stored."""
    if state.redrive.number == number and state.redrive.arrived(target, first, last):
        state.shared[subscription].given_up(first, last)
        state.redrive.rest()


def redrive_stop(state: State, _: int, stamp: int, subscription: str) -> bool:
    """Stop the redrive and unlock a chunk of its unsent records. Return True when none are left.

    Records that may already have been sent are still moved.
    """
    back = state.redrive.stop()
    for first, last in back:
        redrive_locks.take_back(state.shared[subscription], first, last)
    state.redrive.rest()
    return not back


def redrive_back(state: State, _: int, stamp: int, subscription: str, number: int, target: str) -> None:
    """Unlock a chunk of the records whose target partition was deleted."""
    if state.redrive.number == number:
        for first, last in state.redrive.stay(target):
            redrive_locks.take_back(state.shared[subscription], first, last)
        state.redrive.rest()


def redrive_passed(state: State, _: int, stamp: int, subscription: str, number: int) -> None:
    """Record that the next partition has received the unused limit. Ignored if a newer redrive has started."""
    if state.redrive.number == number:
        state.redrive.passed_on = True
        state.redrive.rest()
