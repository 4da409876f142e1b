"""Instruments simulated nodes by substituting subclasses and wrappers that report to the checkers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any
from zlib import crc32

import trio

import node.broker.consume.consumers
import node.delivery.overflow
import node.delivery.purge
import node.dispatch.dispatcher
import node.node
import node.partition.actor
import node.partition.reading.fetch
import node.partition.retention.compaction
import node.partition.retention.topic_retention
import node.raft_groups.registry
import node.routing.rpc_client
from cluster.placement.leader_lookup import SEARCH_MS
from node.delivery.overflow import dead_letter_oldest, drop_oldest, evict
from node.delivery.purge import purge
from node.delivery.record_state import DEAD_LETTER_PENDING
from node.delivery.subscription import SharedSubscription
from node.dispatch.consumer import NOTHING_DELIVERED, UNRANKED, Consumer, Delivered, Reservation
from node.dispatch.dispatcher import Dispatcher
from node.dispatch.lease_selector import LeaseSelector
from node.partition.actor import Partition
from node.raft_groups.command_replica import CommandReplica
from node.raft_groups.registry import GroupRegistry, Machine
from node.records.cache import RecordCache
from node.records.entries import KIND_BATCH, KIND_COMMANDS, batch_of, decode_commands, read_envelope
from node.records.rewrite import shrink_entry
from node.state.commands.declaration import ENTRY_RANGES_MAX
from node.state.compaction import unpack_ranges
from node.state.forward_dedup import NO_FORWARD_ID
from node.structures.ranges import Range, subtract
from plait.wire.batch import iterate, read_header
from plait.wire.errors import PlaitError
from replication.machine.interface import Entry
from replication.raft.membership import Membership
from replication.runtime.environment import Tasks
from replication.snapshots.receiver import SnapshotTransfers
from tests.history.compaction_ledger import PRICES, Price, Prices
from tests.history.delivery_options import NAME
from tests.history.dispatch_clients import SERVED
from tests.history.ledger import Book
from tests.history.transaction_ledger import TransactionLedger
from tests.partition_commands import Command
from tests.sim.cluster.brokers.dispatch_checker import Attached
from tests.sim.cluster.brokers.prefetch_checker import WatchedAttachment
from tests.sim.cluster.checkers import Broken, GroupChecker
from tests.sim.cluster.plan import Shape
from tests.sim.cluster.settings import settings_of
from tests.sim.environment import EPOCH_MS

if TYPE_CHECKING:
    from tests.sim.cluster.brokers.process import BrokerProcess

LIFE: ContextVar[BrokerProcess] = ContextVar("LIFE")
"""The process that the current task belongs to."""
APPLYING: ContextVar[Partition | None] = ContextVar("APPLYING", default=None)
"""The partition that is applying entries now, if overflow or a purge can remove its records."""
AHEAD_MS_MAX = 600_000
"""How far log time may be ahead. Exceeds the sum of small clock steps and drift."""
RELEASE_MS = 300
"""Interval at which simulated partitions release the log entries that they no longer need."""


class ReplicaChecker(GroupChecker):
    """Records and checks the history of one Raft group of brokers."""

    def __init__(self, group: int, broken: Broken) -> None:
        super().__init__(group, broken)
        self._seen: dict[int, tuple[int, int, int]] = {}
        self._origins: dict[tuple[int, int], int] = {}

    def applied_entry(self, entry: Entry) -> bool:
        """Check an entry that a state machine applies. Return True if no replica applied it before."""
        what = entry.term, entry.kind, crc32(entry.payload)
        known = self._seen.setdefault(entry.index, what)
        if known != what:
            self.broken(f"group {self.group}: two entries are applied at {entry.index}: {known} and {what}")
        first = entry.index > self.last_index
        if first and entry.kind == KIND_BATCH:
            self._count_once(entry)
        self.last_index = max(self.last_index, entry.index)
        return first

    def _count_once(self, entry: Entry) -> None:
        """Check that a forwarded publish is stored once, however often and wherever the node sends it."""
        envelope = read_envelope(entry.payload)
        origin = envelope.forward_incarnation, envelope.forward_request
        before = self._origins.setdefault(origin, entry.index)
        if origin != NO_FORWARD_ID and before != entry.index:
            self.broken(f"group {self.group}: publish {origin} is applied at {before} and at {entry.index}")


class WatchedGroupRegistry(GroupRegistry):
    """Attaches checkers to each replica that it opens."""

    async def open(
        self, group: int, replica: int, machine: Machine, members: Membership | None, *, eager: bool
    ) -> None:
        """See GroupRegistry."""
        life = LIFE.get()
        assert isinstance(machine, Partition | CommandReplica), "expected a Partition or a CommandReplica"
        checker = life.world.checker(group)
        machine.apply = partial(_apply, life, checker, machine, machine.apply)  # type: ignore[method-assign]
        await super().open(group, replica, machine, members, eager=eager)
        if life.lost.pop(group, replica) != replica:
            life.world.events.reached("lost replica renewed")
        life.opened(group, machine, self.log_of(group, replica))

    def unregister(self, group: int) -> None:
        """See GroupRegistry."""
        life, opened = LIFE.get(), self.opened.get(group)
        life.replicas.pop(group, None)
        if opened is not None and opened.lost:
            life.lost[group] = opened.replica
        super().unregister(group)


def _apply(
    life: BrokerProcess,
    checker: ReplicaChecker,
    replica: Partition | CommandReplica,
    apply: Any,
    committed: Iterable[Entry],
) -> None:
    entries = list(committed)  # can be iterated only once
    if entries and isinstance(replica, Partition):
        life.applied[replica] = entries[-1].index
    ends_with_node = isinstance(replica, Partition) and replica.log.defers  # so a crash may replace its entries
    for entry in () if ends_with_node else entries:
        if checker.applied_entry(entry) and isinstance(replica, Partition):
            check_time(life, replica.name, entry)
            if entry.kind == KIND_BATCH and life.world.delivery_options is not None and replica.topic.name == NAME:
                life.world.delivery_checker.stored(replica.name, entry)
                _tell_content(life.world.delivery_options, replica.number, entry)
            if life.world.prices is not None and replica.topic.name == PRICES:
                _tell_prices(life.world.prices, replica.number, entry)
            if entry.kind == KIND_COMMANDS and life.world.deals is not None:
                _tell_deals(life.world.deals, replica.name, entry)
            if entry.kind == KIND_COMMANDS:
                _tell_leases(life, replica.name, entry)
            elif life.world.lets_go(replica.name):
                _tell_content(life.world.queue, replica.number, entry)
    watched = replica if isinstance(replica, Partition) and _is_watched(life, replica) else None
    before = APPLYING.set(watched)
    try:
        apply(entries)
    finally:
        APPLYING.reset(before)


def check_time(life: BrokerProcess, partition: str, entry: Entry) -> None:
    """One wrong clock does not set the log time."""
    if entry.kind == KIND_COMMANDS:
        stamp_ms, commands = decode_commands(entry.payload)
        if commands[0][0] in (Command.REWIND_TIME, Command.UNDO_REWIND):
            life.world.events.reached("log time rewound" if stamp_ms else "rewind undone")
    else:
        stamp_ms = read_envelope(entry.payload).log_time_ms
    ahead_ms = stamp_ms - EPOCH_MS - trio.current_time() * 1_000
    if ahead_ms > AHEAD_MS_MAX and len(life.world.wrong_clocks) <= 1:
        life.world.checker(0).broken(f"the log time of {partition} is {ahead_ms / 1_000:.0f} s ahead")


def _is_watched(life: BrokerProcess, replica: Partition) -> bool:
    """Whether overflow or a purge can remove records from this partition."""
    return life.world.lets_go(replica.name) or replica.topic.name == NAME


def _tell_content(book: Book, number: int, entry: Entry) -> None:
    for record in iterate(batch_of(entry.payload)):
        book.seen(bytes(record.value or b""), (number, record.offset))


def _tell_prices(prices: Prices, number: int, entry: Entry) -> None:
    """Report an entry of the compacted topic to its ledger."""
    if entry.kind == KIND_BATCH:
        batch, stamp_ms = batch_of(entry.payload), read_envelope(entry.payload).log_time_ms
        header = read_header(batch)
        whose = (header.producer_id, header.producer_epoch) if header.is_transactional else None
        for record in iterate(batch):
            price = Price(record.key or b"", None if record.value is None else bytes(record.value), stamp_ms)
            prices.applied((number, record.offset), price, whose)
    elif entry.kind == KIND_COMMANDS:
        stamp_ms, commands = decode_commands(entry.payload)
        prices.passed(number, stamp_ms)
        for command, *arguments in commands:
            if command == Command.COMPACT:
                prices.taken(number, unpack_ranges(arguments[0]))
            elif command == Command.END_TRANSACTION:
                prices.ended(number, *arguments[:3])


def _tell_deals(deals: TransactionLedger, partition: str, entry: Entry) -> None:
    for command, *arguments in decode_commands(entry.payload)[1]:
        if command == Command.BEGIN_TRANSACTION:
            deals.came(partition, *arguments[:2])
        elif command == Command.END_TRANSACTION:
            deals.ended(partition, *arguments[:2])


def _watched_shrink_entry(entry: Entry, live: Sequence[Range]) -> Entry:
    """Call `shrink_entry`, and record whether it shrank the batch."""
    left = shrink_entry(entry, live)
    if left is not entry:
        LIFE.get().world.events.reached("batch thinned out")
    return left


def _watched_purge(shared: SharedSubscription, *arguments: Any) -> tuple[int, int]:
    """Purge, and report the removed records to the checkers."""
    partition = APPLYING.get()
    if partition is None:
        return purge(shared, *arguments)
    there = shared.live_ranges(partition.state.next_offset)
    purged = purge(shared, *arguments)
    gone = subtract(there, shared.live_ranges(partition.state.next_offset))
    LIFE.get().world.purged(partition, [offset for low, high in gone for offset in range(low, high + 1)])
    return purged


def _watched_overflow(shared: SharedSubscription, now_ms: int, limit: int, next_offset: int, *, dead: bool) -> int:
    """Apply an overflow policy, and report the evicted records to the checkers."""
    partition = APPLYING.get()
    if partition is not None:
        world = LIFE.get().world
        for first, last in shared.window.oldest_free(limit, next_offset):
            for offset in range(first, last + 1):
                world.queue.let_go((partition.number, offset), dead=dead)
        world.events.reached("dead letters" if dead else "oldest dropped")
    return (dead_letter_oldest if dead else drop_oldest)(shared, now_ms, limit, next_offset)


def _watched_evict(shared: SharedSubscription, now_ms: int, ranges: Sequence[Range], dead: bool) -> int:
    """Evict for a limit on ready messages, and report the evicted records to the checkers."""
    partition = APPLYING.get()
    if partition is not None:
        world = LIFE.get().world
        for chosen in ranges:
            for first, last in shared.window.free_ranges(*chosen):
                for offset in range(first, last + 1):
                    world.queue.let_go((partition.number, offset), dead=dead)
        world.events.reached("ready messages evicted")
    return evict(shared, now_ms, ranges, dead)


def _tell_leases(life: BrokerProcess, partition: str, entry: Entry) -> None:
    leases = life.world.leases
    stamp_ms, commands = decode_commands(entry.payload)
    life.world.delivery_checker.passed(partition, stamp_ms)
    for command, *arguments in commands:
        if command == Command.LEASE:
            life.world.delivery_checker.asked_for(partition, arguments[3])
        elif command in (Command.RETURN, Command.REJECT):
            for item in arguments[1]:
                leases.returned(partition, *item)
        elif command in (
            Command.CONSUMER_GONE,
            Command.CONSUMER_GONE_STEP,
        ):  # only the consumer's own node logs this
            leases.ended(arguments[0])
            if len(arguments) == 3:
                leases.saw(arguments[0], *arguments[1][1:])
        elif command == Command.RELEASE:
            for item in arguments[1]:
                leases.released(partition, *item)
        elif command == Command.ACK:
            for item in arguments[1]:
                leases.acknowledged(partition, stamp_ms, *item)
        elif command == Command.ACK_SOFT:
            life.world.events.reached("soft lease acknowledged")
            for _, first, last in arguments[1]:
                leases.acknowledged_softly(partition, first, last)
        elif command == Command.MAKE_DURABLE:
            life.world.events.reached("soft lease written down")
            _, consumer, lease_ms, ranges, lease_id, since_ms = arguments
            life.world.delivery_checker.asked_for(partition, ranges)
            leases.written_down(partition, consumer, lease_id, since_ms, since_ms + lease_ms, ranges)
        elif command == Command.EXTEND:
            for lease_id, first, last in arguments[1]:
                leases.extended(partition, stamp_ms, lease_id, first, last, stamp_ms + arguments[2])
        elif command == Command.ACK_IN_TRANSACTION:
            producer, epoch, _, items = arguments
            leases.taken(partition, stamp_ms, (producer, epoch), items)
        elif command == Command.END_TRANSACTION:
            producer, epoch, committed = arguments[:3]
            leases.decided(partition, (producer, epoch), committed)
        elif command == Command.SEEK:
            leases.sought(partition, arguments[2])
        elif command == Command.CLAIM:
            leases.claimed(partition, life.world.delivery_checker.log_ms(partition) - arguments[4])


class WatchedLeaseSelector(LeaseSelector):
    """Reports each selection to the delivery checker."""

    partition = ""
    """Its name; "": what its messages ask for is not known."""

    def choose(self, limit: int, next_offset: int, ranges_max: int = ENTRY_RANGES_MAX) -> list[Range]:
        """See LeaseSelector."""
        shared = self._shared
        waiting = subtract(
            shared.window.ready_within(0, shared.window.filtered_until - 1), list(shared.window.reserved)
        )
        chosen = super().choose(limit, next_offset, ranges_max)
        if chosen and self.partition:
            left = subtract(waiting, chosen)
            LIFE.get().world.delivery_checker.chosen(self.partition, chosen, left, partial(_is_open, shared))
        return chosen


def _is_open(shared: SharedSubscription, offset: int) -> bool:
    return any(state.kind != DEAD_LETTER_PENDING for _, _, state in shared.window.runs(offset, offset))


class WatchedDispatcher(Dispatcher):
    """Reports consumers and leases to the checkers."""

    def __init__(self, name: str, source: RecordCache, tasks: Tasks) -> None:
        super().__init__(name, source, tasks)
        self._softly: dict[int, int] = {}
        """By offset, the id of the soft lease under which this leader delivered the record."""

    def fail(self, error: PlaitError) -> None:
        """See Dispatcher."""
        self._softly.clear()
        super().fail(error)

    def add(
        self,
        consumer: Consumer,
        shared: SharedSubscription,
        delivered: Delivered = NOTHING_DELIVERED,
        stamp_ms: int = 0,
    ) -> None:
        """See Dispatcher."""
        is_new = consumer.options.since_ms == UNRANKED
        super().add(consumer, shared, delivered, stamp_ms)
        if is_new and self._is_served:
            there = self._attached()
            new = next(each for each in there if each.name == consumer.consumer_id)
            LIFE.get().world.dispatch_checker.came(self._name, new, there)
        chooser = self._pools[consumer.subscription].selector
        assert isinstance(chooser, WatchedLeaseSelector), "expected a WatchedLeaseSelector"
        if not self._name.startswith(f"{NAME}-"):  # dead letters keep their delivery options
            chooser.partition = self._name

    def choose(
        self,
        proposed_next: int,
        mean_record_bytes: int,
        rooms: dict[str, int] | None = None,
        *,
        single: bool = False,
    ) -> list[Reservation]:
        """See Dispatcher."""
        reservations = super().choose(proposed_next, mean_record_bytes, rooms, single=single)
        pools = (self._pools[reservation.consumer.subscription] for reservation in reservations)
        assert not any(each.shared.rules.paused for each in pools), "a paused subscription was served"
        for first, last in (each for reservation in reservations for each in reservation.ranges):
            LIFE.get().world.leases.chosen(self._name, first, last)
        if reservations and self._is_served:
            names = [reservation.consumer.consumer_id for reservation in reservations]
            LIFE.get().world.dispatch_checker.chosen(self._name, names, self._attached())
        return reservations

    @property
    def _is_served(self) -> bool:
        return self._name.startswith(f"{SERVED}/")

    def _attached(self) -> list[Attached]:
        """Return the queue's consumers that are attached to this dispatcher."""
        found = []
        for line in self._pools.values():
            for each in line.consumers.values():
                has_room = not each.paused and self._credit(line, each) > 0
                found.append(Attached(each.consumer_id, each.options.priority, each.options.since_ms, has_room))
        return found

    def deliver_lease(self, name: str, subscription: str, lease_id: int, runs: list[tuple[int, int, int]]) -> None:
        """See Dispatcher."""
        is_soft = self.soft.holds(lease_id)
        for offset in (offset for first, last, _ in runs for offset in range(first, last + 1)):
            former = self._softly.pop(offset, lease_id)
            if former != lease_id:
                LIFE.get().world.leases.follows(self._name, offset, name, former)
            if is_soft:
                LIFE.get().world.leases.granted_softly(self._name, offset, name)
                self._softly[offset] = lease_id
        shared = self._newest(subscription)
        for first, last, deliveries in runs if shared is not None else ():
            assert shared is not None, "the loop is empty without a subscription"
            for low, high, state in shared.window.runs(first, last):
                if state.lease_id == lease_id and state.consumer == name:
                    run = max(low, first), min(high, last), deliveries
                    LIFE.get().world.leases.granted(
                        self._name, state.consumer, lease_id, state.leased_ms, state.until_ms, [run]
                    )
                    for offset in range(run[0], run[1] + 1):
                        LIFE.get().world.delivery_checker.granted(self._name, offset, state.leased_ms)
                        if self._is_served:
                            LIFE.get().world.dispatch_checker.granted(self._name, name, offset, state.leased_ms)
        super().deliver_lease(name, subscription, lease_id, runs)

    def _newest(self, subscription: str) -> SharedSubscription | None:
        """Return the subscription from the replica with the highest applied index.

        A stale leader that was paused may deliver messages that have since been requeued, but no client listens to
        it.
        """
        partitions = [
            (max(life.applied.get(replica, 0), replica.group.applied_index), replica)
            for life in LIFE.get().world.lives()
            for replica in life.replicas.values()
            if isinstance(replica, Partition) and replica.name == self._name
        ]
        _, newest = max(partitions, key=lambda each: each[0], default=(0, None))
        return newest.state.shared.get(subscription) if newest is not None else None

    def remove(self, consumer: Consumer) -> None:
        """See Dispatcher."""
        LIFE.get().world.leases.ended(consumer.consumer_id)
        super().remove(consumer)


@contextmanager
def watched(shape: Shape, coordinators: int) -> Iterator[None]:
    """Instrument the nodes created inside the block, and lower their limits so that runs reach them."""
    stand_ins = {
        (node.node, "GroupRegistry"): WatchedGroupRegistry,
        (node.partition.actor, "Dispatcher"): WatchedDispatcher,
        (node.broker.consume.consumers, "Attachment"): partial(WatchedAttachment, lambda: LIFE.get().world),
        (node.dispatch.dispatcher, "LeaseSelector"): WatchedLeaseSelector,
        (node.raft_groups.registry, "SnapshotTransfers"): partial(
            SnapshotTransfers, settings=settings_of(shape).transfers
        ),
        (node.routing.rpc_client, "SEARCH_MS"): shape.search_ms or SEARCH_MS,
        (node.partition.retention.topic_retention, "RELEASE_INTERVAL_MS"): RELEASE_MS,
        (node.node, "default_coordinators"): lambda hosts, shards_per_host: coordinators,
        (node.delivery.purge, purge.__name__): _watched_purge,
        (node.delivery.overflow, drop_oldest.__name__): partial(_watched_overflow, dead=False),
        (node.delivery.overflow, dead_letter_oldest.__name__): partial(_watched_overflow, dead=True),
        (node.delivery.overflow, evict.__name__): _watched_evict,
        (node.partition.retention.topic_retention, shrink_entry.__name__): _watched_shrink_entry,
        (node.partition.retention.compaction, "KEYS_MAX"): 8,
        (node.partition.retention.compaction, "CHUNK_BYTES"): 2_000,
        (node.partition.retention.compaction, "PASS_INTERVAL_MS"): 200,
        (node.partition.reading.fetch, "STRIP_BYTES"): 2_000,
    }
    before = {place: getattr(*place) for place in stand_ins}
    try:
        for (module, name), value in stand_ins.items():
            setattr(module, name, value)
        yield
    finally:
        for (module, name), value in before.items():
            setattr(module, name, value)
