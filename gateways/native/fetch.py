"""Bounds the memory that one connection's fetches can use.

A batch's size is unknown until it is read, so each read reserves the maximum batch size. Half of the memory is for
"direct" fetches, which keep their reservation while they long-poll. Further fetches wait for records without
reserving, then queue for the other half. Long polls on idle partitions therefore cannot block other fetches.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

from gateways.native.context import SessionContext
from node.broker import Fetched
from replication.runtime.promise import Promise

ReadBatches = Callable[[int, int, int], Promise["Fetched"]]
"""Reads batches, given (offset, max_bytes, wait_ms). With `max_bytes` 0 it waits for records but returns none."""


class FetchBudget:
    """Limits a connection's concurrent fetch reads to bound their memory, and queues the excess."""

    __slots__ = ("_draining", "_queue", "_session", "direct_reads", "queued_reads", "reads_max")

    def __init__(self, session: SessionContext) -> None:
        self._session = session
        self._queue: deque[Callable[[], None]] = deque()
        self._draining = False
        self.reads_max = max(1, session.limits.fetch_in_flight_bytes // session.broker.limits.max_batch_bytes // 2)
        self.direct_reads = 0
        """Reads in flight that started immediately, without queuing."""
        self.queued_reads = 0
        """Reads in flight that went through the queue."""

    @property
    def has_capacity(self) -> bool:
        """Whether another read may start without queuing."""
        return self.direct_reads < self.reads_max and not self._session.write_buffer.full

    def enqueue(self, read: Callable[[], None]) -> None:
        self._queue.append(read)
        self.drain()

    def drain(self) -> None:
        """Start queued reads while the budget and the write buffer have capacity."""
        if self._draining:
            return  # re-entered by a read that completed synchronously
        session = self._session
        self._draining = True
        try:
            while (
                self._queue
                and self.queued_reads < self.reads_max
                and not (session.write_buffer.full or session.closing)
            ):
                self._queue.popleft()()
        finally:
            self._draining = False


class Fetch:
    """One FETCH request. Each call reads batches and occupies a `FetchBudget` slot until `release`."""

    __slots__ = ("_budget", "_holds_direct", "_holds_queued", "_max_bytes", "_read_batches")

    def __init__(self, budget: FetchBudget, read_batches: ReadBatches, max_bytes: int) -> None:
        self._budget = budget
        self._read_batches = read_batches
        self._max_bytes = max(1, max_bytes)
        self._holds_direct = self._holds_queued = False

    def __call__(self, offset: int, wait_ms: int) -> Promise[Fetched]:
        """Read batches from `offset`, waiting up to `wait_ms` for the first."""
        self.release()
        if self._budget.has_capacity:
            self._holds_direct = True
            self._budget.direct_reads += 1
            return self._read_batches(offset, self._max_bytes, wait_ms)
        promise: Promise[Fetched] = Promise()
        poll = self._read_batches(offset, 0, wait_ms)
        promise.when_abandoned(poll.abandon)
        poll.then(partial(self._on_polled, offset, promise))
        return promise

    def release(self) -> None:
        """Free this fetch's slot for another read. Call it once the response is buffered or dropped."""
        if self._holds_direct or self._holds_queued:
            self._budget.direct_reads -= self._holds_direct
            self._budget.queued_reads -= self._holds_queued
            self._holds_direct = self._holds_queued = False
            self._budget.drain()

    def _on_polled(self, offset: int, promise: Promise[Fetched], poll: Promise[Fetched]) -> None:
        found = poll.value
        if found is None or found.batches or found.end_offset <= offset:
            promise.complete_from(poll)
        else:
            self._budget.enqueue(partial(self._read, offset, promise))

    def _read(self, offset: int, promise: Promise[Fetched]) -> None:
        if promise.abandoned:
            return
        self._holds_queued = True
        self._budget.queued_reads += 1
        read = self._read_batches(offset, self._max_bytes, 0)
        promise.when_abandoned(read.abandon)
        read.then(promise.complete_from)
