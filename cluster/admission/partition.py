"""Admission control: the partition leader admits, queues or refuses each publish before proposing it.

The checks run in order: node pressure, rate, backlog, in-flight limits. New publishes cannot bypass the fair
queue. The caller supplies monotonic time and the committed backlog.

A publish larger than a limit is admitted when it has that limit to itself. Otherwise it would block the partition
forever.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from cluster.admission.fair_queue import FairQueue, Waiter
from cluster.admission.in_flight import InFlight
from cluster.admission.limits import Backlog, NodePressure, PartitionLimits, Storage
from cluster.admission.outcomes import (
    STORAGE_REASONS,
    Admit,
    Evict,
    Outcome,
    Permit,
    Reason,
    Refuse,
    Wait,
    WaitResult,
)
from cluster.admission.rates import DrainMeter
from plait.common.token_bucket import TokenBucket
from replication.runtime.environment import NS_PER_MS

WAIT_MS_MAX = 30_000
"""Maximum wait for admission, even if the client allows more."""
NODE_RETRY_MS = 20
"""Polling interval for publishes blocked by the node's disk or memory."""
STORAGE_FULL_RETRY_MS = 5_000
"""Suggested retry delay when the disk is nearly full."""
BACKLOG_RETRY_MS = 500
"""Suggested retry delay when the backlog is full or memory is short."""
RETRY_MS_MIN = 10
"""Minimum suggested retry delay."""
RETRY_MS_MAX = 60_000
"""Maximum suggested retry delay."""

_NODE_REASONS: tuple[Reason, ...] = ("storage_full", "storage_busy", "memory", "node_in_flight")
_QUEUE_REASONS: tuple[Reason, ...] = (
    "producer_queue",
    "partition_queue",
    "node_queue",
    "link_queue",
    "client_queue",
)
_LONG_REASONS: tuple[Reason, ...] = ("backlog", "rate", "memory", "storage_full")
"""Conditions that may block a publish indefinitely."""


class PartitionAdmission:
    def __init__(
        self,
        limits: PartitionLimits,
        node: NodePressure,
        now_ns: int,
        group: int = 0,
        replicas_storage: Callable[[], Storage] = lambda: "none",
    ) -> None:
        """`replicas_storage` returns the disk pressure of a majority of the partition's replicas."""
        self.limits = limits
        self._node = node
        self._group = group
        self._replicas_storage = replicas_storage
        self._records_bucket = _bucket(limits.records_per_s, now_ns)
        self._bytes_bucket = _bucket(limits.bytes_per_s, now_ns)
        self.limits_backlog = limits.backlog_records is not None or limits.backlog_bytes is not None
        """Whether a backlog limit is set, so that the caller must measure the backlog."""
        self._waiters = FairQueue()
        self._drain = DrainMeter()
        self._in_flight = InFlight(limits, node)
        self._next_ticket = 1
        self._shed: list[tuple[str, WaitResult]] = []
        """(client, refusal) for each publish pushed out of the full wait queue, until `tick` reports it."""
        self._reason: Reason = "in_flight"
        """Why the head of the queue is blocked."""
        self._retry_ns: int | None = None
        """When to check again whether waiting publishes can be admitted. None means no timed check."""

    def set_limits(self, limits: PartitionLimits, now_ns: int) -> None:
        """Change the limits. Waiting publishes are reconsidered on the next `tick`."""
        before, self.limits = self.limits, limits
        self.limits_backlog = limits.backlog_records is not None or limits.backlog_bytes is not None
        if limits.records_per_s != before.records_per_s:
            self._records_bucket = _bucket(limits.records_per_s, now_ns)
        if limits.bytes_per_s != before.bytes_per_s:
            self._bytes_bucket = _bucket(limits.bytes_per_s, now_ns)
        self._in_flight.set_limits(limits)
        self._retry_ns = 0

    @property
    def permits_held(self) -> int:
        return len(self._in_flight)

    @property
    def in_flight_bytes(self) -> int:
        """Bytes in flight. A publish larger than the limit counts as the limit."""
        return self._in_flight.charged_bytes

    @property
    def waiting(self) -> int:
        return len(self._waiters)

    def next_deadline_ns(self) -> int | None:
        """Return when `tick` is next due: 0 for immediately, or None if no tick is needed."""
        if self._shed:
            return 0
        if not self._waiters.waiting_bytes:
            return None
        first = self._waiters.next_deadline_ns()
        if first is None or self._retry_ns is None:
            return first
        return min(first, self._retry_ns)

    # Incoming publishes

    def request(
        self,
        now_ns: int,
        owner: str,
        producer: str,
        records: int,
        size_bytes: int,
        backlog: Backlog,
        max_wait_ms: int,
        via_node: int = 0,
    ) -> Outcome:
        """Admit, queue or refuse a publish.

        `owner` identifies the client for `cancel_owner`, `producer` is the unit of fair queueing, and `via_node`
        is the forwarding node, or 0 for a local client. A `max_wait_ms` of 0 disables queueing.

        After a Wait, call `tick` at `next_deadline_ns` and whenever a full backlog shrinks.
        """
        assert records > 0, "a publish without records"
        assert size_bytes > 0, "a publish without bytes"
        blocked = self._blocked(now_ns, records, size_bytes, backlog)
        if blocked is None and not self._waiters.waiting_bytes:
            return self._admit(now_ns, records, size_bytes, backlog)
        reason = blocked or self._reason
        if max_wait_ms <= 0 or self._never_waits(reason):
            return self._refuse(now_ns, reason, self._waiters.bytes_ahead(producer, size_bytes), size_bytes)
        waiter = Waiter(
            ticket=self._next_ticket,
            owner=owner,
            producer=producer,
            records=records,
            size_bytes=size_bytes,
            cost_bytes=min(size_bytes, self.limits.in_flight_bytes),
            deadline_ns=now_ns + min(max_wait_ms, WAIT_MS_MAX) * NS_PER_MS,
            via_node=via_node,
        )
        return self._enqueue(now_ns, waiter, reason)

    def has_room(self, now_ns: int, records: int, size_bytes: int, backlog: Backlog) -> bool:
        """Return whether publishes of this total would all be admitted at once, and none be throttled."""
        if self._waiters.waiting_bytes or self._records_bucket or self._bytes_bucket:
            return False
        held, limits = self._projected_backlog(backlog), self.limits
        return (
            (limits.backlog_records is None or held.records + records <= limits.backlog_records)
            and (limits.backlog_bytes is None or held.size_bytes + size_bytes <= limits.backlog_bytes)
            and self._blocked(now_ns, records, size_bytes, backlog) is None
        )

    def _enqueue(self, now_ns: int, waiter: Waiter, reason: Reason) -> Outcome:
        refused = self._check_can_wait(now_ns, waiter, reason)
        if refused is not None:
            return refused
        self._next_ticket += 1
        first = not len(self._waiters)
        self._waiters.add(waiter)
        self._node.wait_budget.charge(waiter)
        if first:
            self._schedule_recheck(now_ns, reason)
        return Wait(waiter.ticket, reason, waiter.deadline_ns)

    def _check_can_wait(self, now_ns: int, waiter: Waiter, reason: Reason) -> Refuse | None:
        size_bytes = waiter.size_bytes
        ahead_bytes = self._waiters.bytes_ahead(waiter.producer, size_bytes)
        if self._waiters.producer_full(waiter.producer):
            return self._refuse(now_ns, "producer_queue", ahead_bytes, size_bytes, reason)
        if now_ns + self._estimate_ns(now_ns, reason, ahead_bytes, size_bytes) > waiter.deadline_ns:
            return self._refuse(now_ns, reason, ahead_bytes, size_bytes)
        full = self._node.wait_budget.refusal_reason(waiter, long=reason in _LONG_REASONS)
        if full is not None:
            return self._refuse(now_ns, full, ahead_bytes, size_bytes, reason)
        if not self._shed_for(now_ns, waiter):
            return self._refuse(now_ns, "partition_queue", ahead_bytes, size_bytes, reason)
        return None

    def _shed_for(self, now_ns: int, waiter: Waiter) -> bool:
        """Make room for `waiter` by refusing publishes of producers with more bytes queued. Return success."""
        while self._waiters.full_for(waiter.size_bytes):
            own_bytes = self._waiters.waiting_bytes_of(waiter.producer) + waiter.size_bytes
            newest = self._waiters.heaviest(own_bytes)
            if newest is None:
                return False
            self._dequeue(newest.ticket)
            refusal = self._refuse(now_ns, "partition_queue", self._waiters.waiting_bytes, newest.size_bytes)
            self._shed.append((newest.owner, WaitResult(newest.ticket, refusal)))
        return True

    # Completion and cancellation

    def release(self, now_ns: int, permits: Iterable[Permit], backlog: Backlog) -> list[WaitResult]:
        """Release the permits of committed or failed publishes, then serve the queue.

        `backlog` must reflect all these publishes. Release permits of entries applied together in one call, or
        call `release_permit` for each before one `tick`. A publish that is in the backlog and still holds its
        permit would count twice.
        """
        for permit in permits:
            self.release_permit(now_ns, permit)
        return self.tick(now_ns, backlog) if self._shed or len(self._waiters) else []

    def release_permit(self, now_ns: int, permit: Permit) -> None:
        """Free a finished publish's in-flight capacity. The next `tick` offers it to waiting publishes."""
        if permit.held:
            self._in_flight.release(permit)
            self._drain.drained(permit.charged_bytes, now_ns, busy=len(self._in_flight) > 0)
            self._retry_ns = 0

    def cancel(self, ticket: int) -> bool:
        """Cancel a queued publish. Return False if it was already resolved or cancelled."""
        if self._dequeue(ticket):
            self._retry_ns = 0  # the next publish may be small enough to fit
            return True
        shed = len(self._shed)
        self._shed = [each for each in self._shed if each[1].ticket != ticket]
        return len(self._shed) < shed

    def cancel_owner(self, owner: str) -> int:
        """Cancel the waiting publishes of the client `owner`, and return how many there were."""
        tickets = [
            *self._waiters.tickets_of(owner),
            *(a.ticket for shed_owner, a in self._shed if shed_owner == owner),
        ]
        return sum(self.cancel(ticket) for ticket in tickets)

    def close(self) -> list[int]:
        """Free all in-flight capacity when leadership is lost, and return the ids of the waiting publishes."""
        tickets = [*(result.ticket for _, result in self._shed), *self._waiters.all()]
        self._shed.clear()
        for ticket in self._waiters.all():
            self._dequeue(ticket)
        for permit in self._in_flight.all():
            self._in_flight.release(permit)
        return tickets

    def tick(self, now_ns: int, backlog: Backlog) -> list[WaitResult]:
        """Admit the queued publishes that now fit, and refuse those that timed out."""
        results = [result for _, result in self._shed]
        self._shed.clear()
        for expired in self._waiters.pop_expired(now_ns):
            self._node.wait_budget.refund(expired)
            refusal = self._refuse(now_ns, self._reason, self._waiters.waiting_bytes, expired.size_bytes)
            results.append(WaitResult(expired.ticket, refusal))
        while (waiter := self._waiters.next()) is not None:
            blocked = self._blocked(now_ns, waiter.records, waiter.size_bytes, backlog)
            if blocked is None:
                self._waiters.take(waiter)
                self._node.wait_budget.refund(waiter)
                admitted = self._admit(now_ns, waiter.records, waiter.size_bytes, backlog)
                results.append(WaitResult(waiter.ticket, admitted))
            elif self._never_waits(blocked):
                self._dequeue(waiter.ticket)
                results.append(WaitResult(waiter.ticket, self._refuse(now_ns, blocked, 0, waiter.size_bytes)))
            else:
                self._schedule_recheck(now_ns, blocked)
                break
        return results

    def resource_refusal(self) -> Refuse | None:
        """Return the refusal for data that no queue limit applies to, if disk space or memory is short."""
        reason = self._scarce_resource(Backlog(0, 0))
        if reason is None:
            return None
        return Refuse(reason, STORAGE_FULL_RETRY_MS if reason in STORAGE_REASONS else NODE_RETRY_MS)

    def refuse_as_full(self, now_ns: int) -> Refuse:
        """Count and return a refusal by a length limit that the caller checks."""
        return self._refuse(now_ns, "backlog", 0, 0)

    # Limit checks

    def _blocked(self, now_ns: int, records: int, size_bytes: int, backlog: Backlog) -> Reason | None:
        """Return the limit that blocks a publish, ignoring queue order, or None if the publish fits."""
        if reason := self._scarce_resource(backlog):
            return reason
        if (self._records_bucket or self._bytes_bucket) and self._rate_wait_ns(now_ns) > 0:
            return "rate"
        if self.limits_backlog and not self.limits.evicts and self._excess(records, size_bytes, backlog) != (0, 0):
            return "backlog"
        return self._in_flight.blocks(size_bytes)

    def _scarce_resource(self, backlog: Backlog) -> Reason | None:
        """Return the shortage of disk or memory that blocks writes, if there is one."""
        node = self._node
        if node.peer_disk_pressure and self._disk_blocks(self._replicas_storage(), backlog):
            return "replicas_full"
        if node.storage != "none":
            if node.storage == "busy":
                return "storage_busy"
            if self._disk_blocks(node.storage, backlog):
                return "storage_full"
        return "memory" if node.memory_percent >= 100 else None

    def storage_refusal(self, backlog: Backlog) -> Refuse | None:
        reason = self._scarce_resource(backlog)
        return Refuse(reason, STORAGE_FULL_RETRY_MS) if reason in STORAGE_REASONS else None

    def lacks_disk_space(self, backlog: Backlog) -> bool:
        """Return whether publishes are refused because no majority of the replicas has space."""
        node = self._node
        is_short = node.storage != "none" or bool(node.peer_disk_pressure)
        return is_short and self._disk_blocks(self._replicas_storage(), backlog)

    def _disk_blocks(self, storage: Storage, backlog: Backlog) -> bool:
        return storage == "critical" or (storage == "low" and not self._frees_space(backlog))

    def _never_waits(self, reason: Reason) -> bool:
        # Refuse immediately when disks are full, or when the backlog is full and the policy is not "block".
        if reason == "storage_full":
            return self._group not in self._node.transferring  # wait for the leadership transfer
        return reason == "replicas_full" or (reason == "backlog" and self.limits.overflow != "block")

    def _admit(self, now_ns: int, records: int, size_bytes: int, backlog: Backlog) -> Admit | Evict:
        evict_records = evict_bytes = 0
        if self.limits.evicts:
            evict_records, evict_bytes = self._evictions(records, size_bytes, backlog)
        permit = self._in_flight.admit(records, size_bytes, evict_records, evict_bytes)
        self._drain.admitted(now_ns)
        debt_ns = 0
        if self._records_bucket is not None:
            debt_ns = self._records_bucket.take(records, now_ns)
        if self._bytes_bucket is not None:
            debt_ns = max(debt_ns, self._bytes_bucket.take(size_bytes, now_ns))
        throttle_ms = _ceil_ms(debt_ns) if debt_ns else 0
        if evict_records or evict_bytes:
            to_dead_letter = self.limits.overflow == "dead-letter"
            left = self._projected_backlog(backlog)
            keeps = left.records if evict_records else None, left.size_bytes if evict_bytes else None
            return Evict(evict_records, evict_bytes, keeps, to_dead_letter, permit, throttle_ms)
        return Admit(permit, throttle_ms)

    def _projected_backlog(self, backlog: Backlog) -> Backlog:
        """Return the backlog as it will be once all in-flight publishes are applied."""
        pending = self._in_flight
        return Backlog(
            max(backlog.records + pending.pending_records, 0), max(backlog.size_bytes + pending.pending_bytes, 0)
        )

    def _excess(self, records: int, size_bytes: int, backlog: Backlog) -> tuple[int, int]:
        """Return the (records, bytes) by which a publish would exceed the backlog limits."""
        held = self._projected_backlog(backlog)
        return (
            _over(held.records, records, self.limits.backlog_records),
            _over(held.size_bytes, size_bytes, self.limits.backlog_bytes),
        )

    def _evictions(self, records: int, size_bytes: int, backlog: Backlog) -> tuple[int, int]:
        excess_records, excess_bytes = self._excess(records, size_bytes, backlog)
        low = self._node.storage == "low" or (
            bool(self._node.peer_disk_pressure) and self._replicas_storage() == "low"
        )
        if low:  # evict at least as much as the publish adds
            held = self._projected_backlog(backlog)
            excess_records = max(excess_records, min(records, held.records))
            excess_bytes = max(excess_bytes, min(size_bytes, held.size_bytes))
        return excess_records, excess_bytes

    def _frees_space(self, backlog: Backlog) -> bool:
        """Return whether a publish needs no net disk space because it evicts older records."""
        return self.limits.overflow == "drop-oldest" and self._projected_backlog(backlog).records > 0

    # Wait estimates

    def _rate_wait_ns(self, now_ns: int) -> int:
        wait_ns = 0
        if self._records_bucket is not None:
            wait_ns = self._records_bucket.wait_ns(now_ns)
        if self._bytes_bucket is not None:
            wait_ns = max(wait_ns, self._bytes_bucket.wait_ns(now_ns))
        return wait_ns

    def _estimate_ns(self, now_ns: int, reason: Reason, ahead_bytes: int, size_bytes: int) -> int:
        """Estimate how long a publish will wait behind `ahead_bytes`. Return 0 if unknown."""
        if reason == "rate":
            wait_ns = self._rate_wait_ns(now_ns)
            if self._bytes_bucket is not None:
                wait_ns += self._bytes_bucket.time_ns(ahead_bytes)
            return wait_ns
        if reason == "in_flight":
            over_bytes = self._in_flight.charged_bytes + ahead_bytes + size_bytes - self.limits.in_flight_bytes
            return self._drain.estimate_ns(max(over_bytes, 0), now_ns)
        return 0

    def _refuse(
        self, now_ns: int, reason: Reason, ahead_bytes: int, size_bytes: int, blocked: Reason | None = None
    ) -> Refuse:
        """Count and build a refusal. If the wait queue is full, `blocked` is the limit that caused the wait."""
        refused = self._node.refused
        refused[reason] = refused.get(reason, 0) + 1
        if reason in STORAGE_REASONS:
            return Refuse(reason, STORAGE_FULL_RETRY_MS)
        waited_for = (blocked or self._reason) if reason in _QUEUE_REASONS else reason
        if waited_for in _LONG_REASONS and waited_for != "rate":
            return Refuse(reason, BACKLOG_RETRY_MS)
        retry_after_ms = _ceil_ms(self._estimate_ns(now_ns, waited_for, ahead_bytes, size_bytes))
        return Refuse(reason, min(max(retry_after_ms, RETRY_MS_MIN), RETRY_MS_MAX))

    def _schedule_recheck(self, now_ns: int, reason: Reason) -> None:
        """Record why the head of the queue is blocked, and schedule the next check."""
        self._reason = reason
        if reason == "rate":
            self._retry_ns = now_ns + self._rate_wait_ns(now_ns)
        elif reason in _NODE_REASONS:
            self._retry_ns = now_ns + NODE_RETRY_MS * NS_PER_MS
        else:  # a release or a smaller backlog triggers the next check
            self._retry_ns = None

    def _dequeue(self, ticket: int) -> bool:
        waiter = self._waiters.remove(ticket)
        if waiter is None:
            return False
        self._node.wait_budget.refund(waiter)
        return True


def _bucket(rate_per_s: int | None, now_ns: int) -> TokenBucket | None:
    return TokenBucket(rate_per_s, now_ns) if rate_per_s is not None else None


def _over(held: int, more: int, limit: int | None) -> int:
    """Return how far `held + more` exceeds the limit, with `more` capped at the limit."""
    return 0 if limit is None else max(held + min(more, limit) - limit, 0)


def _ceil_ms(duration_ns: int) -> int:
    return -(-duration_ns // NS_PER_MS)
