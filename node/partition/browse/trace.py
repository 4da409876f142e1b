"""Builds a message trace from the record's current state and the subscription's history. Does no I/O."""

from __future__ import annotations

from typing import Any

from node.delivery.history import ABORTED, EVENT_NAMES, FINAL_STATUSES, MOVED, REDRIVE_STARTED, Event
from node.delivery.lease_owners import has_deadline
from node.delivery.record_state import LEASED, UNDELIVERED, RecordState
from node.delivery.subscription import SharedSubscription
from node.partition.browse.cursor import state_name

GONE = "gone"
"""The state reported for a record that has left the queue for a reason that is no longer recorded."""


def trace_record(shared: SharedSubscription, offset: int, now_ms: int, dead_letter: str = "") -> dict[str, Any]:
    """Return a stored record's `state` and its `events`, oldest first.

    `state` is a result of `state_name`, or the record's final outcome. Events are complete from `known_since_ms`
    on, and acknowledgements from `acks_since_ms` on. `dead_letter` is the queue to report for a dead-letter event
    that names none.
    """
    acks_since_ms, known_since_ms = shared.history.known_since(now_ms)
    events = shared.history.events_of(offset, now_ms)
    run = next(iter(shared.window.runs(offset, offset)), None)
    state = run[2] if run is not None else UNDELIVERED if offset >= shared.window.end else None
    timeline: list[dict[str, Any]] = []
    leases: set[int] = set()
    for event in events:
        if event.state.kind == LEASED and event.state.lease_id not in leases:
            leases.add(event.state.lease_id)
            timeline.append(_describe_lease(event.state))
        timeline.append(_describe_event(event))
        queue = event.queue or dead_letter
        if event.kind == MOVED and queue and not any(each.kind == REDRIVE_STARTED for each in events):
            timeline[-1]["queue"] = queue
    if state is not None and state.kind == LEASED:
        timeline.append(_describe_lease(state))
    if state is not None:
        is_aborted = shared.uncommitted is not None and offset in shared.uncommitted[0]
        name = FINAL_STATUSES[ABORTED] if is_aborted else state_name(shared, offset, state, now_ms) or "expired"
    else:
        name = next(
            (FINAL_STATUSES[event.kind] for event in reversed(events) if event.kind in FINAL_STATUSES), GONE
        )
    return {"state": name, "events": timeline, "known_since_ms": known_since_ms, "acks_since_ms": acks_since_ms}


def _describe_lease(state: RecordState) -> dict[str, Any]:
    fields = {
        "at_ms": state.leased_ms,
        "what": "leased",
        "consumer": state.consumer,
        "deliveries": state.deliveries,
    }
    return {**fields, "until_ms": state.until_ms} if has_deadline(state.leased_ms, state.until_ms) else fields


def _describe_event(event: Event) -> dict[str, Any]:
    fields: dict[str, Any] = {"at_ms": event.at_ms, "what": EVENT_NAMES[event.kind]}
    if event.state.consumer:
        fields |= {"consumer": event.state.consumer, "deliveries": event.state.deliveries}
    if event.until_ms:
        fields["until_ms"] = event.until_ms
    return {**fields, "why": event.reason} if event.reason else fields
