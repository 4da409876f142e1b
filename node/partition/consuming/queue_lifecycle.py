"""Exclusive consumers, auto-delete and queue expiry: the leader's side of node/state/queue_usage.py.

The leader of a queue's first partition decides. It registers consumers in the replicated state (`usage`) when
these features need them, records idle time with UNUSED commands, and deletes the queue once it has expired. An
auto-delete queue expires as soon as its last consumer cancels, or RECONNECT_GRACE_MS after it disconnects.

A consumer may attach while the first partition is down. So the other partitions also refuse consumers while an
exclusive one is attached to them.

Rule: a queue is deleted only after its first partition has committed that it has expired. A queue with a
dead-letter target does not expire while any partition has pending dead letters. It is also
shut down before its deletion: every partition stops serving, so that no further dead letter can appear.

The fields of `usage`:
- `counted_ms` is the log time (the leader's clock, as stored in the log) up to which idle time has been counted.
  Every registration, detach and `touch` sets it, so an unchanged value shows that the queue was not used since.
  The other partitions count no idle time. There, a nonzero value only means "has had an exclusive consumer".
- `unused_ms` is the idle time counted so far.
- `consumed` says that the queue has had a consumer.
- `consumers` are the registered consumers, and `exclusive` is the id of the exclusive one, or "".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any

import structlog

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings, has_dead_letter_target
from node.delivery.lease_owners import connection_of, is_connection, is_node_owner
from node.dispatch.consumer import UNRANKED, Consumer
from node.dispatch.dispatcher import Dispatcher
from node.partition.context import PartitionContext
from node.partition.dead_letters.shutdown import shut_down_queue
from node.partition.handover import QueueTimes
from node.state.commands import usage as usage_commands
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.state.queue_usage import HAS_EXCLUSIVE, HAS_OTHERS, QUEUE_EXPIRED
from plait.wire.errors import InUse, NotFound, PlaitError, Unavailable
from replication.runtime.promise import Promise

_logger = structlog.get_logger("plait.partition")

IDLE_STEPS = 4
"""How often an unused queue's idle time is saved per expiry period. A failover loses the unsaved part."""
REATTACH_GRACE_MS = 3_000
"""How long a new leader waits for existing consumers to reattach before it judges exclusivity."""
RECONNECT_GRACE_MS = 60_000
"""How long an `auto_delete` queue outlives its last consumer's connection, and how long a new leader waits before
expiring any queue. A node with 10,000 queues takes about a quarter of this time to start.
"""
DELETE_RETRY_MS = 500
"""Delay before retrying the deletion of an expired queue."""
DEAD_LETTER_POLL_MS = 250
"""Interval at which an unused queue checks whether its dead letters have been moved."""


class QueueLifecycle:
    """Enforces consumer exclusivity and deletes an unused queue."""

    __slots__ = (
        "_attaching",
        "_auto_delete",
        "_awaited",
        "_clock",
        "_context",
        "_counted_ms_at_cancel",
        "_counted_ms_at_drain",
        "_deleting",
        "_dispatcher",
        "_expires_ms",
        "_expiry_changed",
        "_has_dead_letter_queue",
        "_idle_check_in_flight",
        "_is_first_partition",
        "_keep_until_ms",
        "_reattach_deadline_ns",
        "_reschedule",
        "_state",
        "_term",
        "_term_start_ms",
        "_topic",
    )

    def __init__(
        self,
        topic: Topic,
        number: int,
        state: PartitionState,
        context: PartitionContext,
        reschedule: Callable[[], None],
        dispatcher: Dispatcher,
    ) -> None:
        """`reschedule` is called when the result of `next_ms` may have changed."""
        self._topic = topic
        self._is_first_partition = number == 0 and topic.kind == "queue"
        self._state = state
        self._context = context
        self._clock = context.clock
        self._reschedule = reschedule
        self._dispatcher = dispatcher
        self._term = 0
        self._term_start_ms = 0
        self._keep_until_ms = 0
        """The log time before which the queue must not expire, so that clients can reconnect."""
        self._reattach_deadline_ns = 0
        """When the previous leader's consumers are assumed to have reattached."""
        self._awaited: set[str] | None = None
        """The previous leader's consumers that have yet to reattach, if it has handed over a complete list."""
        self._attaching: dict[str, Consumer] = {}
        """Consumers whose attach is waiting for a command to be applied."""
        self._idle_check_in_flight = False
        self._deleting = False
        self._counted_ms_at_cancel: int | None = None
        """The value of `usage.counted_ms` after the last consumer cancelled. A later use changes `counted_ms`."""
        self._auto_delete = False
        self._expires_ms: int | None = None
        self._has_dead_letter_queue = False
        self._counted_ms_at_drain = -1
        """The queue's idle-time checkpoint (`usage.counted_ms`) when it last had no pending dead letters."""
        self._expiry_changed = False
        """Whether the idle time must start again, so that a new `expires_ms` deletes no queue at once."""
        self.apply_settings(topic)
        self._expiry_changed = False  # the initial settings are not a change

    def apply_settings(self, topic: Topic) -> None:
        settings = topic.settings
        if isinstance(settings, QueueSettings) and self._is_first_partition:
            # `topic.restore` is set from the start of a restore until expiry is resumed after it.
            expires_ms = settings.expires_ms if topic.restore is None else None
            if expires_ms != self._expires_ms:
                self._expiry_changed = True
            self._auto_delete = settings.auto_delete and not topic.is_loading
            self._expires_ms = expires_ms
            self._has_dead_letter_queue = has_dead_letter_target(settings)

    def set_term(self, term: int, log_time_ms: int, *, alone: bool) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0. `alone` means a single-node cluster."""
        self._term = term
        self._term_start_ms = log_time_ms
        is_new_queue = not self._state.log_time_ms  # it has applied no entry yet
        self._keep_until_ms = 0 if is_new_queue else log_time_ms + RECONNECT_GRACE_MS
        self._attaching.clear()
        self._awaited = None
        self._idle_check_in_flight = False
        self._counted_ms_at_drain = -1
        may_have_consumers = not is_new_queue and not alone
        self._reattach_deadline_ns = (
            self._clock.monotonic_ns() + REATTACH_GRACE_MS * 1_000_000 if may_have_consumers else 0
        )

    def times(self) -> QueueTimes:
        reattach_wait_ns = self._reattach_deadline_ns - self._clock.monotonic_ns() if self._may_reattach() else 0
        return QueueTimes(self._term_start_ms, self._keep_until_ms, self._counted_ms_at_cancel, reattach_wait_ns)

    def continue_from(self, times: QueueTimes, awaited: list[str]) -> None:
        """Take over the timers of a leader that has handed over, and that had the consumers `awaited`."""
        self._term_start_ms = min(self._term_start_ms, times.idle_since_ms)
        self._keep_until_ms = times.keep_until_ms
        self._counted_ms_at_cancel = times.counted_ms_at_cancel
        if not times.reattach_wait_ns:  # otherwise it was still waiting for consumers itself
            self._awaited = set(awaited)

    def on_reattached(self, name: str) -> None:
        if self._awaited:
            self._awaited.discard(name)

    def _may_reattach(self) -> bool:
        """Return whether a consumer of the previous leader may be on its way."""
        has_all = self._awaited is not None and not self._awaited
        return not has_all and self._clock.monotonic_ns() < self._reattach_deadline_ns

    # Consumers

    @property
    def tracks_consumers(self) -> bool:
        """Whether every consumer must be registered in the replicated state."""
        return self._auto_delete or self._expires_ms is not None

    @property
    def has_attaching(self) -> bool:
        return bool(self._attaching)

    def attach(self, consumer: Consumer, attached: list[str]) -> list[Any] | None:
        """Check that a consumer may attach, and return the command to apply first, if any.

        `attached` lists the consumers that this leader already serves.

        Raises NotFound if the queue has expired, and InUse or Unavailable on an exclusivity conflict.
        """
        if self._state.usage.expired:
            raise self._refusal(QUEUE_EXPIRED)
        if not self._is_first_partition:
            if not consumer.options.exclusive and self._dispatcher.has_exclusive():
                raise self._refusal(HAS_EXCLUSIVE)
            # The first leader to admit a consumer fills in its attach time, so UNRANKED means that none has.
            is_new = consumer.options.since_ms == UNRANKED
            if is_new and self._awaits_exclusive():
                raise self._reattaching_error()
            # This partition counts no idle time. Its `counted_ms` is a flag, set by the `touch` below.
            had_exclusive = self._state.usage.counted_ms != 0
            if consumer.options.exclusive and self._topic.kind == "queue" and not had_exclusive:
                self.expect(consumer)
                return usage_commands.touch()  # tells later leaders that there was an exclusive consumer
            return None
        name = consumer.consumer_id
        usage = self._state.usage
        exclusive = consumer.options.exclusive
        if usage.exclusive not in ("", name):  # another consumer is the exclusive one
            raise self._conflict(consumer, [usage.exclusive], HAS_EXCLUSIVE)
        if any(other != name and attaching.options.exclusive for other, attaching in self._attaching.items()):
            raise Unavailable(f"an exclusive consumer is attaching to {self._topic.name}; try again")
        if exclusive and usage.exclusive != name:
            self._check_exclusive(consumer, attached)
        if exclusive:
            must_register = usage.exclusive != name
        else:
            must_register = self.tracks_consumers and name not in usage.consumers
        if not must_register:
            return None
        self.expect(consumer)
        return usage_commands.attach(name, exclusive)

    def refusal(self, owner: str = "") -> PlaitError | None:
        """Return the error for a receive request if the queue has expired or has an exclusive consumer."""
        if self._state.usage.expired:
            return self._refusal(QUEUE_EXPIRED)
        if is_node_owner(owner):  # the lease owner of AMQP's basic.get, which ignores an exclusive consumer
            return None
        is_attaching = any(consumer.options.exclusive for consumer in self._attaching.values())
        if self._state.usage.exclusive or is_attaching or self._dispatcher.has_exclusive():
            return self._refusal(HAS_EXCLUSIVE)
        return self._reattaching_error() if self._awaits_exclusive() else None

    def expect(self, consumer: Consumer) -> None:
        """Mark a consumer as attaching until `finish_attach` or `leave` is called."""
        self._attaching[consumer.consumer_id] = consumer

    def registration_commands(self, attached: list[str]) -> list[list[Any]]:
        """Build commands that register attached consumers after auto-delete or expiry has been enabled."""
        if not self.tracks_consumers:
            return []
        return [
            usage_commands.attach(name, exclusive=False)
            for name in filter(is_connection, attached)
            if name not in self._state.usage.consumers
        ]

    def finish_attach(self, consumer: Consumer, result: Any) -> PlaitError | None:
        """Handle the result of an attach command. Return an error if the consumer must be rejected."""
        still_attaching = self._attaching.get(consumer.consumer_id) is consumer
        if still_attaching:
            del self._attaching[consumer.consumer_id]
        if isinstance(result, PlaitError):
            return result
        # On the first partition, the result is 0 or the code of a refusal. Elsewhere the command was a `touch`,
        # whose result does not matter.
        if result and self._is_first_partition:
            return self._refusal(result)
        return None if still_attaching else Unavailable("the consumer left before it was attached")

    def leave(self, name: str) -> None:
        """Cancel a consumer's pending attach, if it has one."""
        self._attaching.pop(name, None)

    def on_cancelled(self, consumers: Sequence[str], gone: Promise[None]) -> None:
        """Record an explicit cancel once `gone` completes, so that auto-delete skips its grace period."""

        def on_result(_: Promise[None]) -> None:
            # If another consumer left after these, it may reconnect, so the grace period stays.
            if self._state.usage.last_detached in consumers:
                self._counted_ms_at_cancel = self._state.usage.counted_ms

        gone.then(on_result)

    def _conflict(self, consumer: Consumer, others: list[str], reason: int) -> PlaitError:
        """Return the error for a consumer that `others` keep out.

        An AMQP client takes a refusal as final, so it gets a retriable error if the others may already be gone.
        """
        is_amqp = consumer.has_untimed_leases
        if is_amqp and all(map(self._may_be_ending, others)):
            return Unavailable(f"a consumer of {self._topic.name} may have ended with its node; try again")
        return self._refusal(reason)

    def _may_be_ending(self, name: str) -> bool:
        """Return whether a consumer's node has exited, or may just have crashed or restarted."""
        if not is_connection(name):
            return False
        node, *_ = connection_of(name)
        if not self._context.is_up(node):
            return self._context.has_exited(node)
        # The node is up. Its consumer is known to be alive only if it is attached here and the node is connected.
        is_attached = name in self._attaching or self._dispatcher.find(name) is not None
        return not (is_attached and self._context.is_connected(node))

    def _awaits_exclusive(self) -> bool:
        """Return whether an exclusive consumer may yet reattach to a partition other than the first.

        Such a partition sets `counted_ms` only to tell later leaders that it has had an exclusive consumer.
        """
        had_exclusive = not self._is_first_partition and self._state.usage.counted_ms > 0
        return had_exclusive and self._may_reattach()

    def _reattaching_error(self) -> PlaitError:
        return Unavailable(
            f"the leader of {self._topic.name} is new and is waiting for existing consumers to reattach; try again"
        )

    def _check_exclusive(self, consumer: Consumer, attached: list[str]) -> None:
        """Raise InUse if the queue has other consumers, or Unavailable if others may still reattach."""
        if self._may_reattach():
            raise self._reattaching_error()
        # In AMQP, a channel that only holds unacknowledged messages is not a consumer.
        is_amqp = consumer.has_untimed_leases
        holders = () if is_amqp else self._state.shared[QUEUE_SUBSCRIPTION].window.leases.holders()
        known = chain(attached, self._attaching, holders, self._state.usage.consumers)
        if others := [name for name in known if name != consumer.consumer_id]:
            raise self._conflict(consumer, others, HAS_OTHERS)

    def _refusal(self, reason: int) -> PlaitError:
        queue = self._topic.name
        if reason == QUEUE_EXPIRED:
            return NotFound(f"{queue} is being deleted because it was unused; create it again")
        if reason == HAS_OTHERS:
            return InUse(f"{queue} has consumers, so an exclusive consumer cannot attach")
        return InUse(f"{queue} has an exclusive consumer, so no other consumer can attach")

    # Expiry and auto-delete

    @property
    def is_ending(self) -> bool:
        """Whether the queue has expired, or is about to because its last consumer has cancelled."""
        usage = self._state.usage
        is_abandoned = self._auto_delete and not usage.consumers
        is_unused_since_cancel = is_abandoned and usage.counted_ms == self._counted_ms_at_cancel
        return usage.expired or (is_unused_since_cancel and not self._attaching)

    def postpone_expiry(self, log_time_ms: int) -> None:
        """Keep the queue while the clients of a lost node reconnect."""
        self._keep_until_ms = log_time_ms + RECONNECT_GRACE_MS

    def next_ms(self) -> int | None:
        """Return the log time of the next check for expiry: 0 for at once, or None for no check."""
        usage = self._state.usage
        if not self.tracks_consumers or usage.consumers or usage.expired or self._idle_check_in_flight:
            return None
        if self._auto_delete and usage.consumed:
            is_unused_since_cancel = usage.counted_ms == self._counted_ms_at_cancel
            if is_unused_since_cancel:
                return 0  # a consumer that cancelled needs no time to reconnect
            return max(usage.counted_ms, self._term_start_ms) + RECONNECT_GRACE_MS
        if self._expires_ms is None:
            return None
        if self._expiry_changed:
            return 0
        # Check again after one step of the expiry period, or at the expiry itself if that comes first.
        counted_ms = max(usage.counted_ms, self._term_start_ms)
        step_ms = (self._expires_ms + IDLE_STEPS - 1) // IDLE_STEPS  # rounded up
        remaining_ms = self._expires_ms - usage.unused_ms
        wait_ms = max(0, min(remaining_ms, step_ms))
        return max(counted_ms + wait_ms, self._keep_until_ms)

    def idle_command(self, log_time_ms: int, attached: Callable[[], list[str]]) -> list[Any] | None:
        """Return the UNUSED command that records the queue's idle time, if it is due.

        It is due only while no consumer is registered. In three cases, something else is returned:
        - The leader still serves a client (`attached`). If that is a consumer, its node was wrongly declared dead,
          so register it again. If it is a waiting receive request, only reset the idle time (`touch`).
        - `expires_ms` has changed. Reset the idle time.
        - Dead letters may be pending. Return None, and start a task that waits until no partition has any. That
          task then reschedules this check.
        """
        due_ms = self.next_ms()
        if due_ms is None or due_ms > log_time_ms:
            return None
        self._idle_check_in_flight = True
        if names := attached():
            name = names[0]
            return usage_commands.attach(name, exclusive=False) if is_connection(name) else usage_commands.touch()
        is_auto_delete_due = self._auto_delete and self._state.usage.consumed
        if self._expiry_changed and not is_auto_delete_due:
            self._expiry_changed = False
            return usage_commands.touch()
        counted_ms = self._state.usage.counted_ms
        # A check for dead letters holds only until the queue is used again, or more idle time is recorded.
        needs_dead_letter_check = self._counted_ms_at_drain != counted_ms
        if self._has_dead_letter_queue and (needs_dead_letter_check or self._state.outbox):
            name = f"{self._topic.name}/last-letters"
            self._context.tasks.spawn(name, self._wait_for_dead_letters, self._term, counted_ms)
            return None
        if is_auto_delete_due:
            return usage_commands.unused(self._term_start_ms, limit_ms=0)  # expires it at once
        return usage_commands.unused(self._term_start_ms, self._expires_ms or 0)

    def on_idle_result(self, _: Any) -> None:
        """Allow the next `idle_command`, whether the last one was applied or failed."""
        self._idle_check_in_flight = False

    async def _wait_for_dead_letters(self, term: int, counted_ms: int) -> None:
        """Wait until no partition has pending dead letters, the queue is used again, or the term ends."""
        while term == self._term and counted_ms == self._state.usage.counted_ms:
            if not self._state.outbox and not await self._context.has_pending_dead_letters(self._topic):
                self._counted_ms_at_drain = counted_ms
                break
            await self._clock.sleep_ms(DEAD_LETTER_POLL_MS)
        if term == self._term:
            self._idle_check_in_flight = False
            self._reschedule()

    def poll(self) -> None:
        """Start deleting the queue if it has expired."""
        if self._state.usage.expired and self._is_first_partition and self._term and not self._deleting:
            self._deleting = True
            self._context.tasks.spawn(f"{self._topic.name}/delete", self._delete)

    async def _shut_down_and_check(self) -> bool:
        """Return whether the queue has no dead letters left and can get no more. Raises PlaitError."""
        context = self._context
        if not self._has_dead_letter_queue:
            return True
        await context.refresh_catalogue()
        queue = context.topic(self._topic.name)
        if queue is None or queue.topic_id != self._topic.topic_id:  # it has been deleted already
            return True
        await shut_down_queue(queue, context.submit_to_leader)
        return not await context.has_pending_dead_letters(queue)

    async def _delete(self) -> None:
        _logger.info("queue is deleted, nobody uses it", queue=self._topic.name)
        try:
            while self._term:  # a successful deletion closes the partition, which ends the term
                assert self._state.usage.expired, "only a queue whose expiry is committed may be deleted"
                try:
                    if await self._shut_down_and_check():
                        await self._context.delete(self._topic).wait()
                except NotFound:
                    return
                except PlaitError as error:
                    _logger.warning("queue is not deleted yet", queue=self._topic.name, error=str(error))
                await self._clock.sleep_ms(DELETE_RETRY_MS)
        finally:
            self._deleting = False
