"""Moves the pending dead letters (the outbox) of a queue or shared subscription to its dead-letter queue.

Rule: the mover removes a dead letter from the outbox only after its target has stored it, or to end a *cycle*, in
which queues would dead-letter a message to each other forever.

The outbox publishes as an idempotent producer, whose sequence number is the count of records moved so far. So a
target recognizes a batch that is sent again, and stores it only once.

The dead-letter queue can be changed while a batch is in flight, and the batch must not end up in both. So the
leader "pins" a target, by writing it to the log, before it sends anything there. After a change, the pinned queue
is the "former" target. The mover sends the oldest batch there once more. That batch goes to the new target only if
the former one refuses it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

import structlog

from node.partition.context import PartitionContext
from node.partition.mailbox import Published
from node.raft_groups.final_answers import is_final
from node.records.cache import RecordCache
from node.state.commands.dead_letters import fence_outbox
from node.state.dead_letter_outbox import (
    SEQUENCES,
    VIA_EXCHANGE,
    DeadLetterSource,
    FormerTarget,
    Outbox,
    StateLookup,
    pack_dead_letters,
    producer_of,
)
from plait.wire.errors import OutcomeUnknown, PlaitError
from replication.machine.interface import Range
from replication.runtime.environment import Clock
from replication.runtime.promise import Promise

_logger = structlog.get_logger("plait.partition")

MOVE_RETRY_MS = 1_000
"""Delay before retrying a dead-letter or redrive move, for example because the target is full or missing."""
WARNING_INTERVAL_MS = 60_000
"""Minimum interval between warnings about dead letters that are blocked by the same error."""


class OutboxOwner(Protocol):
    """A queue partition or shared subscription with an outbox: records waiting to move to a dead-letter queue."""

    @property
    def outbox(self) -> Outbox: ...
    @property
    def delivery_state(self) -> StateLookup: ...


class BlockedWarning:
    """Logs why a queue's dead letters are blocked, when the error changes or once per WARNING_INTERVAL_MS."""

    def __init__(self, queue: str, clock: Clock) -> None:
        self._queue = queue
        self._clock = clock
        self._last_error = ""
        self._repeat_ns = 0

    def log(self, target: str, error: str) -> None:
        now_ns = self._clock.monotonic_ns()
        if error != self._last_error or now_ns >= self._repeat_ns:
            self._last_error = error
            self._repeat_ns = now_ns + WARNING_INTERVAL_MS * 1_000_000
            _logger.warning("dead letters wait", queue=self._queue, target=target, error=error)


class DeadLetterMover:
    """Publishes pending dead letters to the dead-letter queue, one batch at a time. Runs on the leader."""

    def __init__(
        self,
        origin: DeadLetterSource,
        target: str,
        state: OutboxOwner,
        source: RecordCache,
        context: PartitionContext,
        send: Callable[[str, int, bytes], Promise[Published]],
        moved: Callable[[Range], Promise[None]],
        pin: Callable[[str], Promise[Any]],
        dropped: Callable[[Range], Promise[Any]] | None = None,
    ) -> None:
        """Create a mover. Three of the callbacks each write a command to the log.

        `moved` records that an offset range has reached its target, `dropped` that it was discarded to end a
        cycle, and `pin` that the next batch goes to the given queue.
        """
        self._origin = origin
        self.target = target
        """The dead-letter queue to use if the replicated state names none. May be empty."""
        self._state = state
        self._source = source
        self._context = context
        self._pin = pin
        self._send = send
        self._commit_moved = moved
        self._commit_dropped = dropped or moved
        self._term = 0  # 0 while this replica does not lead
        self._moving = False
        self.problem = ""
        """The error that is blocking the move, or an empty string."""
        self._warning = BlockedWarning(origin.queue, context.clock)

    def set_term(self, term: int) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0."""
        self._term = term
        self.problem = ""
        self.poll()

    def poll(self) -> None:
        """Start the background task if there are dead letters to move."""
        if self._term and self._state.outbox.has_head and not self._moving and self._current_target:
            self._moving = True
            self._context.tasks.spawn(f"{self._origin.queue}/dead-letters", self._move_all)

    @property
    def _current_target(self) -> str:
        """The queue for the next batch, or "" if this mover has nothing to do.

        A former target comes first, because the batch that may be in flight to it must be resolved. Next come the
        target in the replicated state, the pinned queue, and last `self.target`.
        """
        outbox = self._state.outbox
        target = outbox.former or outbox.target
        replicated = target.queue or outbox.pinned
        if replicated == VIA_EXCHANGE:  # that is the work of `ExchangeMover`
            return ""
        return replicated or self.target

    async def _fence(self, former: FormerTarget) -> None:
        """Make the former target reject earlier attempts that are still on their way. Raises PlaitError.

        Its answer to the next attempt is then final.
        """
        await self._context.refresh_catalogue()  # a stale catalogue may not have the queue yet
        if (queue := self._context.topic(former.queue)) is not None:
            next_sequence = former.moved % SEQUENCES
            fence = fence_outbox(producer_of(self._origin.group, former), former.epoch, next_sequence)
            await self._context.submit_to_leader(queue.groups[0], fence).wait()

    async def _store(self, target: str, batch: bytes, term: int) -> bool:
        """Publish a batch to `target`, and return whether it was stored. Raises PlaitError if it must be retried.

        False means that a fenced former target has refused it for good, so it can go to the new target.
        """
        former = self._state.outbox.former
        try:
            await self._send(target, self._origin.group, batch).wait()
        except PlaitError as error:
            if former is None or isinstance(error, OutcomeUnknown) or not is_final(error):
                raise
            if term == self._term and former == self._state.outbox.former:
                # Pinning the new target makes the outbox forget the former one.
                await self._pin(self._state.outbox.target.queue).wait()
            return False
        return True

    async def _move_all(self) -> None:
        try:
            while self._state.outbox.has_head and self._term and self._current_target:
                term = self._term
                target = self._current_target
                outbox = self._state.outbox
                targets_before = outbox.target, outbox.former
                try:
                    if outbox.former:
                        await self._fence(outbox.former)
                    elif outbox.pinned != target:
                        await self._pin(target).wait()
                        continue  # start over, because the state may have changed during the wait
                    if not outbox.has_head:  # the outbox was emptied while `_fence` waited
                        break
                    batch, offsets = await pack_dead_letters(
                        self._source, self._state.outbox, self._origin, self._state.delivery_state
                    )
                    if targets_before != (self._state.outbox.target, self._state.outbox.former):
                        continue  # the target changed while the batch was being built
                    # The batch is empty if its records are in a cycle. They are then dropped instead of sent.
                    if term == self._term and batch:
                        is_stored = await self._store(target, batch, term)
                        if not is_stored:
                            continue
                    # Remove the records from the outbox, unless the leader's term ended during a wait above.
                    if term == self._term:
                        commit = self._commit_moved if batch else self._commit_dropped
                        await commit(offsets).wait()
                    self.problem = ""
                except PlaitError as error:
                    self.problem = error.message
                    self._warning.log(target, str(error))
                    await self._context.clock.sleep_ms(MOVE_RETRY_MS)
        finally:
            self._moving = False
            self.problem = ""
            self._source.clear()  # frees the records that were cached for the move
