"""Applies a queue's delivery settings: pause, rate limit, single active consumer and soft leases.

The policy decides how many records may be leased; the dispatcher decides which consumer gets them. The token
bucket is not replicated, so a new leader starts with a full one.
"""

from __future__ import annotations

from functools import partial

from cluster.admission.rates import TokenBucket
from cluster.model.topic_settings import QueueSettings, Settings
from node.dispatch.command_chunks import Waiting
from node.dispatch.dispatcher import ROOM_MAX, Consumers
from node.dispatch.soft_leases import SoftLease
from node.partition.publish import Publishing
from node.records.entries import Command
from node.state.machine import PartitionState
from replication.runtime.environment import Clock


class Serving:
    """The delivery settings and rate limiter of one partition."""

    def __init__(self, settings: Settings, clock: Clock) -> None:
        self._clock = clock
        self.paused = False
        self.single = False
        """Whether the queue has a single active consumer."""
        self.soft = False
        """Whether to use soft leases where possible."""
        self._bucket: TokenBucket | None = None
        self.next_ns: int | None = None
        """When the rate limit allows the next lease; None if it is not blocking delivery."""
        self.go_by(settings)

    def go_by(self, settings: Settings) -> None:
        queue = settings if isinstance(settings, QueueSettings) else QueueSettings()
        self.paused, self.single = queue.paused, queue.single_active_consumer
        self.soft = queue.leases == "soft"
        self.next_ns = None
        rate = queue.max_deliver_records_per_s
        if rate != (self._bucket.rate_per_s if self._bucket is not None else None):
            self._bucket = TokenBucket(rate, self._clock.monotonic_ns()) if rate else None

    def room(self) -> int:
        """Return how many records may be leased now."""
        if self.paused:
            return 0
        if self._bucket is None:
            return ROOM_MAX
        now_ns = self._clock.monotonic_ns()
        room = self._bucket.available(now_ns)
        self.next_ns = None if room else now_ns + self._bucket.whole_ns(now_ns)
        return room

    def grant(
        self, consumers: Consumers, publishing: Publishing, state: PartitionState, settings: Settings
    ) -> tuple[list[Waiting], list[SoftLease]]:
        """Select records to lease. Return LEASE commands, or soft leases to deliver after a leadership check."""
        consumers.now_ms, consumers.retry_ms = publishing.stamp_ms, None
        if not consumers or not (room := self.room()):
            return [], []
        softly = self.soft and consumers.soft.is_open
        next_offset = state.next_offset if softly else publishing.leasable_next
        grants = consumers.choose(next_offset, state.mean_record_bytes(), room, single=self.single)
        self.took(sum(grant.records for grant in grants))
        chosen = [
            SoftLease(
                grant,
                state.shared[grant.consumer.subscription],
                grant.consumer.lease_ms or settings.lease_ms,
                publishing.stamp_ms,
                grant.records,
            )
            for grant in grants
        ]
        return ([], chosen) if softly else ([_in_the_log(consumers, each) for each in chosen], [])

    def lease_softly(self, consumers: Consumers, question: int, *, leads: bool) -> list[Waiting]:
        """Deliver the soft leases that waited for a leadership check.

        Return LEASE commands for those that can no longer be soft, which is all of them if the check failed.
        """
        commands: list[Waiting] = []
        for lease in consumers.soft.answered(question):
            if lease.grant.consumer.detached:
                consumers.not_leased(lease.grant)
            elif leads and consumers.soft.begin(lease):
                consumers.leased_softly(lease.grant)
            else:
                commands.append(_in_the_log(consumers, lease))
        return commands

    def took(self, records: int) -> None:
        """Charge records that are about to be leased to the rate limit."""
        if self._bucket is not None and records:
            self._bucket.take(records, self._clock.monotonic_ns())


def _in_the_log(consumers: Consumers, lease: SoftLease) -> Waiting:
    consumer, ranges = lease.grant.consumer, lease.grant.ranges
    command = [Command.LEASE, consumer.subscription, consumer.consumer_id, lease.lease_ms, ranges]
    return command, partial(consumers.answered, lease.grant)
