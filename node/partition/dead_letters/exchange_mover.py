"""The leader's side of a dead-letter exchange: routes dead letters once, then sends them to each target."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice
from typing import Any

import trio

from cluster.model.dead_letter_counts import counts_header, cycle_queues, first_and_last_deaths
from cluster.model.features import LEVEL_7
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
from plait.wire.batch import BatchBuilder, Record
from plait.wire.errors import Overloaded, PlaitError, SequenceOutOfOrder, Unavailable
from replication.runtime.promise import Promise

BATCH_COPIES_MAX = 4_096
"""The number of (record, target) pairs at which a routed batch is closed."""
PENDING_COPIES_MAX = 20_000
"""The number of routed but unsent (range, target) pairs at which routing pauses."""
SENDS_MAX = 32
"""Maximum batches that one partition builds and sends at a time."""
PART_ATTEMPTS = 3
"""Sends in a row to one target: the whole batch, the part that fits, and a part that it already has."""
FULL_RETRY_MS = 10
"""The first delay before a target at its length limit is tried again. It doubles up to MOVE_RETRY_MS."""
ROUTING = -1
"""The key of the routing task among the tasks that send to a Raft group."""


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
        self._origin = origin
        self._state = state
        self._source = source
        self._context = context
        assert context.dead_letter_router is not None
        self._router = context.dead_letter_router
        self._submit = submit
        self._traffic = traffic
        self._term = 0
        self._tasks: dict[int, str] = {}
        """The running tasks, each with the error that is blocking it or an empty string."""
        self._sends = trio.Semaphore(SENDS_MAX)

    @property
    def problem(self) -> str:
        """An error that is blocking dead letters, or an empty string."""
        return next(filter(None, self._tasks.values()), "")

    def set_term(self, term: int) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0."""
        self._term = term
        self.poll()

    def poll(self) -> None:
        """Start the tasks that have work to do."""
        for key in (ROUTING, *self._state.outbox.routed.pending):
            if key not in self._tasks and self._has_work(key):
                self._tasks[key] = ""
                step = self._route if key == ROUTING else partial(self._send, key)
                self._context.tasks.spawn(f"{self._origin.queue}/dead-letter-exchange", self._run, key, step)

    def _has_work(self, key: int) -> bool:
        outbox = self._state.outbox
        if not self._term or key != ROUTING:
            return bool(self._term) and key in outbox.routed.pending
        has_room = outbox.routed.copies < PENDING_COPIES_MAX
        return outbox.has_head and outbox.target.queue == VIA_EXCHANGE and has_room and not outbox.former

    async def _run(self, key: int, step: Callable[[int], Awaitable[None]]) -> None:
        clock, warning = self._context.clock, BlockedWarning(self._origin.queue, self._context.clock)
        full_ms = FULL_RETRY_MS
        try:
            while self._has_work(key):
                try:
                    await step(self._term)
                    self._tasks[key], full_ms = "", FULL_RETRY_MS
                except PlaitError as error:
                    target = self._router.queue_name(key)
                    self._tasks[key] = f"{target}: {error.message}" if target else error.message
                    warning.log(target, str(error))
                    delay_ms = (
                        full_ms if isinstance(error, Overloaded) and error.fits is not None else MOVE_RETRY_MS
                    )
                    full_ms = min(2 * full_ms, MOVE_RETRY_MS)
                    await clock.sleep_ms(delay_ms)
        finally:
            del self._tasks[key]
            if not self._tasks:
                self._source.clear()

    async def _route(self, term: int) -> None:
        """Choose the targets of the oldest dead letters, and commit the choice."""
        entries = list(islice(self._state.outbox.entries(), MOVE_RECORDS))
        route = await self._router.current_route(self._origin.queue)
        choices = await self._choose(route, entries)
        if term == self._term:
            deleted = sorted(filter(self._context.is_deleted, self._state.outbox.routed.sequences))
            await self._submit(dead_letters.route(list(route), choices, deleted)).wait()

    async def _choose(self, route: Route, entries: list[OutboxEntry]) -> list[list[Any]]:
        """Return [first, last, targets, whether a cycle was cut] for as many records as fit in one batch."""
        choices: list[list[Any]] = []
        records = copies = size_bytes = 0
        topic = self._context.topic(self._origin.queue)
        waits = topic is not None and topic.settings.rules.dead_letters_at_least_once
        for entry in entries:
            offset = entry.first
            while offset <= entry.last:
                for record in await read_records(self._source, offset, min(entry.last, offset + MOVE_RECORDS)):
                    choice = await self._targets(route, entry, record)
                    if waits and choice == [[], False]:
                        if choices:
                            return choices
                        raise Unavailable("a dead letter has no route; bind a queue to the dead-letter exchange")
                    if offset > entry.first and choices[-1][2:] == choice:
                        choices[-1][1] = offset
                    else:
                        choices.append([offset, offset, *choice])
                    offset, records, copies = offset + 1, records + 1, copies + len(choice[0])
                    size_bytes += _size_bytes(record)
                    if records == MOVE_RECORDS or copies >= BATCH_COPIES_MAX or size_bytes >= MOVE_BYTES:
                        return choices
                    if len(record.headers) >= YIELD_HEADERS_MIN:
                        await trio.lowlevel.checkpoint()
        return choices

    async def _targets(self, route: Route, entry: OutboxEntry, record: Record) -> list[Any]:
        queue, headers = self._origin.queue, record.headers
        counts = death_counts(headers, route, queue, REASONS[entry.reason], entry.log_time_ms)
        deaths = [(name, value.encode()) for name, value in first_and_last_deaths(counts).items()]
        matches = await self._router.match(
            queue, route.exchange, routing_keys(headers, route), [*headers, *deaths]
        )
        cycle = cycle_queues(counts)
        targets = sorted(each.groups[0] for each in matches if each.name not in cycle)
        return [targets, bool(matches) and not targets]

    async def _send(self, target: int, term: int) -> None:
        """Send a target its oldest batch, and commit how much it has stored, or that it no longer exists."""
        routed, name, part = self._state.outbox.routed, "", []
        batch, sequence = routed.pending[target][0], routed.sequences.get(target, 0)
        if not self._context.is_deleted(target):
            entries, name = batch.entries_for(target), await self._router.find_queue(target)
            store = partial(self._store, TargetPartition(name, 0, target), term, sequence, batch.route, entries)
            records = total = sum(each.records for each in entries)
            for attempts_left in reversed(range(PART_ATTEMPTS)):
                try:
                    await store(records)
                    break
                except PlaitError as error:
                    records = _acceptable_records(error, sequence)
                    if not (attempts_left and 0 < records <= total and self._context.features() >= LEVEL_7):
                        raise
            part = [[sequence, records]] if records < total else []
        if term == self._term:
            moved = await self._submit(dead_letters.routed(target, batch.number, name, *part)).wait()
            self._traffic.dead_lettered_records += moved

    async def _store(
        self, to: TargetPartition, term: int, sequence: int, route: Route, entries: list[OutboxEntry], records: int
    ) -> None:
        """Publish the first `records` of `entries`, unless the term has ended."""
        group = self._origin.group
        builder = BatchBuilder(producer_id=ROUTED_PRODUCERS + group, producer_epoch=0, base_sequence=sequence)
        async with self._sends:
            for entry in entries:
                await self._pack(builder, route, entry._replace(last=min(entry.last, entry.first + records - 1)))
                if (records := records - entry.records) <= 0:
                    break
            if term == self._term:
                await self._context.send_dead_letters(to, group, builder.build()).wait()

    async def _pack(self, builder: BatchBuilder, route: Route, entry: OutboxEntry) -> None:
        origin, reason, offset = self._origin, REASONS[entry.reason], entry.first
        while offset <= entry.last:
            for record in await read_records(self._source, offset, entry.last):
                state = self._state.delivery_state(offset)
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

    A target that is ahead has a part from an earlier attempt. That part may not be committed, so it is sent again.
    """
    if isinstance(error, SequenceOutOfOrder) and error.expected is not None:
        return (error.expected - sequence) % SEQUENCES
    return error.fits or 0 if isinstance(error, Overloaded) else 0


def _size_bytes(record: Record) -> int:
    headers = sum(len(name) + len(value or b"") for name, value in record.headers)
    return len(record.value or b"") + len(record.key or b"") + headers
