"""Applies the rate limits of a partition's queue or shared subscriptions, during one term of its leader.

Rule: under a limit, the leader leases a record only with a permit. So deliveries pause while partition 0, whose
leader lends the permits, is unavailable.

A limit per key uses the fair order (node/delivery/fairness/), whose tenants are the keys.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from cluster.catalogue.topics import Topic
from cluster.model.features import LEVEL_11
from cluster.model.topic_settings import QueueSettings, rate_interval_ns
from node.delivery.fairness.fair_order import FairOrder
from node.delivery.subscription import SharedSubscription
from node.dispatch.consumer import Reservation
from node.dispatch.dispatcher import UNLIMITED_RECORDS, Dispatcher
from node.partition.context import PartitionContext
from node.partition.handover import SavedBuckets
from node.partition.permit_requests import Grant, PermitRequest
from node.partition.rate_limits.buckets import ALL_RECORDS, Buckets
from node.partition.rate_limits.permits import Permits
from node.state.machine import PartitionState
from node.structures.ranges import Range, subtract
from replication.runtime.environment import NS_PER_MS
from replication.runtime.promise import Promise

RETRY_NS = 100 * NS_PER_MS
"""How soon a partition tries again after a failed request, or while the keys of its backlog are being read."""
POLLED_MS = 30_000
"""A partition asks for permits for this long after a receive request, so that the next one finds some."""


class Replica(Protocol):
    """The parts of `Partition` that the limiter uses."""

    topic: Topic
    number: int
    state: PartitionState
    dispatcher: Dispatcher

    def schedule_turn(self) -> None: ...


class Limit(NamedTuple):
    subscription: str
    is_per_key: bool


def limits_of(replica: Replica) -> dict[Limit, int]:
    """Return the interval between deliveries, in nanoseconds, of each limit that is set."""
    settings = replica.topic.settings
    limits = {}
    for name, shared in replica.state.shared.items():
        interval_ns = shared.rules.interval_ns
        key_interval_ns = shared.rules.key_interval_ns
        if isinstance(settings, QueueSettings):
            interval_ns = rate_interval_ns(settings.max_deliver_records_per_s)
            key_interval_ns = rate_interval_ns(settings.max_deliver_records_per_key_per_s)
        # The limit per key comes first, because it decides how many records want the other one's permits.
        if key_interval_ns:
            limits[Limit(name, is_per_key=True)] = key_interval_ns
        if interval_ns:
            limits[Limit(name, is_per_key=False)] = interval_ns
    return limits


def refuse_all(request: PermitRequest) -> dict[bytes, Grant]:
    return dict.fromkeys(request.wanted, Grant(0, RETRY_NS))


class RateLimiter:
    def __init__(self, replica: Replica, context: PartitionContext) -> None:
        self._replica = replica
        self._context = context
        self._permits: dict[Limit, Permits] = {}
        self._buckets: dict[Limit, Buckets] = {}  # only in partition 0
        self._recheck_ns: int | None = None

    def set_limits(self, limits: dict[Limit, int]) -> None:
        """Permits that were lent under another rate are dropped. The buckets stay, so a change refills none."""
        before = self._permits
        self._permits = {}
        for limit, interval_ns in limits.items():
            permits = before.get(limit)
            is_unchanged = permits is not None and permits.interval_ns == interval_ns
            self._permits[limit] = before[limit] if is_unchanged else Permits(interval_ns)
        self._buckets = {limit: buckets for limit, buckets in self._buckets.items() if limit in limits}
        for name, shared in self._replica.state.shared.items():
            if shared.fair is not None:
                shared.fair.set_permits(self._permits.get(Limit(name, is_per_key=True)))

    # Borrowing

    def borrow(self, next_offset: int, log_time_ms: int, *, is_paused: bool) -> dict[str, int]:
        """Request the permits that the records below `next_offset` need. Return each subscription's `room`."""
        now_ns = self._context.clock.monotonic_ns()
        self._recheck_ns = None
        for limit, permits in self._permits.items():
            permits.advance(now_ns)
            shared = self._replica.state.shared.get(limit.subscription)
            if shared is not None and shared.fair is not None:
                shared.fair.selected.clear()
            demand = None
            if shared is not None and not is_paused and self._has_consumers(limit.subscription, log_time_ms):
                demand = self._find_demand(limit, permits, shared, next_offset, now_ns)
            if (request := permits.begin_request(demand, now_ns)) is not None:
                self._request(limit, permits, *request)
        return {limit.subscription: self.room(limit.subscription) for limit in self._permits}

    def room(self, subscription: str) -> int:
        """Return how many records of a subscription have a permit."""
        return min((permits.count for permits in self._permits_of(subscription)), default=UNLIMITED_RECORDS)

    def is_asking(self, subscription: str) -> bool:
        return any(permits.is_asking for permits in self._permits_of(subscription))

    def is_exhausted(self, subscription: str) -> bool:
        return any(permits.is_exhausted for permits in self._permits_of(subscription))

    def next_ns(self) -> int | None:
        """Return when `borrow` must run again."""
        times_ns = [self._recheck_ns, *(permits.next_ns() for permits in self._permits.values())]
        return min((time_ns for time_ns in times_ns if time_ns is not None), default=None)

    def _permits_of(self, subscription: str) -> list[Permits]:
        limits = (Limit(subscription, is_per_key=True), Limit(subscription, is_per_key=False))
        return [self._permits[limit] for limit in limits if limit in self._permits]

    def _has_consumers(self, subscription: str, log_time_ms: int) -> bool:
        dispatcher = self._replica.dispatcher
        _, polled_ms = dispatcher.activity(subscription)
        was_polled = polled_ms > 0 and log_time_ms < polled_ms + POLLED_MS
        return was_polled or dispatcher.consumer_count(subscription) > 0

    def _find_demand(
        self, limit: Limit, permits: Permits, shared: SharedSubscription, next_offset: int, now_ns: int
    ) -> Callable[[bytes], int] | None:
        """Note which keys want permits, and return the function that counts a key's records."""
        if not limit.is_per_key:
            available = self._replica.dispatcher.available(limit.subscription, next_offset)
            if available and not permits.count:
                permits.want(ALL_RECORDS)
            return lambda _: available
        fair = shared.fair
        if fair is None or shared.rules.paused:  # the leader starts a fair order once the rules have `fair_by`
            return None
        if fair.permitted_priority() is None and fair.has_unexamined(self._replica.state.next_offset):
            self._recheck_ns = now_ns + RETRY_NS
        return partial(_demand_of_key, fair, permits)

    def _request(self, limit: Limit, permits: Permits, wanted: dict[bytes, int], unused: dict[bytes, int]) -> None:
        replica = self._replica
        request = PermitRequest(*limit, permits.interval_ns, replica.number, wanted, unused)
        if self._has_buckets():
            self._on_grants(limit, permits, self.lend(request))
            return

        def on_response(done: Promise[dict[bytes, Grant]]) -> None:
            self._on_grants(limit, permits, refuse_all(request) if done.error is not None else done.result())
            replica.schedule_turn()

        self._context.request_permits(replica.topic.groups[0], request).then(on_response)

    def _on_grants(self, limit: Limit, permits: Permits, grants: dict[bytes, Grant]) -> None:
        permits.end_request(grants, self._context.clock.monotonic_ns())
        fair = self._fair_order(limit.subscription)
        if fair is None or fair.permits is not permits:
            return
        for key, grant in grants.items():
            if grant.permits:
                fair.backlogs.unpark(key)
        if permits.is_asking and not permits.count:  # all were refused, but other keys have yet to ask
            self._replica.schedule_turn()

    def _fair_order(self, subscription: str) -> FairOrder | None:
        shared = self._replica.state.shared.get(subscription)
        return None if shared is None else shared.fair

    # Using permits

    def charge(self, reservation: Reservation) -> None:
        for permits, key, records in self._cost(reservation.consumer.subscription, reservation.ranges):
            permits.use(key, records)

    def refund(self, reservation: Reservation, leased: Sequence[Range]) -> None:
        """Return the permits of the offsets that a lease has skipped, such as those that compaction removed."""
        skipped = subtract(reservation.ranges, leased)
        for permits, key, records in self._cost(reservation.consumer.subscription, skipped):
            permits.undo_use(key, records)

    def _cost(self, subscription: str, ranges: Sequence[Range]) -> list[tuple[Permits, bytes, int]]:
        cost = []
        total = self._permits.get(Limit(subscription, is_per_key=False))
        if total is not None and ranges:
            cost.append((total, ALL_RECORDS, sum(last - first + 1 for first, last in ranges)))
        per_key = self._permits.get(Limit(subscription, is_per_key=True))
        fair = self._fair_order(subscription)
        if per_key is not None and fair is not None:
            counts: Counter[bytes] = Counter()
            for first, last in ranges:
                for low, high, key in fair.backlogs.index.tenants(first, last):
                    counts[key] += high - low + 1
            cost += [(per_key, key, records) for key, records in counts.items()]
        return cost

    # Lending

    def lend(self, request: PermitRequest) -> dict[bytes, Grant]:
        limit = Limit(request.subscription, request.is_per_key)
        own = self._permits.get(limit)
        if own is None or own.interval_ns != request.interval_ns:  # one of the two has yet to learn of a change
            return refuse_all(request)
        return self._buckets_of(limit).serve(request, self._context.clock.monotonic_ns())

    def allowance(self, subscription: str) -> int:
        """Estimate how many records could be leased at once, if that many were published now."""
        limit = Limit(subscription, is_per_key=False)
        if Limit(subscription, is_per_key=True) in self._permits:
            return 0
        if limit not in self._permits or not self._has_buckets():
            return self.room(subscription)
        permits = self._permits[limit]
        now_ns = self._context.clock.monotonic_ns()
        return permits.count + self._buckets_of(limit).tokens(ALL_RECORDS, permits.interval_ns, now_ns)

    def saved_buckets(self) -> list[SavedBuckets]:
        now_ns = self._context.clock.monotonic_ns()
        return [SavedBuckets(*limit, buckets.ages_ns(now_ns)) for limit, buckets in self._buckets.items()]

    def continue_from(self, saved_buckets: list[SavedBuckets]) -> None:
        for saved in saved_buckets:
            buckets = self._buckets_of(Limit(saved.subscription, saved.is_per_key))
            buckets.continue_from(saved.ages_ns, self._context.clock.monotonic_ns())

    def _has_buckets(self) -> bool:
        """Below level 11, a limit applies to each partition, as it does on the nodes that are not upgraded."""
        return self._replica.number == 0 or self._context.features() < LEVEL_11

    def _buckets_of(self, limit: Limit) -> Buckets:
        if limit not in self._buckets:
            self._buckets[limit] = Buckets(self._context.clock.monotonic_ns(), is_per_key=limit.is_per_key)
        return self._buckets[limit]


def _demand_of_key(fair: FairOrder, permits: Permits, key: bytes) -> int:
    records = fair.backlogs.count(key)
    if not records or permits.of(key):  # no grant will come to unpark it
        fair.backlogs.unpark(key)
    return records
