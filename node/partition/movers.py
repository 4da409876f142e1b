"""Owns the background tasks that move a queue's records to other queues: dead-lettering and redrive."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import Settings
from node.partition.context import PartitionContext
from node.partition.counters import TrafficCounters
from node.partition.dead_letter_mover import DeadLetterMover
from node.partition.exchange_mover import ExchangeMover
from node.partition.mailbox import Submit
from node.partition.redrive_mover import RedriveMover
from node.records.cache import RecordCache
from node.records.entries import Command
from node.state.dead_letter_outbox import VIA_EXCHANGE, DeadLetterSource
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from replication.machine.interface import Range
from replication.runtime.actor import Promise
from replication.storage.log import GroupLog


class Movers:
    """The tasks that move a queue partition's records to its dead-letter queue, or back to their source queues."""

    def __init__(
        self,
        context: PartitionContext,
        topic: Topic,
        number: int,
        state: PartitionState,
        log: GroupLog,
        dead_lettered: Callable[[Range], Promise[None]],
        post: Callable[[Submit], None],
        traffic: TrafficCounters,
    ) -> None:
        """`dead_lettered` records that offsets reached the dead-letter queue. `post` submits a command."""
        self.redrive: RedriveMover | None = None
        self._dead_letters: DeadLetterMover | None = None
        self._exchange: ExchangeMover | None = None
        self._state = state
        self._term = 0
        self._post = post
        if topic.kind != "queue":
            return
        origin = DeadLetterSource(topic.name, topic.groups[number])
        self.redrive = RedriveMover(origin, state, log, context, self._submit)
        self._make_dead_letters: Callable[[str], DeadLetterMover] = lambda target: DeadLetterMover(
            origin,
            target,
            state,
            RecordCache(log, context.tasks),
            context.tasks,
            context.clock,
            context.send_dead_letters,
            dead_lettered,
            lambda gone: self._submit([Command.DROP_DEAD_LETTER_CYCLE, QUEUE_SUBSCRIPTION, *gone]),
        )
        self._make_exchange: Callable[[], ExchangeMover] = lambda: ExchangeMover(
            origin, state, RecordCache(log, context.tasks), context, self._submit, traffic
        )
        self.apply_settings(topic.settings)

    def apply_settings(self, settings: Settings) -> None:
        """Update the dead-letter target, creating the mover when one is first configured."""
        target = settings.dead_letter
        if self._dead_letters is not None:
            self._dead_letters.target = target or ""
        elif target is not None and self.redrive is not None:
            self._dead_letters = self._make_dead_letters(target)
            self._dead_letters.set_term(self._term)

    def set_term(self, term: int) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0."""
        self._term = term
        for mover in (self._dead_letters, self.redrive, self._exchange):
            if mover is not None:
                mover.set_term(term)
        self._poll_exchange()

    @property
    def dead_letter_problem(self) -> str:
        """The error that is blocking dead letters on the leader, or an empty string."""
        return next((each.problem for each in (self._dead_letters, self._exchange) if each and each.problem), "")

    def poll(self) -> None:
        if self._dead_letters is not None:
            self._dead_letters.poll()
        if self.redrive is not None:
            self.redrive.poll()
        self._poll_exchange()

    def _poll_exchange(self) -> None:
        """Follow the replicated state, not the settings: routed batches are sent even after those change."""
        outbox = self._state.outbox
        if not outbox.records:
            return
        if self._exchange is not None:
            self._exchange.poll()
        elif self._term and (outbox.target.queue == VIA_EXCHANGE or outbox.routed.pending):
            self._exchange = self._make_exchange()
            self._exchange.set_term(self._term)

    def _submit(self, command: list[Any]) -> Promise[Any]:
        message = Submit(command)
        self._post(message)
        return message.promise
