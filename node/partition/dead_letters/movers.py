"""Owns the background tasks that move a queue's records to other queues: dead-lettering and redrive.

It also starts the size backfill, which measures the stored messages once a queue gets a limit on their bytes.

Dead letters wait in the partition's replicated outbox. They are *routed* once a dead-letter exchange has chosen
their queues.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import Settings
from node.partition.context import PartitionContext
from node.partition.counters import TrafficCounters
from node.partition.dead_letters.exchange_mover import ExchangeMover
from node.partition.dead_letters.queue_mover import DeadLetterMover
from node.partition.dead_letters.redrive_mover import RedriveMover
from node.partition.mailbox import DeadLettered, Submit
from node.partition.size_backfill import backfill_sizes, limits_bytes
from node.records.cache import RecordCache
from node.state.commands import dead_letters
from node.state.dead_letter_outbox import VIA_EXCHANGE, DeadLetterSource
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from replication.machine.interface import Range
from replication.runtime.promise import Promise
from replication.storage.log import GroupLog


class Movers:
    """The tasks that move a queue partition's records to its dead-letter queue, or back to their source queues."""

    __slots__ = (
        "_backfill_number",
        "_context",
        "_dead_letters",
        "_exchange",
        "_limits_bytes",
        "_log",
        "_origin",
        "_post",
        "_redrive",
        "_state",
        "_term",
        "_traffic",
    )

    def __init__(
        self,
        context: PartitionContext,
        topic: Topic,
        number: int,
        state: PartitionState,
        log: GroupLog,
        post: Callable[[Submit | DeadLettered], None],
        traffic: TrafficCounters,
    ) -> None:
        """`post` sends a message to the partition. Each mover is created when it is first needed."""
        self._redrive: RedriveMover | None = None
        self._dead_letters: DeadLetterMover | None = None
        self._exchange: ExchangeMover | None = None
        self._context = context
        self._origin = DeadLetterSource(topic.name, topic.groups[number], partition=number)
        self._state = state
        self._log = log
        self._term = 0  # 0 while this replica does not lead
        self._backfill_number = 0
        """The number of the current size backfill. Raising it stops the running one."""
        self._limits_bytes = False
        self._post = post
        self._traffic = traffic
        self.apply_settings(topic.settings)

    def apply_settings(self, settings: Settings) -> None:
        """Update the dead-letter target, creating the mover when one is first configured."""
        target = settings.dead_letter
        has_byte_limit = limits_bytes(settings)
        if has_byte_limit != self._limits_bytes:
            self._limits_bytes = has_byte_limit
            self._backfill_sizes(wanted=self._limits_bytes)
        if self._dead_letters is not None:
            self._dead_letters.target = target or ""
        elif target is not None and self._state.is_queue:
            self._start_dead_letters(target)

    def _start_dead_letters(self, target: str) -> None:
        context = self._context
        # With `pin_target`, the mover records in the log to which queue it is about to send dead letters.
        self._dead_letters = DeadLetterMover(
            self._origin,
            target,
            self._state,
            RecordCache(self._log, context.tasks),
            context,
            context.send_dead_letters,
            self._dead_lettered,
            lambda queue: self._submit(dead_letters.pin_target(QUEUE_SUBSCRIPTION, queue)),
            self._drop_cycle,
        )
        self._dead_letters.set_term(self._term)

    def set_term(self, term: int) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0."""
        self._term = term
        for mover in (self._dead_letters, self._redrive, self._exchange):
            if mover is not None:
                mover.set_term(term)
        self._backfill_sizes(wanted=self._limits_bytes and self._has_unmeasured())
        self._poll_redrive()
        self._poll_exchange()

    @property
    def dead_letter_problem(self) -> str:
        """The error that is blocking dead letters on the leader, or an empty string."""
        for mover in (self._dead_letters, self._exchange):
            if mover is not None and mover.problem:
                return mover.problem
        return ""

    def poll(self) -> None:
        if self._dead_letters is not None:
            self._dead_letters.poll()
        self._poll_redrive()
        self._poll_exchange()

    def redrive_status(self) -> dict[str, Any]:
        """Return the latest redrive's progress and any blocking `problem`, or an empty dict if there was none."""
        redrive = self._state.redrive
        problem = self._redrive.problem if self._redrive is not None else ""
        return {**redrive.status(), "problem": problem} if redrive.number else {}

    def _has_unmeasured(self) -> bool:
        """Return whether some of the queue's records have no recorded size."""
        shared = self._state.shared.get(QUEUE_SUBSCRIPTION)
        if shared is None:
            return False
        measured_records = shared.window.attributes.sizes.records
        return measured_records < self._state.backlog_records()

    def _backfill_sizes(self, *, wanted: bool) -> None:
        """Stop any running size backfill, and start a new one if it is `wanted` and this replica leads."""
        self._backfill_number += 1
        if wanted and self._term:
            number = self._backfill_number

            def is_newest() -> bool:
                return number == self._backfill_number

            context = self._context
            source = RecordCache(self._log, context.tasks)
            name = f"{self._origin.queue}/sizes"
            context.tasks.spawn(name, backfill_sizes, self._state, source, context, self._submit, is_newest)

    def _poll_redrive(self) -> None:
        if self._redrive is not None:
            self._redrive.poll()
        elif self._term and self._state.redrive.number:  # the number is 0 until the first redrive starts
            self._redrive = RedriveMover(self._origin, self._state, self._log, self._context, self._submit)
            self._redrive.set_term(self._term)

    def _poll_exchange(self) -> None:
        """Start or wake the dead-letter exchange's mover, and start the queue mover if a former target needs it.

        This depends on the replicated state, because routed batches must be sent even after the settings change.
        """
        outbox = self._state.outbox
        if not outbox.records:
            return
        # `former` is the previous dead-letter queue, if the setting changed while a batch was on its way there.
        # To avoid a duplicate, that batch must go to the same queue. That is the job of the dead-letter queue's
        # mover, which needs no `target` here because it reads the name from the outbox.
        if outbox.former and self._dead_letters is None:
            self._start_dead_letters(target="")
        if self._exchange is not None:
            self._exchange.poll()
        elif self._term and (outbox.target.queue == VIA_EXCHANGE or outbox.routed.pending):
            source = RecordCache(self._log, self._context.tasks)
            self._exchange = ExchangeMover(
                self._origin, self._state, source, self._context, self._submit, self._traffic
            )
            self._exchange.set_term(self._term)

    def _dead_lettered(self, moved: Range) -> Promise[None]:
        first, last = moved
        self._traffic.dead_lettered_records += last - first + 1
        message = DeadLettered(moved)
        self._post(message)
        return message.promise

    def _drop_cycle(self, offsets: Range) -> Promise[Any]:
        """Discard dead letters that would circle between queues without ever being delivered."""
        return self._submit(dead_letters.drop_cycle(QUEUE_SUBSCRIPTION, *offsets))

    def _submit(self, command: list[Any]) -> Promise[Any]:
        message = Submit(command)
        self._post(message)
        return message.promise
