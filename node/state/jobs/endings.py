"""Passes what a command has done to a queue's records on to its `JobTracker`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from node.delivery import history, record_state
from node.delivery.subscription import SharedSubscription
from node.state.jobs.ledger import Fact
from node.state.jobs.rows import NO_POINTER, Kind
from node.state.jobs.tracker import JobTracker

_KINDS = {
    history.ACKED: Kind.DONE,
    history.CANCELLED: Kind.CANCELLED,
    history.MOVED: Kind.MOVED,
    history.ABORTED: Kind.ABORTED,
    history.DUPLICATE: Kind.DUPLICATE,
    record_state.REJECTED: Kind.REJECTED,
    record_state.DELIVERIES: Kind.EXHAUSTED,
    record_state.EXPIRED: Kind.EXPIRED,
    record_state.OVERFLOW: Kind.OVERFLOWED,
}
"""By the event of an `Ending`. DROPPED does not say why, so the command does."""


def collect_endings(
    jobs: JobTracker | None,
    shared: SharedSubscription,
    log_time_ms: int,
    dropped_as: Kind = Kind.OVERFLOWED,
    pointers: Mapping[int, int] | None = None,
) -> None:
    """Record the jobs that have just ended. `pointers` has the `Row.pointer` of some of them, by offset."""
    if jobs is None or not shared.endings:
        return
    for first, last, event, attempts in shared.endings:
        kind = _KINDS.get(event, dropped_as)
        for low, high, pointer in _pointer_runs(first, last, pointers):
            jobs.end(low, high, Fact(kind, pointer, attempts, log_time_ms))
    shared.endings.clear()


def _pointer_runs(first: int, last: int, pointers: Mapping[int, int] | None) -> Iterator[tuple[int, int, int]]:
    """Split first..last into (first, last, pointer of the first), within which the pointers are consecutive."""
    if not pointers:
        yield first, last, NO_POINTER
        return
    start = first
    for offset in range(first, last + 1):
        if offset == last or pointers[offset + 1] != pointers[offset] + 1:
            yield start, offset, pointers[start]
            start = offset + 1
