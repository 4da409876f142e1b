"""Exclusive consumers, auto-delete and queue expiry: the leader's side of node/state/queue_usage.py.

The leader of a queue's first partition decides; the other partitions accept any consumer that it accepted. It
registers consumers in the replicated state when these features need them, records idle time with UNUSED commands,
and deletes the queue from the catalogue once it has expired. An auto-delete queue expires as soon as its last
consumer cancels, or RECONNECT_GRACE_MS after that consumer disconnects. A queue does not expire while any of its
partitions has pending dead letters.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import structlog

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings, Settings
from node.dispatch.consumer import Consumer
from node.partition.context import PartitionContext
from node.records.entries import Command
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.state.queue_usage import HAS_ONE, HAS_OTHERS, IS_OVER
from plait.wire.errors import InUse, NotFound, PlaitError, Unavailable
from replication.runtime.actor import Promise

_logger = structlog.get_logger("plait.partition")

COUNTS = 4
"""Number of steps in which an unused queue's idle time is replicated. A leader change loses at most one step."""
RETURN_MS = 3_000
"""How long a new leader waits for existing consumers to reattach before it accepts an exclusive consumer."""
CUT_OFF_MS = 60_000
"""How long an `auto_delete` queue outlives its last consumer's connection, and how long a new leader waits before
expiring any queue. A node with 10,000 queues takes about a quarter of this time to start.
"""
DELETE_AGAIN_MS = 500
"""Delay before retrying the deletion of an expired queue."""
LETTERS_AGAIN_MS = 250
"""Interval at which an unused queue checks whether its dead letters have been moved."""


class Tenure:
    """Enforces consumer exclusivity and deletes an unused queue. Active only on a queue's first partition."""

    def __init__(
        self,
        topic: Topic,
        number: int,
        state: PartitionState,
        context: PartitionContext,
        due: Callable[[], None],
    ) -> None:
        """`reschedule` is called when the result of `next_ms` may have changed."""
        self._topic = topic
        self._decides = number == 0 and topic.kind == "queue"
        self._state = state
        self._context = context
        self._clock = context.clock
        self._due = due
        self._term = 0
        self._served_ms = 0
        """The log time at which this term began."""
        self._stays_ms = 0
        """The log time before which the queue must not expire, so that clients can reconnect."""
        self._returned_ns = 0
        """When the previous leader's consumers are assumed to have reattached."""
        self._coming: dict[str, Consumer] = {}
        """Consumers whose attach is waiting for a command to be applied."""
        self._counting = False
        self._deleting = False
        self._cancelled_ms = -1
        """The log time at which a consumer last cancelled explicitly."""
        self._auto_delete = False
        self._expires_ms: int | None = None
        self._has_letters = False
        self._letters_out_ms = -1
        """The value of `usage.counted_ms` when the queue was last found to have no pending dead letters."""
        self.go_by(topic.settings)

    def go_by(self, settings: Settings) -> None:
        if isinstance(settings, QueueSettings) and self._decides:
            self._auto_delete, self._expires_ms = settings.auto_delete, settings.expires_ms
            self._has_letters = settings.dead_letter is not None

    def begin(self, term: int, stamp_ms: int, *, alone: bool) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0. `alone` means a single-node cluster."""
        self._term = term
        self._served_ms = stamp_ms
        self._stays_ms = stamp_ms + CUT_OFF_MS if self._state.log_time_ms else 0
        self._coming.clear()
        self._counting = False
        self._letters_out_ms = -1
        was_led = self._state.log_time_ms > 0 and not alone
        self._returned_ns = self._clock.monotonic_ns() + RETURN_MS * 1_000_000 if was_led else 0

    # Consumers

    @property
    def notes(self) -> bool:
        """Whether every consumer must be registered in the replicated state."""
        return self._auto_delete or self._expires_ms is not None

    def attach(self, consumer: Consumer, here: list[str]) -> list[Any] | None:
        """Check that a consumer may attach, and return the command to apply first, if any.

        Raises NotFound if the queue has expired, and InUse or Unavailable on an exclusivity conflict.
        """
        if not self._decides:
            return None
        name, usage, exclusive = consumer.consumer_id, self._state.usage, consumer.terms.exclusive
        if usage.over:
            raise self._refusal(IS_OVER)
        if usage.exclusive not in ("", name):
            raise self._refusal(HAS_ONE)
        if any(other != name and coming.terms.exclusive for other, coming in self._coming.items()):
            raise Unavailable(f"an exclusive consumer is attaching to {self._topic.name}; try again")
        if exclusive and usage.exclusive != name:
            self._check_alone(name, here)
        if usage.exclusive == name if exclusive else not self.notes or name in usage.consumers:
            return None
        self.expect(consumer)
        return [Command.ATTEND, name, exclusive]

    def expect(self, consumer: Consumer) -> None:
        """Mark a consumer as attaching until `finish_attach` or `leave` is called."""
        self._coming[consumer.consumer_id] = consumer

    def missing(self, here: list[str]) -> list[list[Any]]:
        """Build commands that register attached consumers after auto-delete or expiry has been enabled."""
        if not self.notes:
            return []
        return [[Command.ATTEND, name, False] for name in here if name not in self._state.usage.consumers]

    def attended(self, consumer: Consumer, result: Any) -> PlaitError | None:
        """Handle the result of an attach command. Return an error if the consumer must be rejected."""
        came = self._coming.get(consumer.consumer_id) is consumer
        if came:
            del self._coming[consumer.consumer_id]
        if isinstance(result, PlaitError):
            return result
        if result:
            return self._refusal(result)
        return None if came else Unavailable("the consumer left before it was attached")

    def leave(self, name: str) -> None:
        """Cancel a consumer's pending attach, if it has one."""
        self._coming.pop(name, None)

    def cancelled(self, consumers: Sequence[str], gone: Promise[None]) -> None:
        """Record an explicit cancel once `gone` completes, so that auto-delete skips its grace period."""

        def noted(_: Promise[None]) -> None:
            if self._state.usage.left in consumers:  # otherwise another consumer left later and may reconnect
                self._cancelled_ms = self._state.usage.counted_ms

        gone.then(noted)

    def _check_alone(self, name: str, here: list[str]) -> None:
        """Raise InUse if the queue has other consumers, or Unavailable if others may still reattach."""
        if self._clock.monotonic_ns() < self._returned_ns:
            raise Unavailable(
                f"the leader of {self._topic.name} is new and is waiting for existing consumers to "
                "reattach; try again"
            )
        holders = self._state.shared[QUEUE_SUBSCRIPTION].consumers()
        if any(other != name for other in (*here, *self._coming, *holders, *self._state.usage.consumers)):
            raise self._refusal(HAS_OTHERS)

    def _refusal(self, why: int) -> PlaitError:
        queue = self._topic.name
        if why == IS_OVER:
            return NotFound(f"{queue} is being deleted because it was unused; create it again")
        if why == HAS_OTHERS:
            return InUse(f"{queue} has consumers, so an exclusive consumer cannot attach")
        return InUse(f"{queue} has an exclusive consumer, so no other consumer can attach")

    # Expiry and auto-delete

    def next_ms(self) -> int | None:
        """Return the log time at which `idle_command` is next due, or None if nothing is scheduled."""
        usage = self._state.usage
        if not self.notes or usage.consumers or usage.over or self._counting:
            return None
        if self._auto_delete and usage.consumed:
            if usage.counted_ms == self._cancelled_ms:
                return 0
            return max(usage.counted_ms, self._served_ms) + CUT_OFF_MS
        if self._expires_ms is None:
            return None
        counted_ms = max(usage.counted_ms, self._served_ms)
        part_ms = max(0, min(self._expires_ms - usage.unused_ms, -(-self._expires_ms // COUNTS)))
        return max(counted_ms + part_ms, self._stays_ms)

    def count(self, stamp_ms: int, here: Callable[[], list[str]]) -> list[Any] | None:
        """Return the UNUSED command that records the queue's idle time, if it is due.

        If a consumer is still attached, its node was wrongly declared dead; return a command that registers it
        again.
        """
        due_ms = self.next_ms()
        if due_ms is None or due_ms > stamp_ms:
            return None
        self._counting = True
        for name in here():
            return [Command.ATTEND, name, False]
        counted_ms = self._state.usage.counted_ms
        if self._has_letters and (self._letters_out_ms != counted_ms or self._state.outbox):
            name = f"{self._topic.name}/last-letters"
            self._context.tasks.spawn(name, self._let_letters_out, self._term, counted_ms)
            return None
        ends_now = self._auto_delete and self._state.usage.consumed
        return [Command.UNUSED, self._served_ms, 0 if ends_now else self._expires_ms]

    def counted(self, _: Any) -> None:
        """Allow the next `idle_command`, whether the last one was applied or failed."""
        self._counting = False

    async def _let_letters_out(self, term: int, counted_ms: int) -> None:
        """Wait until no partition has pending dead letters, the queue is used again, or the term ends."""
        while term == self._term and counted_ms == self._state.usage.counted_ms:
            if not self._state.outbox and not await self._context.letters_wait(self._topic):
                self._letters_out_ms = counted_ms
                break
            await self._clock.sleep_until(self._clock.monotonic_ns() + LETTERS_AGAIN_MS * 1_000_000)
        if term == self._term:
            self._counting = False
            self._due()

    def look(self) -> None:
        """Start deleting the queue if it has expired."""
        if self._state.usage.over and self._term and not self._deleting:
            self._deleting = True
            self._context.tasks.spawn(f"{self._topic.name}/delete", self._delete)

    async def _delete(self) -> None:
        _logger.info("queue is deleted, nobody uses it", queue=self._topic.name)
        try:
            while self._term:  # a successful deletion closes the partition, which ends the term
                try:
                    await self._context.delete(self._topic).wait()
                except NotFound:
                    return
                except PlaitError as error:
                    _logger.warning("queue is not deleted yet", queue=self._topic.name, error=str(error))
                await self._clock.sleep_until(self._clock.monotonic_ns() + DELETE_AGAIN_MS * 1_000_000)
        finally:
            self._deleting = False
