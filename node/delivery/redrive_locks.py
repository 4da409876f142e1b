"""Withhold records from consumers while a redrive moves them, and reopen those that it returns."""

from __future__ import annotations

from node.delivery.history import REDRIVE_CANCELLED, REDRIVE_STARTED, REDRIVEN
from node.delivery.record_state import DEAD_LETTER_PENDING, FREE, UNDELIVERED, moving_state, unmoved_state
from node.delivery.subscription import SharedSubscription
from node.structures.ranges import Range, extend


def lock_for_redrive(shared: SharedSubscription, first: int, last: int) -> list[Range]:
    """Mark the unleased records in first..last as dead-letter pending, and return their normalized ranges.

    They block their message groups until `finish_dead_letters`. `last` must be below the partition's next offset.
    """
    window = shared.window
    locked: list[Range] = []
    for low, high, state in window.states.within(first, last) if first <= last else ():
        if state.kind in FREE:
            times = window.attributes.schedule.within(low, high) or [(low, high, state.until_ms)]
            window.withdraw(low, high, state)
            window.attributes.schedule.remove(low, high)
            for begin, end, until_ms in times:
                window.enter(begin, end, moving_state(state, until_ms))
            extend(locked, low, high)
    first = max(first, window.end)
    if first <= last:
        window.extend_over(first, last)
        window.enter(first, last, moving_state(UNDELIVERED))
        extend(locked, first, last)
    for first, last in locked:
        shared.history.record(REDRIVE_STARTED, first, last)
    return locked


def unlock_from_redrive(shared: SharedSubscription, first: int, last: int) -> None:
    """Put records locked for a redrive back in their place, because they will not be moved."""
    window = shared.window
    for low, high, state in window.states.within(first, last):
        if state.kind == DEAD_LETTER_PENDING:
            shared.history.record(REDRIVE_CANCELLED, low, high)
            window.leave(low, high, state)
            window.enter(low, high, unmoved_state(state))
    window.lower_end()


def reopen(shared: SharedSubscription, offset: int) -> None:
    """Make a finished record undelivered again. After a seek it may be unsettled already, and is left as it is."""
    window = shared.window
    if offset < window.end and window.states.get(offset) is None:
        shared.history.record(REDRIVEN, offset, offset)
        window.enter(offset, offset, UNDELIVERED)
        window.lower_end()
