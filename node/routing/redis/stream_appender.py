"""Collects the stream appends of all of a node's clients into one request at a time per stream.

With one request in flight, a retry after a leader change cannot reorder entries, and the partition needs to
remember only each node's last outcomes to answer it. An overloaded stream gets the request again, for up
to PUBLISH_WAIT_MS.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any

import structlog

from node.partition.publish import PUBLISH_WAIT_MS
from node.records.redis.stream_ids import Append
from node.routing.accumulator import (
    BATCH_BYTES,
    BATCH_RECORDS,
    RECORD_OVERHEAD_BYTES,
    RETRY_MS,
    WAITING_BYTES_MAX,
    WAITING_MESSAGE_BYTES,
)
from node.routing.publish_forwarder import retry_delay_ns
from node.routing.rpc_client import RpcClient
from node.rpc.redis.streams import AppendRpc
from plait.wire.errors import Overloaded
from replication.runtime.actor import Actor, Host
from replication.runtime.environment import NS_PER_MS, Tasks
from replication.runtime.promise import Promise

_logger = structlog.get_logger("plait.node")

OnAdded = Callable[[int | Exception], None]
"""Takes an append's ID, NOT_ABOVE_TOP, EXHAUSTED or an error."""
_Waiting = tuple[Append, int, OnAdded]
"""An append with its size in bytes."""


class StreamAppenders(Actor):
    """Sends each stream's waiting appends at the end of the turn, or once its previous request has ended."""

    def __init__(self, host: Host, tasks: Tasks, rpc: RpcClient, incarnation: int, max_batch_bytes: int) -> None:
        super().__init__(host, "stream-appenders")
        self._tasks = tasks
        self._rpc = rpc
        self._incarnation = incarnation
        self._batch_bytes = min(BATCH_BYTES, max_batch_bytes)
        self._next_number: Callable[[], int] = count(1).__next__
        self._waiting: dict[int, deque[_Waiting]] = {}  # by Raft group, while it has unfinished appends
        self._waiting_bytes: dict[int, int] = {}
        self._failing: set[int] = set()  # the groups whose last request failed

    def add(self, group: int, append: Append, size_bytes: int, on_added: OnAdded) -> None:
        """Queue a valid append, or raise Overloaded."""
        waiting = self._waiting.get(group)
        if waiting is None:
            waiting = self._waiting[group] = deque()
            self._waiting_bytes[group] = 0
            self.post(group, always=True)
        # Each connection limits what it has waiting, but closed ones must not pile up behind a failing stream.
        if group in self._failing:
            waiting_bytes = self._waiting_bytes[group] + len(waiting) * WAITING_MESSAGE_BYTES
            if waiting_bytes > WAITING_BYTES_MAX:
                cause = "too many entries are waiting for the stream; the entry was not stored; try again"
                raise Overloaded(cause, reason="producer_queue", retry_after_ms=RETRY_MS)
        waiting.append((append, size_bytes, on_added))
        self._waiting_bytes[group] += size_bytes

    def handle(self, messages: list[Any]) -> None:
        for group in messages:
            waiting, size_bytes = self._waiting[group], 0
            taken: list[_Waiting] = []
            while waiting and len(taken) < BATCH_RECORDS:
                size_bytes += waiting[0][1] + RECORD_OVERHEAD_BYTES
                if taken and size_bytes > self._batch_bytes:
                    break
                self._waiting_bytes[group] -= waiting[0][1]
                taken.append(waiting.popleft())
            request = AppendRpc(self._incarnation, self._next_number(), [each[0] for each in taken])
            self._send(group, request, taken, self.host.clock.monotonic_ns() + PUBLISH_WAIT_MS * NS_PER_MS)

    def _send(self, group: int, request: AppendRpc, taken: list[_Waiting], until_ns: int) -> None:
        clock = self.host.clock

        async def resend(error: Overloaded) -> None:
            await clock.sleep_until(clock.monotonic_ns() + retry_delay_ns(error))
            self._send(group, request, taken, until_ns)

        def on_done(done: Promise[list[int]]) -> None:
            if isinstance(done.error, Overloaded) and clock.monotonic_ns() < until_ns:
                self._tasks.spawn("stream append retry", resend, done.error)
            else:
                self._on_result(group, taken, done)

        self._rpc.call(group, request).then(on_done)

    def _on_result(self, group: int, taken: list[_Waiting], done: Promise[list[int]]) -> None:
        outcomes: Sequence[int | Exception]
        if done.error is None:
            self._failing.discard(group)
            outcomes = done.result()
        else:
            self._failing.add(group)
            outcomes = [done.error] * len(taken)
        for (_, _, on_added), outcome in zip(taken, outcomes, strict=True):
            try:
                on_added(outcome)
            except Exception as error:  # one failing callback must not block the others
                _logger.error("answer failed", exc_info=error)
        if self._waiting[group]:
            self.post(group, always=True)
        else:
            del self._waiting[group], self._waiting_bytes[group]
            self._failing.discard(group)
