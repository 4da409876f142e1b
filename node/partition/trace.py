"""The story of one message: what it is now, and the events that led to it, as far as the trail remembers. Pure."""

from __future__ import annotations

from typing import Any

from node.delivery.history import ABORTED, ENDS, MOVED, TAKEN_BACK, WORDS, Event
from node.delivery.record_state import LEASED, NEVER_MS, UNDELIVERED, RecordState
from node.delivery.subscription import SharedSubscription
from node.partition.browse_cursor import word_of

GONE = "gone"
"""How it ended is forgotten."""


def story(shared: SharedSubscription, offset: int, now_ms: int, dead_letter: str = "") -> dict[str, Any]:
    """Of a record that was stored: `state` and `events`, the oldest first. `dead_letter`: the queue for what is
    given up, where the trail does not say which one it was.

    `state` is a word of node/partition/browse_cursor.py, or says how it ended. Of what happened from `known_since_ms` on no event
    is forgotten, and from `acks_since_ms` on no acknowledgement either.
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
