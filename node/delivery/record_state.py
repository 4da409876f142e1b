"""The states of in-flight records in a shared subscription, and the rules for dead-lettering them."""

from __future__ import annotations

from enum import IntEnum
from functools import lru_cache
from typing import Annotated, Any, NamedTuple

from cluster.model.time_shift import TimeShift
from node.structures.levelled_layout import LevelledLayout, Since

NEVER_MS = 1 << 62
"""A deadline that is never reached. Such a lease lasts until it is settled or its consumer disconnects."""

LEASED = 1
READY = 2
"""The record waits for delivery: it was requeued, or has not been delivered yet."""
DELAYED = 3
DEAD_LETTER_PENDING = 4
"""The record is being moved to a dead-letter queue or a redrive target, and cannot be leased."""
HELD = 5
"""The record is locked by an open transaction (node/delivery/transaction_locks.py), and cannot be leased."""
FREE = (READY, DELAYED)
"""The kinds that are not leased, locked or being moved. Only these records can expire."""
KINDS = 6
"""The size of a list indexed by kind. Kind 0 is unused."""


class RecordState(NamedTuple):
    """The delivery state of an unsettled record. Consecutive records in the same state share one instance."""

    kind: int
    deliveries: int
    """How often the record was leased, including the current lease."""
    first_delivery_ms: int
    """The log time of the first delivery, or 0 if there was none."""
    until_ms: int = NEVER_MS
    """The lease deadline of a LEASED record, or the end of the delay of a DELAYED record."""
    lease_id: int = -1
    consumer: str = ""
    """The lease holder or, for a HELD record, the consumer that acked it in the transaction."""
    leased_ms: int = 0
    """The log time at which the lease began. A record that a redrive is moving has no lease, and reuses this field
    for the end of its delay, which applies again if the move is cancelled.
    """
    excused: int = 0
    """Deliveries that do not count toward `max_deliveries`: they were not lost through this record's fault."""
    suspicion: int = 0
    """Consecutive leases lost to a crash or timeout. Above 0, the record is a suspected poison message."""
    is_alone: bool = False
    """Whether the lease holder has said that it is processing no other record, so that a crash is this one's."""

    @property
    def attempts(self) -> int:
        """The deliveries that count toward `max_deliveries`."""
        return self.deliveries - self.excused

    @property
    def is_acked_in_transaction(self) -> bool:
        return self.kind == HELD and self.deliveries > 0

    def with_kind(
        self, kind: int, until_ms: int = NEVER_MS, lease_id: int = -1, consumer: str = "", leased_ms: int = 0
    ) -> RecordState:
        """Return a state with the given kind and lease fields, keeping delivery counts and first delivery time."""
        history = self.deliveries, self.first_delivery_ms
        return RecordState(kind, *history, until_ms, lease_id, consumer, leased_ms, self.excused, self.suspicion)

    def shifted(self, shift: TimeShift) -> RecordState:
        until_ms = NEVER_MS if self.until_ms == NEVER_MS else min(shift.of(self.until_ms), NEVER_MS)
        return RecordState(
            self.kind,
            self.deliveries,
            shift.of(self.first_delivery_ms),
            until_ms,
            self.lease_id,
            self.consumer,
            shift.of(self.leased_ms),
            self.excused,
            self.suspicion,
            self.is_alone,
        )

    def to_snapshot(self) -> list[int | str]:
        """Return the fields as a list, omitting the last three as far as they are not in use."""
        if self.is_alone:
            return list(self)
        return list(self[:-1] if self.excused or self.suspicion else self[:-3])


SUSPICION_MAX = 5
"""A lease that is lost together with others does not count toward `max_deliveries`, since any of the records may
be at fault. After this many losses in a row, it counts anyway, unless its owner isolates suspects.
"""


class Blame(IntEnum):
    """Which lost leases count toward `max_deliveries`."""

    ALL = 0
    """Every delivery counts. Used when the consumer closed without settling."""
    NONE = 1
    """No delivery counts, because the broker ended the leases."""
    SOLE = 2
    """The consumer crashed or timed out: a record counts if the consumer held no other."""
    SOLE_SUSPECT = 3
    """Like SOLE, but the consumer may also have held records of other partitions. So a record counts only if its
    `suspicion` was already above 0, because such a record is delivered alone.
    """
    KEEP = 4
    """The consumer was cancelled. It keeps the records that it has seen, and the others are requeued uncounted."""
    CANCELLED = 5
    """Like KEEP, and the queue's next single active consumer need not wait for the kept records."""
    SEVERAL = 6
    """The consumer crashed while its connection also held other records, so none of its own was held alone."""
    MOVING = 7
    """Like KEEP, but the seen records pass to a kept owner, so that their leases outlast the consumer's node."""


class Loss(NamedTuple):
    """How leases ended without being settled."""

    blame: int = Blame.ALL
    seen_lease_id: int = 1 << 62
    seen_offset: int = 0
    """This and `seen_lease_id` identify the last record that the application may have seen. Later deliveries do
    not count. The default lease id is above all real ones, so that every record counts as seen.
    """


COUNTED = Loss(Blame.ALL)
EXCUSED = Loss(Blame.NONE)
CRASHED = Loss(Blame.SOLE)


UNDELIVERED = RecordState(READY, deliveries=0, first_delivery_ms=0)
"""A record that was never delivered but is in the window, for example because a later one was leased first."""
PUBLISHING = RecordState(HELD, deliveries=0, first_delivery_ms=0)
"""Published in a transaction that has not ended."""
SCHEDULED = RecordState(DELAYED, deliveries=0, first_delivery_ms=0)
"""A record published with a delay. `AttributeIndex.schedule` has its delivery time."""


class DeliveryRules(NamedTuple):
    """A subscription's replicated delivery policy. The field order is stored on disk."""

    max_deliveries: Annotated[int, Since(0)] = 0
    """A record is not requeued after this many deliveries. 0 means unlimited."""
    dead_letters: Annotated[bool, Since(0)] = False
    """Whether rejected records and those at `max_deliveries` are dead-lettered instead of discarded."""
    expired_dead_letters: Annotated[bool, Since(0)] = False
    """Whether expired records are dead-lettered instead of discarded."""
    isolation: Annotated[str, Since(7)] = ""
    """How records of open and aborted transactions are treated; see `SubscriptionSettings.isolation`."""
    max_leased: Annotated[int, Since(7)] = 0
    """The most records that may be leased at a time. 0 means unlimited."""
    paused: Annotated[bool, Since(7, starts_part=True)] = False
    """Whether a topic's subscription is paused. A queue's leader reads its pause from the settings instead."""
    keeps_expired: Annotated[bool, Since(8)] = False
    """Whether TTLs have no effect, after a restore."""
    fair_by: Annotated[str, Since(9)] = ""
    """Where a message names its tenant, if tenants take turns (plait/wire/tenants.py)."""
    strict_priorities: Annotated[bool, Since(9)] = False
    """Whether a quorum queue has the priorities of RabbitMQ 4.3 (cluster/model/rules.py)."""
    retry_type: Annotated[str, Since(9)] = ""
    """Which requeues are delayed: "all", "failed" or "returned". The next two fields bound the delay."""
    retry_min_ms: Annotated[int, Since(9, is_parameter=True)] = 0
    retry_max_ms: Annotated[int, Since(9, is_parameter=True)] = 0
    interval_ns: Annotated[int, Since(11)] = 0
    """The time between deliveries under a subscription's rate limit. A queue's leader reads its settings instead.
    """
    key_interval_ns: Annotated[int, Since(11)] = 0
    """The same for the limit per key."""
    ordered: Annotated[bool, Since(11)] = False
    """Whether each key of a topic's subscription is a message group (node/delivery/key_order.py)."""

    def retry_delay_ms(self, state: RecordState, *, has_failed: bool) -> int:
        """Return how long a requeued record waits. The delay grows with each delivery that is not excused."""
        cause = "failed" if has_failed else "returned"
        if self.retry_type not in ("all", cause):
            return 0
        failures = max(1, state.deliveries - state.excused)
        return min(self.retry_min_ms * failures, self.retry_max_ms)

    def with_supported(self, level: int, **values: Any) -> DeliveryRules:
        """Return a copy with those of `values` that a cluster at the feature level `level` knows."""
        supported = {name: value for name, value in values.items() if RULE_LEVELS[name] <= level}
        return self._replace(**supported)

    def encoded(self) -> list[int | str]:
        """Return the fields as a list. Unused parts at the end are left out, as the last release may lack them."""
        return _RULE_LAYOUT.encode(self)


_RULE_LAYOUT = LevelledLayout(DeliveryRules)
RULE_LEVELS = _RULE_LAYOUT.levels
"""The feature level of each field of `DeliveryRules`."""


# The reason codes for dead-lettering or discarding a record.
OVERFLOW = 1
EXPIRED = 2
DELIVERIES = 3
REJECTED = 4
REASONS = {OVERFLOW: "overflow", EXPIRED: "expired", DELIVERIES: "max-deliveries", REJECTED: "rejected"}
"""The reason texts that dead letters carry."""
CANCELLED_REASON = "cancelled"
"""Under this, a queue counts the records that clients have cancelled. They are never dead-lettered."""

DeadLetterRange = tuple[int, int, int]
"""(first, last, reason code) of records to move to the dead-letter queue."""


class Pending(NamedTuple):
    """Consecutive leased records that await an ack. The field names are sent to clients."""

    first: int
    last: int
    consumer: str
    lease_id: int
    deliveries: int
    idle_ms: int
    """The time since the lease began."""
    first_delivery_ms: int
    deadline_ms: int


class Summary(NamedTuple):
    """A subscription's window bounds and record counts."""

    floor: int
    end: int
    leased: int
    returned: int
    delayed: int
    dead_letter_pending: int
    ranges: int
    consumers: int


# Cached so that the ranges of records that one command changes share a RecordState. That halves their memory.
@lru_cache(maxsize=64)
def with_deadline(state: RecordState, until_ms: int) -> RecordState:
    return state._replace(until_ms=until_ms)


@lru_cache(maxsize=64)
def returned(state: RecordState, log_time_ms: int, delay_ms: int = 0, count_delivery: bool = True) -> RecordState:
    """Return the state of a record after it is requeued. Without `count_delivery`, its delivery is undone."""
    deliveries = state.deliveries if count_delivery else state.deliveries - 1
    first_ms = state.first_delivery_ms if deliveries else 0  # undoing the only delivery also clears its time
    if delay_ms > 0:
        kind = DELAYED
        until_ms = min(log_time_ms + delay_ms, NEVER_MS)
    else:
        kind = READY
        until_ms = NEVER_MS
    return RecordState(kind, deliveries, first_ms, until_ms, excused=state.excused, suspicion=state.suspicion)


def moving_state(state: RecordState, until_ms: int = NEVER_MS) -> RecordState:
    """Return the state of a record being moved to another queue. `until_ms` is the end of its delay, if any."""
    delay_end_ms = until_ms if until_ms < NEVER_MS else 0  # 0 means no delay
    return state.with_kind(DEAD_LETTER_PENDING, leased_ms=delay_end_ms)


def unmoved_state(state: RecordState) -> RecordState:
    """Return the state of a record whose move was cancelled, restoring any delay."""
    delay_end_ms = state.leased_ms  # saved there by `moving_state`
    return state.with_kind(DELAYED, delay_end_ms) if delay_end_ms else state.with_kind(READY)


def pending(first: int, last: int, state: RecordState, log_time_ms: int) -> Pending:
    """Describe the leased records first..last for a listing of unacknowledged messages."""
    return Pending(
        first,
        last,
        state.consumer,
        state.lease_id,
        state.deliveries,
        max(0, log_time_ms - state.leased_ms),
        state.first_delivery_ms,
        state.until_ms,
    )
