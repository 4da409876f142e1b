"""Purge a shared subscription in small chunks, so the event loop is not blocked.

Rule: a purge drops only records below the offset `before`. It never drops a record that is being dead-lettered or
that an open transaction has locked (HELD), and it drops leased records only on request.

The subscription's window stores the states of the unsettled records from `floor` to `end`. Later records were
never delivered, so moving `end` drops any number of them at once.
"""

from __future__ import annotations

from node.delivery.history import DROPPED
from node.delivery.inflight_window import Run
from node.delivery.record_state import DEAD_LETTER_PENDING, HELD, LEASED, UNDELIVERED
from node.delivery.subscription import SharedSubscription
from node.structures.ranges import Range, extend

PURGE_RUNS_MAX = 64
"""Maximum offset ranges dropped per purge step, so that it takes well under 5 ms."""

SWEEP_RUNS_MAX = 400
"""An in-flight window with at most this many offset ranges can be purged in one step."""


def purge(shared: SharedSubscription, log_time_ms: int, first: int, before: int, leased: bool) -> tuple[int, int]:
    """Run one step of dropping the records from `first` up to, but excluding, `before`.

    Returns the number dropped and the offset to resume at, which is `before` once the purge is complete. Leased
    records are kept unless `leased` is set.
    """
    window = shared.window
    first = max(first, window.floor)
    if first >= before:
        return 0, before
    # A *sweep* rebuilds a small window from the records that stay, which completes the purge in one step.
    if first == window.floor and len(window.states) <= SWEEP_RUNS_MAX:
        swept = _sweep(shared, before, leased)
        if swept is not None:
            return swept, before

    # Otherwise drop one chunk. Beyond the window's end, a chunk may have any size.
    resume_at = before
    if first < window.end:
        resume_at = min(before, shared.chunk_end(first, PURGE_RUNS_MAX))
    assert first < resume_at <= before, "a step must make progress, and stop at the purge's bound"
    last = resume_at - 1
    # `drop` would take the records out of the queue of ready records one range at a time. One call is cheaper.
    window.ready.remove(first, last)
    dropped_count = shared.drop(log_time_ms, first=first, last=last, leased=leased)
    return dropped_count, resume_at


def _sweep(shared: SharedSubscription, before: int, leased: bool) -> int | None:
    """Rebuild the window from the records that a purge keeps, and return the number dropped.

    Returns None and changes nothing if too much would have to be copied.
    """
    window = shared.window
    spared = (DEAD_LETTER_PENDING, HELD) if leased else (DEAD_LETTER_PENDING, HELD, LEASED)
    kept: list[Run] = []
    dropped: list[Range] = []
    ended: list[Run] = []
    for first, last, state in window.states:
        if state.kind in spared or first >= before:
            kept.append((first, last, state))
            continue
        last_dropped = min(last, before - 1)
        ended.append((first, last_dropped, state))
        if state.kind == LEASED:
            # The history keeps the lease, so that a late ack of these records can succeed.
            shared.history.record(DROPPED, first, last_dropped, state)
        else:
            extend(dropped, first, last_dropped)
        if last >= before:
            kept.append((before, last, state))
    # Copy the kept records' delays, TTLs and priorities. The result is None if there are too many.
    kept_ranges = ((first, last) for first, last, _ in kept)
    attributes = window.attributes.subset(kept_ranges, PURGE_RUNS_MAX)
    if attributes is None:
        return None
    if window.end < before:  # these records were never delivered
        extend(dropped, window.end, before - 1)
        ended.append((window.end, before - 1, UNDELIVERED))
    for first, last, state in ended:
        shared.note_ending(first, last, DROPPED, state)
    for first, last in dropped:
        assert last < before, "a purge must not drop a record at or after its bound"
        shared.history.record(DROPPED, first, last)
    new_end = max(before, window.end)
    old_backlog = shared.backlog_records(new_end)
    # The old containers may be large, so they are freed later, a little at a time.
    shared.garbage += [*window.attributes.take_garbage(), *window.ready.take_garbage()]
    window.replace(kept, attributes, new_end)
    return old_backlog - shared.backlog_records(window.end)
