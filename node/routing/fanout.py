"""Sends messages to many queues in rounds, with one batch for all of them.

A round costs each queue about the same, whatever its size. So the next one waits briefly for the publishers that
the last one has confirmed. A queue that is busy, or refuses the batch, gets its own copies of the messages.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from node.routing.accumulator import Accumulator, WaitingMessage, build_batch
from node.routing.pipelining import BATCH_BYTES, BATCH_RECORDS
from plait.wire.batch import read_header
from plait.wire.errors import OutcomeUnknown, PlaitError
from replication.runtime.actor import Actor
from replication.runtime.environment import NS_PER_MS, Clock
from replication.runtime.promise import Promise, all_of

QUEUES_MIN = 8
LINGER_SHARE = 4
"""The wait for confirmed publishers is at most this fraction of the last round."""
ROUND_NS_MAX = 100 * NS_PER_MS
"""How long messages wait for a round. The queues that are still busy then get copies, and delay no later round."""


class Fanout(Actor):
    def __init__(self, queues: Sequence[Accumulator], collecting: dict[str, Fanout]) -> None:
        """`collecting` has the clients with unsent messages. Call `send` before one takes another route."""
        super().__init__(queues[0].host, "fanout")
        self._queues, self._collecting = queues, collecting
        self._waiting: list[WaitingMessage] = []
        self._size_bytes = self._expected = self._due_ns = 0
        self._round: _Round | None = None

    def put(self, message: WaitingMessage) -> None:
        """The message resolves to the number of its copies."""
        self._waiting.append(message)
        self._collecting[message.client] = self
        self._size_bytes += message.size_bytes
        if len(self._waiting) >= BATCH_RECORDS or 2 * self._size_bytes >= BATCH_BYTES:
            self.send()
        elif not self._mailbox:
            self.post(None, always=True)

    def handle(self, _: list[Any]) -> None:
        if not self._waiting:
            return
        if len(self._waiting) >= self._expected or self.host.clock.monotonic_ns() >= self._due_ns:
            self.send()
        elif self.alarm_ns != self._due_ns:
            self.host.alarm(self._due_ns, self, None)

    def send(self) -> None:
        messages, self._waiting, self._size_bytes = self._waiting, [], 0
        for message in messages:
            self._collecting.pop(message.client, None)
        started = self._round = _Round(messages, len(self._queues), self.host.clock, self._on_ended)
        self._expected, self._due_ns = BATCH_RECORDS, started.sent_ns + ROUND_NS_MAX
        for queue in self._queues:
            queue.put_shared(started)

    def _on_ended(self, ended: _Round) -> None:
        if ended is self._round:
            now_ns, self._round = self.host.clock.monotonic_ns(), None
            self._expected = len(self._waiting) + ended.header.count
            self._due_ns = now_ns + min(now_ns - ended.sent_ns, ROUND_NS_MAX) // LINGER_SHARE
            self.post(None, always=True)


class _Round:
    """Ends when each queue has stored the batch or taken copies."""

    def __init__(
        self, messages: list[WaitingMessage], queues: int, clock: Clock, on_ended: Callable[[_Round], None]
    ) -> None:
        self.batch, self.sent_ns = build_batch(messages, clock.wall_ms()), clock.monotonic_ns()
        self.header = read_header(self.batch)
        self._messages, self._queues, self._on_ended = messages, queues, on_ended
        self._copies: dict[Accumulator, list[WaitingMessage]] = {}
        self._stored = 0

    def copies_for(self, accumulator: Accumulator) -> list[WaitingMessage]:
        if accumulator not in self._copies:
            self._copies[accumulator] = [each.copy() for each in self._messages]
            for each in self._copies[accumulator]:
                each.arrived_ns = self.sent_ns
            self._end_if_complete()
        return self._copies[accumulator]

    def on_stored(self, accumulator: Accumulator) -> bool:
        """Return False if the queue has taken copies, which then get the result."""
        if accumulator in self._copies:
            return False
        self._stored += 1
        self._end_if_complete()
        return True

    def _end_if_complete(self) -> None:
        if self._stored + len(self._copies) == self._queues:
            self._on_ended(self)
            for message, *copies in zip(self._messages, *self._copies.values(), strict=True):
                total_stored(copies, self._stored).then(message.complete_from)


def is_queue_full(error: Exception) -> bool:
    """Return whether every destination that did not store a message refused it by its overflow policy."""
    return isinstance(error, PlaitError) and error.reason == "backlog"


def total_stored(copies: Sequence[Promise[int]], others: int = 0) -> Promise[int]:
    """Resolve to the number of stored copies, or reject. A retry after a partial failure is unsafe."""

    def count(_: None) -> int:
        stored = others + sum(copy.value or 0 for copy in copies)
        errors = [copy.error for copy in copies if copy.error is not None]
        error = next((each for each in errors if not is_queue_full(each)), errors[0] if errors else None)
        if error is None:
            return stored
        if stored or any(isinstance(each, OutcomeUnknown) for each in errors):
            message = (
                f"{stored} of {others + len(copies)} destinations confirmed the message. One that did not: {error}"
            )
            if is_queue_full(error):
                raise OutcomeUnknown(message, stored=stored, reason="backlog")
            raise OutcomeUnknown(message, stored=stored)
        raise error

    return all_of(copies).map(count)
