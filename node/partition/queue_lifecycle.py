"""Who may consume a queue, and when it goes since nobody does: the leader's side of node/state/queue_usage.py.

    Attach ──may it?──> at once, or ATTEND ──> in the replicated state ──> served
    nobody there ──every quarter of the queue's time──> UNUSED ──over──> the catalogue is asked to delete it
    the last one has cancelled ──at once──────────────────┤
    the last one was cut off ──CUT_OFF_MS without one─────┘

Decided by whoever leads the queue's first partition; in the others a consumer is let in when it was let in there.
While dead letters are on their way from any partition there is no UNUSED: the queue is not over, and who comes is
served.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import structlog

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings, Settings
from node.dispatch.dispatcher import Consumer
from node.partition.context import PartitionContext
from node.records.entries import Command
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.state.queue_usage import HAS_ONE, HAS_OTHERS, IS_OVER
from plait.wire.errors import InUse, NotFound, PlaitError, Unavailable
from replication.runtime.actor import Promise

_logger = structlog.get_logger("plait.partition")

COUNTS = 4
"""Parts in which the time of an unused queue is counted: a change of leaders forgets the last one."""
RETURN_MS = 3_000
"""How long a new leader waits for the consumers of the former one before another may be the only one."""
CUT_OFF_MS = 60_000
"""How long a queue with `auto_delete` stays when its last consumer was cut off, and any when its leader is new:
who uses it may be back in a moment. A node that has 10,000 queues takes a quarter of that to start."""
DELETE_AGAIN_MS = 500
"""Wait before the catalogue is asked again to delete a queue."""
LETTERS_AGAIN_MS = 250
"""Wait before a queue that nobody uses is asked again whether its dead letters are out."""


class Tenure:
    """Of one partition."""

    def __init__(
        self,
        topic: Topic,
        number: int,
        state: PartitionState,
        context: PartitionContext,
        due: Callable[[], None],
    ) -> None:
        """`due`: have somebody ask `next_ms` again."""
        self._topic = topic
        self._decides = number == 0 and topic.kind == "queue"
        self._state = state
        self._context = context
        self._clock = context.clock
        self._due = due
        self._term = 0
        self._served_ms = 0
        """The stamp with which this leader's term began."""
        self._stays_ms = 0
        """The stamp before which the queue does not expire: its users may be about to come back."""
        self._returned_ns = 0
        """When the consumers of the former leader are back, those that come back."""
        self._coming: dict[str, Consumer] = {}
        """Consumers whose ATTEND is under way."""
        self._counting = False
        self._deleting = False
        self._cancelled_ms = -1
        """The stamp with which a consumer has gone last whose client has said so."""
        self._auto_delete = False
        self._expires_ms: int | None = None
        self._has_letters = False
        self._letters_out_ms = -1
        """The stamp up to which its time was counted when its dead letters were found to be out."""
        self.go_by(topic.settings)

    def go_by(self, settings: Settings) -> None:
        """These are the settings from now on."""
        if isinstance(settings, QueueSettings) and self._decides:
            self._auto_delete, self._expires_ms = settings.auto_delete, settings.expires_ms
            self._has_letters = settings.dead_letter is not None

    def begin(self, term: int, stamp_ms: int, *, alone: bool) -> None:
        """This replica leads a new term (0: it leads no more); `alone`: there are no other nodes."""
        self._term = term
        self._served_ms = stamp_ms
        self._stays_ms = stamp_ms + CUT_OFF_MS if self._state.log_time_ms else 0
        self._coming.clear()
        self._counting = False
        self._letters_out_ms = -1
        was_led = self._state.log_time_ms > 0 and not alone
        self._returned_ns = self._clock.monotonic_ns() + RETURN_MS * 1_000_000 if was_led else 0

    # consumers

    @property
    def notes(self) -> bool:
        """Whether every consumer of the queue is in the replicated state."""
        return self._auto_delete or self._expires_ms is not None

    def attach(self, consumer: Consumer, here: list[str]) -> list[Any] | None:
        """A consumer comes, beside those that are `here`: the command that must be applied before it is served, if
        there is one. Raises PlaitError when it may not consume."""
        if not self._decides:
            return None
        name, usage, exclusive = consumer.consumer_id, self._state.usage, consumer.terms.exclusive
        if usage.over:
            raise self._refusal(IS_OVER)
        if usage.exclusive not in ("", name):
            raise self._refusal(HAS_ONE)
        if any(other != name and coming.terms.exclusive for other, coming in self._coming.items()):
            raise Unavailable(
                f"{self._topic.name} is about to have a consumer of its own; nothing was done; try again"
            )
        if exclusive and usage.exclusive != name:
            self._check_alone(name, here)
        if usage.exclusive == name if exclusive else not self.notes or name in usage.consumers:
            return None
        self.expect(consumer)
        return [Command.ATTEND, name, exclusive]

    def expect(self, consumer: Consumer) -> None:
        """It is served when a command is applied, unless it has left by then."""
        self._coming[consumer.consumer_id] = consumer

    def missing(self, here: list[str]) -> list[list[Any]]:
        """Commands for those that are `here` and should be in the replicated state, since the settings changed."""
        if not self.notes:
            return []
        return [[Command.ATTEND, name, False] for name in here if name not in self._state.usage.consumers]

    def attended(self, consumer: Consumer, result: Any) -> PlaitError | None:
        """What came of the command; why the consumer may not be served."""
        came = self._coming.get(consumer.consumer_id) is consumer
        if came:
            del self._coming[consumer.consumer_id]
        if isinstance(result, PlaitError):
            return result
        if result:
            return self._refusal(result)
        return None if came else Unavailable("the consumer has left meanwhile; nothing was attached")

    def leave(self, name: str) -> None:
        """A consumer is none here any more, though it may be about to come."""
        self._coming.pop(name, None)

    def cancelled(self, consumers: Sequence[str], gone: Promise[None]) -> None:
        """Consumers are about to be gone because their clients have said so: nobody waits for them."""

        def noted(_: Promise[None]) -> None:
            if self._state.usage.left in consumers:  # else another one has left since, and may come back
                self._cancelled_ms = self._state.usage.counted_ms

        gone.then(noted)

    def _check_alone(self, name: str, here: list[str]) -> None:
        """Whether a consumer can be the only one. Raises PlaitError."""
        if self._clock.monotonic_ns() < self._returned_ns:
            raise Unavailable(
                f"the leader of {self._topic.name} is new, and consumers of the former one may come back; nothing "
                "was done; try again"
            )
        holders = self._state.shared[QUEUE_SUBSCRIPTION].consumers()
        if any(other != name for other in (*here, *self._coming, *holders, *self._state.usage.consumers)):
            raise self._refusal(HAS_OTHERS)

    def _refusal(self, why: int) -> PlaitError:
        queue = self._topic.name
        if why == IS_OVER:
            return NotFound(
                f"{queue} is being deleted, since nobody used it; nothing was attached: create it again"
            )
        if why == HAS_OTHERS:
            return InUse(f"{queue} has consumers, and this one wants to be the only one; it was not attached")
        return InUse(f"{queue} has a consumer that is the only one; no other was attached")

    # the end of the queue

    def next_ms(self) -> int | None:
        """The stamp at which `count` has something to say; None: never, as things are."""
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
        """The command that counts the time for which nobody has used the queue, when it is due. Should there be
        somebody `here` after all, the one that says so: the node of a consumer may have been taken for dead."""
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
        """The command was applied, or will never be."""
        self._counting = False

    async def _let_letters_out(self, term: int, counted_ms: int) -> None:
        """Wait until none is on its way any more, or somebody has used the queue since its time was counted."""
        while term == self._term and counted_ms == self._state.usage.counted_ms:
            if not self._state.outbox and not await self._context.letters_wait(self._topic):
                self._letters_out_ms = counted_ms
                break
            await self._clock.sleep_until(self._clock.monotonic_ns() + LETTERS_AGAIN_MS * 1_000_000)
        if term == self._term:
            self._counting = False
            self._due()

    def look(self) -> None:
        """The queue may be over: then have it deleted, until it is."""
        if self._state.usage.over and self._term and not self._deleting:
            self._deleting = True
            self._context.tasks.spawn(f"{self._topic.name}/delete", self._delete)

    async def _delete(self) -> None:
        _logger.info("queue is deleted, nobody uses it", queue=self._topic.name)
        try:
            while self._term:  # it ends with the partition
                try:
                    await self._context.delete(self._topic).wait()
                except NotFound:
                    return
                except PlaitError as error:
                    _logger.warning("queue is not deleted yet", queue=self._topic.name, error=str(error))
                await self._clock.sleep_until(self._clock.monotonic_ns() + DELETE_AGAIN_MS * 1_000_000)
        finally:
            self._deleting = False
