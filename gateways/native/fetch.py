"""The fetches of one connection, and what they may hold in memory together, whatever they find.

    FETCH ──there is room──> read, or wait for records and read those ─────────────────────────────┐
      └──none──> wait until there is something ──> in line, as long as the client reads nothing ──> read ──> answer

Nobody knows how large a batch is before it is read, so each read counts as the largest one. Those that may have to
wait for records have one half of the room, and those that have been in line the other: there is always a next one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

from gateways.native.context import SessionContext
from node.broker import Fetched
from replication.runtime.actor import Promise

Ask = Callable[[int, int, int], Promise["Fetched"]]
"""Batches from an offset on, at most so many bytes but one batch at least (0: none, only whether there is one),
after so many ms of waiting for the first."""


class Fetching:
    """What all fetches of a connection share."""

    __slots__ = ("_going_on", "_line", "_session", "asking", "reading", "reads_max")

    def __init__(self, session: SessionContext) -> None:
        self._session = session
        self._line: deque[Callable[[], None]] = deque()
        self._going_on = False
        self.reads_max = max(1, session.limits.fetch_in_flight_bytes // session.broker.limits.max_batch_bytes // 2)
        self.asking = 0
        """Those that read as soon as there is something."""
        self.reading = 0
        """Those that have been in line."""

    @property
    def has_room(self) -> bool:
        """Whether one more may read as soon as there is something."""
        return self.asking < self.reads_max and not self._session.outbox.crowded

    def stand_in_line(self, read: Callable[[], None]) -> None:
        """Call `read` when its turn comes."""
        self._line.append(read)
        self.go_on()

    def go_on(self) -> None:
        """Let those in line read, as far as there is room and the client keeps up."""
        if self._going_on:
            return  # one of them was answered at once
        session = self._session
        self._going_on = True
        try:
            while self._line and self.reading < self.reads_max and not (session.outbox.crowded or session.closing):
                self._line.popleft()()
        finally:
            self._going_on = False


class Fetch:
    """One request: called for batches from an offset on, by a filter again and again. What it was given counts
    until it is called again or `over`."""

    __slots__ = ("_ask", "_asks", "_fetching", "_max_bytes", "_reads")

    def __init__(self, fetching: Fetching, ask: Ask, max_bytes: int) -> None:
        self._fetching = fetching
        self._ask = ask
        self._max_bytes = max(1, max_bytes)
        self._asks = self._reads = False

    def __call__(self, offset: int, wait_ms: int) -> Promise[Fetched]:
        """Batches from an offset on, having waited for so many ms for the first."""
        self.over()
        if self._fetching.has_room:
            self._asks = True
            self._fetching.asking += 1
            return self._ask(offset, self._max_bytes, wait_ms)
        promise: Promise[Fetched] = Promise()
        looked = self._ask(offset, 0, wait_ms)
        promise.when_abandoned(looked.abandon)
        looked.then(partial(self._looked, offset, promise))
        return promise

    def over(self) -> None:
        """What it was given is in the outbox, or dropped."""
        if self._asks or self._reads:
            self._fetching.asking -= self._asks
            self._fetching.reading -= self._reads
            self._asks = self._reads = False
            self._fetching.go_on()

    def _looked(self, offset: int, promise: Promise[Fetched], looked: Promise[Fetched]) -> None:
        found = looked.value
        if found is None or found.batches or found.end_offset <= offset:  # an older node gives a batch in any case
            promise.take(looked)
        else:
            self._fetching.stand_in_line(partial(self._read, offset, promise))

    def _read(self, offset: int, promise: Promise[Fetched]) -> None:
        if promise.abandoned:
            return
        self._reads = True
        self._fetching.reading += 1
        read = self._ask(offset, self._max_bytes, 0)
        promise.when_abandoned(read.abandon)
        read.then(promise.take)
