"""Moves an outbox to its dead-letter queue, while this replica leads: a queue's, or a topic's subscription's."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

import structlog

from node.partition.publish import Published
from node.records.cache import RecordSource
from node.state.dead_letter_outbox import History, Letter, Outbox, pack
from plait.wire.errors import PlaitError
from replication.machine.interface import Range
from replication.runtime.actor import Promise
from replication.runtime.environment import Clock, Tasks

_logger = structlog.get_logger("plait.partition")

MOVE_RETRY_MS = 1_000
"""How long a move that failed (the target is full, or is not there) waits before it is tried again."""
COMPLAIN_MS = 60_000
"""How often it is logged that they wait, as long as that is for the same reason."""

Send = Callable[[str, int, bytes], Promise[Published]]
"""Publishes a batch to a queue for a group: (queue, group, batch)."""


class GivesUp(Protocol):
    """Whose dead letters they are: a queue's partition, or a subscription of a topic's."""

    @property
    def outbox(self) -> Outbox: ...
    @property
    def history(self) -> History: ...


class DeadLetters:
    """At most one move is under way; none while the outbox is empty."""

    def __init__(
        self,
        letter: Letter,
        target: str,
        state: GivesUp,
        source: RecordSource,
        tasks: Tasks,
        clock: Clock,
        send: Send,
        moved: Callable[[Range], Promise[None]],
        dropped: Callable[[Range], Promise[Any]] | None = None,
    ) -> None:
        """`moved`: note that these are there. `dropped`: that they go nowhere; a topic has no such ones."""
        self._letter = letter
        self.target = target
        """Where they go as long as nothing of that is in the replicated state; "": nowhere."""
        self._state = state
        self._source = source
        self._tasks = tasks
        self._clock = clock
        self._send = send
        self._moved = moved
        self._dropped = dropped or moved
        self._term = 0
        self._moving = False
        self.problem = ""
        """Why they wait; "": they go on, or there are none."""
        self._complaint = ""
        self._complain_ns = 0  # not before, if it is the same again

    def begin(self, term: int) -> None:
        """This replica leads a new term (0: it leads no more)."""
        self._term = term
        self.problem = ""
        self.look()

    def look(self) -> None:
        """There may be something to move."""
        if self._term and self._state.outbox and not self._moving and self._to:
            self._moving = True
            self._tasks.spawn(f"{self._letter.queue}/dead-letters", self._move_all)

    @property
    def _to(self) -> str:
        return self._state.outbox.direction.queue or self.target

    async def _move_all(self) -> None:
        try:
            while self._state.outbox and (term := self._term) and (target := self._to):
                direction = self._state.outbox.direction
                try:
                    batch, moved = await pack(self._source, self._state.outbox, self._letter, self._state.history)
                    if direction != self._state.outbox.direction:
                        continue  # it was packed for another queue
                    if term == self._term and batch:
                        await self._send(target, self._letter.group, batch).wait()
                    # the answer came from the target's disk: whoever leads here now may say so, nobody else
                    if term == self._term:
                        await (self._moved if batch else self._dropped)(moved).wait()
                    self.problem = ""
                except PlaitError as error:
                    self.problem = error.message
                    self._complain(target, str(error))
                    await self._clock.sleep_until(self._clock.monotonic_ns() + MOVE_RETRY_MS * 1_000_000)
        finally:
            self._moving, self.problem = False, ""
            self._source.forget()

    def _complain(self, target: str, error: str) -> None:
        now_ns = self._clock.monotonic_ns()
        if error != self._complaint or now_ns >= self._complain_ns:
            self._complaint, self._complain_ns = error, now_ns + COMPLAIN_MS * 1_000_000
            _logger.warning("dead letters wait", queue=self._letter.queue, target=target, error=error)
