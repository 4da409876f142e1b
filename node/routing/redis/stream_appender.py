"""Collects the Redis XADDs of all of a node's clients into requests, and pipelines those (pipelining.py).

The leader stores a pipelined request only directly after the one before it, so no retry can reorder entries. After
a refusal, requests go one at a time. If the stream is overloaded, the oldest request is resent for up to
PUBLISH_WAIT_MS.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any

import structlog
from msgspec import Struct

from node.partition.publish import PUBLISH_WAIT_MS
from node.records.redis.stream_ids import Append
from node.routing.accumulator import (
    RECORD_OVERHEAD_BYTES,
    RETRY_MS,
    WAITING_BYTES_MAX,
    WAITING_MESSAGE_BYTES,
)
from node.routing.pipelining import BATCH_BYTES, BATCH_RECORDS
from node.routing.publish_forwarder import PublishForwarder, retry_delay_ns
from node.routing.rpc_client import RpcClient
from node.rpc.redis.streams import AppendRpc, PipelinedAppendRpc
from plait.wire.errors import Overloaded
from replication.runtime.actor import Actor
from replication.runtime.environment import NS_PER_MS, Tasks
from replication.runtime.promise import Promise

_logger = structlog.get_logger("plait.node")

OnAdded = Callable[[int | Exception], None]
"""Takes the new entry's ID or an error. The special IDs NOT_ABOVE_TOP and EXHAUSTED mean that it was refused."""
_Waiting = tuple[Append, int, OnAdded]
"""(append, its size in bytes, the callback for its result)."""


class _Sent(Struct):
    request: AppendRpc
    """The request as a retry sends it. Unlike a PipelinedAppendRpc, it does not name the previous request."""
    taken: list[_Waiting]
    size_bytes: int
    sent_ns: int
    attempt: Promise[list[int]] | None
    """None during the delay before a retry."""


class StreamAppenders:
    """This node's appenders, by Raft group. An appender exists while it has unfinished appends."""

    def __init__(self, forwarder: PublishForwarder, tasks: Tasks, rpc: RpcClient, max_batch_bytes: int) -> None:
        self.forwarder = forwarder
        self.tasks = tasks
        self.rpc = rpc
        self.batch_bytes = min(BATCH_BYTES, max_batch_bytes)
        self.request_numbers = count(1)
        self.by_group: dict[int, _Appender] = {}

    def add(self, group: int, append: Append, size_bytes: int, on_added: OnAdded) -> None:
        """Queue a valid append, or raise Overloaded."""
        appender = self.by_group.get(group)
        if appender is None:
            appender = _Appender(self, group)
            self.by_group[group] = appender
        # Each connection limits its own waiting appends. But while a stream fails, clients may keep reconnecting,
        # and the appends of their closed connections must not pile up.
        if appender.is_failing:
            waiting_bytes = appender.waiting_bytes + len(appender.waiting) * WAITING_MESSAGE_BYTES
            if waiting_bytes > WAITING_BYTES_MAX:
                cause = "too many entries are waiting for the stream; the entry was not stored; try again"
                raise Overloaded(cause, reason="producer_queue", retry_after_ms=RETRY_MS)
        if not appender.waiting:
            appender.post(None, always=True)  # any message makes the appender run `handle`
        appender.waiting.append((append, size_bytes, on_added))
        appender.waiting_bytes += size_bytes


class _Appender(Actor):
    def __init__(self, owner: StreamAppenders, group: int) -> None:
        super().__init__(owner.forwarder.scheduler, "stream-appender")
        self._owner = owner
        self._group = group
        self.waiting: deque[_Waiting] = deque()
        self.waiting_bytes = 0
        self.is_failing = False
        """Whether the last request failed."""
        self._sent: list[_Sent] = []
        self._is_resending = False
        """Set by a retry, until all requests in `_sent` are answered. No new request is sent meanwhile."""

    def handle(self, _: list[Any]) -> None:
        """Send the next request, if it is due."""
        if not self.waiting:
            return
        now_ns = self.scheduler.clock.monotonic_ns()
        due_ns = self._next_in_pipeline_ns() if self._sent else now_ns
        if due_ns is None:
            return  # until a result arrives
        if now_ns < due_ns:
            self.scheduler.alarm(due_ns, self, None)
            return
        self._send_next(now_ns)
        if self.waiting:
            self.post(None, always=True)

    def _next_in_pipeline_ns(self) -> int | None:
        """Return when another request may join those in flight, or None if it must wait for a result."""
        if self.is_failing or self._is_resending:
            return None
        sizes = [sent.size_bytes for sent in self._sent]
        return self._owner.forwarder.pipelining.next_batch_ns(sizes, self._sent[-1].sent_ns)

    def _send_next(self, now_ns: int) -> None:
        owner = self._owner
        taken: list[_Waiting] = []
        size_bytes = 0
        while self.waiting and len(taken) < BATCH_RECORDS:
            _, append_bytes, _ = self.waiting[0]
            if taken and size_bytes + append_bytes + RECORD_OVERHEAD_BYTES > owner.batch_bytes:
                break
            size_bytes += append_bytes + RECORD_OVERHEAD_BYTES
            self.waiting_bytes -= append_bytes
            taken.append(self.waiting.popleft())
        # If other requests are in flight, the first attempt is linked to the last of them. A retry never is.
        unlinked = AppendRpc(
            owner.forwarder.incarnation, next(owner.request_numbers), [append for append, _, _ in taken]
        )
        request = unlinked
        if self._sent:
            after = self._sent[-1].request.number
            request = PipelinedAppendRpc(unlinked.incarnation, unlinked.number, unlinked.appends, after)
        attempt = owner.rpc.call(self._group, request)
        self._sent.append(_Sent(unlinked, taken, size_bytes, now_ns, attempt))
        attempt.then(self._on_result)

    def _on_result(self, _: Promise[list[int]]) -> None:
        """Answer or resend the finished requests, in the order in which they were sent."""
        while self._sent:
            oldest = self._sent[0]
            attempt = oldest.attempt
            if attempt is None or not attempt.done:
                break
            entry_ids = attempt.value  # there are none if the request has failed, or the leader has refused it
            delay_ns = None if entry_ids else self._resend_delay_ns(oldest, attempt.error)
            if delay_ns is not None:
                oldest.attempt = None
                self._is_resending = True
                self._owner.tasks.spawn("stream append retry", self._resend, oldest, delay_ns)
                return
            del self._sent[0]
            self._answer(oldest.taken, attempt)
        if not self._sent:
            self._is_resending = False
        if self.waiting:
            self.post(None, always=True)
        elif not self._sent:
            del self._owner.by_group[self._group]

    def _resend_delay_ns(self, sent: _Sent, error: Exception | None) -> int | None:
        """Return the delay before a request that returned no IDs is resent, or None if it has failed for good."""
        if error is None:  # the leader could not store it directly after the previous request
            return 0
        waited_ms = (self.scheduler.clock.monotonic_ns() - sent.sent_ns) // NS_PER_MS
        if isinstance(error, Overloaded) and waited_ms < PUBLISH_WAIT_MS:
            return retry_delay_ns(error)
        return None

    async def _resend(self, oldest: _Sent, delay_ns: int) -> None:
        await self.scheduler.clock.sleep_until(self.scheduler.clock.monotonic_ns() + delay_ns)
        oldest.attempt = self._owner.rpc.call(self._group, oldest.request)
        oldest.attempt.then(self._on_result)

    def _answer(self, taken: list[_Waiting], done: Promise[list[int]]) -> None:
        self.is_failing = done.error is not None
        outcomes: Sequence[int | Exception] = done.result() if done.error is None else [done.error] * len(taken)
        for (_, _, on_added), outcome in zip(taken, outcomes, strict=True):
            try:
                on_added(outcome)
            except Exception as error:  # one failing callback must not block the others
                _logger.error("answer failed", exc_info=error)
