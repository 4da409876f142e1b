"""Keeps a topic partition's shared subscriptions in sync with the catalogue.

The leader proposes SHARE for missing subscriptions and UNSHARE for deleted ones: when its term starts, when the
catalogue changes, and on request. Its catalogue may be stale, so it leaves newer subscriptions alone.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import structlog

from cluster.catalogue.subscriptions import Subscription
from cluster.catalogue.topics import Topic
from cluster.model.features import ACCOUNTING_FEATURE
from node.delivery.record_state import Rules
from node.delivery.subscription import LeaseItem
from node.dispatch.dispatcher import Consumers
from node.partition.context import PartitionContext
from node.partition.counters import Traffic
from node.partition.dead_letter_mover import DeadLetters
from node.partition.fetch import Locate, Located
from node.partition.filter_scan import Sifting
from node.partition.mailbox import Submit
from node.records.cache import RecordSource
from node.records.entries import Command
from node.records.filtering import matcher_of
from node.state.dead_letter_outbox import Letter
from node.state.machine import PartitionState
from node.structures.run_map import HIGHEST_OFFSET
from plait.wire.errors import NotFound, NotLeader
from replication.machine.interface import Range
from replication.runtime.actor import Promise, rejected
from replication.storage.log import GroupLog

_logger = structlog.get_logger("plait.partition")
LETTERS_SHIFT = 32
"""A subscription publishes dead letters under the pseudo group number `(subscription id << shift) + Raft group`,
which cannot collide with a queue's.
"""


class Subscribing:
    """Creates and deletes one partition's shared subscriptions, and runs their filters and dead-letter movers."""

    def __init__(
        self,
        context: PartitionContext,
        topic: Topic,
        number: int,
        state: PartitionState,
        log: GroupLog,
        consumers: Consumers,
        traffic: Traffic,
        post: Callable[[Submit | Locate], None],
    ) -> None:
        self._name = f"{topic.name}/{number}"
        self._topic = topic
        self._number = number
        self._state = state
        self._consumers = consumers
        self._traffic = traffic
        self._post = post
        self._context = context
        self._log = log
        self._term = 0
        self._letters: dict[int, DeadLetters] = {}  # by subscription id
        self._sifting: dict[int, Sifting] = {}  # by subscription id
        consumers.unreadable = self._pass_over
        self._under_way: dict[int, Promise[bool]] = {}  # pending SHARE commands, by subscription id

    def begin(self, term: int) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0."""
        self._term = term
        for letters in self._letters.values():
            letters.begin(0)
        for sifting in self._sifting.values():
            sifting.look(False)
        self._letters.clear()  # they refer to state that a snapshot may replace before the next term
        self._sifting.clear()
        if term:
            self._state.resubscribed = False
            self.look()

    def look(self) -> None:
        """Create and delete subscriptions to match the catalogue. Does nothing on a follower."""
        if not self._term:
            return
        version, there = self._context.subscriptions(self._topic.topic_id)
        for wanted in there.values():
            self.subscribe(wanted).then(self._complain)
        for name, subscribed in self._state.subscribed.items():
            found = there.get(name)
            if subscribed.subscription_id <= version and (
                found is None or found.subscription_id > subscribed.subscription_id
            ):
                self._unshare(name, subscribed.subscription_id)

    def subscribe(self, wanted: Subscription) -> Promise[bool]:
        """Create a subscription on this partition unless it exists.

        Rejects with NotLeader, NotFound if it has been deleted, or an error from looking up its start time.
        """
        number = wanted.subscription_id
        found = self._state.subscribed.get(wanted.name)
        if found is not None and found.subscription_id >= number:
            self._keep(wanted)
            done: Promise[bool] = Promise()
            done.resolve(True)
            return done
        promise = self._under_way.get(number)
        if promise is None and self._is_over(wanted):
            promise = rejected(NotFound(f"subscription {wanted.name} was deleted; nothing was done"))
        if promise is None:
            settings = wanted.settings
            rules = Rules(settings.max_deliveries or 0, settings.dead_letter is not None)
            command = [Command.SHARE, wanted.name, number, 0, list(rules), settings.filter is not None]
            promise = self._under_way[number] = self._placed(command, *self._start_of(wanted))
            promise.then(partial(self._subscribed, wanted))
        return promise

    def seek(self, name: str, subscription_id: int, start: str | int, start_ms: int | None) -> Promise[int]:
        """Seek to an offset or timestamp. Resolves with the new offset, or rejects with NotFound."""
        sought: Promise[int] = Promise()

        def answered(done: Promise[Any]) -> None:
            if done.error is not None:
                sought.reject(done.error)
            elif done.value is None:
                sought.reject(NotFound(f"subscription {name!r} does not exist; nothing was changed"))
            else:
                sought.resolve(done.value)

        self._placed([Command.SEEK, name, subscription_id, 0], _offset_of(start), start_ms).then(answered)
        return sought

    def act(self) -> None:
        """Clean up deleted subscriptions and start background work, after an apply or a consumer's attach."""
        state = self._state
        if state.resubscribed:
            state.resubscribed = False
            self._consumers.keep(state.shared)
            there = {subscribed.subscription_id for subscribed in state.subscribed.values()}
            for number in [number for number in self._letters if number not in there]:
                self._letters.pop(number).begin(0)
            for number in [number for number in self._sifting if number not in there]:
                self._sifting.pop(number).look(False)
        for letters in self._letters.values():
            letters.look()
        if self._sifting:
            for name, subscribed in state.subscribed.items():
                if subscribed.subscription_id in self._sifting:
                    consumed = self._consumers.attached(name) > 0
                    self._sifting[subscribed.subscription_id].look(consumed)

    def _start_of(self, wanted: Subscription) -> tuple[int, int | None]:
        """Return a subscription's start offset, and its start timestamp, which takes precedence if set."""
        if self._number >= wanted.partitions:
            return 0, None  # the partition was added after the subscription
        return _offset_of(wanted.settings.start), wanted.settings.start_ms

    def _placed(self, command: list[Any], offset: int, start_ms: int | None) -> Promise[Any]:
        """Submit a command with `command[3]` set to `offset`, or to the offset at `start_ms` if that is given.

        The state machine clamps the offset to the log's range.
        """
        if start_ms is None:
            command[3] = offset
            return self._submit(command)
        answer: Promise[Any] = Promise()

        def located(done: Promise[Located]) -> None:
            if done.error is not None:
                answer.reject(done.error)
            else:
                command[3] = done.result().offset
                self._submit(command).then(answer.take)

        locate = Locate(start_ms)
        self._post(locate)
        locate.promise.then(located)
        return answer

    def _subscribed(self, wanted: Subscription, done: Promise[bool]) -> None:
        self._under_way.pop(wanted.subscription_id, None)
        if done.error is None and self._is_over(wanted):  # deleted while SHARE was in flight
            self._unshare(wanted.name, wanted.subscription_id)
        elif done.error is None:
            self._keep(wanted)

    def _unshare(self, name: str, subscription_id: int) -> None:
        """Delete a subscription, after a settings barrier that keeps a stale leader from recreating it."""
        self._submit([Command.HEED, self._context.catalogue_version()])
        self._submit([Command.UNSHARE, name, subscription_id])

    def _is_over(self, wanted: Subscription) -> bool:
        """Return whether the local catalogue shows that the subscription has been deleted."""
        version, there = self._context.subscriptions(self._topic.topic_id)
        found = there.get(wanted.name)
        return wanted.subscription_id <= version and (
            found is None or found.subscription_id != wanted.subscription_id
        )

    def _keep(self, wanted: Subscription) -> None:
        """Start an existing subscription's filter scanner and dead-letter mover, if it needs them."""
        state, number = self._state, wanted.subscription_id
        subscribed = state.subscribed.get(wanted.name)
        if subscribed is None or subscribed.subscription_id != number:
            return
        target, topic, context = wanted.settings.dead_letter, self._topic, self._context
        if wanted.settings.filter is not None and number not in self._sifting:
            self._sifting[number] = Sifting(
                f"{self._name}/{wanted.name}",
                subscribed,
                matcher_of(wanted.settings.filter),
                self._log,
                context.tasks,
                context.clock,
                lambda: state.readable_next,
                lambda found: self._submit([Command.SIFT, wanted.name, number, *found]),
            )
            # Consumers may have attached before the local catalogue had the subscription.
            self._sifting[number].look(self._consumers.attached(wanted.name) > 0)
        if target is not None and number not in self._letters:
            group = (number << LETTERS_SHIFT) + topic.groups[self._number]
            letters = self._letters[number] = DeadLetters(
                Letter(topic.name, group, wanted.name),
                target,
                subscribed,
                RecordSource(self._log, context.tasks),
                context.tasks,
                context.clock,
                context.send_dead_letters,
                partial(self._lettered, wanted.name, number),
            )
            letters.begin(self._term)

    def _lettered(self, name: str, number: int, moved: Range) -> Promise[None]:
        self._traffic.dead_lettered_records += moved[1] - moved[0] + 1
        return self._submit([Command.LETTERED, name, number, *moved])

    def _pass_over(self, name: str, item: LeaseItem) -> None:
        command = Command.DROP_UNDECODABLE if self._context.features() >= ACCOUNTING_FEATURE else Command.ACK
        self._submit([command, name, [list(item)]])  # if this fails, the lease expires and the drop is retried

    def _submit(self, command: list[Any]) -> Promise[Any]:
        message = Submit(command)
        self._post(message)
        return message.promise

    def _complain(self, done: Promise[bool]) -> None:
        if done.error is not None and not isinstance(done.error, NotLeader):
            _logger.warning("subscription waits", partition=self._name, error=str(done.error))


def _offset_of(start: str | int) -> int:
    if start == "beginning":
        return 0
    return HIGHEST_OFFSET if start == "end" else int(start)
