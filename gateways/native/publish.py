"""Passes one connection's publishes to the broker and responds in request order for each partition.

An error must not overtake an earlier success, or a producer that uses sequence numbers could not tell what was
stored. Publishes that let the broker choose the partition (-1) share one response queue. The broker, not the
gateway, validates batches.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from msgspec import Struct

from gateways.native.context import SessionContext
from node.broker import Published
from plait.wire import Buffer
from plait.wire.errors import PlaitError
from plait.wire.native import responses
from replication.runtime.promise import Promise, rejected

RESPONSE_QUEUES_KEPT = 1_024
"""Number of per-partition response queues that a connection keeps before it frees the empty ones."""
PINNED_BYTES_FACTOR = 4
"""A batch is copied if its receive buffer is more than this many times larger. Otherwise a small cached batch
would keep the whole buffer in memory.
"""


class _PendingPublish(Struct):
    correlation: int
    promise: Promise[Published]
    size_bytes: int


class _ResponseQueue:
    """The publishes to one partition, in the order of the requests."""

    __slots__ = ("_name", "_pipeline", "waiting")

    def __init__(self, pipeline: PublishPipeline, name: str) -> None:
        self._pipeline = pipeline
        self._name = name
        self.waiting: deque[_PendingPublish] = deque()

    def done(self, _: Promise[Published]) -> None:
        """Send the responses that are ready at the head of the queue."""
        waiting = self.waiting
        while waiting and waiting[0].promise.done:
            self._pipeline.respond(waiting.popleft(), self._name)


class PublishPipeline:
    """The in-flight publishes of one connection."""

    __slots__ = ("_client", "_queues", "_session", "entry_node", "in_flight_bytes", "leader_hints", "pending")

    def __init__(self, session: SessionContext, client: str) -> None:
        self._session = session
        self._client = client
        self._queues: dict[tuple[str, int], _ResponseQueue] = {}
        self.in_flight_bytes = 0
        self.pending = 0
        """The number of publishes that have no response yet."""
        self.entry_node = 0
        """The node of the client's main connection, if this is its extra one to a partition's leader. Else 0."""
        self.leader_hints = False
        """Whether the client wants publish responses to name the partition's leader when that is another node."""

    def set_entry_node(self, node: int) -> None:
        self.entry_node = node
        self._session.broker.publisher.set_entry_node(self._client, node)

    def publish(self, correlation: int, name: str, partition: int, batch: memoryview, wait_ms: int) -> None:
        """Pass a batch to the broker. `wait_ms` limits the wait under backpressure; -1 uses the default."""
        size_bytes = len(batch)
        if size_bytes * PINNED_BYTES_FACTOR < len(batch.obj):  # type: ignore[arg-type]  # `obj` is always bytes
            batch = memoryview(bytes(batch))
        try:
            # With no other publish pending (`is_alone`), the broker may merge this one with other clients'.
            promise = self._session.broker.publisher.publish(
                name, partition, batch, self._client, wait_ms, is_alone=not self.pending
            )
        except PlaitError as error:
            promise = rejected(error)  # keeps the response in order
        counters = self._session.counters
        counters.publishes += 1
        counters.publish_bytes += size_bytes
        self.in_flight_bytes += size_bytes
        self.pending += 1
        key = (name, partition)
        queue = self._queues.get(key) or self._open_queue(key)
        queue.waiting.append(_PendingPublish(correlation, promise, size_bytes))
        promise.then(queue.done)

    def respond(self, waiting: _PendingPublish, name: str) -> None:
        """Send the response to a publish. Never raises."""
        self.in_flight_bytes -= waiting.size_bytes
        self.pending -= 1
        session = self._session
        if session.closing:
            return
        promise = waiting.promise
        try:
            if promise.error is not None:
                session.reply_error(waiting.correlation, promise.error)
            else:
                session.write_buffer.append(self._ok(waiting.correlation, name, promise.result()))
            session.on_replied()
        except Exception as error:  # this runs in the broker's task, which a gateway bug must not stop
            session.fail(error)

    def abandon(self) -> None:
        """Abandon all in-flight publishes after a disconnect."""
        for queue in self._queues.values():
            for waiting in queue.waiting:
                waiting.promise.abandon()
        self._queues.clear()

    def _ok(self, correlation: int, name: str, published: Published) -> list[Buffer]:
        if published.throttle_ms > 0:
            self._session.throttle(published.throttle_ms)
        leader: tuple[Any, ...] = ()  # two more fields, node id and address, if the client wants hints
        if self.leader_hints:
            leader = self._session.broker.publisher.leader_elsewhere(name, published.partition)
        return responses.ok(
            correlation,
            published.partition,
            published.base_offset,
            published.timestamp_ms,
            published.throttle_ms,
            published.duplicate,
            *leader,
        )

    def _open_queue(self, key: tuple[str, int]) -> _ResponseQueue:
        if len(self._queues) >= RESPONSE_QUEUES_KEPT:
            self._queues = {kept_key: kept for kept_key, kept in self._queues.items() if kept.waiting}
        name, _ = key
        queue = self._queues[key] = _ResponseQueue(self, name)
        return queue
