"""Keeps a topic partition's shared subscriptions in sync with the catalogue.

The partition's leader creates, configures and removes shared subscriptions: when its term starts, when the
catalogue changes, and on request. Its copy of the catalogue may be stale, so it leaves newer subscriptions alone.

A subscription's id is the catalogue version that created it. So a catalogue whose version is at least the id has
seen its creation. Rule: a subscription is deleted only if such a catalogue no longer has it.

In names, `subscription` is the catalogue's entry, and `subscribed` is this partition's replicated state for it.
`subscribed.outbox` lists the dead letters that a *mover* has yet to send to the dead-letter queue.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import structlog

from cluster.catalogue.subscriptions import Subscription
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import rate_interval_ns
from node.delivery.record_state import DeliveryRules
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
from node.state.subscriptions import NO_FILTER
from node.structures.run_map import HIGHEST_OFFSET
from plait.wire.batch import read_header
from plait.wire.errors import NotFound, NotLeader
from plait.wire.filters import Filter
from plait.wire.tenants import BY_KEY
from replication.machine.interface import Range
from replication.runtime.promise import Promise, rejected, resolved

_logger = structlog.get_logger("plait.partition")
SUBSCRIPTION_ID_SHIFT = 32
"""A subscription identifies itself to its dead-letter queue as `(subscription id << shift) + Raft group id`.
Queues use their plain Raft group id, so the two cannot collide.
"""
LATE_START_MS = 1_000
"""If a partition learns of a new subscription at least this late, a start at the "end" means where the log ended
when the subscription was created. The subscription would otherwise miss what was published in between.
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
            scanner.poll(active=False)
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
            in_catalogue = existing.get(name)
            has_seen_creation = subscribed.subscription_id <= version
            # A higher id means that the subscription was deleted, and another was created with the same name.
            is_gone = in_catalogue is None or in_catalogue.subscription_id > subscribed.subscription_id
            if has_seen_creation and is_gone:
                self._delete(name, subscribed.subscription_id)

    def subscribe(self, subscription: Subscription) -> Promise[bool]:
        """Create a subscription on this partition unless it exists, and apply any change of its settings.

        Rejects with NotLeader, NotFound if it has been deleted, or an error from looking up its start time.
        """
        created = self._create(subscription)
        if not subscription.settings_version:  # its settings were never changed
            return created
        promise: Promise[bool] = Promise()
        created.then(partial(self._configure, subscription, promise))
        return promise

    def _configure(self, subscription: Subscription, promise: Promise[bool], previous: Promise[Any]) -> None:
        """Submit `configure` commands, each after the `previous` one, until `_needs_configure` is false."""
        subscription_id = subscription.subscription_id
        version = subscription.settings_version
        if previous.error is not None:
            promise.reject(previous.error)
        elif self._needs_configure(subscription):
            rules = _rules_of(subscription)
            target = subscription.settings.dead_letter or ""
            submitted = self._submit(
                subscriptions.configure(subscription.name, subscription_id, rules, target, version)
            )
            submitted.then(partial(self._configure, subscription, promise))
        else:
            self._start_tasks(subscription)
            promise.resolve(True)

    def _needs_configure(self, subscription: Subscription) -> bool:
        """Return whether the replicated settings are outdated, or dead letters wait although they have no target.

        Each `configure` command discards only some of those dead letters, so several may be needed.
        """
        subscribed = self._state.topic_subscriptions.get(subscription.name)
        if subscribed is None or subscribed.subscription_id != subscription.subscription_id:
            return False
        outbox = subscribed.outbox
        # `configure` stores the version of the settings together with the dead-letter target.
        if outbox.target.version < subscription.settings_version:
            return True
        has_dead_letters = bool(outbox)
        return has_dead_letters and not outbox.target.queue

    def _create(self, subscription: Subscription) -> Promise[bool]:
        subscription_id = subscription.subscription_id
        subscribed = self._state.topic_subscriptions.get(subscription.name)
        exists = subscribed is not None and subscribed.subscription_id >= subscription_id
        if exists and not self._diverged_id(subscription):
            self._start_tasks(subscription)
            return resolved(True)
        promise = self._in_flight.get(subscription_id)
        if promise is None and self._is_deleted(subscription):
            promise = rejected(NotFound(f"subscription {subscription.name} was deleted; nothing was done"))
        if promise is None:
            promise = self._start_of(subscription).and_then(partial(self._submit_creation, subscription))
            self._in_flight[subscription_id] = promise
            promise.then(partial(self._on_subscribed, subscription))
        return promise

    def _submit_creation(self, subscription: Subscription, offset: int) -> Promise[bool]:
        name = subscription.name
        if diverged_id := self._diverged_id(subscription):
            self._delete(name, diverged_id)  # `create` replaces only a lower id
        rules = _rules_of(subscription)
        has_filter = subscription.settings.filter is not None
        return self._submit(subscriptions.create(name, subscription.subscription_id, offset, rules, has_filter))

    def _diverged_id(self, subscription: Subscription) -> int:
        """Return the partition's id for a subscription if a diverged catalogue has given it a higher one, or 0.

        An id is the catalogue version that created the subscription. So a catalogue that has reached the
        partition's id, and still lists a lower one, disagrees with the catalogue that an earlier leader had. The
        subscription then begins again at its start, which repeats messages but loses none.
        """
        subscribed = self._state.topic_subscriptions.get(subscription.name)
        if subscribed is None or self._is_deleted(subscription):
            return 0
        version, _ = self._context.subscriptions(self._topic.topic_id)
        is_diverged = subscription.subscription_id < subscribed.subscription_id <= version
        return subscribed.subscription_id if is_diverged else 0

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
            for subscription_id in list(self._movers):
                if subscription_id not in existing:
                    self._movers.pop(subscription_id).set_term(0)
            for subscription_id in list(self._scanners):
                if subscription_id not in existing:
                    self._scanners.pop(subscription_id).poll(active=False)
        for mover in self._movers.values():
            mover.poll()
        if self._scanners:
            for name, subscribed in state.topic_subscriptions.items():
                if subscribed.subscription_id in self._scanners:
                    has_consumers = self._dispatcher.consumer_count(name) > 0
                    self._scanners[subscribed.subscription_id].poll(has_consumers)

    def filter_of(self, name: str) -> Filter | None:
        _, existing = self._context.subscriptions(self._topic.topic_id)
        subscription = existing.get(name)
        return subscription.settings.filter if subscription is not None else None

    def dead_letter_problem(self, subscription_id: int) -> str:
        """Return the error that blocks a subscription's dead letters on the leader, or an empty string."""
        mover = self._movers.get(subscription_id)
        return mover.problem if mover is not None else ""

    def _start_of(self, subscription: Subscription) -> Promise[int]:
        if self._number >= subscription.partitions:
            return resolved(0)  # the partition was added after the subscription
        start = subscription.settings.start
        start_ms = subscription.settings.start_ms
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
        version, existing = self._context.subscriptions(self._topic.topic_id)
        is_listed = name in existing and existing[name].subscription_id == subscription_id
        assert subscription_id <= version, "a catalogue from before a subscription's creation must not delete it"
        assert not is_listed, "a subscription that the catalogue has must not be deleted"
        self._submit(queues.settings_barrier(self._context.catalogue_version()))
        self._submit(subscriptions.delete(name, subscription_id))

    def _is_deleted(self, subscription: Subscription) -> bool:
        """Return whether the local catalogue shows that the subscription has been deleted."""
        version, existing = self._context.subscriptions(self._topic.topic_id)
        in_catalogue = existing.get(subscription.name)
        has_seen_creation = subscription.subscription_id <= version
        return has_seen_creation and (
            in_catalogue is None or in_catalogue.subscription_id != subscription.subscription_id
        )

    def _start_tasks(self, subscription: Subscription) -> None:
        """Start an existing subscription's filter scanner and dead-letter mover, if it needs them."""
        state = self._state
        subscription_id = subscription.subscription_id
        subscribed = state.topic_subscriptions.get(subscription.name)
        if subscribed is None or subscribed.subscription_id != subscription_id:
            return
        target = subscription.settings.dead_letter
        topic = self._topic
        context = self._context
        record_filter = subscription.settings.filter
        if subscribed.filtered_until != NO_FILTER and subscription_id not in self._scanners:
            self._scanners[subscription_id] = FilterScanner(
                f"{self._name}/{subscription.name}",
                subscribed,
                None if record_filter is None else matcher_of(record_filter),
                self._log,
                context.tasks,
                context.clock,
                end=lambda: state.last_stable_offset,
                submit=lambda scanned: self._submit(
                    subscriptions.apply_filter(subscription.name, subscription_id, *scanned)
                ),
                next_kept=lambda offset: state.compaction.next_kept(offset),
                allows_large_window=context.allows_large_windows,
            )
            # Consumers may have attached before the local catalogue had the subscription.
            self._scanners[subscription_id].poll(self._dispatcher.consumer_count(subscription.name) > 0)

        # Either the catalogue or the replicated state may be the one that names a dead-letter queue.
        dead_letter_queue = target or subscribed.outbox.target.queue
        if dead_letter_queue and subscription_id not in self._movers:
            epoch = 0  # the producer epoch of the last batch sent, for the command that confirms its move

            def send(queue: str, source: int, batch: bytes) -> Promise[Published]:
                nonlocal epoch
                epoch = read_header(batch).producer_epoch
                return context.send_dead_letters(queue, source, batch)

            # If the settings were never changed, the mover takes the target from the catalogue. Otherwise it gets
            # "" here, and uses the target that `configure` has stored in the replicated state.
            default_target = target if target and not subscription.settings_version else ""
            source_id = (subscription_id << SUBSCRIPTION_ID_SHIFT) + topic.groups[self._number]
            mover = DeadLetterMover(
                DeadLetterSource(topic.name, source_id, subscription.name, self._number),
                default_target,
                subscribed,
                RecordCache(self._log, context.tasks),
                context,
                send,
                lambda moved: self._on_dead_lettered(subscription.name, subscription_id, moved, epoch),
                lambda queue: self._submit(dead_letters.pin_target(subscription.name, queue)),
            )
            self._movers[subscription_id] = mover
            mover.set_term(self._term)

    def _on_dead_lettered(self, name: str, subscription_id: int, moved: Range, epoch: int) -> Promise[None]:
        first, last = moved
        self._traffic.dead_lettered_records += last - first + 1
        return self._submit(subscriptions.dead_lettered(name, subscription_id, first, last, epoch))

    def _drop_undecodable(self, name: str, item: LeaseItem) -> None:
        self._submit(
            leases.drop_undecodable(name, [item])
        )  # if this fails, the lease expires and the drop is retried

    def _submit(self, command: list[Any]) -> Promise[Any]:
        message = Submit(command)
        self._post(message)
        return message.promise

    def _warn_on_error(self, done: Promise[bool]) -> None:
        if done.error is not None and not isinstance(done.error, NotLeader):
            _logger.warning("subscription waits", partition=self._name, error=str(done.error))


def _rules_of(subscription: Subscription) -> list[Any]:
    settings = subscription.settings
    rules = DeliveryRules(
        max_deliveries=settings.max_deliveries or 0,
        dead_letters=settings.dead_letter is not None,
        isolation=settings.isolation or "",
        max_leased=settings.max_leased or 0,
        paused=settings.paused,
        fair_by=settings.fair_by or (BY_KEY if settings.max_deliver_records_per_key_per_s else ""),
        interval_ns=rate_interval_ns(settings.max_deliver_records_per_s),
        key_interval_ns=rate_interval_ns(settings.max_deliver_records_per_key_per_s),
        ordered=bool(settings.ordered),
    )
    return rules.encoded()


def _offset_of(start: str | int) -> int:
    if start == "beginning":
        return 0
    return HIGHEST_OFFSET if start == "end" else int(start)
