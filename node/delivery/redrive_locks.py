"""Withhold records from consumers while a redrive moves them to another queue."""

from __future__ import annotations

from node.delivery.history import STAYED, TAKEN_BACK
from node.delivery.record_state import DEAD_LETTER_PENDING, DELAYED, FREE, UNDELIVERED, leaving, staying
from node.delivery.subscription import SharedSubscription
from node.structures.ranges import Range, extend


def take_out(shared: SharedSubscription, first: int, last: int) -> list[Range]:
    """What nobody holds of first..last (below the next offset) is on its way to another queue, and dead-letter
    pending until `given_up`; it keeps its group waiting. Returns which that is, tidy."""
    window = shared.window
    taken: list[Range] = []
    for low, high, state in window.states.within(first, last) if first <= last else ():
        if state.kind in FREE:
            if state.kind == DELAYED:  # foreseen
                window.ready.remove(low, high)
            times = window.specials.schedule.within(low, high) or [(low, high, state.until_ms)]
            window.leave(low, high, state)
            window.specials.schedule.remove(low, high)
            for begin, end, until_ms in times:
                window.enter(begin, end, leaving(state, until_ms))
            extend(taken, low, high)
    first = max(first, window.end)
    if first <= last:
        window.fill_to(first)
        window.end = last + 1
        window.enter(first, last, leaving(UNDELIVERED))
        extend(taken, first, last)
    for first, last in taken:
        shared.trail.note(TAKEN_BACK, first, last)
    return taken


def take_back(shared: SharedSubscription, first: int, last: int) -> None:
    """What `take_out` gave of first..last is where it was: it goes nowhere."""
    window = shared.window
    for low, high, state in window.states.within(first, last):
        if state.kind == DEAD_LETTER_PENDING:
            shared.trail.note(STAYED, low, high)
            window.leave(low, high, state)
            window.enter(low, high, staying(state))
    window.lower_end()
