"""Keeps a topic partition's shared subscriptions in sync with the catalogue.

The leader creates, configures and removes subscriptions: when its term starts, when the catalogue
changes, and on request. Its catalogue may be stale, so it leaves newer subscriptions alone.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import structlog

from cluster.catalogue.subscriptions import Subscription
from cluster.catalogue.topics import Topic
from cluster.model.features import LEVEL_6
from node.delivery.record_state import Rules
from node.delivery.subscription import LeaseItem
from node.dispatch.dispatcher import Dispatcher
from node.partition.consuming.filter_scan import FilterScanner
from node.partition.context import PartitionContext
from node.partition.counters import TrafficCounters
from node.partition.dead_letters.queue_mover import DeadLetterMover
from node.partition.mailbox import Published, Submit
from node.partition.reading.fetch import Locate
from node.records.cache import RecordCache
from node.records.filtering import matcher_of
from node.records.tiered_log import RecordLog
from node.state.commands import dead_letters, leases, queues, subscriptions
from node.state.dead_letter_outbox import DeadLetterSource
from node.state.machine import PartitionState
from node.structures.run_map import HIGHEST_OFFSET
from plait.wire.batch import read_header
from plait.wire.errors import NotFound, NotLeader
from plait.wire.filters import Filter
from replication.machine.interface import Range
from replication.runtime.promise import Promise, rejected, resolved

_logger = structlog.get_logger("plait.partition")
SUBSCRIPTION_ID_SHIFT = 32
"""A subscription identifies itself to its dead-letter queue as `(subscription id << shift) + Raft group id`.
Queues use their plain Raft group id, so the two cannot collide.
"""
LATE_START_MS = 1_000
"""A partition that creates a subscription this late takes "end" to mean the time of the request. It may have
accepted publishes before its node learned of the subscription.
"""


class SubscriptionSync:
    """Creates and deletes one partition's shared subscriptions, and runs their filters and dead-letter movers."""

    def __init__(
        self,
        context: PartitionContext,
        topic: Topic,
        number: int,
        state: PartitionState,
        log: RecordLog,
        dispatcher: Dispatcher,
        traffic: TrafficCounters,
        post: Callable[[Submit | Locate], None],
    ) -> None:
        self._name = f"{topic.name}/{number}"
        self._topic = topic
        self._number = number
        self._state = state
        self._dispatcher = dispatcher
        self._traffic = traffic
        self._post = post
        self._context = context
        self._log = log
        self._term = 0
        self._movers: dict[int, DeadLetterMover] = {}  # by subscription id
        self._scanners: dict[int, FilterScanner] = {}  # by subscription id
        dispatcher.on_undecodable = self._drop_undecodable
        self._in_flight: dict[int, Promise[bool]] = {}  # CREATE_SUBSCRIPTION commands, by subscription id

    def set_term(self, term: int) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0."""
        self._term = term
        for mover in self._movers.values():
            mover.set_term(0)
        for scanner in self._scanners.values():
            scanner.poll(False)
        self._movers.clear()  # they refer to state that a snapshot may replace before the next term
        self._scanners.clear()
        if term:
            self._state.subscriptions_changed = False
            self.reconcile()

    def reconcile(self) -> None:
        """Create and delete subscriptions to match the catalogue. Does nothing on a follower."""
        if not self._term:
            return
        version, existing = self._context.subscriptions(self._topic.topic_id)
        for subscription in existing.values():
            self.subscribe(subscription).then(self._warn_on_error)
        for name, subscribed in self._state.topic_subscriptions.items():
            found = existing.get(name)
            if subscribed.subscription_id <= version and (
                found is None or found.subscription_id > subscribed.subscription_id
            ):
                self._delete(name, subscribed.subscription_id)

    def subscribe(self, subscription: Subscription) -> Promise[bool]:
        """Create a subscription on this partition unless it exists, and apply any change of its settings.

        Rejects with NotLeader, NotFound if it has been deleted, or an error from looking up its start time.
        """
        created = self._create(subscription)
        if not subscription.settings_version:
            return created
        promise: Promise[bool] = Promise()
        created.then(partial(self._configure, subscription, promise))
        return promise

    def _configure(self, subscription: Subscription, promise: Promise[bool], previous: Promise[Any]) -> None:
        """Submit commands until the settings apply and no dead letters without a dead-letter queue remain."""
        number, version = subscription.subscription_id, subscription.settings_version
        found = self._state.topic_subscriptions.get(subscription.name)
        if previous.error is not None:
            promise.reject(previous.error)
        elif (
            found is not None
            and found.subscription_id == number
            and (found.outbox.target.version < version or (found.outbox and not found.outbox.target.queue))
        ):
            changed = _rules_of(subscription), subscription.settings.dead_letter or "", version
            submitted = self._submit(subscriptions.configure(subscription.name, number, *changed))
            submitted.then(partial(self._configure, subscription, promise))
        else:
            self._start_tasks(subscription)
            promise.resolve(True)

    def _create(self, subscription: Subscription) -> Promise[bool]:
        number = subscription.subscription_id
        found = self._state.topic_subscriptions.get(subscription.name)
        if found is not None and found.subscription_id >= number:
            self._start_tasks(subscription)
            return resolved(True)
        promise = self._in_flight.get(number)
        if promise is None and self._is_deleted(subscription):
            promise = rejected(NotFound(f"subscription {subscription.name} was deleted; nothing was done"))
        if promise is None:
            rules, has_filter = _rules_of(subscription), subscription.settings.filter is not None
            promise = self._in_flight[number] = self._start_of(subscription).and_then(
                lambda offset: self._submit(
                    subscriptions.create(subscription.name, number, offset, rules, has_filter)
                )
            )
            promise.then(partial(self._on_subscribed, subscription))
        return promise

    def seek(self, name: str, subscription_id: int, start: str | int, start_ms: int | None) -> Promise[int]:
        """Seek to an offset or timestamp. Resolves with the new offset, or rejects with NotFound."""

        def check(offset: int | None) -> int:
            if offset is None:
                raise NotFound(f"subscription {name!r} does not exist; nothing was changed")
            return offset

        located = self._locate(_offset_of(start), start_ms)
        return located.and_then(lambda at: self._submit(subscriptions.seek(name, subscription_id, at))).map(check)

    def poll(self) -> None:
        """Clean up deleted subscriptions, and start any filter scans and dead-letter moves that have work."""
        state = self._state
        if state.subscriptions_changed:
            state.subscriptions_changed = False
            self._dispatcher.retain_subscriptions(state.shared)
            existing = {subscribed.subscription_id for subscribed in state.topic_subscriptions.values()}
            for number in [number for number in self._movers if number not in existing]:
                self._movers.pop(number).set_term(0)
            for number in [number for number in self._scanners if number not in existing]:
                self._scanners.pop(number).poll(False)
        for mover in self._movers.values():
            mover.poll()
        if self._scanners:
            for name, subscribed in state.topic_subscriptions.items():
                if subscribed.subscription_id in self._scanners:
                    consumed = self._dispatcher.consumer_count(name) > 0
                    self._scanners[subscribed.subscription_id].poll(consumed)

    def filter_of(self, name: str) -> Filter | None:
        found = self._context.subscriptions(self._topic.topic_id)[1].get(name)
        return found.settings.filter if found is not None else None

    def dead_letter_problem(self, subscription_id: int) -> str:
        """Return the error that blocks a subscription's dead letters on the leader, or an empty string."""
        mover = self._movers.get(subscription_id)
        return mover.problem if mover is not None else ""

    def _start_of(self, subscription: Subscription) -> Promise[int]:
        if self._number >= subscription.partitions:
            return resolved(0)  # the partition was added after the subscription
        start, start_ms = subscription.settings.start, subscription.settings.start_ms
        is_late = self._context.clock.wall_ms() - subscription.created_ms >= LATE_START_MS
        if start == "end" and start_ms is None and is_late:
            return self._locate(0, subscription.created_ms, by_log_time=True)
        return self._locate(_offset_of(start), start_ms)

    def _locate(self, offset: int, start_ms: int | None, *, by_log_time: bool = False) -> Promise[int]:
        """Return `offset`, or the offset at `start_ms` if given. The state machine clamps it to the log."""
        if start_ms is None:
            return resolved(offset)
        locate = Locate(start_ms, by_log_time=by_log_time)
        self._post(locate)
        return locate.promise.map(lambda located: located.offset)

    def _on_subscribed(self, subscription: Subscription, done: Promise[bool]) -> None:
        self._in_flight.pop(subscription.subscription_id, None)
        if done.error is None and self._is_deleted(subscription):  # deleted while it was being created
            self._delete(subscription.name, subscription.subscription_id)
        elif done.error is None:
            self._start_tasks(subscription)

    def _delete(self, name: str, subscription_id: int) -> None:
        """Delete a subscription, first logging the catalogue version so that a stale leader cannot recreate it."""
        self._submit(queues.settings_barrier(self._context.catalogue_version()))
        self._submit(subscriptions.delete(name, subscription_id))

    def _is_deleted(self, subscription: Subscription) -> bool:
        """Return whether the local catalogue shows that the subscription has been deleted."""
        version, existing = self._context.subscriptions(self._topic.topic_id)
        found = existing.get(subscription.name)
        return subscription.subscription_id <= version and (
            found is None or found.subscription_id != subscription.subscription_id
        )

    def _start_tasks(self, subscription: Subscription) -> None:
        """Start an existing subscription's filter scanner and dead-letter mover, if it needs them."""
        state, number = self._state, subscription.subscription_id
        subscribed = state.topic_subscriptions.get(subscription.name)
        if subscribed is None or subscribed.subscription_id != number:
            return
        target, topic, context = subscription.settings.dead_letter, self._topic, self._context
        if subscription.settings.filter is not None and number not in self._scanners:
            self._scanners[number] = FilterScanner(
                f"{self._name}/{subscription.name}",
                subscribed,
                matcher_of(subscription.settings.filter),
                self._log,
                context.tasks,
                context.clock,
                lambda: state.last_stable_offset,
                lambda found: self._submit(subscriptions.apply_filter(subscription.name, number, *found)),
                lambda offset: state.compaction.next_kept(offset),
                context.allows_large_windows,
            )
            # Consumers may have attached before the local catalogue had the subscription.
            self._scanners[number].poll(self._dispatcher.consumer_count(subscription.name) > 0)
        if (target or subscribed.outbox.target.queue) and number not in self._movers:
            epoch = 0

            def send(queue: str, source: int, batch: bytes) -> Promise[Published]:
                nonlocal epoch
                epoch = read_header(batch).producer_epoch
                return context.send_dead_letters(queue, source, batch)

            group = (number << SUBSCRIPTION_ID_SHIFT) + topic.groups[self._number]
            mover = self._movers[number] = DeadLetterMover(
                DeadLetterSource(topic.name, group, subscription.name),
                "" if subscription.settings_version else target or "",  # after a change, the log names it
                subscribed,
                RecordCache(self._log, context.tasks),
                context,
                send,
                lambda moved: self._on_dead_lettered(subscription.name, number, moved, epoch),
                lambda queue: self._submit(dead_letters.pin_target(subscription.name, queue)),
            )
            mover.set_term(self._term)

    def _on_dead_lettered(self, name: str, number: int, moved: Range, epoch: int) -> Promise[None]:
        self._traffic.dead_lettered_records += moved[1] - moved[0] + 1
        optional = [epoch] if self._context.features() >= LEVEL_6 else []
        return self._submit(subscriptions.dead_lettered(name, number, *moved, *optional))

    def _drop_undecodable(self, name: str, item: LeaseItem) -> None:
        build = leases.drop_undecodable if self._context.features() >= LEVEL_6 else leases.ack
        self._submit(build(name, [item]))  # if this fails, the lease expires and the drop is retried

    def _submit(self, command: list[Any]) -> Promise[Any]:
        message = Submit(command)
        self._post(message)
        return message.promise

    def _warn_on_error(self, done: Promise[bool]) -> None:
        if done.error is not None and not isinstance(done.error, NotLeader):
            _logger.warning("subscription waits", partition=self._name, error=str(done.error))


def _rules_of(subscription: Subscription) -> list[Any]:
    settings = subscription.settings
    limit, has_target = settings.max_deliveries or 0, settings.dead_letter is not None
    isolation, max_leased = settings.isolation or "", settings.max_leased or 0
    fair_by = settings.fair_by or ""
    return Rules(limit, has_target, False, isolation, max_leased, settings.paused, fair_by=fair_by).encoded()


def _offset_of(start: str | int) -> int:
    if start == "beginning":
        return 0
    return HIGHEST_OFFSET if start == "end" else int(start)
