"""Recent delivery events of a subscription's records, for message tracing.

One event covers a run of records that changed together. First-delivery acks are by far the most common, so they
have their own buffer and cannot push out the rarer events.

Every replica writes its own history while applying commands, so the history survives a leader change. No command
reads it and no snapshot contains it. `known_since` reports how far back it is complete.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container
from typing import Any, NamedTuple

from node.delivery.record_state import REASONS, REJECTED, UNDELIVERED, RecordState
from replication.runtime.empty_deque import EMPTY_DEQUE

HISTORY_EVENTS_MAX = 1_000
"""Capacity of each of the two event buffers, per subscription and partition."""
HISTORY_MS = 86_400_000
"""How long an event remains visible."""
MERGE_MS = 1_000
"""Equal events on adjacent records within this interval are merged and take the latest time."""

ACKED = 101
REQUEUED = 102
"""The consumer returned the record."""
LEASE_ENDED = 103
CONSUMER_GONE = 104
DROPPED = 105
"""The record was discarded, for example by overflow or a purge."""
MOVED = 106
"""The record reached the dead-letter queue or, after REDRIVE_STARTED, the redrive's target."""
DUPLICATE = 107
"""The record repeated an earlier deduplication id."""
SEEK = 108
"""A seek moved the subscription to another offset."""
CLAIMED = 109
"""Another consumer claimed the idle lease."""
REDRIVE_STARTED = 110
"""A redrive picked the record to move it."""
ABORTED = 111
"""The transaction that published the record was aborted."""
REDRIVE_CANCELLED = 112
"""The record was not moved, because its redrive was stopped or its target was deleted."""
REDRIVEN = 113
"""A redrive returned the record's dead letter to the subscription."""
DISCARDED = 200
"""Added to a dead-letter reason code when the record was discarded instead of dead-lettered."""

EVENT_NAMES = {
    ACKED: "acked",
    REQUEUED: "returned",
    LEASE_ENDED: "lease-ended",
    CONSUMER_GONE: "consumer-gone",
    DROPPED: "dropped",
    MOVED: "moved",
    DUPLICATE: "duplicate",
    SEEK: "sought",
    CLAIMED: "claimed",
    REDRIVE_STARTED: "taken-back",
    REDRIVEN: "redriven",
    ABORTED: "aborted",
    REDRIVE_CANCELLED: "stayed",
    **dict.fromkeys(REASONS, "given-up"),
    **{DISCARDED + why: "dropped" for why in REASONS},
}
"""The event names that clients see."""

FINAL_STATUSES = {
    ACKED: "acked",
    DROPPED: "dropped",
    MOVED: "moved",
    DUPLICATE: "duplicate",
    ABORTED: "aborted",
    **{DISCARDED + why: "dropped" for why in REASONS},
}
"""The events that end a record's life, and the resulting status."""


class Event(NamedTuple):
    """A state change of consecutive records."""

    at_ms: int
    kind: int
    first: int
    last: int
    state: RecordState
    """The records' state before the event."""
    until_ms: int = 0
    """For a delayed return, the log time at which the delay ends."""
    queue: str = ""
    """The dead-letter queue that received the records, if known."""

    @property
    def reason(self) -> str:
        """The dead-letter reason, or an empty string for other events."""
        return REASONS.get(self.kind % DISCARDED, "")


class History:
    """The recent events of one subscription in one partition."""

    __slots__ = ("_acked", "_began_ms", "_latest", "_others", "acked_records", "now_ms", "since_ms")

    def __init__(self) -> None:
        self.acked_records = 0
        self.since_ms = 0
        """The log time at which recording began."""
        self.now_ms = 0
        """The log time of the command being applied."""
        self._latest: list[Any] = [0, 0, -2, None, 0]  # the newest item of `_acked`, initially a placeholder
        # Items are [log time, first, last, prior state, log time at which merging stops].
        self._acked: list[list[Any]] | deque[list[Any]] = []  # a list, which is smaller, until it is full
        self._others: deque[Event] = EMPTY_DEQUE
        self._began_ms = 0  # when the newest event of `_others` began

    def ack(self, log_time_ms: int, first: int, last: int, state: RecordState) -> None:
        """Record an ack. This runs for every acked range, so it must stay cheap."""
        self.acked_records += last - first + 1
        latest = self._latest
        if latest[3] is state and latest[2] == first - 1 and log_time_ms < latest[4]:
            latest[0], latest[2] = log_time_ms, last
        elif state.deliveries == 1:
            self._latest = latest = [log_time_ms, first, last, state, log_time_ms + MERGE_MS]
            if isinstance(self._acked, list) and len(self._acked) == HISTORY_EVENTS_MAX:
                self._acked = deque(self._acked, HISTORY_EVENTS_MAX)
            self._acked.append(latest)
        else:
            self.record(ACKED, first, last, state)

    def record(
        self,
        kind: int,
        first: int,
        last: int,
        state: RecordState = UNDELIVERED,
        until_ms: int = 0,
        queue: str = "",
    ) -> None:
        """Record an event, merging it with an equal recent event on the preceding records."""
        others = self._others
        if others and self.now_ms < self._began_ms + MERGE_MS:
            _, before, low, high, prior_state, until, moved_to = others[-1]
            if (before, high, until, moved_to) == (kind, first - 1, until_ms, queue) and prior_state is state:
                others[-1] = Event(self.now_ms, kind, low, last, state, until_ms, queue)
                return
        self._began_ms = self.now_ms
        if others is EMPTY_DEQUE:
            others = self._others = deque(maxlen=HISTORY_EVENTS_MAX)
        others.append(Event(self.now_ms, kind, first, last, state, until_ms, queue))

    def events_of(self, offset: int, now_ms: int) -> list[Event]:
        """Return the known events of one record, oldest first."""
        found = [each for each in self._others if each.first <= offset <= each.last]
        for at_ms, first, last, state, _ in self._acked:
            if first <= offset <= last:
                found.append(Event(at_ms, ACKED, first, last, state))
        return sorted((each for each in found if each.at_ms >= now_ms - HISTORY_MS), key=lambda each: each.at_ms)

    def ranges_of(
        self, kinds: Container[int], lease_ids: Container[int], owner: str = ""
    ) -> list[tuple[int, int]]:
        """Return the offset ranges that had one of the given events while held under one of the given leases.

        The id of the lease's owner must begin with `owner`.
        """
        events = [(each.first, each.last, each.state) for each in self._others if each.kind in kinds]
        if ACKED in kinds:
            events += [(first, last, state) for _, first, last, state, _ in self._acked]
        return [
            (first, last)
            for first, last, state in events
            if state.lease_id in lease_ids and state.consumer.startswith(owner)
        ]

    def last_settled_ms(self) -> int:
        """Return the log time at which a consumer last acked or rejected a record, or 0."""
        settled = (ACKED, REJECTED, DISCARDED + REJECTED)
        acked_ms: int = self._latest[0]
        return max(acked_ms, next((e.at_ms for e in reversed(self._others) if e.kind in settled), 0))

    def known_since(self, now_ms: int) -> tuple[int, int]:
        """Return the log times from which the history is complete: (for acks, for all other events)."""
        since_ms = max(self.since_ms, now_ms - HISTORY_MS)
        acked, others = (
            max(since_ms, events[0][0] + 1) if len(events) == HISTORY_EVENTS_MAX else since_ms
            for events in (self._acked, self._others)
        )
        return max(acked, others), others
