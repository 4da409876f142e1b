"""Recent delivery events of a subscription's records, for message tracing.

One event covers a run of records that changed together. First-delivery acks are by far the most common, so they
have their own buffer and cannot push out the rarer events.

Every replica writes its own history while applying commands, so the history survives a leader change. No command
reads it and no snapshot contains it. `known_since` reports how far back it is complete.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Iterable, Sequence
from typing import NamedTuple

from msgspec import Struct

from node.delivery.record_state import REASONS, REJECTED, UNDELIVERED, RecordState
from replication.runtime.empty_deque import EMPTY_DEQUE

HISTORY_EVENTS_MAX = 1_000
"""Capacity of each of the two event buffers, per subscription and partition."""
HISTORY_MS = 86_400_000
"""How long an event remains visible."""
MERGE_MS = 1_000
"""Equal events on adjacent records within this interval are merged and take the latest time."""

# The kinds of events. In addition, each reason for dead-lettering (a key of REASONS, such as REJECTED) is a kind.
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
CANCELLED = 114
DISCARDED = 200
"""The kind DISCARDED + reason code means that the record was discarded instead of dead-lettered."""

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
    CANCELLED: "cancelled",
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
    CANCELLED: "cancelled",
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
        reason_code = self.kind - DISCARDED if self.kind >= DISCARDED else self.kind
        return REASONS.get(reason_code, "")


class _Ack(Struct, gc=False):
    """An ack of consecutive records on their first delivery. Acks of the following records extend it in place."""

    at_ms: int
    first: int
    last: int
    state: RecordState
    merge_until_ms: int


class History:
    """The recent events of one subscription in one partition."""

    __slots__ = ("_acked", "_began_ms", "_latest", "_others", "acked_records", "now_ms", "since_ms")

    def __init__(self) -> None:
        self.acked_records = 0
        self.since_ms = 0
        """The log time at which recording began."""
        self.now_ms = 0
        """The log time of the command being applied."""
        # The newest item of `_acked`. At first it is a placeholder that no ack can extend: no offset follows -2.
        self._latest = _Ack(at_ms=0, first=0, last=-2, state=UNDELIVERED, merge_until_ms=0)
        # This starts as a list, which takes less memory, and becomes a bounded deque once it is full.
        self._acked: list[_Ack] | deque[_Ack] = []
        self._others: deque[Event] = EMPTY_DEQUE
        self._began_ms = 0  # when the newest event of `_others` began, before any merges

    def ack(self, log_time_ms: int, first: int, last: int, state: RecordState) -> None:
        """Record an ack. This runs for every acked range, so it must stay cheap."""
        self.acked_records += last - first + 1
        latest = self._latest
        # Extend the newest ack if these records follow it directly, had the same state, and come soon enough.
        if latest.state is state and latest.last == first - 1 and log_time_ms < latest.merge_until_ms:
            latest.at_ms = log_time_ms
            latest.last = last
        elif state.deliveries == 1:  # acked on the first delivery
            self._latest = _Ack(log_time_ms, first, last, state, log_time_ms + MERGE_MS)
            if isinstance(self._acked, list) and len(self._acked) == HISTORY_EVENTS_MAX:
                self._acked = deque(self._acked, maxlen=HISTORY_EVENTS_MAX)
            self._acked.append(self._latest)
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
            previous = others[-1]
            is_same_event = previous.kind == kind and previous.until_ms == until_ms and previous.queue == queue
            if is_same_event and previous.last == first - 1 and previous.state is state:
                others[-1] = Event(self.now_ms, kind, previous.first, last, state, until_ms, queue)
                return
        self._began_ms = self.now_ms
        if others is EMPTY_DEQUE:  # a shared placeholder, which saves memory until the first event
            others = deque(maxlen=HISTORY_EVENTS_MAX)
            self._others = others
        others.append(Event(self.now_ms, kind, first, last, state, until_ms, queue))

    def events_of(self, offset: int, now_ms: int) -> list[Event]:
        """Return the known events of one record, oldest first."""
        events = [event for event in self._others if event.first <= offset <= event.last]
        for ack in self._acked:
            if ack.first <= offset <= ack.last:
                events.append(Event(ack.at_ms, ACKED, ack.first, ack.last, ack.state))
        recent = [event for event in events if event.at_ms >= now_ms - HISTORY_MS]
        return sorted(recent, key=lambda event: event.at_ms)

    def ranges_of(
        self, kinds: Container[int], items: Iterable[Sequence[int]], owner: str = ""
    ) -> list[tuple[int, int]]:
        """Return the parts of (lease id, first, last) items that had one of the given events under their lease.

        The id of the lease's owner must begin with `owner`.
        """
        by_lease: dict[int, list[tuple[int, int]]] = {}
        for lease_id, first, last in items:
            by_lease.setdefault(lease_id, []).append((first, last))
        events = [(event.first, event.last, event.state) for event in self._others if event.kind in kinds]
        if ACKED in kinds:
            events += [(ack.first, ack.last, ack.state) for ack in self._acked]
        return [
            (max(first, low), min(last, high))
            for first, last, state in events
            for low, high in by_lease.get(state.lease_id, ())
            if low <= last and first <= high and state.consumer.startswith(owner)
        ]

    def last_settled_ms(self) -> int:
        """Return the log time at which a consumer last acked or rejected a record, or 0."""
        settled = (ACKED, REJECTED, DISCARDED + REJECTED)
        for event in reversed(self._others):
            if event.kind in settled:
                return max(self._latest.at_ms, event.at_ms)
        return self._latest.at_ms

    def known_since(self, now_ms: int) -> tuple[int, int]:
        """Return the log times from which the history is complete: (for acks, for all other events)."""
        since_ms = max(self.since_ms, now_ms - HISTORY_MS)
        # A full buffer may have lost events up to the time of its oldest one.
        others_since_ms = since_ms
        if len(self._others) == HISTORY_EVENTS_MAX:
            others_since_ms = max(since_ms, self._others[0].at_ms + 1)
        acks_since_ms = others_since_ms  # the acks of redeliveries are among the other events
        if len(self._acked) == HISTORY_EVENTS_MAX:
            acks_since_ms = max(acks_since_ms, self._acked[0].at_ms + 1)
        return acks_since_ms, others_since_ms
