"""What a record is to a shared subscription, while it is not simply done or not yet delivered."""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

NEVER_MS = 1 << 62
"""A deadline that no stamp reaches: a lease for NEVER_MS lasts until it is settled or its consumer is gone."""

LEASED = 1
RETURNED = 2
DELAYED = 3
DEAD_LETTER_PENDING = 4
"""On its way to the dead-letter queue: outstanding, leased to nobody, offered to nobody."""
HELD = 5
"""A transaction has it until it ends (node/delivery/inflight_window.py): outstanding, leased to nobody, offered to nobody."""
FREE = (RETURNED, DELAYED)
"""Nobody has it, and it goes nowhere: it can expire."""
KINDS = 6
"""Kinds are below this number; 0 is none."""


class RecordState(NamedTuple):
    """What an exception is; one object for all records that share it."""

    kind: int
    deliveries: int
    """How often it was leased, this lease included."""
    first_delivery_ms: int
    """Stamp of the first of those; 0 if there is none."""
    until_ms: int = NEVER_MS
    """Leased: the deadline. Delayed: when it comes back."""
    lease_id: int = -1
    consumer: str = ""
    """Who holds it; of one that a transaction holds, who has acknowledged it there."""
    leased_ms: int = 0
    """Stamp of this lease. On its way to another queue: until when it was delayed, if it was and may come back."""
    excused: int = 0
    """Deliveries that do not count toward `max_deliveries`: they were not lost through this record's fault."""
    suspicion: int = 0
    """Leases lost in a row to a crash or a timeout. Above 0 the record is a suspect (node/dispatch/poison_isolation.py)."""

    def moved(
        self, kind: int, until_ms: int = NEVER_MS, lease_id: int = -1, consumer: str = "", leased_ms: int = 0
    ) -> RecordState:
        """Another state with the same delivery history."""
        history = self.deliveries, self.first_delivery_ms
        return RecordState(kind, *history, until_ms, lease_id, consumer, leased_ms, self.excused, self.suspicion)

    def to_snapshot(self) -> list[int | str]:
        """Its fields, without those of feature level 6 while they are unused."""
        return list(self if self.excused or self.suspicion else self[:-2])


SUSPICION_MAX = 5
"""Leases that a record may lose in a row together with others; further losses count toward `max_deliveries`."""


class Blame(IntEnum):
    """Which lost leases count toward `max_deliveries`."""

    ALL = 0
    """The consumer closed without settling. Also every loss logged before feature level 6."""
    NONE = 1
    """The broker ended the leases."""
    SOLE = 2
    """The consumer crashed or timed out: a record counts if the consumer held no other."""
    SOLE_SUSPECT = 3
    """As SOLE, with several partitions: only a suspect is known to have been alone in all of them."""


class Loss(NamedTuple):
    """How leases ended without being settled."""

    blame: int = Blame.ALL
    seen_lease_id: int = 1 << 62
    seen_offset: int = 0
    """With `seen_lease_id`, the last record that the program may have seen. Later deliveries are undone."""


COUNTED, EXCUSED, CRASHED = Loss(Blame.ALL), Loss(Blame.NONE), Loss(Blame.SOLE)


UNDELIVERED = RecordState(RETURNED, 0, 0)
"""Below the end though it was never delivered: something behind it was leased or dropped first."""
PUBLISHING = RecordState(HELD, 0, 0)
"""Published in a transaction that has not ended."""
SCHEDULED = RecordState(DELAYED, 0, 0)
"""Never delivered, and to be delivered later: when, says the schedule of the specials."""


class Rules(NamedTuple):
    """What a subscription does with records that it gives up. Replicated: all replicas go by the same."""

    max_deliveries: int = 0
    """A record that comes back after so many is given up; 0: never."""
    dead_letters: bool = False
    """What is given up goes to a dead-letter queue; else it is done."""
    expired_dead_letters: bool = False
    """What has expired too."""


OVERFLOW = 1
EXPIRED = 2
DELIVERIES = 3
REJECTED = 4
REASONS = {OVERFLOW: "overflow", EXPIRED: "expired", DELIVERIES: "max-deliveries", REJECTED: "rejected"}
"""Why a record is given up, as its dead letter says it."""

GivenUp = tuple[int, int, int]
"""(first, last, why): records on their way to the dead-letter queue."""


class Pending(NamedTuple):
    """A run of records that somebody holds."""

    first: int
    last: int
    consumer: str
    lease_id: int
    deliveries: int
    idle_ms: int
    """Since this lease began."""
    first_delivery_ms: int
    deadline_ms: int


class Summary(NamedTuple):
    """A subscription in numbers."""

    floor: int
    end: int
    leased: int
    returned: int
    delayed: int
    dead_letter_pending: int
    ranges: int
    consumers: int


def returned(state: RecordState, stamp_ms: int, delay_ms: int = 0, count_delivery: bool = True) -> RecordState:
    """What a leased or delayed record becomes when it comes back."""
    deliveries = state.deliveries if count_delivery else state.deliveries - 1
    since_ms = state.first_delivery_ms if deliveries else 0
    kind, until_ms = (DELAYED, min(stamp_ms + delay_ms, NEVER_MS)) if delay_ms > 0 else (RETURNED, NEVER_MS)
    return RecordState(kind, deliveries, since_ms, until_ms, excused=state.excused, suspicion=state.suspicion)


def leaving(state: RecordState, until_ms: int = NEVER_MS) -> RecordState:
    """What a record becomes that is on its way to another queue. `until_ms`: it was delayed, and may come back."""
    return state.moved(DEAD_LETTER_PENDING, leased_ms=until_ms if until_ms < NEVER_MS else 0)


def staying(state: RecordState) -> RecordState:
    """What a record becomes again that goes nowhere after all."""
    return state.moved(DELAYED, state.leased_ms) if state.leased_ms else state.moved(RETURNED)


def pending(first: int, last: int, state: RecordState, stamp_ms: int) -> Pending:
    """A leased run as a listing shows it."""
    return Pending(
        first,
        last,
        state.consumer,
        state.lease_id,
        state.deliveries,
        max(0, stamp_ms - state.leased_ms),
        state.first_delivery_ms,
        state.until_ms,
    )
