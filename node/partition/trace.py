"""Builds a message trace from the record's current state and the subscription's history. Does no I/O."""

from __future__ import annotations

from typing import Any

from node.delivery.history import ABORTED, ENDS, MOVED, TAKEN_BACK, WORDS, Event
from node.delivery.record_state import LEASED, NEVER_MS, UNDELIVERED, RecordState
from node.delivery.subscription import SharedSubscription
from node.partition.browse_cursor import word_of

GONE = "gone"
"""The state of a settled record whose outcome is no longer in the history."""


def story(shared: SharedSubscription, offset: int, now_ms: int, dead_letter: str = "") -> dict[str, Any]:
    """Return a stored record's `state` and its `events`, oldest first.

    `state` is a result of `state_name`, or the record's final outcome. Events are complete from `known_since_ms`
    on, and acknowledgements from `acks_since_ms` on. `dead_letter` is the queue to report for a dead-letter event
    that names none.
    """
    acks_since_ms, known_since_ms = shared.trail.known_since(now_ms)
    events = shared.trail.of(offset, now_ms)
    run = next(iter(shared.window.runs(offset, offset)), None)
    state = run[2] if run is not None else UNDELIVERED if offset >= shared.window.end else None
    told: list[dict[str, Any]] = []
    leases: set[int] = set()
    for event in events:
        if event.state.kind == LEASED and event.state.lease_id not in leases:
            leases.add(event.state.lease_id)
            told.append(_leased(event.state))
        told.append(_happened(event))
        queue = event.queue or dead_letter
        if event.what == MOVED and queue and not any(each.what == TAKEN_BACK for each in events):
            told[-1]["queue"] = queue
    if state is not None and state.kind == LEASED:
        told.append(_leased(state))
    if state is not None:
        is_aborted = shared.unseen is not None and offset in shared.unseen[0]
        word = ENDS[ABORTED] if is_aborted else word_of(shared, offset, state, now_ms) or "expired"
    else:
        word = next((ENDS[event.what] for event in reversed(events) if event.what in ENDS), GONE)
    return {"state": word, "events": told, "known_since_ms": known_since_ms, "acks_since_ms": acks_since_ms}


def _leased(state: RecordState) -> dict[str, Any]:
    found = {
        "at_ms": state.leased_ms,
        "what": "leased",
        "consumer": state.consumer,
        "deliveries": state.deliveries,
    }
    return found if state.until_ms >= NEVER_MS else {**found, "until_ms": state.until_ms}


def _happened(event: Event) -> dict[str, Any]:
    found: dict[str, Any] = {"at_ms": event.at_ms, "what": WORDS[event.what]}
    if event.state.consumer:
        found |= {"consumer": event.state.consumer, "deliveries": event.state.deliveries}
    if event.until_ms:
        found["until_ms"] = event.until_ms
    return {**found, "why": event.why} if event.why else found
