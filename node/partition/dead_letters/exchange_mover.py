"""The leader's side of a dead-letter exchange: routes dead letters once, then sends them to each target.

Dead letters wait in the partition's replicated outbox. Their targets are committed before anything is sent, so a
new leader sends the same batches even if the bindings have changed. A *target* is a queue or topic that the
exchange routes to, and is identified by the Raft group of the partition that gets the record. A *copy* is one dead
letter, or one range of them, for one target.

The mover sends as an idempotent producer, with separate sequence numbers for each target.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice
from typing import Any

import trio
from msgspec import Struct

from cluster.catalogue.topics import Topic
from cluster.model.dead_letter_counts import counts_header, cycle_queues, first_and_last_deaths
from cluster.model.features import LEVEL_11
from node.delivery.record_state import REASONS
from node.partition.context import PartitionContext, TargetPartition
from node.partition.counters import TrafficCounters
from node.partition.dead_letters.queue_mover import MOVE_RETRY_MS, BlockedWarning
from node.partition.dead_letters.routing_headers import death_counts, rerouted, routing_keys
from node.records.cache import RecordCache
from node.state.commands import dead_letters
from node.state.dead_letter_outbox import (
    MOVE_BYTES,
    MOVE_RECORDS,
    ROUTED_PRODUCERS,
    SEQUENCES,
    VIA_EXCHANGE,
    YIELD_HEADERS_MIN,
    DeadLetterSource,
    read_records,
    unseen_queues,
    with_death,
)
from node.state.machine import PartitionState
from node.state.routed_dead_letters import OutboxEntry, Route
from plait.common.backoff import Backoff
from plait.wire.batch import BatchBuilder, Record
from plait.wire.errors import Overloaded, PlaitError, SequenceOutOfOrder, Unavailable
from plait.wire.headers.delivery import GROUP
from plait.wire.partitioning import partition_for_key
from replication.runtime.promise import Promise

BATCH_COPIES_MAX = 4_096
"""The number of (record, target) pairs at which a routed batch is closed."""
PENDING_COPIES_MAX = 20_000
"""The number of routed but unsent (range, target) pairs at which routing pauses."""
SENDS_MAX = 32
"""Maximum batches that one partition builds and sends at a time."""
PART_ATTEMPTS = 3
"""Maximum sends in a row to one target. The first has the whole batch. If the target refuses it, the second has
the first records that fit. If the target already has more than those, the third repeats exactly what it has.
"""
FULL_RETRY_MS = 10
"""The first delay before a target at its length limit is tried again. It doubles up to MOVE_RETRY_MS."""
ROUTING = -1
"""Sending tasks are keyed by their target's Raft group. The routing task has this key, which is no group."""


class _Choice(Struct):
    """Where the dead letters first..last go."""

    first: int
    last: int
    targets: list[int]
    is_cycle: bool
    """Whether there is no target because every matching queue would close a dead-letter cycle."""


class ExchangeMover:
    """Runs one task that routes a queue's dead letters, and one per target that has batches to store."""

    def __init__(
        self,
        origin: DeadLetterSource,
        state: PartitionState,
        source: RecordCache,
        context: PartitionContext,
        submit: Callable[[list[Any]], Promise[Any]],
        traffic: TrafficCounters,
    ) -> None:
        self._origin = origin  # identifies the queue that the dead letters leave
        self._state = state
        self._source = source  # reads that queue's records
        self._context = context
        assert context.dead_letter_router is not None
        self._router = context.dead_letter_router
        self._submit = submit
        self._traffic = traffic
        self._term = 0  # 0 while this replica does not lead
        self._problem_by_task: dict[int, str] = {}
        """Maps each running task's key (a target or ROUTING) to the error that blocks the task, or to ""."""
        self._send_slots = trio.Semaphore(SENDS_MAX)

    @property
    def problem(self) -> str:
        """An error that is blocking dead letters, or an empty string."""
        for problem in self._problem_by_task.values():
            if problem:
                return problem
        return ""

    def set_term(self, term: int) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0."""
        self._term = term
        self.poll()

    def poll(self) -> None:
        """Start the tasks that have work to do."""
        for key in (ROUTING, *self._state.outbox.routed.pending):
            if key not in self._problem_by_task and self._has_work(key):
                self._problem_by_task[key] = ""
                step = self._route if key == ROUTING else partial(self._send, key)
                self._context.tasks.spawn(f"{self._origin.queue}/dead-letter-exchange", self._run, key, step)

    def _has_work(self, key: int) -> bool:
        outbox = self._state.outbox
        if not self._term:
            return False
        if key != ROUTING:
            return key in outbox.routed.pending
        # The rest decides whether to route the outbox's next batch, its "head". `former` names a dead-letter queue
        # that the exchange has replaced. The head may have been sent there already, so routing waits until that
        # queue has stored or refused it.
        if outbox.former:
            return False
        has_room = outbox.routed.copies < PENDING_COPIES_MAX
        return outbox.has_head and outbox.target.queue == VIA_EXCHANGE and has_room

    async def _run(self, key: int, step: Callable[[int], Awaitable[None]]) -> None:
        clock = self._context.clock
        warning = BlockedWarning(self._origin.queue, self._context.clock)
        backoff = Backoff(FULL_RETRY_MS, MOVE_RETRY_MS)
        try:
            while self._has_work(key):
                try:
                    await step(self._term)
                    self._problem_by_task[key] = ""
                    backoff.reset()
                except PlaitError as error:
                    target = self._router.queue_name(key)
                    self._problem_by_task[key] = f"{target}: {error.message}" if target else error.message
                    warning.log(target, str(error))
                    is_full = isinstance(error, Overloaded) and error.fits is not None  # set by a length limit
                    backoff_ms = backoff.next()
                    await clock.sleep_ms(backoff_ms if is_full else MOVE_RETRY_MS)
        finally:
            del self._problem_by_task[key]
            if not self._problem_by_task:
                self._source.clear()

    async def _route(self, term: int) -> None:
        """Choose the targets of the oldest dead letters, and commit the choice."""
        entries = list(islice(self._state.outbox.entries(), MOVE_RECORDS))
        route = await self._router.current_route(self._origin.queue)
        choices = await self._choose(route, entries)
        if term == self._term:
            # The command also forgets the sequence numbers of targets that have been deleted.
            deleted = sorted(filter(self._context.is_deleted, self._state.outbox.routed.sequences))
            rows = [[choice.first, choice.last, choice.targets, choice.is_cycle] for choice in choices]
            await self._submit(dead_letters.route(list(route), rows, deleted)).wait()

    async def _choose(self, route: Route, entries: list[OutboxEntry]) -> list[_Choice]:
        """Choose the targets of as many records as fit in one batch."""
        choices: list[_Choice] = []
        records = 0
        copies = 0
        size_bytes = 0
        topic = self._context.topic(self._origin.queue)
        must_have_target = topic is not None and topic.settings.rules.dead_letters_at_least_once
        for entry in entries:
            offset = entry.first
            while offset <= entry.last:
                for record in await read_records(self._source, offset, min(entry.last, offset + MOVE_RECORDS)):
                    targets, is_cycle = await self._targets(route, entry, record)
                    if must_have_target and not targets and not is_cycle:
                        if choices:  # route the earlier records now; the next call raises for this one
                            return choices
                        raise Unavailable("a dead letter has no route; bind a queue to the dead-letter exchange")
                    # Neighbours with the same outcome share a choice, but only within one outbox entry.
                    previous = choices[-1] if offset > entry.first else None
                    if previous is not None and previous.targets == targets and previous.is_cycle == is_cycle:
                        previous.last = offset
                    else:
                        choices.append(_Choice(offset, offset, targets, is_cycle))
                    offset += 1
                    records += 1
                    copies += len(targets)
                    size_bytes += _size_bytes(record)
                    if records == MOVE_RECORDS or copies >= BATCH_COPIES_MAX or size_bytes >= MOVE_BYTES:
                        return choices
                    if len(record.headers) >= YIELD_HEADERS_MIN:
                        await trio.lowlevel.checkpoint()
        return choices

    async def _targets(self, route: Route, entry: OutboxEntry, record: Record) -> tuple[list[int], bool]:
        """Return a record's targets, and whether it has none because of a dead-letter cycle."""
        queue = self._origin.queue
        headers = record.headers
        counts = death_counts(headers, route, queue, REASONS[entry.reason], entry.log_time_ms)
        # As in RabbitMQ, a headers exchange can match the x-first-death-* and x-last-death-* headers.
        deaths = [(name, value.encode()) for name, value in first_and_last_deaths(counts).items()]
        matches = await self._router.match(
            queue, route.exchange, routing_keys(headers, route), [*headers, *deaths]
        )
        cycle = cycle_queues(counts)  # the queues to which the record must not return
        targets = sorted(self._group_in(match, record) for match in matches if match.name not in cycle)
        is_cycle = bool(matches) and not targets
        return targets, is_cycle

    def _group_in(self, target: Topic, record: Record) -> int:
        """Choose a record's partition: that of its message group, or else the first, which keeps the order."""
        message_group = next((value for name, value in record.headers if name == GROUP), None)
        # An older leader sends only to first partitions.
        if not message_group or target.kind != "queue" or self._context.features() < LEVEL_11:
            return target.groups[0]
        return target.groups[partition_for_key(message_group, len(target.groups))]

    async def _send(self, target: int, term: int) -> None:
        """Send a target its oldest batch, and commit how much it has stored, or that it no longer exists."""
        routed = self._state.outbox.routed
        batch = routed.pending[target][0]
        sequence = routed.sequences.get(target, 0)
        if self._context.is_deleted(target):
            command = dead_letters.routed(target, batch.number, "")  # no name means that it was deleted
        else:
            entries = batch.entries_for(target)
            name = await self._router.find_queue(target)
            topic = self._context.topic(name)
            assert topic is not None, "`find_queue` has just found it"
            to = TargetPartition(name, topic.groups.index(target), target)
            store = partial(self._store, to, term, sequence, batch.route, entries)
            total = sum(entry.records for entry in entries)
            stored = await self._store_what_fits(store, sequence, total)
            if stored < total:  # confirm only the first `stored` records; the rest of the batch is sent later
                command = dead_letters.routed(target, batch.number, name, [sequence, stored])
            else:
                command = dead_letters.routed(target, batch.number, name)
        if term == self._term:
            moved = await self._submit(command).wait()
            self._traffic.dead_lettered_records += moved

    async def _store_what_fits(self, store: Callable[[int], Awaitable[None]], sequence: int, total: int) -> int:
        """Store all `total` records, or as many as the target takes. Return their number. Raises PlaitError."""
        records = total
        for attempt in range(1, PART_ATTEMPTS + 1):
            try:
                await store(records)
                break
            except PlaitError as error:
                records = _acceptable_records(error, sequence)
                may_accept_prefix = 0 < records <= total
                if attempt == PART_ATTEMPTS or not may_accept_prefix:
                    raise
        return records

    async def _store(
        self, to: TargetPartition, term: int, sequence: int, route: Route, entries: list[OutboxEntry], records: int
    ) -> None:
        """Publish the first `records` of `entries`, unless the term has ended."""
        group = self._origin.group
        builder = BatchBuilder(producer_id=ROUTED_PRODUCERS + group, producer_epoch=0, base_sequence=sequence)
        remaining = records
        async with self._send_slots:
            for entry in entries:
                last = min(entry.last, entry.first + remaining - 1)
                await self._pack(builder, route, entry._replace(last=last))
                remaining -= entry.records
                if remaining <= 0:
                    break
            if term == self._term:
                await self._context.send_dead_letters(to, group, builder.build()).wait()

    async def _pack(self, builder: BatchBuilder, route: Route, entry: OutboxEntry) -> None:
        """Append an entry's records to `builder`, with headers that record this dead-lettering."""
        origin = self._origin
        reason = REASONS[entry.reason]
        offset = entry.first
        while offset <= entry.last:
            for record in await read_records(self._source, offset, entry.last):
                state = self._state.delivery_state(offset)
                # The queues that have dead-lettered the record since a consumer last received it.
                unseen = unseen_queues(self._source, record, origin, state)
                headers = rerouted(with_death(record, entry, origin, state, unseen), route)
                counts = death_counts(record.headers, route, origin.queue, reason, entry.log_time_ms)
                headers.append(counts_header(counts))
                builder.append(record.value, record.key, headers, timestamp_ms=record.timestamp_ms)
                offset += 1
                if len(record.headers) >= YIELD_HEADERS_MIN:
                    await trio.lowlevel.checkpoint()


def _acceptable_records(error: PlaitError, sequence: int) -> int:
    """Return how many records of a refused batch to send instead, or 0.

    A target that expects a later sequence number has the batch's first records from an earlier attempt. They may
    not be committed there yet, so exactly those are sent again, and the target answers as for a retry.
    """
    if isinstance(error, SequenceOutOfOrder) and error.expected is not None:
        return (error.expected - sequence) % SEQUENCES
    if isinstance(error, Overloaded):
        return error.fits or 0
    return 0


def _size_bytes(record: Record) -> int:
    headers = sum(len(name) + len(value or b"") for name, value in record.headers)
    return len(record.value or b"") + len(record.key or b"") + headers
