"""Bounds the memory that one connection's fetches can use.

A batch's size is unknown until it is read, so each read counts as the largest batch. Half of the budget is for
direct fetches, which may long-poll. When that half is used up, a fetch first polls without reading, then queues
for the other half. Queued reads never wait for records, so the queue advances while the client keeps reading.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

from gateways.native.context import SessionContext
from node.broker import Fetched
from replication.runtime.actor import Promise

Ask = Callable[[int, int, int], Promise["Fetched"]]
"""Fetches (offset, max_bytes, wait_ms). The first batch may exceed `max_bytes`; 0 only polls for records."""


class Fetching:
    """The read budget and queue shared by a connection's fetches."""

    __slots__ = ("_going_on", "_line", "_session", "asking", "reading", "reads_max")

    def __init__(self, session: SessionContext) -> None:
        self._session = session
        self._line: deque[Callable[[], None]] = deque()
        self._going_on = False
        self.reads_max = max(1, session.limits.fetch_in_flight_bytes // session.broker.limits.max_batch_bytes // 2)
        self.asking = 0
        """Direct fetches in flight."""
        self.reading = 0
        """Reads in flight that went through the queue."""

    @property
    def has_room(self) -> bool:
        """Whether another direct fetch may start."""
        return self.asking < self.reads_max and not self._session.outbox.crowded

    def stand_in_line(self, read: Callable[[], None]) -> None:
        """Queue `read` until the budget allows it."""
        self._line.append(read)
        self.go_on()

    def go_on(self) -> None:
        """Start queued reads while the budget and the write buffer have capacity."""
        if self._going_on:
            return  # re-entered by a read that completed synchronously
        session = self._session
        self._going_on = True
        try:
            while self._line and self.reading < self.reads_max and not (session.outbox.crowded or session.closing):
                self._line.popleft()()
        finally:
            self._going_on = False


class Fetch:
    """One FETCH request. Each of its reads holds budget until the next call or `release`."""

    __slots__ = ("_ask", "_asks", "_fetching", "_max_bytes", "_reads")

    def __init__(self, fetching: Fetching, ask: Ask, max_bytes: int) -> None:
        self._fetching = fetching
        self._ask = ask
        self._max_bytes = max(1, max_bytes)
        self._asks = self._reads = False

    def __call__(self, offset: int, wait_ms: int) -> Promise[Fetched]:
        """Read batches from `offset`, waiting up to `wait_ms` for the first."""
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
        """Release the budget once the batches are in the write buffer or dropped."""
        if self._asks or self._reads:
            self._fetching.asking -= self._asks
            self._fetching.reading -= self._reads
            self._asks = self._reads = False
            self._fetching.go_on()

    def _looked(self, offset: int, promise: Promise[Fetched], looked: Promise[Fetched]) -> None:
        found = looked.value
        if found is None or found.batches or found.end_offset <= offset:  # older nodes always return a batch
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
