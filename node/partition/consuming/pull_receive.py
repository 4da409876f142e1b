"""Serves receive requests, such as SQS's ReceiveMessage, at a partition's leader.

Each request becomes a temporary consumer, whose prefetch ("credit") is used once.

The leases belong to an anonymous owner named after the request. A retry therefore finds them in the replicated
state, on any leader, and gets the same records again instead of new ones.

Only IDLE_RECEIVES_MAX idle long polls per subscription are examined in every turn. Further ones are "parked": set
aside until records arrive for them or they time out.

A *run* is a range of consecutive records. `shared` is the delivery state of the queue, or of a topic's
subscription.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from msgspec import Struct, field

from node.delivery.lease_owners import BATCHES_REQUEST, counts_every_timeout, is_node_owner
from node.delivery.record_state import DEAD_LETTER_PENDING, DELAYED, UNDELIVERED, Blame, Loss
from node.delivery.subscription import SharedSubscription
from node.dispatch.consumer import NOTHING_DELIVERED, Consumer, LeasedRun
from node.dispatch.dispatcher import Dispatcher
from node.dispatch.poison_isolation import ISOLATION_MS, batch_records_max
from node.partition.consuming.delivery_policy import DeliveryPolicy
from node.partition.consuming.parked_receives import IDLE_RECEIVES_MAX, ParkedReceives
from node.partition.consuming.queue_lifecycle import QueueLifecycle
from node.partition.proposal_queue import ProposalQueue
from node.state.commands import lease_expiry, leases, usage
from node.state.machine import PartitionState
from plait.wire.batch import positions
from plait.wire.errors import BadRequest, PlaitError, Unavailable
from replication.runtime.promise import Promise

ATTEMPTS_REMEMBERED = 1_000
"""How many retried or cancelled requests a leader remembers, in order to refuse their earlier attempts."""
RECHECK_MS = 100
"""Interval at which the leader checks requests that are in progress. Idle long polls need no check."""
TIMEOUT_STEP_MS = 100
"""While long polls are parked, timeouts are rounded up to a multiple of this, so that one turn ends many."""
GRACE_MS = 1_000
"""How long a request may outlast its wait while records are still being filtered or read from disk."""
_UNSEEN = Loss(Blame.NONE, *NOTHING_DELIVERED)
"""Tells `consumer_gone` that the client saw none of its records, so that no delivery counts."""


class LeaseTimes(NamedTuple):
    """When the records of a leased run were first delivered, and when their lease began, in log time."""

    first_delivery_ms: int
    leased_ms: int


class ReceiveResult(NamedTuple):
    runs: list[LeasedRun]
    available: bool = False
    """Whether records are available although none was leased.

    That happens if `max_records` was 0, or while deliveries wait for the stored priorities to be upgraded.
    """
    ready: int = 0
    """The number of records that are left in the partition and not leased."""
    times: Sequence[LeaseTimes] = ()
    """One for each of `runs`."""


class Receive(Struct):
    """Lease up to `max_records` to `owner`, or return the records that it already holds.

    With `max_records` 0, lease nothing and wait until records are available.
    """

    subscription: str
    owner: str
    attempt: int
    max_records: int
    max_bytes: int
    lease_ms: int
    wait_ms: int
    promise: Promise[ReceiveResult] = field(default_factory=Promise)
    whole_groups: bool = False
    """Whether to lease as many records of one message group as possible, instead of only its oldest."""


class CancelReceive(Struct):
    """End a request and requeue its records without counting the delivery, unless a later attempt has arrived."""

    owner: str
    attempt: int
    promise: Promise[None] = field(default_factory=Promise)


class _Waiting(Struct):
    request: Receive
    consumer: Consumer
    shared: SharedSubscription
    deadline_ms: int
    runs: list[LeasedRun] = field(default_factory=list)
    times: list[LeaseTimes] = field(default_factory=list)
    size_bytes: int = 0
    surplus: list[list[int]] = field(default_factory=list)
    """[lease id, first, last] of leased records that exceed `max_bytes`."""

    @property
    def is_leasing(self) -> bool:
        """Whether records were assigned to the request, and their lease has not begun yet."""
        # `reserved` counts the assigned records whose lease is not replicated yet. It includes `soft_records`,
        # whose lease has already begun, in the leader's memory only. Any others still wait for their lease.
        return self.consumer.reserved > self.consumer.soft_records

    def collect(self, runs: list[LeasedRun]) -> None:
        """Keep leased records until `max_bytes` is reached. The last record kept may exceed it."""
        for leased in runs:
            run = leased.run
            room = self.request.max_bytes - self.size_bytes
            if room <= 0:
                count = 0
            elif room >= len(run.body):
                count = run.count
            else:
                starts = positions(run.body)  # the byte at which each record begins
                count = bisect_left(starts, room)  # the records that begin within the room
                leased = leased._replace(run=replace(run, count=count, body=run.body[: starts[count]]))
            if count:
                state = self.shared.window.states.get(run.first_offset) or UNDELIVERED
                # A record that is close to its delivery limit may be a poison message, so it is delivered alone.
                # Setting `isolation_ms` keeps the other partitions from adding records to the same response.
                # `receive` leaves the consumer's `batch_records_max` at 0 if this rule does not apply to it.
                may_be_poison = leased.deliveries > 1 and self.consumer.batch_records_max != 0
                if may_be_poison and not leased.isolation_ms:
                    failures = leased.deliveries - 1 - state.excused  # the earlier deliveries that count
                    if batch_records_max(failures, self.shared.rules.max_deliveries) == 1:
                        leased = leased._replace(isolation_ms=ISOLATION_MS)
                self.runs.append(leased)
                self.times.append(LeaseTimes(state.first_delivery_ms, state.leased_ms))
                self.size_bytes += len(leased.run.body)
            if count < run.count:
                self.surplus.append([leased.lease_id, run.first_offset + count, run.last_offset])


class ReceiveHandler:
    """Serves the receive requests of one partition during one term."""

    def __init__(
        self,
        state: PartitionState,
        dispatcher: Dispatcher,
        policy: DeliveryPolicy,
        lifecycle: QueueLifecycle,
        proposals: ProposalQueue,
        schedule_turn: Callable[[], None],
    ) -> None:
        self._state = state
        self._dispatcher = dispatcher
        self._policy = policy
        self._lifecycle = lifecycle
        self._proposals = proposals
        self._schedule_turn = schedule_turn
        self._waiting: dict[str, _Waiting] = {}  # by owner, oldest first
        self._parked: ParkedReceives[_Waiting] = ParkedReceives()
        self._releasing: dict[str, Promise[Any]] = {}
        """Maps an owner whose records are being requeued to the result of the last command that does so."""
        self.attempts: dict[str, int] = {}
        """Maps an owner to the lowest attempt of its request that is still valid."""
        self.next_ms: int | None = None
        """The log time at which `respond` must run again."""

    def receive(self, request: Receive, now_ms: int) -> None:
        owner = request.owner
        shared = self._state.shared.get(request.subscription)
        if owner in self._releasing:  # the retry must not get records that are about to be requeued
            self._releasing[owner].then(partial(self._after_release, request, now_ms))
            return
        ended = request.promise.abandoned or request.attempt < self.attempts.get(owner, 0)
        error = _ended_error() if ended else self._lifecycle.refusal(owner)
        if error is not None or shared is None:
            missing = f"the partition has no shared subscription {request.subscription!r} yet; try again"
            request.promise.reject(error or Unavailable(missing))
            return
        self._remember(owner, request.attempt)
        self._unpark(owner)
        if (earlier := self._waiting.pop(owner, None)) is not None:  # this is a retry, which replaces it
            earlier.request.promise.reject(_ended_error())
        deliver = partial(self._deliver, owner)
        on_closed = partial(self._on_closed, request)
        # Its prefetch is 0 until `offer_credit`.
        consumer = Consumer(owner, request.subscription, 0, request.lease_ms, deliver, on_closed)
        consumer.whole_groups = request.whole_groups
        consumer.whole_batches = owner.startswith(BATCHES_REQUEST)
        # Batches shrink as their records near the delivery limit, so that a poison message fails few others. SQS
        # requests, for which every timeout counts, are exempt.
        if shared.rules.max_deliveries and not counts_every_timeout(owner):
            consumer.batch_records_max = request.max_records
        self._waiting[owner] = _Waiting(request, consumer, shared, now_ms + request.wait_ms)
        shared.gaps = self._state.compaction  # the offsets that compaction has removed
        self._dispatcher.add(consumer, shared)
        request.promise.when_abandoned(partial(self._wake, owner))

    def cancel(self, request: CancelReceive) -> None:
        owner = request.owner
        if request.attempt >= self.attempts.get(owner, 0):
            self._remember(owner, request.attempt + 1)
            self._abort(owner, _ended_error())
        request.promise.resolve(None)

    def postpone(self, duration_ms: int) -> None:
        """Move every request's deadline, because a test has moved the clock."""
        while (earliest := self._parked.first_deadline()) is not None:
            _, owner = earliest
            self._unpark(owner)
        for waiting in self._waiting.values():
            waiting.deadline_ms += duration_ms

    def offer_credit(self) -> None:
        """Give credit to the requests that have no records yet. Call this before assigning records."""
        for owner, waiting in list(self._waiting.items()):
            if waiting.request.promise.abandoned:
                self._abort(owner, _ended_error())
            elif self._policy.single and not is_node_owner(owner):
                # A queue with a single active consumer refuses receives, except AMQP's basic.get (a "node owner").
                self._abort(owner, single_active_error("the queue"))
            else:
                waiting.consumer.prefetch = 0 if _has_records(waiting) else waiting.request.max_records

    def respond(self, now_ms: int) -> None:
        """Complete the requests that have their records or have timed out. Call this after assigning records."""
        if not self._waiting and not self._parked:
            self.next_ms = None
            return
        while (earliest := self._parked.first_deadline()) is not None:
            deadline_ms, owner = earliest
            if deadline_ms > now_ms:
                break
            self._unpark(owner)

        idle: defaultdict[str, int] = defaultdict(int)  # by subscription, the polls that keep waiting unparked
        woken: defaultdict[str, int] = defaultdict(int)  # by subscription, the polls told that there are records
        due: list[int] = []  # the times at which to look again
        for owner, waiting in list(self._waiting.items()):
            request = waiting.request
            # A request with records is answered as soon as no more are on their way.
            if waiting.is_leasing or (_has_records(waiting) and self._dispatcher.is_reading_for(owner)):
                due.append(now_ms + RECHECK_MS)
                continue
            if waiting.runs:
                self._finish(waiting)
                continue
            # A request without records ends empty, is parked, or keeps waiting. A pause or a rate limit lowers the
            # `allowance`, and so what is available.
            available = self._dispatcher.available(request.subscription, self._state.next_offset)
            available = min(available, self._policy.allowance(request.subscription)) if available else 0
            timed_out = now_ms >= waiting.deadline_ms
            # A request for 0 records only asks to be told when there are some. Tell only as many such requests as
            # there are records. One that has timed out is answered anyway, so it is told regardless of the others.
            claimed_by_woken = 0 if timed_out else woken[request.subscription]
            if request.max_records == 0 and available > claimed_by_woken:
                woken[request.subscription] += 1
                self._finish(waiting, available=True)
            elif timed_out:
                if self._may_wait_longer(waiting, available, now_ms):
                    due.append(now_ms + RECHECK_MS)
                else:
                    self._finish(waiting, available=available > 0 and self._policy.awaits_priorities)
            elif not available and not _has_records(waiting) and idle[request.subscription] >= IDLE_RECEIVES_MAX:
                waiting.consumer.throttled = True  # a parked poll gets no records
                self._parked.add(owner, request.subscription, waiting.deadline_ms, self._waiting.pop(owner))
            else:
                idle[request.subscription] += 1
                due.append(min(waiting.deadline_ms, now_ms + RECHECK_MS) if available else waiting.deadline_ms)

        # Unpark enough polls to take the available records, and to replace the idle ones that have ended.
        for name in self._parked.subscriptions():
            available = self._dispatcher.available(name, self._state.next_offset)
            available = min(available, self._policy.allowance(name)) if available else 0
            polls_wanted = max(available, IDLE_RECEIVES_MAX)
            for owner in self._parked.oldest(name, polls_wanted - idle[name]):
                self._wake(owner)

        if (earliest := self._parked.first_deadline()) is not None:
            deadline_ms, _ = earliest
            next_ms = min([deadline_ms, *due])
            self.next_ms = (next_ms + TIMEOUT_STEP_MS - 1) // TIMEOUT_STEP_MS * TIMEOUT_STEP_MS  # rounded up
        else:
            self.next_ms = min(due, default=None)

    def _may_wait_longer(self, waiting: _Waiting, available: int, now_ms: int) -> bool:
        """Return whether a request that has timed out is in its grace period, and may be about to get records."""
        if now_ms >= waiting.deadline_ms + GRACE_MS:
            return False
        if self._policy.awaits_permits(waiting.request.subscription):
            return True
        # The subscription's filter has not yet checked the records from `filtered_until` on, so some may match.
        return bool(available) or waiting.shared.window.filtered_until < self._state.last_stable_offset

    def _deliver(self, owner: str, runs: list[LeasedRun]) -> None:
        """Add leased records to `owner`'s request, and answer it if no more are on their way.

        The request is looked up here, because a callback that referred to it would form a reference cycle.
        """
        self._unpark(owner)
        waiting = self._waiting[owner]
        waiting.collect(runs)
        is_complete = not (waiting.is_leasing or self._dispatcher.is_reading_for(owner))
        if runs and is_complete and not waiting.request.promise.abandoned:
            self._finish(waiting)
            if not (self._parked or self._proposals.commands):
                return  # a turn would find no poll to unpark and no command to propose
        self._schedule_turn()

    def _on_closed(self, request: Receive, error: PlaitError) -> None:
        self._parked.pop(request.owner)
        self._waiting.pop(request.owner, None)
        request.promise.reject(error)

    def _wake(self, owner: str) -> None:
        self._unpark(owner)
        self._schedule_turn()

    def _unpark(self, owner: str) -> None:
        if (waiting := self._parked.pop(owner)) is not None:
            waiting.consumer.throttled = False
            self._waiting[owner] = waiting

    def _finish(self, waiting: _Waiting, available: bool = False) -> None:
        request = waiting.request
        self._remove(waiting)
        if waiting.surplus:
            self._release(request.owner, leases.release(request.subscription, waiting.surplus))
        shared = waiting.shared
        being_removed = shared.window.counts[DEAD_LETTER_PENDING] + shared.evicting
        leased = self._dispatcher.in_flight_records(request.subscription, shared.window)
        not_ready = leased + shared.window.counts[DELAYED] + being_removed
        ready = max(0, shared.backlog_records(self._state.next_offset) - not_ready)
        request.promise.resolve(ReceiveResult(waiting.runs, available, ready, waiting.times))

    def _abort(self, owner: str, error: PlaitError) -> None:
        """Reject `owner`'s request, and requeue its records without counting their delivery."""
        self._unpark(owner)
        waiting = self._waiting.get(owner)
        if waiting is not None:
            self._remove(waiting)
            waiting.request.promise.reject(error)
        # The owner may have records in three ways: assigned to it, leased in memory only, or leased in the log.
        if (
            (waiting and waiting.consumer.reserved)
            or owner in self._dispatcher.soft.holders()
            or any(shared.leased_by(owner) for shared in self._state.shared.values())
        ):
            # A command is a list, and `_UNSEEN` is appended as its last argument.
            command = [*lease_expiry.consumer_gone(owner), list(_UNSEEN)]
            self._release(owner, command)

    def _remove(self, waiting: _Waiting) -> None:
        del self._waiting[waiting.request.owner]
        self._dispatcher.remove(waiting.consumer)
        self._dispatcher.note_poll(waiting.request.subscription)
        if self._lifecycle.tracks_consumers and not self._state.usage.consumers:
            self._proposals.add(usage.touch())  # restart the queue's idle time

    def _release(self, owner: str, command: list[Any]) -> None:
        """Propose a command that requeues `owner`'s records. A retry of the request waits until it is applied."""
        released: Promise[Any] = Promise()
        self._releasing[owner] = released

        def on_result(result: Any) -> None:
            if self._releasing.get(owner) is released:
                del self._releasing[owner]
            released.complete(result)

        self._proposals.add(command, on_result)

    def _after_release(self, request: Receive, now_ms: int, released: Promise[Any]) -> None:
        if released.error is not None:
            request.promise.reject(released.error)
        else:
            self.receive(request, now_ms)
            self._schedule_turn()

    def _remember(self, owner: str, attempt: int) -> None:
        """Refuse `owner`'s attempts below `attempt` from now on. Attempt 0 is the first, so it needs no entry."""
        if attempt:
            self.attempts[owner] = attempt
            if len(self.attempts) > ATTEMPTS_REMEMBERED:
                oldest_owner = next(iter(self.attempts))
                del self.attempts[oldest_owner]


def _has_records(waiting: _Waiting) -> bool:
    consumer = waiting.consumer
    return bool(waiting.runs or consumer.reserved or waiting.shared.leased_by(consumer.consumer_id))


def _ended_error() -> PlaitError:
    return BadRequest("this receive request was cancelled or replaced by a retry; use a new request id")


def single_active_error(queue: str) -> PlaitError:
    return BadRequest(
        f"{queue} has a single active consumer, so it does not support receive; use consume",
        reason="single_active_consumer",
    )
