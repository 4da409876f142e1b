"""A consumer as the partition leader sees it, and the records granted and delivered to it."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from msgspec import Struct, field

from node.delivery.lease_owners import NO_DEADLINE_MS, connection_of
from node.dispatch.credit_shares import Share, ShareChange, ShareReport
from node.dispatch.poison_isolation import Isolation
from plait.wire.batch import RecordRun
from plait.wire.errors import PlaitError
from replication.machine.interface import Range


class LeasedRun(NamedTuple):
    """Consecutive records leased to a consumer, with their lease id and delivery count."""

    lease_id: int
    deliveries: int
    run: RecordRun
    isolation_ms: int = 0
    """For a suspected poison message leased alone, how long to pause the consumer's other partitions."""


UNRANKED = -1
"""Placeholder for a new consumer's attach time (`since_ms`), which the partition leader fills in."""


class DispatchOptions(NamedTuple):
    """Options that determine how a consumer competes with the queue's other consumers."""

    priority: int = 0
    """A consumer gets messages only while no consumer with a higher priority can take more."""
    since_ms: int = 0
    """When the consumer first attached, as recorded by partition 0 so that all partitions agree. Among consumers
    of equal priority, the oldest becomes the single active consumer.
    """
    exclusive: bool = False
    """Whether this must be the queue's only consumer."""


DEFAULT_DISPATCH_OPTIONS = DispatchOptions()


class Consumer(Struct):
    """One consumer of one subscription, at one partition.

    A pull request ("receive request") is a consumer too, for as long as it lasts.
    """

    consumer_id: str
    """The lease owner's id (node/delivery/lease_owners.py)."""
    subscription: str
    prefetch: int
    """Maximum unacknowledged records in this partition."""
    lease_ms: int
    deliver: Callable[[list[LeasedRun]], None]
    """Receives leased records, or an empty list when one of this consumer's leases has timed out."""
    on_closed: Callable[[PlaitError], None]
    options: DispatchOptions = DEFAULT_DISPATCH_OPTIONS
    whole_groups: bool = False
    """Whether a lease takes as many records of a message group as it can, instead of one."""
    whole_batches: bool = False
    """Whether a lease of new records goes on to the end of its last batch, even beyond `prefetch`."""
    batch_records_max: int = 0
    """The largest batch that a receive request may get, or 0 for no such limit. It shrinks when a selected record
    is near its delivery limit, so that a poison message fails few others (poison_isolation.py).
    """
    attached_ms: int = 0
    """The log time at which the consumer attached, or 0 for a receive request."""
    stored_before: int = 0
    """The end offset of the subscription's window when the consumer attached, so earlier records predate it.

    AMQP's TTL of 0 means "deliver at once or never", so the consumer came too late for an earlier such record.
    """
    reserved: int = 0
    """The number of records picked for it whose leases are not replicated yet. They count against `prefetch`."""
    soft_records: int = 0
    """The total of records delivered to it under soft leases, which exist only in the leader's memory."""
    acking: int = 0
    """The number of its leased records whose ack is proposed. They no longer count against `prefetch`."""
    paused: bool = False
    """Whether new leases are withheld, and the records that are already leased to it are held back too."""
    throttled: bool = False
    """Whether new leases are withheld because the client's prefetch buffer is full."""
    detached: bool = False
    """Whether it has left, or a reattached consumer with the same id has replaced it."""
    isolation: Isolation = field(default_factory=Isolation)
    """Limits its deliveries, so that it processes each suspected poison message alone."""
    share: Share | None = None
    """Set if `prefetch` is a share of the consumer's credit pool, and so may be 0 for a while."""

    def change_share(self, change: ShareChange, report: Callable[[ShareReport], None]) -> None:
        """Apply a change from the consumer's node. The first one turns `prefetch` into a share."""
        if self.share is None:
            self.share = Share(report, serial=0)
        if change.serial <= self.share.serial:  # it was sent again
            return
        self.share.serial = change.serial
        self.prefetch = change.limit
        if change.is_pool_empty and self.share.wants_credit:
            self.share.is_pool_empty = True

    @property
    def only_claims(self) -> bool:
        """Whether it gets no records but those that it claims."""
        return not self.prefetch and self.share is None

    @property
    def has_untimed_leases(self) -> bool:
        """Whether its leases have no deadline, so that it holds records until it settles them, as in AMQP."""
        return self.lease_ms == NO_DEADLINE_MS

    @property
    def rank(self) -> tuple[int, int, tuple[int, ...]]:
        """Sort key for choosing the single active consumer: highest priority first, then oldest.

        The numbers that identify the consumer's connection break ties.
        """
        return -self.options.priority, self.options.since_ms, connection_of(self.consumer_id)


Delivered = tuple[int, int]
"""The (lease id, offset) of the last record delivered to a consumer."""
NOTHING_DELIVERED: Delivered = (-1, -1)


class Reservation(Struct, eq=False):
    """Records that the leader has selected to lease to a consumer."""

    consumer: Consumer
    ranges: list[Range]
    records: int
