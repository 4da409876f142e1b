"""Overflow policies of a full queue: drop or dead-letter unleased records.

Rule: overflow removes only records that wait for delivery or for the end of a delay. It never removes one that is
leased, locked by a transaction, or already being dead-lettered.

A subscription's `window` stores the states of its unsettled records, from offset `floor` to `end`. Records from
`end` on were never delivered, and have no stored state.

`window.oldest_free` returns the offset ranges of the oldest records that overflow may remove.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from node.delivery.record_state import DELAYED, OVERFLOW, READY, UNDELIVERED
from node.delivery.subscription import SharedSubscription

EVICT_RUNS_MAX = 100
"""Maximum offset ranges that one command evicts, to bound its duration. Later publishes evict the rest."""


def drop_oldest(shared: SharedSubscription, log_time_ms: int, limit: int, next_offset: int) -> int:
    """Drop up to `limit` of the oldest unleased records, and return their number."""
    chosen = shared.window.oldest_free(limit, next_offset)
    return sum(shared.drop(log_time_ms, first=first, last=last) for first, last in chosen)


def dead_letter_oldest(shared: SharedSubscription, log_time_ms: int, limit: int, next_offset: int) -> int:
    """Dead-letter up to `limit` of the oldest unleased records, and return their number."""
    window = shared.window
    chosen = window.oldest_free(limit, next_offset)
    for first, last in chosen:
        for low, high, state in window.states.within(first, last):
            assert state.kind in (READY, DELAYED), "overflow must not take a leased or locked record"
            window.withdraw(low, high, state)
            shared.dead_letter(low, high, state, OVERFLOW)
        if last >= window.end:  # these records have no stored state, so the loop above did not find them
            first = max(first, window.end)
            window.extend_over(first, last)
            shared.dead_letter(first, last, UNDELIVERED, OVERFLOW)
    return sum(last - first + 1 for first, last in chosen)


def evict(
    shared: SharedSubscription, log_time_ms: int, ranges: Iterable[Sequence[int]], dead_letters: bool
) -> int:
    """Drop or dead-letter the records in `ranges` that are still ready, and return the number dropped."""
    window = shared.window
    dropped = 0
    for first, last in ranges:
        window.track_through(last)
        for low, high, state in window.states.within(first, last):
            if state.kind == READY and dead_letters:
                window.leave(low, high, state)
                shared.dead_letter(low, high, state, OVERFLOW)
            elif state.kind == READY:
                dropped += shared.drop(log_time_ms, first=low, last=high)
    return dropped


def count_evictable(shared: SharedSubscription, limit: int, before: int) -> int:
    """Count the unleased records below offset `before` that one command can evict, up to `limit`."""
    chosen = shared.window.oldest_free(limit, before, EVICT_RUNS_MAX)
    # The window may reach beyond `before`, so count only the part of each range below it.
    return sum(min(last, before - 1) - first + 1 for first, last in chosen if first < before)
