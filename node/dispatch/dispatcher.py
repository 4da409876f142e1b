"""Assigns a partition's records to consumers with credit, and delivers them once they are leased.

The dispatcher's state is not replicated: a new leader starts without consumers, and they reattach. A reattaching
consumer reports the last record it received, and its later leased records are sent again under the same leases.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import structlog

from node.delivery.subscription import LeaseItem, SharedSubscription
from node.dispatch.command_chunks import ENTRY_RANGES_MAX
from node.dispatch.consumer import NOTHING_DELIVERED, UNPLACED, Consumer, Delivered, Grant, LeasedRun
from node.dispatch.lease_selector import LeaseChooser
from node.dispatch.poison_isolation import isolation_ms
from node.dispatch.soft_leases import SoftLeases
from node.records.cache import RecordSource
from plait.wire.errors import NotFound, PlaitError
from replication.runtime.environment import Tasks

_logger = structlog.get_logger("plait.partition")

ROOM_MAX = 1 << 62
"""The number of records that may be leased when no rate limit applies."""
UNREAD_BYTES_MAX = 4 << 20
"""Leased bytes (by mean record size) waiting for a disk read, above which a partition leases no more."""
GRANT_BYTES = 1 << 20
"""Maximum bytes granted to one consumer per turn, estimated from the backlog's mean record size."""


@dataclass(slots=True)
class _Line:
    """The consumers of one subscription, in round-robin order."""

    shared: SharedSubscription
    chooser: LeaseChooser
    consumers: dict[str, Consumer] = field(default_factory=dict)
    ranked: bool = False
    """Whether any consumer has attached with a non-zero priority."""

    def active(self) -> list[Consumer]:
        """Return the single active consumer as a one-element list.

        The list is empty while other consumers have leases or grants, since requeuing those would break the order.
        """
        takers = [consumer for consumer in self.consumers.values() if consumer.prefetch]
        first = min(takers, key=lambda consumer: consumer.rank, default=None)
        if first is None or self.chooser.promised_count != first.reserved:
            return []
        if any(name != first.consumer_id for name in self.shared.consumers()):
            return []
        return [] if self.shared.taken_from_others(first.consumer_id) else [first]


@dataclass(slots=True)
class _Parcel:
    """Leased records waiting to be delivered. `first` advances as they are read."""

    consumer_id: str
    subscription: str
    lease_id: int
    first: int
    last: int
    deliveries: int


class Consumers:
    """Tracks one partition's consumers and distributes records among them."""

    def __init__(self, name: str, source: RecordSource, tasks: Tasks) -> None:
        self._name = name
        self._source = source
        self._tasks = tasks
        self._lines: dict[str, _Line] = {}
        self._parcels: deque[_Parcel] = deque()  # waiting for a read from disk; bounded by the consumers' credit
        self._held_back: dict[str, list[_Parcel]] = {}  # for paused consumers, by id; no list is empty
        self._reading = False
        self.unreadable: Callable[[str, LeaseItem], None] = lambda subscription, item: None
        """Called with leased records of a topic subscription that cannot be decoded and must be dropped."""
        self.soft = SoftLeases(self.hand_out)
        self.caught_up: Callable[[], object] = lambda: None
        """Called when the disk reads that held back `choose` are done."""
        self._behind = False
        self._under_way: dict[Grant, None] = {}  # grants that have neither been leased nor failed
        self._ranges_left = 0  # the remaining work budget of this turn
        self._last_came_ms = 0
        self._timed_out: dict[str, Consumer] = {}
        self.now_ms = 0
        """Log time of this turn."""
        self.retry_ms: int | None = None
        """The log time at which isolation stops holding a consumer back."""
        self.redelivered_records = 0
        """Deliveries of records that had been delivered before."""

    def __bool__(self) -> bool:
        return any(line.consumers for line in self._lines.values())

    def add(
        self,
        consumer: Consumer,
        shared: SharedSubscription,
        delivered: Delivered = NOTHING_DELIVERED,
        stamp_ms: int = 0,
    ) -> None:
        """Attach or reattach a consumer, and resend the records leased to it after `delivered`."""
        if consumer.terms.since_ms == UNPLACED:  # rank it after all attached consumers, despite clock skew
            consumer.terms = consumer.terms._replace(since_ms=max(stamp_ms, self._last_came_ms + 1))
        self._last_came_ms = max(self._last_came_ms, consumer.terms.since_ms)
        line = self._lines.get(consumer.subscription)
        if line is None:
            line = self._lines[consumer.subscription] = _Line(shared, LeaseChooser(shared))
            shared.on_timeout = self._note_timeout
        name = consumer.consumer_id
        before = line.consumers.get(name)
        if before is not None:
            before.detached = True
        line.consumers[name] = consumer
        for grant in self._under_way:  # grants from before the reattach still count against the prefetch
            if grant.consumer.consumer_id == name and grant.consumer is not consumer:
                grant.consumer = consumer
                consumer.reserved += grant.records
        line.ranked |= consumer.terms.priority != 0
        self._held_back.pop(name, None)
        self._parcels = deque(parcel for parcel in self._parcels if parcel.consumer_id != name)
        held = shared.held_by(name, *delivered)
        self._parcels.extend(_Parcel(name, consumer.subscription, *run) for run in held)
        if held:
            self._deliver_soon()

    def remove(self, consumer: Consumer) -> None:
        """Detach a consumer. Its leases remain until a command releases them."""
        consumer.detached = True
        line = self._lines.get(consumer.subscription)
        if line is not None and line.consumers.get(consumer.consumer_id) is consumer:
            del line.consumers[consumer.consumer_id]
            self._held_back.pop(consumer.consumer_id, None)

    def _note_timeout(self, consumer_id: str) -> None:
        if (consumer := self.find(consumer_id)) is not None:
            self._timed_out[consumer_id] = consumer

    def report_timeouts(self, *, enabled: bool) -> None:
        """Notify the consumers whose leases have timed out, so that they are paused before the next `choose`."""
        while self._timed_out:
            _, consumer = self._timed_out.popitem()
            if enabled and not consumer.detached:
                consumer.deliver([])

    def go_on(self) -> None:
        """Deliver the records held back for consumers that are no longer paused."""
        ready = [name for name in self._held_back if (found := self.find(name)) is None or not found.paused]
        for name in ready:
            self._parcels.extendleft(reversed(self._taken_back(name)))
        if ready:
            self._deliver_soon()

    def find(self, consumer_id: str) -> Consumer | None:
        """Return the attached consumer with this id, or None."""
        found = (line.consumers.get(consumer_id) for line in self._lines.values())
        return next((consumer for consumer in found if consumer is not None), None)

    def ids(self) -> list[str]:
        """Return the ids of all attached consumers."""
        return [consumer_id for line in self._lines.values() for consumer_id in line.consumers]

    def rest(self) -> None:
        """Free the cached batches, unless a delivery is pending."""
        if not self._parcels:
            self._source.forget()

    @property
    def chose_enough(self) -> bool:
        """Whether the last `choose` used its whole work budget, so more records may be available."""
        return self._ranges_left <= 0

    def choose(
        self, proposed_next: int, mean_record_bytes: int, room: int = ROOM_MAX, *, single: bool = False
    ) -> list[Grant]:
        """Assign records below `proposed_next`, which may be uncommitted, to consumers with credit.

        Each subscription gets at most `room` records. With `single`, only its active consumer gets any.
        """
        grants: list[Grant] = []
        self._ranges_left = ENTRY_RANGES_MAX
        most = max(1, GRANT_BYTES // max(1, mean_record_bytes))
        # Leases that ran ahead of the disk would fill a whole prefetch before the client could throttle them.
        unread = sum(parcel.last - parcel.first + 1 for parcel in self._parcels) if self._reading else 0
        self._behind = unread * mean_record_bytes > UNREAD_BYTES_MAX
        if self._behind:
            return grants
        for line in self._lines.values():
            available = min(line.chooser.available(proposed_next), room) if line.consumers else 0
            if available > 0:
                consumers = line.active() if single else line.consumers.values()
                self._choose_line(line, consumers, proposed_next, most, available, grants)
        return grants

    def answered(self, grant: Grant, result: Any) -> None:
        """Handle the result of a LEASE command."""
        if isinstance(result, PlaitError):
            self.not_leased(grant)
        else:
            self.leased(grant, *result)

    def leased(self, grant: Grant, lease_id: int, runs: list[tuple[int, int, int]]) -> None:
        """Deliver the (first, last, deliveries) runs of an applied LEASE command."""
        self._unreserve(grant, lease_id)
        self.hand_out(grant.consumer.consumer_id, grant.consumer.subscription, lease_id, runs)

    def hand_out(self, name: str, subscription: str, lease_id: int, runs: list[tuple[int, int, int]]) -> None:
        """Queue leased (first, last, deliveries) runs for delivery to the consumer `name`."""
        for first, last, deliveries in runs:
            self._parcels.append(_Parcel(name, subscription, lease_id, first, last, deliveries))
            if deliveries > 1:
                self.redelivered_records += last - first + 1
        self._deliver_soon()

    def _deliver_soon(self) -> None:
        if not self._reading and not self._deliver():
            self._reading = True
            self._tasks.spawn(f"{self._name}/deliver", self._deliver_cold)

    def leased_softly(self, grant: Grant) -> None:
        """Stop tracking a grant that has become a soft lease, which takes over its reservation."""
        self._under_way.pop(grant, None)

    def not_leased(self, grant: Grant) -> None:
        """Release the records and credit of a grant that was not leased."""
        self._unreserve(grant)

    def fail(self, error: PlaitError) -> None:
        """Detach every consumer with `error`, because this replica has stopped leading."""
        lines, self._lines = self._lines, {}
        self.soft.clear()
        self._under_way.clear()
        self._parcels.clear()
        self._held_back.clear()
        self._source.forget()
        for line in lines.values():
            line.chooser.reset()
            for consumer in line.consumers.values():
                self._end(consumer, error)

    def keep(self, there: Mapping[str, SharedSubscription]) -> None:
        """Detach, with NotFound, the consumers of subscriptions that are not in `existing`."""
        for name in [name for name, line in self._lines.items() if there.get(name) is not line.shared]:
            for consumer in list(self._lines.pop(name).consumers.values()):
                self._end(consumer, NotFound(f"subscription {name} was deleted"))

    def attached(self, subscription: str) -> int:
        """Return the number of consumers attached to a subscription."""
        line = self._lines.get(subscription)
        return len(line.consumers) if line is not None else 0

    def _choose_line(
        self,
        line: _Line,
        consumers: Iterable[Consumer],
        proposed_next: int,
        most: int,
        available: int,
        grants: list[Grant],
    ) -> None:
        ready = [
            (consumer, credit)
            for consumer in consumers
            if not (consumer.paused or consumer.throttled) and (credit := self._credit(line, consumer)) > 0
        ]
        if not line.ranked:
            self._share_out(line, ready, proposed_next, most, available, grants)
            return
        for priority in sorted({consumer.terms.priority for consumer, _ in ready}, reverse=True):
            equals = [each for each in ready if each[0].terms.priority == priority]
            available = self._share_out(line, equals, proposed_next, most, available, grants)
            if available <= 0 or any(self._credit(line, consumer) > 0 for consumer, _ in equals):
                return  # this priority gets the rest in the next turn

    def _share_out(
        self,
        line: _Line,
        ready: Sequence[tuple[Consumer, int]],
        proposed_next: int,
        most: int,
        available: int,
        grants: list[Grant],
    ) -> int:
        """Divide `available` records evenly among (consumer, credit) pairs, and return how many are left."""
        for place, (consumer, credit) in enumerate(ready):
            left = min(credit, -(-available // (len(ready) - place)), most)
            if left > 0 and line.shared.window.suspects and not (left := self._isolate(line, consumer, left)):
                continue
            given = False
            while left > 0 and (ranges := line.chooser.choose(left, proposed_next, self._ranges_left)):
                self._ranges_left -= sum(line.shared.costs(*each) for each in ranges)
                records = sum(last - first + 1 for first, last in ranges)
                left, available = left - records, available - records
                consumer.reserved += records
                grants.append(Grant(consumer, ranges, records))
                self._under_way[grants[-1]] = None
                given = True
            if not given:
                break
            # Round robin: move the consumer to the end.
            del line.consumers[consumer.consumer_id]
            line.consumers[consumer.consumer_id] = consumer
        return available

    def _isolate(self, line: _Line, consumer: Consumer, wanted: int) -> int:
        """Return how many of `wanted` records the consumer may get while poison messages are being isolated."""
        held = consumer.reserved + line.shared.leased_by(consumer.consumer_id)
        isolation = consumer.isolation
        allowed = isolation.limit(
            self.now_ms, wanted, held, *line.shared.window.next_suspect(wanted, ENTRY_RANGES_MAX)
        )
        if not allowed:
            self.retry_ms = min(self.retry_ms or isolation.retry_ms, isolation.retry_ms)
        return allowed

    def _isolation_ms(self, consumer: Consumer, offset: int) -> int:
        shared = self._lines[consumer.subscription].shared
        if not shared.window.suspects or consumer.reserved + shared.leased_by(consumer.consumer_id) != 1:
            return 0
        return sum(isolation_ms(state.suspicion) for _, _, state in shared.window.runs(offset, offset))

    def _credit(self, line: _Line, consumer: Consumer) -> int:
        return consumer.prefetch - consumer.reserved - line.shared.leased_by(consumer.consumer_id)

    def _unreserve(self, grant: Grant, lease_id: int = -1) -> None:
        self._under_way.pop(grant, None)
        grant.consumer.reserved -= grant.records
        line = self._lines.get(grant.consumer.subscription)
        if line is not None:
            all_leased = line.shared.held_records(lease_id) == grant.records
            line.chooser.release(grant.ranges, all_leased=all_leased)

    def _deliver(self) -> bool:
        """Deliver pending records in order. Return False on reaching one that must be read from disk."""
        while self._parcels:
            consumer = self._consumer_of(self._parcels[0])
            if consumer is None:  # detached; the records are requeued, or resent when it reattaches
                self._parcels.popleft()
                continue
            # Records that are held back take no memory. A suspect goes through so that it is requeued uncounted.
            if consumer.paused and (
                consumer.consumer_id in self._held_back or not self._isolation_ms(consumer, self._parcels[0].first)
            ):
                self._held_back.setdefault(consumer.consumer_id, []).append(self._parcels.popleft())
                continue
            if consumer.consumer_id in self._held_back:  # held-back records go first
                self._parcels.extendleft(reversed(self._taken_back(consumer.consumer_id)))
                continue
            ready: list[LeasedRun] = []
            try:
                whole = self._open(consumer, ready)
            except PlaitError as error:  # an undecodable batch must not block later deliveries
                if not consumer.subscription:
                    self._end(consumer, error)
                    continue
                whole = self._pass_over(self._parcels[0], error)
            if ready:
                try:
                    consumer.deliver(ready)
                except Exception as error:  # a gateway bug must not affect other consumers
                    _logger.error("delivery not taken", partition=self._name, exc_info=error)
            if not whole:
                return False
        return True

    def _taken_back(self, name: str) -> list[_Parcel]:
        """Remove a consumer's held-back deliveries, and return the parts that are still leased to it."""
        left: list[_Parcel] = []
        for parcel in self._held_back.pop(name):
            line = self._lines.get(parcel.subscription)
            if self.soft.holds(parcel.lease_id):
                left.append(parcel)
                continue
            for first, last, state in (
                line.shared.window.runs(parcel.first, parcel.last) if line is not None else ()
            ):
                if state.lease_id == parcel.lease_id:
                    left.append(replace(parcel, first=first, last=last))
        return left

    def _open(self, consumer: Consumer, ready: list[LeasedRun]) -> bool:
        """Decode the consumer's deliveries at the head of the queue into `ready`. Return False on a cache miss."""
        while self._parcels and (parcel := self._parcels[0]).consumer_id == consumer.consumer_id:
            alone_ms = self._isolation_ms(consumer, parcel.first)
            runs, parcel.first = self._source.runs(parcel.first, parcel.last)
            ready.extend(LeasedRun(parcel.lease_id, parcel.deliveries, run, alone_ms) for run in runs)
            if parcel.first <= parcel.last:
                return False
            self._parcels.popleft()
        return True

    def _pass_over(self, parcel: _Parcel, error: PlaitError) -> bool:
        """Drop an undecodable batch, which a topic may have stored, so that it cannot block a subscription."""
        last = min(parcel.last, self._source.end_of(parcel.first))
        _logger.warning(
            "records passed over",
            partition=self._name,
            subscription=parcel.subscription,
            first=parcel.first,
            last=last,
            why=error.message,
        )
        self.unreadable(parcel.subscription, (parcel.lease_id, parcel.first, last))
        parcel.first = last + 1
        if parcel.first > parcel.last:
            self._parcels.popleft()
        return True

    def _consumer_of(self, parcel: _Parcel) -> Consumer | None:
        line = self._lines.get(parcel.subscription)
        return line.consumers.get(parcel.consumer_id) if line is not None else None

    async def _deliver_cold(self) -> None:
        """Deliver all pending records in order, reading them from disk as needed."""
        try:
            while not self._deliver():
                parcel = self._parcels[0]
                if self._still_leased(parcel):
                    await self._load(parcel)
                else:
                    self._parcels.popleft()
        finally:
            self._reading = False
        if self._behind:
            self.caught_up()

    def _still_leased(self, parcel: _Parcel) -> bool:
        """Advance `first` to the next record that the lease still covers. Return False if there is none."""
        if self.soft.holds(parcel.lease_id):
            return True
        line = self._lines.get(parcel.subscription)
        for first, _, state in line.shared.window.runs(parcel.first, parcel.last) if line is not None else ():
            if state.lease_id == parcel.lease_id:
                parcel.first = first
                return True
        return False

    async def _load(self, parcel: _Parcel) -> None:
        try:
            await self._source.load(parcel.first)
        except PlaitError as error:
            consumer = self._consumer_of(parcel)
            if consumer is not None and self._still_leased(parcel):
                self._end(consumer, error)

    def _end(self, consumer: Consumer, error: PlaitError) -> None:
        self.remove(consumer)
        try:
            consumer.gone(error)
        except Exception as defect:  # a gateway bug must not affect other consumers
            _logger.error("end not taken", partition=self._name, exc_info=defect)
