"""Owns the background tasks that move a queue's records to other queues: dead-lettering and redrive."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import Settings
from node.partition.context import PartitionContext
from node.partition.dead_letter_mover import DeadLetters
from node.partition.mailbox import Submit
from node.partition.redrive_mover import Redriving
from node.records.cache import RecordSource
from node.records.entries import Command
from node.state.dead_letter_outbox import Letter
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from replication.machine.interface import Range
from replication.runtime.actor import Promise
from replication.storage.log import GroupLog


class Movers:
    """The dead-letter and redrive movers of one queue partition. Does nothing for a topic."""

    def __init__(
        self,
        context: PartitionContext,
        topic: Topic,
        number: int,
        state: PartitionState,
        log: GroupLog,
        dead_lettered: Callable[[Range], Promise[None]],
        post: Callable[[Submit], None],
    ) -> None:
        """`dead_lettered` commits that a range has been moved. `post` sends to the partition's mailbox."""
        self.redriving: Redriving | None = None
        self._dead_letters: DeadLetters | None = None
        self._term = 0
        self._post = post
        if topic.kind != "queue":
            return
        letter = Letter(topic.name, topic.groups[number])
        self.redriving = Redriving(letter, state, log, context, self._submit)
        self._make_dead_letters: Callable[[str], DeadLetters] = lambda target: DeadLetters(
            letter,
            target,
            state,
            RecordSource(log, context.tasks),
            context.tasks,
            context.clock,
            context.send_dead_letters,
            dead_lettered,
            lambda gone: self._submit([Command.LETTERS_DROPPED, QUEUE_SUBSCRIPTION, *gone]),
        )
        self.go_by(topic.settings)

    def go_by(self, settings: Settings) -> None:
        """Update the dead-letter target, creating the mover when one is first configured."""
        target = settings.dead_letter
        if self._dead_letters is not None:
            self._dead_letters.target = target or ""
        elif target is not None and self.redriving is not None:
            self._dead_letters = self._make_dead_letters(target)
            self._dead_letters.begin(self._term)

    def begin(self, term: int) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0."""
        self._term = term
        for mover in (self._dead_letters, self.redriving):
            if mover is not None:
                mover.begin(term)

    @property
    def letters_problem(self) -> str:
        """The error that is blocking dead letters on the leader, or an empty string."""
        return self._dead_letters.problem if self._dead_letters is not None else ""

    def look(self) -> None:
        """Start each mover that has work."""
        if self._dead_letters is not None:
            self._dead_letters.look()
        if self.redriving is not None:
            self.redriving.look()

    def _submit(self, command: list[Any]) -> Promise[Any]:
        message = Submit(command)
        self._post(message)
        return message.promise
