"""Collects the stream appends of all of a node's clients into one request at a time per stream.

With one request in flight, a retry after a leader change cannot reorder entries, and the partition needs to
remember only each node's last outcomes to answer it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

from node.records.stream_ids import Append
from node.routing.accumulator import (
    BATCH_BYTES,
    BATCH_RECORDS,
    RECORD_OVERHEAD_BYTES,
    RETRY_MS,
    WAITING_BYTES_MAX,
    WAITING_MESSAGE_BYTES,
)
from node.routing.rpc_client import RpcClient
from node.rpc.streams import AppendRpc
from plait.wire.errors import Overloaded
from replication.runtime.actor import Actor, Host, Promise

_Waiting = tuple[Append, int, Promise[int]]
"""An append with its size in bytes."""


class StreamAppenders(Actor):
    """Sends each stream's waiting appends at the end of the turn, or once its previous request has ended."""

    def __init__(self, host: Host, rpc: RpcClient, incarnation: int, max_batch_bytes: int) -> None:
        super().__init__(host, "stream-appenders")
        self._rpc = rpc
        self._incarnation = incarnation
        self._batch_bytes = min(BATCH_BYTES, max_batch_bytes)
        self._next_number: Callable[[], int] = count(1).__next__
        self._waiting: dict[int, deque[_Waiting]] = {}  # by Raft group, while it has unfinished appends
        self._waiting_bytes: dict[int, int] = {}

    def add(self, group: int, append: Append, size_bytes: int) -> Promise[int]:
        """Queue a valid append. The promise resolves to its ID, NOT_ABOVE_TOP or EXHAUSTED."""
        promise: Promise[int] = Promise()
        waiting = self._waiting.get(group)
        if waiting is None:
            waiting = self._waiting[group] = deque()
            self._waiting_bytes[group] = 0
            self.post(group, always=True)
        if self._waiting_bytes[group] + len(waiting) * WAITING_MESSAGE_BYTES > WAITING_BYTES_MAX:
            cause = "too many entries are waiting for the stream; the entry was not stored; try again"
            promise.reject(Overloaded(cause, reason="producer_queue", retry_after_ms=RETRY_MS))
        else:
            waiting.append((append, size_bytes, promise))
            self._waiting_bytes[group] += size_bytes
        return promise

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
            self._rpc.call(group, request).then(partial(self._on_result, group, taken))

    def _on_result(self, group: int, taken: list[_Waiting], done: Promise[list[int]]) -> None:
        if done.error is None:
            for (_, _, promise), outcome in zip(taken, done.result(), strict=True):
                promise.resolve(outcome)
        else:
            for _, _, promise in taken:
                promise.reject(done.error)
        if self._waiting[group]:
            self.post(group, always=True)
        else:
            del self._waiting[group], self._waiting_bytes[group]
