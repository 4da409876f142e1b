"""Lock the records that a transaction published or acknowledged until the transaction ends.

    published ──> HELD ── commit ─> undelivered or scheduled      leased ──> HELD ── commit ─> done
                       └─ abort ──> done                                          └─ abort ──> returned

A locked (HELD) record has no lease and no deadline. It keeps its place in the queue and in its message group.
The delivery count tells the two cases apart: it is 0 for a record that is being published.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from node.delivery.attributes import RecordAttributes
from node.delivery.history import ACKED, REQUEUED
from node.delivery.record_state import HELD, PUBLISHING, SCHEDULED, UNDELIVERED, RecordState
from node.delivery.subscription import SharedSubscription
from node.structures.ranges import Range, normalize, subtract


def lock_published(
    shared: SharedSubscription, first: int, last: int, attributes: Iterable[RecordAttributes] = ()
) -> None:
    """Lock records that a transaction just appended to the log."""
    window = shared.window
    window.extend_over(first, last)
    for attrs in attributes:
        window.own_attributes().add(attrs)
        window.attributes.expiry.suspend(attrs.first, attrs.last)
    window.enter(first, last, PUBLISHING)


def commit_published(
    shared: SharedSubscription, log_time_ms: int, first: int, last: int, deliver_at_ms: int = 0
) -> None:
    """Make a committed transaction's published records leasable, immediately or at `deliver_at_ms`."""
    window = shared.window
    for low, high, state in window.states.within(first, last):
        if state.kind != HELD:
            continue
        window.leave(low, high, state)
        if deliver_at_ms > log_time_ms:
            window.own_attributes().schedule.add(low, high, deliver_at_ms)
            window.enter(low, high, SCHEDULED)
        else:
            window.enter(low, high, UNDELIVERED)
    window.lower_end()


def finish_locked(shared: SharedSubscription, first: int, last: int, reason: int) -> None:
    """Mark locked records as done after a committed ack or an aborted publish. `reason` is the history event."""
    for low, high, state in shared.window.states.within(first, last):
        if state.kind == HELD:
            shared.history.record(reason, low, high, state)
            shared.note_ending(low, high, reason, state)
            if reason == ACKED:
                shared.history.acked_records += high - low + 1
            shared.window.leave(low, high, state)
            shared.window.finish(low, high)


def lock_acked(
    shared: SharedSubscription, items: Iterable[Sequence[int]], already_acked: Sequence[Range]
) -> tuple[list[Range], list[Range]]:
    """Lock the records that a transaction acknowledges, and end their leases.

    `items` are [lease id, first, last]. A retry may repeat the transaction's `already_acked` ranges. Returns
    (newly locked ranges, ranges whose lease was lost). If any lease was lost, nothing is locked.
    """
    by_lease: dict[int, list[Range]] = {}
    for lease_id, first, last in items:
        by_lease.setdefault(lease_id, []).append((first, last))
    held: list[tuple[int, int, RecordState]] = []
    lost: list[Range] = []
    for lease_id, ranges in by_lease.items():
        for first, last in normalize(ranges):  # a client may list a record more than once
            held += shared.window.leased_runs(lease_id, first, last, lost)
    lost = subtract(normalize(lost), already_acked)
    if lost:
        return [], lost
    for low, high, state in held:
        shared.window.leave(low, high, state)
        shared.window.enter(low, high, state.with_kind(HELD, consumer=state.consumer))
    return normalize((low, high) for low, high, _ in held), []


def requeue_acked(shared: SharedSubscription, log_time_ms: int, first: int, last: int) -> None:
    """Requeue the records that an aborted transaction had acknowledged."""
    for low, high, state in shared.window.states.within(first, last):
        if state.kind == HELD:
            shared.history.record(REQUEUED, low, high, state)
            shared.requeue(low, high, state, log_time_ms)
