"""Applies a queue's delivery settings: pause, rate limit, single active consumer, soft leases and eviction.

The policy decides how many records may be leased; the dispatcher decides which consumer gets them. The token
bucket is not replicated, so it is full after a failover.

A lease that is not soft (node/dispatch/soft_leases.py) is replicated by a LEASE command. *Eviction* removes ready
records that exceed the queue's length limit.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from cluster.model.topic_settings import QueueSettings, Settings
from node.delivery.lease_owners import NO_DEADLINE_MS, is_connection, is_node_owner, is_share_owner
from node.dispatch.command_chunks import QueuedCommand, Waiter, ignore_result
from node.dispatch.consumer import Reservation
from node.dispatch.dispatcher import UNLIMITED_RECORDS, Dispatcher
from node.dispatch.soft_leases import SoftLease
from node.partition.context import PartitionContext
from node.partition.publish import PublishHandler
from node.partition.rate_limits.limiter import RateLimiter, Replica, limits_of
from node.state.commands import lease_expiry
from node.state.commands import leases as lease_commands
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.errors import PlaitError


class DeliveryPolicy:
    """The delivery settings and rate limiter of one partition."""

    __slots__ = (
        "_is_quorum",
        "_offered_next",
        "awaits_priorities",
        "limiter",
        "paused",
        "single",
        "soft",
    )

    def __init__(self, settings: Settings) -> None:
        self.paused = False
        self.awaits_priorities = False
        """Whether leases and evictions are on hold while old records get their exact priorities after an upgrade.
        """
        self.single = False
        """Whether the queue has a single active consumer."""
        self.soft = False
        """Whether to keep leases only in the leader's memory where possible, instead of replicating them."""
        self._offered_next = 0  # the records from this offset on have not been offered to consumers yet
        self.limiter: RateLimiter | None = None
        """Set while this replica leads, and its queue or one of its subscriptions has a rate limit."""
        self.apply_settings(settings)

    def apply_settings(self, settings: Settings) -> None:
        queue = settings if isinstance(settings, QueueSettings) else QueueSettings()
        self.paused = queue.paused
        self.single = queue.single_active_consumer
        self.soft = queue.leases == "soft"
        self._is_quorum = queue.rules.is_quorum

    def update_rate_limits(self, replica: Replica, context: PartitionContext) -> None:
        """The leader calls this when the settings, a subscription's rules or its fair order may have changed."""
        limits = limits_of(replica)
        if limits and self.limiter is None:
            self.limiter = RateLimiter(replica, context)
        if self.limiter is not None:
            self.limiter.set_limits(limits)
        if not limits:
            self.limiter = None

    def allowance(self, subscription: str) -> int:
        """Return how many records of a subscription may be leased now."""
        if self.paused:
            return 0
        return UNLIMITED_RECORDS if self.limiter is None else self.limiter.room(subscription)

    def awaits_permits(self, subscription: str) -> bool:
        """Return whether a rate limit may be about to allow deliveries."""
        return not self.paused and self.limiter is not None and self.limiter.is_asking(subscription)

    def grant(
        self, dispatcher: Dispatcher, publishes: PublishHandler, state: PartitionState, settings: Settings
    ) -> tuple[list[QueuedCommand], list[SoftLease]]:
        """Assign records to consumers, and evict those that exceed the length limit.

        Return (commands to replicate, leases to keep only in memory).

        `publishes.leasable_next` includes uncommitted records, whose lease can follow them in the log. "Drops" are
        the commands that remove records which a full queue stored only to drop or dead-letter them.
        """
        if self._is_quorum and state.shared[QUEUE_SUBSCRIPTION].selected is None:
            # An AMQP quorum queue counts the records that it selects, to give low priorities a turn now and then.
            # Replacing None with 0 turns the counting on.
            state.shared[QUEUE_SUBSCRIPTION].selected = 0
        length = publishes.length
        if self.awaits_priorities:
            if self.limiter is not None:  # its timer fires until it has returned the expired permits
                self.limiter.borrow(publishes.leasable_next, publishes.log_time_ms, is_paused=True)
            return length.pop_drops(), []
        if length.limit is None and not length.has_drops:
            return self._lease(dispatcher, publishes, state, settings)
        commands = length.pop_drops()
        # There are two evictions. The first, before leasing, runs only after a requeue. It does not count
        # new records, because consumers must first get the chance to take them. A record is new if it is neither
        # committed nor was offered by an earlier call, or if it cannot be leased yet.
        committed_end = state.next_offset
        offered_or_committed_end = max(self._offered_next, committed_end)
        first_new = min(offered_or_committed_end, publishes.leasable_next)
        commands += length.evict_requeued(end=first_new)
        leases, soft = self._lease(dispatcher, publishes, state, settings)
        self._offered_next = publishes.leasable_next
        # The second eviction follows the leasing. It waits for the next call if consumers have just taken records,
        # and the AMQP consumers can take still more (`length.credit()`, see `amqp_credit`).
        if (leases or soft) and length.credit():
            return commands + leases, soft
        # Evict only among the records that consumers were offered. With soft leases, those are the committed ones.
        offered = state.next_offset if self.soft else publishes.leasable_next
        return commands + leases + length.evict(offered), soft

    def amqp_credit(self, dispatcher: Dispatcher) -> int:
        """Return how many more records the queue's AMQP consumers can be given now."""
        credit = dispatcher.amqp_credit(QUEUE_SUBSCRIPTION, single=self.single)
        if self.paused:
            return 0
        return credit if self.limiter is None else min(credit, self.limiter.allowance(QUEUE_SUBSCRIPTION))

    def _lease(
        self, dispatcher: Dispatcher, publishes: PublishHandler, state: PartitionState, settings: Settings
    ) -> tuple[list[QueuedCommand], list[SoftLease]]:
        dispatcher.now_ms = publishes.log_time_ms
        dispatcher.retry_ms = None
        limiter = self.limiter
        rooms = None
        if limiter is not None:
            rooms = limiter.borrow(publishes.leasable_next, publishes.log_time_ms, is_paused=self.paused)
        if not dispatcher:  # no consumers
            return [], []
        if self.paused or not dispatcher.may_choose(publishes.proposed_next):
            return [], []
        # `is_open` says whether more leases may be kept in memory now. Soft leases take only committed records.
        softly = self.soft and dispatcher.soft.is_open
        next_offset = state.next_offset if softly else publishes.leasable_next
        reservations = dispatcher.choose(next_offset, state.mean_record_bytes(), rooms, single=self.single)
        commands = []
        soft = []
        for reservation in reservations:
            consumer = reservation.consumer
            lease_ms = consumer.lease_ms or settings.lease_ms
            if limiter is not None:
                limiter.charge(reservation)
            if softly:
                # Only an attached consumer gets a soft lease. A pull request's lease, such as an SQS receipt, must
                # survive a leader change.
                is_soft = is_connection(consumer.consumer_id)
            else:  # Kafka's share consumers can get soft leases even without the setting
                is_soft = _is_soft_share(reservation, dispatcher, state)
            if is_soft:
                shared = state.shared[consumer.subscription]
                soft.append(SoftLease(reservation, shared, lease_ms, publishes.log_time_ms, reservation.records))
            else:
                # In AMQP, a record with a TTL of 0 must not go to a consumer that arrived after it. A consumer is
                # new if it attached in this very millisecond, or is a pull request, whose `attached_ms` is 0.
                is_new_consumer = consumer.attached_ms in (0, publishes.log_time_ms)
                if lease_ms == NO_DEADLINE_MS and is_new_consumer:  # only AMQP leases have no deadline
                    commands += _expire_zero_ttl(reservation, publishes, state)
                command, on_result = _lease_command(dispatcher, reservation, lease_ms)
                if limiter is not None:
                    on_result = partial(self._on_limited_lease, reservation, on_result)
                commands.append((command, on_result))
        return commands, soft

    def deliver_soft_leases(
        self, dispatcher: Dispatcher, state: PartitionState, check_id: int, *, leads: bool
    ) -> list[QueuedCommand]:
        """Deliver the in-memory leases that waited for this node to confirm that it is still the leader.

        `check_id` identifies that confirmation, and `leads` is its result. Return LEASE commands for the leases
        that must be replicated instead. If `leads` is false, that is all of them.
        """
        commands: list[QueuedCommand] = []
        for lease in dispatcher.soft.pop_unconfirmed(check_id):
            if lease.reservation.consumer.detached:
                dispatcher.cancel_reservation(lease.reservation)
            elif leads and _is_current(lease, state) and dispatcher.soft.begin(lease):
                dispatcher.on_soft_leased(lease.reservation)
            else:
                commands.append(_lease_command(dispatcher, lease.reservation, lease.lease_ms))
        return commands

    def _on_limited_lease(self, reservation: Reservation, on_result: Waiter, result: Any) -> None:
        if self.limiter is not None and not isinstance(result, PlaitError):
            _, runs = result
            self.limiter.refund(reservation, [(first, last) for first, last, _ in runs])
        on_result(result)


def _expire_zero_ttl(
    reservation: Reservation, publishes: PublishHandler, state: PartitionState
) -> list[QueuedCommand]:
    """Return a command that expires granted records with a TTL of 0, if they arrived before their consumer.

    Such a record may go only to a consumer that was already waiting. Its TTL is stored as 1 ms, so it must be kept
    from a consumer that attached later in that millisecond, and from basic.get, which never waits.
    """
    if not state.is_queue:
        return []
    is_basic_get = is_node_owner(reservation.consumer.consumer_id)
    # The records below `end` arrived before the consumer.
    end = publishes.proposed_next if is_basic_get else reservation.consumer.stored_before
    ranges = [(first, min(last, end - 1)) for first, last in reservation.ranges if first < end]
    if not ranges:
        return []
    _, highest = ranges[-1]
    has_ttls = state.shared[QUEUE_SUBSCRIPTION].window.attributes.expiry.records
    has_uncommitted = highest >= state.next_offset  # their TTLs are not indexed yet
    if not has_ttls and not has_uncommitted:
        return []
    return [(lease_expiry.expire_early(QUEUE_SUBSCRIPTION, ranges), ignore_result)]


def _is_soft_share(reservation: Reservation, dispatcher: Dispatcher, state: PartitionState) -> bool:
    """Return whether a reservation is for a Kafka share consumer of a topic, and can be a soft lease.

    Such a consumer loses its leases in a failover anyway.
    """
    consumer = reservation.consumer
    first, _ = reservation.ranges[0]
    _, last = reservation.ranges[-1]
    if state.is_queue or not is_share_owner(consumer.consumer_id) or not dispatcher.soft.is_open:
        return False
    shared = state.shared.get(consumer.subscription)
    # The records must be committed, and the log never compacted: only a LEASE command skips removed records.
    if shared is None or last >= state.next_offset or state.compaction:
        return False
    # `uncommitted` has the offsets of aborted and of open transactions. Only a LEASE command skips those records.
    return not any(offsets.overlapping(first, last) for offsets in shared.uncommitted or ())


def _is_current(lease: SoftLease, state: PartitionState) -> bool:
    """Return whether the lease's subscription still exists, and its log was never compacted.

    Only a LEASE command skips the records that compaction has removed.
    """
    return state.shared.get(lease.reservation.consumer.subscription) is lease.shared and not state.compaction


def _lease_command(dispatcher: Dispatcher, reservation: Reservation, lease_ms: int) -> QueuedCommand:
    consumer = reservation.consumer
    command = lease_commands.lease(consumer.subscription, consumer.consumer_id, lease_ms, reservation.ranges)
    # Optional arguments are added only where needed, which keeps the entry short.
    if dispatcher.large:  # the reservation used the higher in-flight limits
        command += [consumer.whole_groups, dispatcher.large]
    elif consumer.whole_groups:
        command.append(consumer.whole_groups)
    return command, partial(dispatcher.on_lease_result, reservation)
