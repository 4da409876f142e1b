"""Assigns a partition's records to consumers with credit, and delivers them once they are leased.

The dispatcher's state is not replicated: a new leader starts without consumers, and they reattach. A reattaching
consumer reports the last record it received, and its later leased records are sent again under the same leases.

A record goes through three stages. `choose` reserves it for a consumer. The leader proposes the `Reservation`
as a lease. When that has committed, the record waits as a `_PendingDelivery` until it has been read and sent. A
consumer's credit is the unused part of its prefetch. `proposed_next` is the offset after the last record that the
leader has proposed, whether or not it has committed. A "turn" is one pass of the leader over its pending work.

A subscription's `window` holds the state of its unsettled records. Those from `window.end` on were never
delivered, and `window.ready` has the earlier ones that can be delivered now.

AMQP consumers are recognized by their untimed leases, and a basic.get request by `is_node_owner`. In a "fair"
queue, tenants take turns, so records may be delivered out of offset order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import structlog
from msgspec import Struct, field
from msgspec.structs import replace

from node.delivery.inflight_window import InflightWindow
from node.delivery.lease_owners import is_connection, is_node_owner
from node.delivery.record_state import HELD, LEASED, READY
from node.delivery.subscription import LeaseItem, SharedSubscription
from node.dispatch.command_chunks import Waiter
from node.dispatch.consumer import NOTHING_DELIVERED, UNRANKED, Consumer, Delivered, LeasedRun, Reservation
from node.dispatch.lease_selector import LeaseSelector
from node.dispatch.poison_isolation import BatchRoom, fit_batch, is_suspect_for, isolation_ms
from node.dispatch.soft_leases import SoftLeases
from node.records.archive_cache import RETRY_MS
from node.records.cache import RecordCache
from node.records.tiered_log import TieredLog
from node.state.commands.declaration import ENTRY_RANGES_MAX
from node.structures.ranges import Range, subtract
from plait.wire.errors import NotFound, PlaitError
from replication.runtime.empty_deque import EMPTY_DEQUE
from replication.runtime.environment import Tasks

_logger = structlog.get_logger("plait.partition")

UNLIMITED_RECORDS = 1 << 62
"""The number of records that may be leased when no rate limit applies."""
UNREAD_BYTES_MAX = 4 << 20
"""A partition stops leasing records while more than about this many leased bytes wait to be read from disk."""
RESERVATION_BYTES = 1 << 20
"""Maximum bytes assigned to one consumer at a time, estimated from the backlog's mean record size."""
WINDOW_RETRY_MS = 1_000
"""How often a subscription at its in-flight limit is checked. The limit rises, without notice, when the node has
memory to spare again.
"""
TENANTS_RETRY_MS = 50
"""How often a fair queue is checked while its deliveries wait for the tenants of its backlog to be read."""
INTERLEAVE_RECORDS_MAX = 32
"""Up to this many records are assigned one at a time to AMQP consumers. More are divided into ranges, which is
cheaper than a lease for each record.
"""


class _ConsumerPool(Struct):
    """The consumers of one subscription, in round-robin order."""

    shared: SharedSubscription
    selector: LeaseSelector
    consumers: dict[str, Consumer] = field(default_factory=dict)
    ranked: bool = False
    """Whether any consumer has attached with a non-zero priority."""
    has_shares: bool = False
    """Whether any consumer has had a share of a credit pool."""
    granted_ms: int = 0
    """When a consumer was last assigned records."""
    polled_ms: int = 0
    """When the last pull request ended."""
    archive_problem: str = ""
    """Why the next records cannot be downloaded from the archive, or an empty string."""
    requeuing: list[LeaseItem] = field(default_factory=list)
    """The records whose requeue this turn proposes, if their next lease may follow it in the same round."""

    def active(self) -> list[Consumer]:
        """Return the single active consumer, and any requests of AMQP's basic.get.

        No consumer is active while another still holds records, since requeuing those would break the order.
        As in RabbitMQ, the records of cancelled AMQP consumers are ignored, as they may be kept for a long time.
        """
        gets = [consumer for name, consumer in self.consumers.items() if is_node_owner(name)]
        candidates = [
            consumer
            for name, consumer in self.consumers.items()
            if not consumer.only_claims and not is_node_owner(name)
        ]
        first = min(candidates, key=lambda consumer: consumer.rank, default=None)
        if first is None:
            return gets
        # `first` has the best rank. It becomes active only once the other consumers are done with their records.
        own_reserved = sum(consumer.reserved for consumer in (first, *gets))
        if self.selector.reserved_count != own_reserved:  # another consumer is about to get records
            return gets
        holders = (
            name for name in self.shared.window.leases.holders() if name not in self.shared.window.cancelled
        )
        if any(name != first.consumer_id and not is_node_owner(name) for name in holders):
            return gets  # another consumer still holds records
        return gets if self.shared.others_have_uncommitted_acks(first.consumer_id) else [first, *gets]


class _PendingDelivery(Struct):
    """Leased records waiting to be delivered. `first` advances as they are read."""

    consumer_id: str
    subscription: str
    lease_id: int
    first: int
    last: int
    deliveries: int


def _one_record_per_turn(with_credit: Sequence[tuple[Consumer, int]], records: int) -> list[tuple[Consumer, int]]:
    """Deal out `records` in round robin among (consumer, credit) pairs. Return (consumer, 1) for each record."""
    turns = []
    for round_number in range(records):
        for consumer, credit in with_credit:
            if credit > round_number:
                turns.append((consumer, 1))
    return turns[:records]


def _ignore(*_: object) -> None:
    pass


class Dispatcher:
    """Tracks one partition's consumers and distributes records among them."""

    def __init__(self, name: str, source: RecordCache, tasks: Tasks) -> None:
        self._name = name
        self._source = source
        self._tasks = tasks
        self._pools: dict[str, _ConsumerPool] = {}
        # The deliveries that wait for a read from disk. The consumers' credit bounds their number.
        self._pending: deque[_PendingDelivery] = EMPTY_DEQUE
        # Maps a paused consumer's id to the deliveries that wait until it resumes. No list is empty.
        self._held_back: dict[str, list[_PendingDelivery]] = {}
        self._reading = False  # whether the task `_deliver_from_disk` is running
        self.on_undecodable: Callable[[str, LeaseItem], None] = _ignore
        """Called with leased records of a topic subscription that cannot be decoded and must be dropped."""
        self.soft = SoftLeases(self.deliver_lease)
        self.on_caught_up: Callable[[], object] = lambda: None
        """Called when leasing can resume after it was paused for disk reads to catch up."""
        self.on_window_full: Callable[[], object] = lambda: None
        """Called when a subscription's in-flight limit begins to hold back records."""
        self.tiered: TieredLog | None = None
        """A topic's log, whose oldest records may be only in the archive. None for a queue."""
        self._is_waiting_for_disk = False  # whether leasing is paused until disk reads have caught up
        self._in_flight: dict[Reservation, None] = {}  # reservations that have neither been leased nor failed
        self._ranges_left = ENTRY_RANGES_MAX  # the work budget: how many more offset ranges this turn may lease
        self._room = 0  # how many more records the rate limit allows the current subscription in this turn
        self._has_rate_limit = False
        self._last_attach_ms = 0
        self._timed_out: dict[str, Consumer] = {}  # by id, the consumers yet to be told of a lease timeout
        self.watched: dict[str, Consumer] = {}
        """By id, the consumers whose shares `report_shares` must look at."""
        self.allows_large_windows: Callable[[], bool] = lambda: False
        self.large = False
        """Whether the last `choose` used the higher in-flight limits. Its lease commands must then say so too."""
        self.now_ms = 0
        """The leader's current time, set before each call of `choose`."""
        self.retry_ms: int | None = None
        """When to call `choose` again, if deliveries wait for room in a window, a scan of tenants, a download
        from the archive or the isolation of a suspected poison message, or if a share is about to ask for credit.
        """
        self.delivered_records = 0
        self.redelivered_records = 0

    def __bool__(self) -> bool:
        """Return whether any consumer is attached."""
        for pool in self._pools.values():  # noqa: SIM110  # a generator is several times slower
            if pool.consumers:
                return True
        return False

    @property
    def has_unreplicated_leases(self) -> bool:
        return bool(self._in_flight) or bool(self.soft)

    def may_choose(self, proposed_next: int) -> bool:
        """Return False if `choose` would certainly find no record."""
        for pool in self._pools.values():
            window = pool.shared.window
            if not pool.consumers:
                continue
            if window.end < proposed_next or window.ready.count or pool.selector.is_limited or pool.requeuing:
                return True
        return False

    def needs_turn(self, proposed_next: int) -> bool:
        return bool(self._timed_out or self._held_back or self.watched) or self.may_choose(proposed_next)

    def add(
        self,
        consumer: Consumer,
        shared: SharedSubscription,
        delivered: Delivered = NOTHING_DELIVERED,
        log_time_ms: int = 0,
    ) -> None:
        """Attach or reattach a consumer, and resend the records leased to it after `delivered`."""
        if consumer.options.since_ms == UNRANKED:  # rank it after all attached consumers, despite clock skew
            consumer.options = consumer.options._replace(since_ms=max(log_time_ms, self._last_attach_ms + 1))
        self._last_attach_ms = max(self._last_attach_ms, consumer.options.since_ms)
        pool = self._pools.get(consumer.subscription)
        if pool is None:
            pool = _ConsumerPool(shared, LeaseSelector(shared))
            self._pools[consumer.subscription] = pool
            shared.on_timeout = self._note_timeout
        name = consumer.consumer_id
        before = pool.consumers.get(name)
        if before is not None:
            before.detached = True
        pool.consumers[name] = consumer
        consumer.attached_ms = log_time_ms
        consumer.stored_before = shared.window.end
        for (
            reservation
        ) in self._in_flight:  # reservations from before the reattach still count against the prefetch
            if reservation.consumer.consumer_id == name and reservation.consumer is not consumer:
                reservation.consumer = consumer
                consumer.reserved += reservation.records
        if consumer.options.priority != 0:
            pool.ranked = True
        if consumer.share is not None:
            self.watch(consumer)
        self._held_back.pop(name, None)
        self._pending = deque(delivery for delivery in self._pending if delivery.consumer_id != name)
        held = shared.held_by(name, *delivered)
        self._pending.extend(_PendingDelivery(name, consumer.subscription, *run) for run in held)
        if held:
            self._deliver_soon()

    def remove(self, consumer: Consumer) -> None:
        """Detach a consumer. Its leases remain until a command releases them."""
        consumer.detached = True
        pool = self._pools.get(consumer.subscription)
        if pool is not None and pool.consumers.get(consumer.consumer_id) is consumer:
            del pool.consumers[consumer.consumer_id]
            self._held_back.pop(consumer.consumer_id, None)
            is_in_use = self._pending or self._held_back or bool(self)
            if not is_in_use:
                # These containers are already empty, but keep their memory until they are cleared or replaced.
                self._pending = EMPTY_DEQUE
                pool.consumers.clear()
                if not self._in_flight:
                    self._in_flight = {}

    def _note_timeout(self, consumer_id: str) -> None:
        if (consumer := self.find(consumer_id)) is not None:
            self._timed_out[consumer_id] = consumer

    def report_timeouts(self) -> None:
        """Report lease timeouts to consumers as an empty delivery, so that unresponsive ones can be paused."""
        while self._timed_out:
            _, consumer = self._timed_out.popitem()
            if not consumer.detached:
                consumer.deliver([])

    def watch(self, consumer: Consumer) -> None:
        """Have the next `report_shares` look at a consumer whose share, or its use, has changed."""
        pool = self._pools.get(consumer.subscription)
        if pool is not None and pool.consumers.get(consumer.consumer_id) is consumer:
            pool.has_shares = True
            self.watched[consumer.consumer_id] = consumer

    def report_shares(self) -> None:
        """Tell the consumers' nodes what this turn has changed about their shares. Call it after `choose`."""
        for name, consumer in list(self.watched.items()):
            share = consumer.share
            if consumer.detached or share is None:
                del self.watched[name]
                continue
            pool = self._pools[consumer.subscription]
            used = consumer.prefetch - self._credit(pool, consumer)
            share.end_turn(self.now_ms, consumer.prefetch, used, pool.ranked)
            if share.ask_at_ms is not None:
                self.retry_ms = min(self.retry_ms or share.ask_at_ms, share.ask_at_ms)
            elif used <= consumer.prefetch and not share.wants_credit:  # an ack changes nothing that is reported
                del self.watched[name]

    def has_reservations(self, consumer_id: str) -> bool:
        """Return whether records are on their way to being leased to a consumer."""
        return any(reservation.consumer.consumer_id == consumer_id for reservation in self._in_flight)

    def resume(self) -> None:
        """Deliver the records held back for consumers that are no longer paused."""
        resumed = []
        for name in self._held_back:
            consumer = self.find(name)
            if consumer is None or not consumer.paused:
                resumed.append(name)
        for name in resumed:
            self._pending.extendleft(reversed(self._pop_held_back(name)))
        if resumed:
            self._deliver_soon()

    def find(self, consumer_id: str) -> Consumer | None:
        for pool in self._pools.values():
            if consumer_id in pool.consumers:
                return pool.consumers[consumer_id]
        return None

    def ids(self) -> list[str]:
        return [consumer_id for pool in self._pools.values() for consumer_id in pool.consumers]

    def has_exclusive(self) -> bool:
        """Return whether an exclusive consumer is attached. It would be the only one, so the first one tells."""
        for pool in self._pools.values():
            for consumer in pool.consumers.values():
                return consumer.options.exclusive
        return False

    def has_holders(self) -> bool:
        """Return whether any consumer gets leases without a deadline."""
        return any(
            consumer.has_untimed_leases for pool in self._pools.values() for consumer in pool.consumers.values()
        )

    def available(self, subscription: str, proposed_next: int) -> int:
        """Return how many records of a subscription that has a consumer could be assigned now."""
        return self._pools[subscription].selector.available(proposed_next)

    def is_reading_for(self, consumer_id: str) -> bool:
        """Return whether records leased to a consumer are still waiting to be read from disk."""
        return any(delivery.consumer_id == consumer_id for delivery in self._pending)

    def read_cost_us(self, offset: int, counted: set[int]) -> int:
        return self._source.read_cost_us(offset, counted)

    def clear_cache(self) -> None:
        """Free the cached batches, unless a delivery is pending or a fair queue's tenants still need them."""
        for pool in self._pools.values():
            fair = pool.shared.fair
            if fair is not None and fair.backlogs.rotations and pool.consumers:
                return
        if not self._pending:
            self._source.clear()

    @property
    def budget_exhausted(self) -> bool:
        """Whether the last `choose` stopped at its work limit, so calling it again may assign more records."""
        return self._ranges_left <= 0

    def choose(
        self,
        proposed_next: int,
        mean_record_bytes: int,
        rooms: Mapping[str, int] | None = None,
        *,
        single: bool = False,
    ) -> list[Reservation]:
        """Assign records below `proposed_next`, which may be uncommitted, to consumers with credit.

        `rooms` has the most records for each subscription with a rate limit. With `single`, only the active
        consumer gets any.
        """
        reservations: list[Reservation] = []
        self._ranges_left = ENTRY_RANGES_MAX
        reservation_max = max(1, RESERVATION_BYTES // max(1, mean_record_bytes))
        # Pause while too many leased records wait for the disk. A client can throttle only once it receives
        # records, so leasing would otherwise fill its whole prefetch first.
        unread = sum(delivery.last - delivery.first + 1 for delivery in self._pending) if self._reading else 0
        self._is_waiting_for_disk = unread * mean_record_bytes > UNREAD_BYTES_MAX
        if self._is_waiting_for_disk:
            return reservations
        self.large = self.allows_large_windows()
        for name, pool in self._pools.items():
            room = UNLIMITED_RECORDS if rooms is None else rooms.get(name, UNLIMITED_RECORDS)
            was_limited = pool.selector.is_limited
            pool.selector.large = self.large
            if pool.requeuing:
                self._reserve_requeuing(pool, reservations, has_rate_limit=room != UNLIMITED_RECORDS)
            available = min(pool.selector.available(proposed_next), room) if pool.consumers else 0
            if pool.selector.is_limited and pool.consumers:  # the in-flight limit holds back records
                self.retry_ms = self.retry_ms or (self.now_ms + WINDOW_RETRY_MS)
                if not was_limited:
                    self.on_window_full()
            if available > 0 and pool.shared.fair is not None and pool.shared.fair.is_waiting:
                self.retry_ms = self.now_ms + TENANTS_RETRY_MS
            elif available > 0:
                self._room = room
                self._has_rate_limit = room != UNLIMITED_RECORDS
                consumers = pool.active() if single else pool.consumers.values()
                left = self._choose_in_pool(
                    pool, consumers, proposed_next, reservation_max, available, reservations
                )
                if left > 0 and pool.has_shares:
                    self._note_waiting_records(consumers)
        return reservations

    def anticipate_requeue(self, subscription: str, items: Sequence[LeaseItem]) -> None:
        """Let the next `choose` lease records again while their requeue is in flight."""
        pool = self._pools.get(subscription)
        if pool is not None and len(pool.consumers) == 1 and not pool.requeuing:
            pool.requeuing += items

    def _reserve_requeuing(
        self, pool: _ConsumerPool, reservations: list[Reservation], has_rate_limit: bool
    ) -> None:
        """Give the only consumer the records that it is requeuing, if nothing could make others come first.

        The lease follows the requeue in the log, and skips a record that was delayed or dead-lettered instead.
        """
        items, pool.requeuing = pool.requeuing, []
        if has_rate_limit or len(pool.consumers) != 1 or len(items) != 1:
            return
        (consumer,) = pool.consumers.values()
        takes_records = not (consumer.paused or consumer.throttled) and self._credit(pool, consumer) == 0
        is_plain = consumer.has_untimed_leases and consumer.share is None and is_connection(consumer.consumer_id)
        if (
            takes_records
            and is_plain
            and (ranges := pool.selector.choose_requeued(consumer.consumer_id, *items[0]))
        ):
            ((first, last),) = ranges
            reservations.append(self._reserve(consumer, ranges, last - first + 1))

    def _reserve(self, consumer: Consumer, ranges: list[Range], records: int) -> Reservation:
        reservation = Reservation(consumer, ranges, records)
        consumer.reserved += records
        self._in_flight[reservation] = None
        return reservation

    def _note_waiting_records(self, consumers: Iterable[Consumer]) -> None:
        for consumer in consumers:
            if consumer.share is not None and not (consumer.paused or consumer.throttled):
                consumer.share.has_waiting_records = True
                self.watched[consumer.consumer_id] = consumer

    def holder_of(self, subscription: str, lease_id: int) -> Consumer | None:
        """Return the attached consumer that holds a replicated lease, if `anticipate_ack` may be used for it.

        Returns None while there are message groups. An ack may then unblock a more urgent record, so the next
        record must be chosen only after the ack is applied. The keys of an ordered subscription have no order
        among them, though, unless the consumer takes one record at a time.
        """
        pool = self._pools.get(subscription)
        if pool is None:
            return None
        window = pool.shared.window
        lease = window.leases.by_id.get(lease_id)
        if lease is None:
            return None
        consumer = pool.consumers.get(lease.consumer) if is_connection(lease.consumer) else None
        if consumer is not None and window.attributes.records and len(window.attributes.groups):
            may_take_other_keys = pool.shared.rules.ordered and consumer.prefetch > 1 and window.ready.count > 0
            return consumer if may_take_other_keys else None
        return consumer

    def anticipate_ack(self, consumer: Consumer, items: Sequence[LeaseItem], waiter: Waiter) -> Waiter:
        """Free a consumer's credit while its ACK is in flight, and return the waiter for that command.

        The next lease then commits together with the ACK. Leases that have ended free nothing.
        """
        shared = self._pools[consumer.subscription].shared
        window = shared.window
        acked_records = 0
        for lease_id, first, last in items:
            # An ack that is sent again after a failover may name records that its lease no longer holds.
            state = window.states.get(first)
            if state is not None and state.kind == LEASED and state.lease_id == lease_id:
                acked_records += min(last - first + 1, window.leases.by_id[lease_id].records)
        not_yet_acking = shared.leased_by(consumer.consumer_id) - consumer.acking
        records = max(0, min(acked_records, not_yet_acking))
        consumer.acking += records

        def on_result(result: Any) -> None:
            consumer.acking -= records
            waiter(result)

        return on_result

    def on_lease_result(self, reservation: Reservation, result: Any) -> None:
        if isinstance(result, PlaitError):
            self.cancel_reservation(reservation)
        else:
            self.on_leased(reservation, *result)

    def on_leased(self, reservation: Reservation, lease_id: int, runs: list[tuple[int, int, int]]) -> None:
        """Deliver a committed lease's records. Each of `runs` is (first offset, last offset, delivery count)."""
        self._unreserve(reservation, lease_id)
        self.deliver_lease(reservation.consumer.consumer_id, reservation.consumer.subscription, lease_id, runs)

    def deliver_lease(self, name: str, subscription: str, lease_id: int, runs: list[tuple[int, int, int]]) -> None:
        """Send leased records to consumer `name`. Each run is (first offset, last offset, delivery count)."""
        if self._pending is EMPTY_DEQUE:
            self._pending = deque()
        for first, last, deliveries in runs:
            self._pending.append(_PendingDelivery(name, subscription, lease_id, first, last, deliveries))
            self.delivered_records += last - first + 1
            if deliveries > 1:
                self.redelivered_records += last - first + 1
        self._deliver_soon()

    def _deliver_soon(self) -> None:
        """Deliver the pending records that are in memory, and start a task for any that must be read from disk."""
        if not self._reading and not self._deliver():
            self._reading = True
            self._tasks.spawn(f"{self._name}/deliver", self._deliver_from_disk)

    def on_soft_leased(self, reservation: Reservation) -> None:
        """Stop tracking `reservation`, because `SoftLeases` now tracks its records as an in-memory lease."""
        self._in_flight.pop(reservation, None)

    def cancel_reservation(self, reservation: Reservation) -> None:
        """Undo an assignment whose lease failed, freeing its records and the consumer's prefetch credit."""
        self._unreserve(reservation)

    def fail(self, error: PlaitError) -> None:
        """Detach every consumer with `error`, because this replica has stopped leading."""
        pools = self._pools
        self._pools = {}
        self.soft.clear()
        self._in_flight.clear()
        self._pending = EMPTY_DEQUE
        self._held_back.clear()
        self.watched.clear()
        self._source.clear()
        for pool in pools.values():
            pool.selector.reset()
            for consumer in pool.consumers.values():
                self._close_consumer(consumer, error)

    def retain_subscriptions(self, existing: Mapping[str, SharedSubscription]) -> None:
        """Detach, with NotFound, the consumers of subscriptions that are not in `existing`."""
        for name in [name for name, pool in self._pools.items() if existing.get(name) is not pool.shared]:
            for consumer in list(self._pools.pop(name).consumers.values()):
                self._close_consumer(consumer, NotFound(f"subscription {name} was deleted"))

    def in_flight_records(self, name: str, window: InflightWindow) -> int:
        """Count a subscription's records that a consumer or an open transaction holds."""
        return window.leased_count + self.soft.records(name) + window.counts[HELD]

    def consumer_count(self, subscription: str) -> int:
        pool = self._pools.get(subscription)
        return len(pool.consumers) if pool is not None else 0

    def note_poll(self, subscription: str) -> None:
        if (pool := self._pools.get(subscription)) is not None:
            pool.polled_ms = self.now_ms

    def activity(self, subscription: str) -> tuple[int, int]:
        """Return the log times of a subscription's last assignment and last pull request in this term, or 0."""
        pool = self._pools.get(subscription)
        return (pool.granted_ms, pool.polled_ms) if pool is not None else (0, 0)

    def is_out_of_credit(self, subscription: str, *, single: bool) -> bool:
        """Return whether a subscription has consumers with a prefetch, none of which can take a record."""
        pool = self._pools.get(subscription)
        if pool is None or all(consumer.only_claims for consumer in pool.consumers.values()):
            return False
        consumers = pool.active() if single else pool.consumers.values()
        return all(
            consumer.paused or consumer.throttled or self._credit(pool, consumer) <= 0 for consumer in consumers
        )

    def active_consumer(self, subscription: str) -> str:
        """Return the id of the single active consumer, or "" if there is none now."""
        pool = self._pools.get(subscription)
        if pool is not None:
            for consumer in pool.active():
                if not is_node_owner(consumer.consumer_id):
                    return consumer.consumer_id
        return ""

    def amqp_credit(self, subscription: str, *, single: bool) -> int:
        """Return how many more records a subscription's AMQP consumers can take now."""
        pool = self._pools.get(subscription)
        if pool is None:
            return 0
        consumers = pool.active() if single else pool.consumers.values()
        taking = (
            consumer
            for consumer in consumers
            if consumer.has_untimed_leases and not (consumer.paused or consumer.throttled)
        )
        return sum(max(0, self._credit(pool, consumer)) for consumer in taking)

    def _choose_in_pool(
        self,
        pool: _ConsumerPool,
        consumers: Iterable[Consumer],
        proposed_next: int,
        reservation_max: int,
        available: int,
        reservations: list[Reservation],
    ) -> int:
        """Append one subscription's reservations to `reservations`, serving consumers of higher priority first.

        Returns how many of the `available` records are left.
        """
        with_credit: list[tuple[Consumer, int]] = []
        lowest_served: int | None = None  # a consumer of this priority may have credit in other partitions
        serves_in_order = not (pool.ranked or pool.shared.window.suspects)
        for consumer in consumers:
            if consumer.paused or consumer.throttled:
                continue
            credit = self._credit(pool, consumer)
            if credit > 0:
                with_credit.append((consumer, credit))
                if serves_in_order and len(with_credit) >= available:  # nothing is left for the others
                    break
            if pool.ranked and consumer.share is not None and not consumer.share.is_pool_empty:
                priority = consumer.options.priority
                lowest_served = priority if lowest_served is None else max(lowest_served, priority)
        if not pool.ranked:
            return self._distribute(pool, with_credit, proposed_next, reservation_max, available, reservations)
        for priority in sorted({consumer.options.priority for consumer, _ in with_credit}, reverse=True):
            if lowest_served is not None and priority < lowest_served:
                break
            equals = [
                (consumer, credit) for consumer, credit in with_credit if consumer.options.priority == priority
            ]
            available = self._distribute(pool, equals, proposed_next, reservation_max, available, reservations)
            # Lower priorities get records only once this one has no credit left. If it has some, it gets the rest
            # in the next turn.
            if available <= 0 or any(self._credit(pool, consumer) > 0 for consumer, _ in equals):
                break
        return available

    def _distribute(
        self,
        pool: _ConsumerPool,
        with_credit: Sequence[tuple[Consumer, int]],
        proposed_next: int,
        reservation_max: int,
        available: int,
        reservations: list[Reservation],
    ) -> int:
        """Divide `available` records evenly among (consumer, credit) pairs, and return how many are left."""
        may_interleave = len(with_credit) > 1 and available <= INTERLEAVE_RECORDS_MAX
        if may_interleave and all(consumer.has_untimed_leases for consumer, _ in with_credit):
            with_credit = _one_record_per_turn(with_credit, available)
        for index, (consumer, credit) in enumerate(with_credit):
            consumers_left = len(with_credit) - index
            even_share = (available + consumers_left - 1) // consumers_left  # rounded up
            left = min(credit, even_share, reservation_max)
            if consumer.whole_groups:
                # This consumer takes many records of a message group at once. `available` counts only the first
                # record of each group, so the even share would be too small.
                left = min(credit, self._room, reservation_max)
            if left > 0 and pool.shared.window.suspects:
                left = self._isolate(pool, consumer, left, proposed_next)
                if not left:
                    continue
            has_reserved = False
            while left > 0:
                ranges = self._select(pool, consumer, left, proposed_next)
                if ranges and self.tiered is not None:
                    ranges = self._keep_downloaded(self.tiered, pool, ranges)
                if not ranges:
                    break
                records = 0
                for first, last in ranges:
                    self._ranges_left -= pool.shared.cost(first, last)
                    records += last - first + 1
                left -= records
                available -= records
                self._room -= records
                reservations.append(self._reserve(consumer, ranges, records))
                has_reserved = True
            if not has_reserved:  # nothing could be selected, as when the records or the work budget have run out
                break
            pool.granted_ms = self.now_ms
            if consumer.share is not None:
                consumer.share.was_served = True
                self.watched[consumer.consumer_id] = consumer
            # Round robin: move the consumer to the end.
            del pool.consumers[consumer.consumer_id]
            pool.consumers[consumer.consumer_id] = consumer
        return available

    def _select(self, pool: _ConsumerPool, consumer: Consumer, limit: int, proposed_next: int) -> list[Range]:
        """Reserve up to `limit` records for a consumer. With `whole_batches`, round up to a stored batch's end."""
        if consumer.whole_groups:
            return pool.selector.choose_groups(limit, proposed_next, self._ranges_left, self.now_ms)
        # A consumer with `batch_records_max` handles its records as one batch, so they all fail together. A record
        # that is near its delivery limit must therefore go into a smaller batch. Such a record has been delivered
        # before, so it is in the window: either reserved for this consumer already, or in `window.ready`.
        may_have_failed = pool.shared.rules.max_deliveries and pool.shared.window.counts[READY]
        may_shrink = consumer.batch_records_max and may_have_failed
        if may_shrink and (consumer.reserved or pool.shared.window.ready.count):
            if pool.shared.fair is not None:
                return self._select_fitting(pool, consumer, limit, proposed_next)
            return self._shrink(pool, consumer, pool.selector.choose(limit, proposed_next, self._ranges_left))
        rules = pool.shared.rules
        may_exceed_limit = consumer.whole_batches and not (
            rules.max_leased or rules.fair_by or self._has_rate_limit
        )
        if may_exceed_limit and not pool.shared.window.ready.count:  # only new records are left
            first = pool.selector.first_new()
            last_of_batch = self._source.end_of(first + limit - 1)
            limit = max(limit, last_of_batch - first + 1)
        return pool.selector.choose(limit, proposed_next, self._ranges_left)

    def _select_fitting(
        self, pool: _ConsumerPool, consumer: Consumer, limit: int, proposed_next: int
    ) -> list[Range]:
        """Select from a fair queue only the records that fit into the consumer's batch.

        Selecting more, for `_shrink` to put back, would cost their tenants a turn.
        """
        batch = BatchRoom(pool.shared, consumer.reserved, consumer.batch_records_max)
        ranges = pool.selector.choose(limit, proposed_next, self._ranges_left, batch.admit)
        return self._shrink(pool, consumer, ranges)

    def _keep_downloaded(self, log: TieredLog, pool: _ConsumerPool, ranges: list[Range]) -> list[Range]:
        """Return the part of `ranges` before the first record that is only in the archive, and release the rest.

        If the rest were leased now, a slow object store could make the leases time out and use up deliveries.
        """
        pool.archive_problem = ""
        for first, last in ranges:
            if (missing := log.first_missing(first, last, self.on_caught_up)) is not None:
                end, pool.archive_problem = missing
                kept = [(low, min(high, end - 1)) for low, high in ranges if low < end]
                pool.selector.release(subtract(ranges, kept))
                self.retry_ms = self.retry_ms or (self.now_ms + RETRY_MS)
                return kept
        return ranges

    def archive_problem(self, subscription: str) -> str:
        pool = self._pools.get(subscription)
        return pool.archive_problem if pool is not None else ""

    def _shrink(self, pool: _ConsumerPool, consumer: Consumer, ranges: list[Range]) -> list[Range]:
        """Put back excess records: one that is near its delivery limit must be handled with few others."""
        end, size = fit_batch(pool.shared, ranges, consumer.reserved, consumer.batch_records_max)
        kept = [(first, min(last, end - 1)) for first, last in ranges if first < end]
        pool.selector.release(subtract(ranges, kept))
        consumer.batch_records_max = size
        return kept

    def _isolate(self, pool: _ConsumerPool, consumer: Consumer, wanted: int, proposed_next: int) -> int:
        """Return how many of `wanted` records the consumer may get while poison messages are being isolated."""
        held = consumer.reserved + pool.shared.leased_by(consumer.consumer_id)
        isolation = consumer.isolation
        # Next in line are `ordinary` records, and then a suspect that has lost `suspicion` leases in a row.
        ordinary, suspicion = pool.selector.next_suspect(wanted, proposed_next)
        if suspicion and not is_suspect_for(consumer.consumer_id, suspicion):
            ordinary = wanted
        allowed = isolation.limit(self.now_ms, wanted, held, ordinary, suspicion)
        if not allowed:
            self.retry_ms = min(self.retry_ms or isolation.retry_ms, isolation.retry_ms)
        return allowed

    def _isolation_ms(self, consumer: Consumer, offset: int) -> int:
        """Return how long to isolate a suspected poison message that is the consumer's only record, or else 0."""
        shared = self._pools[consumer.subscription].shared
        if not shared.window.suspects or consumer.reserved + shared.leased_by(consumer.consumer_id) != 1:
            return 0
        state = shared.window.states.get(offset)
        if state is None or not is_suspect_for(consumer.consumer_id, state.suspicion):
            return 0
        return isolation_ms(state.suspicion)

    def _credit(self, pool: _ConsumerPool, consumer: Consumer) -> int:
        """Return the unused prefetch. Leased records whose ack is in flight (`acking`) no longer use it."""
        used = pool.shared.leased_by(consumer.consumer_id) - consumer.acking
        if used < 0:  # a seek or a purge has ended the leases before their acks
            used = 0
        return consumer.prefetch - consumer.reserved - used

    def _unreserve(self, reservation: Reservation, lease_id: int = -1) -> None:
        """End a reservation. `lease_id` is the lease that it became, or -1 if that failed."""
        self._in_flight.pop(reservation, None)
        reservation.consumer.reserved -= reservation.records
        pool = self._pools.get(reservation.consumer.subscription)
        if pool is not None:
            all_leased = pool.shared.held_records(lease_id) == reservation.records
            pool.selector.release(reservation.ranges, all_leased=all_leased)

    def _deliver(self) -> bool:
        """Deliver pending records in order. Return False on reaching one that must be read from disk."""
        while self._pending:
            consumer = self._consumer_of(self._pending[0])
            if consumer is None:  # detached; the records are requeued, or resent when it reattaches
                self._pending.popleft()
                continue
            # A paused consumer's records are held back unread, so they take no memory. The exception is an
            # isolated suspect with nothing held back before it. That is still sent, and the consumer's node then
            # requeues it without counting the delivery.
            if consumer.paused and (
                consumer.consumer_id in self._held_back or not self._isolation_ms(consumer, self._pending[0].first)
            ):
                self._held_back.setdefault(consumer.consumer_id, []).append(self._pending.popleft())
                continue
            if consumer.consumer_id in self._held_back:  # held-back records go first
                self._pending.extendleft(reversed(self._pop_held_back(consumer.consumer_id)))
                continue
            decoded: list[LeasedRun] = []
            try:
                complete = self._decode(consumer, decoded)
            except PlaitError as error:  # an undecodable batch must not block later deliveries
                if not consumer.subscription:  # a queue, whose only subscription has no name
                    self._close_consumer(consumer, error)
                    continue
                self._drop_undecodable(self._pending[0], error)
                complete = True  # no disk read is needed to go on
            if decoded:
                try:
                    consumer.deliver(decoded)
                except Exception as error:  # a gateway bug must not affect other consumers
                    _logger.error("delivery not taken", partition=self._name, exc_info=error)
            if not complete:
                return False
        return True

    def _pop_held_back(self, name: str) -> list[_PendingDelivery]:
        """Remove the deliveries deferred while consumer `name` was paused, and return those still leased to it."""
        left: list[_PendingDelivery] = []
        for delivery in self._held_back.pop(name):
            pool = self._pools.get(delivery.subscription)
            if self.soft.holds(delivery.lease_id):  # the window does not know of soft leases
                left.append(delivery)
                continue
            if pool is None:
                continue
            for first, last, state in pool.shared.window.runs(delivery.first, delivery.last):
                if state.lease_id == delivery.lease_id:
                    left.append(replace(delivery, first=first, last=last))
        return left

    def _decode(self, consumer: Consumer, decoded: list[LeasedRun]) -> bool:
        """Move the consumer's deliveries at the head of `_pending` to `decoded`. Return False on a cache miss."""
        while self._pending:
            delivery = self._pending[0]
            if delivery.consumer_id != consumer.consumer_id:
                break
            alone_ms = self._isolation_ms(consumer, delivery.first)
            # This returns the records that are in memory, and the first offset that is not.
            runs, delivery.first = self._source.runs(delivery.first, delivery.last)
            for run in runs:
                decoded.append(LeasedRun(delivery.lease_id, delivery.deliveries, run, alone_ms))
            if delivery.first <= delivery.last:
                return False
            self._pending.popleft()
        return True

    def _drop_undecodable(self, delivery: _PendingDelivery, error: PlaitError) -> None:
        """Drop the leased records of a batch that cannot be decoded, so that it cannot block the subscription."""
        last = min(delivery.last, self._source.end_of(delivery.first))
        _logger.warning(
            "records passed over",
            partition=self._name,
            subscription=delivery.subscription,
            first=delivery.first,
            last=last,
            why=error.message,
        )
        self.on_undecodable(delivery.subscription, (delivery.lease_id, delivery.first, last))
        delivery.first = last + 1
        if delivery.first > delivery.last:
            self._pending.popleft()

    def _consumer_of(self, delivery: _PendingDelivery) -> Consumer | None:
        pool = self._pools.get(delivery.subscription)
        return pool.consumers.get(delivery.consumer_id) if pool is not None else None

    async def _deliver_from_disk(self) -> None:
        """Deliver all pending records in order, reading them from disk as needed."""
        try:
            while not self._deliver():
                delivery = self._pending[0]
                if self._still_leased(delivery):
                    await self._load(delivery)
                else:
                    # Drop the deliveries of all ended leases. A cached one would otherwise still be sent, and
                    # overtake the redelivery of these records.
                    self._pending = deque(filter(self._still_leased, self._pending))
        finally:
            self._reading = False
        if self._is_waiting_for_disk:
            self.on_caught_up()

    def _still_leased(self, delivery: _PendingDelivery) -> bool:
        """Advance `first` to the next record that the lease still covers. Return False if there is none."""
        if self.soft.holds(delivery.lease_id):
            return True
        pool = self._pools.get(delivery.subscription)
        if pool is None:
            return False
        for first, _, state in pool.shared.window.runs(delivery.first, delivery.last):
            if state.lease_id == delivery.lease_id:
                delivery.first = first
                return True
        return False

    async def _load(self, delivery: _PendingDelivery) -> None:
        pool = self._pools.get(delivery.subscription)
        fair = pool.shared.fair if pool is not None else None
        try:
            if fair is not None and delivery.first >= fair.in_order_end:
                # The records are delivered out of offset order, so load only them, and do not read ahead.
                await self._source.load(delivery.first, delivery.last - delivery.first + 1)
            else:
                await self._source.load(delivery.first)
        except PlaitError as error:
            consumer = self._consumer_of(delivery)
            if consumer is not None and self._still_leased(delivery):
                self._close_consumer(consumer, error)

    def _close_consumer(self, consumer: Consumer, error: PlaitError) -> None:
        self.remove(consumer)
        try:
            consumer.on_closed(error)
        except Exception as internal_error:  # a gateway bug must not affect other consumers
            _logger.error("end not taken", partition=self._name, exc_info=internal_error)
