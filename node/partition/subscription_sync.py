"""A topic's partition follows the catalogue: its state has the shared subscriptions that are there, and no others.

    catalogue ──missing here──> where does it start? ──> SHARE ──(applied)──> its consumers, its dead letters
              └─not there any more─────────────────────> UNSHARE ──(applied)──> its consumers are told

Only the leader acts: when it begins to lead, when the catalogue changes, and when it is asked to
(node/rpc/partition.py). It may know less than others: what is younger than its catalogue it leaves alone.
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
"""Dead letters of a subscription are numbered as those of a group that no queue has: its id, shifted by so many
bits, and its group's number behind it."""


class Subscribing:
    """Of one partition. Soft: a new leader begins without anything."""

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
        self._letters: dict[int, DeadLetters] = {}  # by the subscription's id
        self._sifting: dict[int, Sifting] = {}  # likewise, of those with a filter
        consumers.unreadable = self._pass_over
        self._under_way: dict[int, Promise[bool]] = {}  # likewise

    def begin(self, term: int) -> None:
        """This replica leads a new term (0: it leads no more)."""
        self._term = term
        for letters in self._letters.values():
            letters.begin(0)
        for sifting in self._sifting.values():
            sifting.look(False)
        self._letters.clear()  # they know the state as it was: by the next term a snapshot may have replaced it
        self._sifting.clear()
        if term:
            self._state.resubscribed = False
            self.look()

    def look(self) -> None:
        """The catalogue may say something else, or the replica has begun to lead."""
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
        """Have the state have it. Rejects with NotLeader, and what else looking for a time may come to."""
        number = wanted.subscription_id
        found = self._state.subscribed.get(wanted.name)
        if found is not None and found.subscription_id >= number:
            self._keep(wanted)
            done: Promise[bool] = Promise()
            done.resolve(True)
            return done
        promise = self._under_way.get(number)
        if promise is None and self._is_over(wanted):
            promise = rejected(NotFound(f"subscription {wanted.name} was deleted meanwhile; nothing was done"))
        if promise is None:
            settings = wanted.settings
            rules = Rules(settings.max_deliveries or 0, settings.dead_letter is not None)
            command = [Command.SHARE, wanted.name, number, 0, list(rules), settings.filter is not None]
            promise = self._under_way[number] = self._placed(command, *self._start_of(wanted))
            promise.then(partial(self._subscribed, wanted))
        return promise

    def seek(self, name: str, subscription_id: int, start: str | int, start_ms: int | None) -> Promise[int]:
        """Have a subscription begin anew; resolves with the offset. Rejects with NotFound where there is none."""
        sought: Promise[int] = Promise()

        def answered(done: Promise[Any]) -> None:
            if done.error is not None:
                sought.reject(done.error)
            elif done.value is None:
                sought.reject(NotFound(f"subscription {name!r} is not there (any more); nothing was changed"))
            else:
                sought.resolve(done.value)

        self._placed([Command.SEEK, name, subscription_id, 0], _offset_of(start), start_ms).then(answered)
        return sought

    def act(self) -> None:
        """Something was applied while this replica leads, or somebody has attached."""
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

    # inside

    def _start_of(self, wanted: Subscription) -> tuple[int, int | None]:
        """The offset to begin at, or the time, if there is one."""
        if self._number >= wanted.partitions:
            return 0, None  # nothing of this partition is older than the subscription
        return _offset_of(wanted.settings.start), wanted.settings.start_ms

    def _placed(self, command: list[Any], offset: int, start_ms: int | None) -> Promise[Any]:
        """Have a command applied whose fourth part is an offset, or that of a time if there is one. An offset that
        the log does not have becomes the nearest one that it has."""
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
        if done.error is None and self._is_over(wanted):  # since it was asked for: nobody else would look again
            self._unshare(wanted.name, wanted.subscription_id)
        elif done.error is None:
            self._keep(wanted)

    def _unshare(self, name: str, subscription_id: int) -> None:
        """It goes, and no later leader whose catalogue has it still begins it anew (node/partition/settings_barrier.py)."""
        self._submit([Command.HEED, self._context.catalogue_version()])
        self._submit([Command.UNSHARE, name, subscription_id])

    def _is_over(self, wanted: Subscription) -> bool:
        """Whether the catalogue has had it, and has it no more."""
        version, there = self._context.subscriptions(self._topic.topic_id)
        found = there.get(wanted.name)
        return wanted.subscription_id <= version and (
            found is None or found.subscription_id != wanted.subscription_id
        )

    def _keep(self, wanted: Subscription) -> None:
        """The state has it: from now on what it gives up is moved, and what it does not want is found."""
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
            # consumers may have come before this node's catalogue knew of it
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
        self._submit([command, name, [list(item)]])  # should it get lost, its lease ends, and it is met again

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
