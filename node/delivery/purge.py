"""Purge a shared subscription in steps of bounded cost."""

from __future__ import annotations

from node.delivery.history import DROPPED
from node.delivery.inflight_window import Run
from node.delivery.record_state import DEAD_LETTER_PENDING, HELD, LEASED
from node.delivery.subscription import SharedSubscription
from node.structures.ranges import Range, extend

PURGE_RUNS_MAX = 64
"""Runs that one step of a purge goes through, likewise; they cost more where messages ask for something."""

SWEEP_RUNS_MAX = 400
"""Runs of a subscription that may be purged in one step however many messages there are."""


def purge(shared: SharedSubscription, stamp_ms: int, first: int, before: int, leased: bool) -> tuple[int, int]:
    """Begin to `drop` all that lies from `first` up to `before`; returns how many records are gone, and from
    where on to go on: `before`, when that was all.

    All is gone at once, however much it is, where little is spared; else as much as takes little time.
    """
    window = shared.window
    first = max(first, window.floor)
    if first >= before:
        return 0, before
    if first == window.floor and len(window.states) <= SWEEP_RUNS_MAX:
        swept = _sweep(shared, before, leased)
        if swept is not None:
            return swept, before
    until = min(before, shared.stretch(first, PURGE_RUNS_MAX)) if first < window.end else before
    window.ready.remove(first, until - 1)  # all at once: one by one it would cost more
    return shared.drop(stamp_ms, until - 1, first, leased), until


def _sweep(shared: SharedSubscription, before: int, leased: bool) -> int | None:
    """Keep what a purge spares, and nothing else; None, and nothing done: that is too much."""
    window = shared.window
    spared = (DEAD_LETTER_PENDING, HELD) if leased else (DEAD_LETTER_PENDING, HELD, LEASED)
    kept: list[Run] = []
    gone: list[Range] = []
    for first, last, state in window.states:
        if state.kind not in spared:
            if first < before:
                extend(gone, first, min(last, before - 1))
            first = max(first, before)
        if first <= last:
            kept.append((first, last, state))
    specials = window.specials.of(((first, last) for first, last, _ in kept), PURGE_RUNS_MAX)
    if specials is None:
        return None
    if window.end < before:
        extend(gone, window.end, before - 1)
    for first, last in gone:
        shared.trail.note(DROPPED, first, last)
    count = shared.backlog_records(max(before, window.end))
    shared.discarded += [*window.specials.remains(), *window.ready.remains()]
    window.replace(kept, specials, max(before, window.end))
    return count - shared.backlog_records(window.end)
