"""What has happened to a subscription's records lately, for those who ask where a message has gone.

    command ──> the state changes ──> one event for each run of records that changed together
                                      acked     acknowledged at the first delivery, as nearly all are
                                      others    what went another way, and is remembered for longer by that

Every replica writes its own trail as it applies, so a new leader knows what the former one knew. It is not part of
the state: no command reads it, and no snapshot has it. A replica that starts from a snapshot, or has forgotten the
oldest events, says since when it knows.
"""

from __future__ import annotations

from collections import deque
from typing import Any, NamedTuple

from node.delivery.record_state import REASONS, UNDELIVERED, RecordState

TRAIL_EVENTS_MAX = 1_000
"""Events of each of the two kinds that one subscription of a partition remembers."""
TRAIL_MS = 86_400_000
"""How long it remembers them, in milliseconds."""
TOGETHER_MS = 1_000
"""Neighbours to whom the same happens within this time share an event, which has the time of the last one."""

ACKED = 101
SENT_BACK = 102
"""By its consumer."""
LEASE_ENDED = 103
CONSUMER_GONE = 104
DROPPED = 105
"""For want of room, or because somebody said so."""
MOVED = 106
"""It is in the dead-letter queue; or behind TAKEN_BACK, where that has sent it."""
DUPLICATE = 107
"""It had the deduplication id of another one."""
SOUGHT = 108
"""The subscription was set to another position."""
CLAIMED = 109
"""Another consumer wanted what this one had held for long."""
TAKEN_BACK = 110
"""A dead letter was sent back to where it came from, or elsewhere."""
ABORTED = 111
"""The transaction that published it was given up."""
STAYED = 112
"""It was to be sent back, and was not: that was stopped, or where it was to go is deleted."""
GONE = 200
"""Added to a reason for giving up (node/delivery/record_state.py): there is no dead-letter queue for it."""

WORDS = {
    ACKED: "acked",
    SENT_BACK: "returned",
    LEASE_ENDED: "lease-ended",
    CONSUMER_GONE: "consumer-gone",
    DROPPED: "dropped",
    MOVED: "moved",
    DUPLICATE: "duplicate",
    SOUGHT: "sought",
    CLAIMED: "claimed",
    TAKEN_BACK: "taken-back",
    ABORTED: "aborted",
    STAYED: "stayed",
    **dict.fromkeys(REASONS, "given-up"),
    **{GONE + why: "dropped" for why in REASONS},
}
"""What happened, as people are told."""

ENDS = {
    ACKED: "acked",
    DROPPED: "dropped",
    MOVED: "moved",
    DUPLICATE: "duplicate",
    ABORTED: "aborted",
    **{GONE + why: "dropped" for why in REASONS},
}
"""With what a record ends, and what it is then."""


class Event(NamedTuple):
    """Something that happened to consecutive records."""

    at_ms: int
    what: int
    first: int
    last: int
    state: RecordState
    """Their state before it."""
    until_ms: int = 0
    """Returned for later: until when."""
    queue: str = ""
    """The dead-letter queue that it was moved to; "": none, or the replica was not told."""

    @property
    def why(self) -> str:
        """Why they were given up; "": they were not."""
        return REASONS.get(self.what % GONE, "")


class Trail:
    """Of one subscription of a partition."""

    __slots__ = ("_acked", "_began_ms", "_latest", "_others", "now_ms", "since_ms")

    def __init__(self) -> None:
        self.since_ms = 0
        """What happened before is not known."""
        self.now_ms = 0
        """Stamp of the command that is being applied."""
        self._latest: list[Any] = [0, 0, -2, None, 0]  # the last one of the following, or none
        # [stamp, first, last, state before, stamp from which on it grows no more]
        self._acked: deque[list[Any]] = deque(maxlen=TRAIL_EVENTS_MAX)
        self._others: deque[Event] = deque(maxlen=TRAIL_EVENTS_MAX)
        self._began_ms = 0  # when the last of them began

    def ack(self, stamp_ms: int, first: int, last: int, state: RecordState) -> None:
        """Records were acknowledged. Called for each range of every consumer, so it does very little."""
        latest = self._latest
        if latest[3] is state and latest[2] == first - 1 and stamp_ms < latest[4]:
            latest[0], latest[2] = stamp_ms, last
        elif state.deliveries == 1:
            self._latest = latest = [stamp_ms, first, last, state, stamp_ms + TOGETHER_MS]
            self._acked.append(latest)
        else:
            self.note(ACKED, first, last, state)

    def note(
        self,
        what: int,
        first: int,
        last: int,
        state: RecordState = UNDELIVERED,
        until_ms: int = 0,
        queue: str = "",
    ) -> None:
        """Something happened now; if the same has just happened to their neighbours, that is one event."""
        others = self._others
        if others and self.now_ms < self._began_ms + TOGETHER_MS:
            _, before, low, high, was, until, moved_to = others[-1]
            if (before, high, until, moved_to) == (what, first - 1, until_ms, queue) and was is state:
                others[-1] = Event(self.now_ms, what, low, last, state, until_ms, queue)
                return
        self._began_ms = self.now_ms
        others.append(Event(self.now_ms, what, first, last, state, until_ms, queue))

    def of(self, offset: int, now_ms: int) -> list[Event]:
        """What is known to have happened to one record, the oldest first."""
        found = [each for each in self._others if each.first <= offset <= each.last]
        for at_ms, first, last, state, _ in self._acked:
            if first <= offset <= last:
                found.append(Event(at_ms, ACKED, first, last, state))
        return sorted((each for each in found if each.at_ms >= now_ms - TRAIL_MS), key=lambda each: each.at_ms)

    def known_since(self, now_ms: int) -> tuple[int, int]:
        """The stamps from which on every acknowledgement is known, and all that is in the other list."""
        since_ms = max(self.since_ms, now_ms - TRAIL_MS)
        acked, others = (
            max(since_ms, events[0][0] + 1) if len(events) == TRAIL_EVENTS_MAX else since_ms
            for events in (self._acked, self._others)
        )
        return max(acked, others), others
