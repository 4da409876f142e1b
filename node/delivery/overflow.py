"""Overflow policies of a full queue: drop or dead-letter its oldest unleased records."""

from __future__ import annotations

from node.delivery.record_state import DELAYED, OVERFLOW, UNDELIVERED
from node.delivery.subscription import SharedSubscription

OLDEST_RUNS_MAX = 100
"""Runs that a full queue lets go of at a time, likewise: should it have far more than it may, others go with the
next publishes."""


def drop_oldest(shared: SharedSubscription, stamp_ms: int, limit: int, next_offset: int) -> int:
    """Drop the oldest records that nobody holds, at most `limit`; returns how many."""
    return sum(shared.drop(stamp_ms, last, first) for first, last in shared.window.oldest_free(limit, next_offset))


def give_up_oldest(shared: SharedSubscription, stamp_ms: int, limit: int, next_offset: int) -> int:
    """The oldest records that nobody holds, at most `limit`, become dead-letter pending; returns how many."""
    window = shared.window
    chosen = window.oldest_free(limit, next_offset)
    for first, last in chosen:
        for low, high, state in window.states.within(first, last):
            if state.kind == DELAYED:  # foreseen
                window.ready.remove(low, high)
            window.leave(low, high, state)
            shared.dead_letter(low, high, state, OVERFLOW)
        if last >= window.end:
            first, window.end = max(first, window.end), last + 1
            shared.dead_letter(first, last, UNDELIVERED, OVERFLOW)
    return sum(last - first + 1 for first, last in chosen)


def older(shared: SharedSubscription, limit: int, before: int) -> int:
    """How many of the oldest records that nobody holds, at most `limit`, lie before that offset; no more than
    can go in little time."""
    chosen = shared.window.oldest_free(limit, before, OLDEST_RUNS_MAX)
    return sum(min(last, before - 1) - first + 1 for first, last in chosen if first < before)
