"""Collect single messages into record batches, with one accumulator per partition for all of a node's clients.

An accumulator sends one batch at the end of the turn and collects the next while that one commits. With one batch
in flight, a refused batch can be split and resent without reordering. The forwarder handles leader changes.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Any

from cluster.catalogue.cluster_settings import limits_of
from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from node.partition.publish import PUBLISH_WAIT_MS, Published
from node.routing.publish_forwarder import NS_PER_MS, PublishForwarder
from plait.wire.batch import BatchBuilder, read_header
from plait.wire.errors import BadRequest, BatchInvalid, NotFound, Overloaded
from replication.runtime.actor import Actor, Promise

BATCH_RECORDS = 1_000
BATCH_BYTES = 2 << 20
"""Maximum size of a batch. A larger message is sent alone."""
RECORD_OVERHEAD_BYTES = 16
"""An estimate of what a record adds to its key, value and headers."""
WAITING_BYTES_MAX = 64 << 20
"""Waiting bytes per partition above which a client that already has a waiting message is refused."""
WAITING_MESSAGE_BYTES = 256
"""The memory that a waiting message takes in addition to its content."""
RATE_BATCHES_PER_S = 10
"""Batches into which a second's publish rate limit is divided, so that clients take turns."""
RETRY_MS = 100


class Copy(Promise[int]):
    """A message for one partition. Resolves to 1 once it is committed, or to 0 if the partition was deleted."""

    __slots__ = ("arrived_ns", "body", "headers", "key", "size_bytes")
    arrived_ns: int
    body: bytes | None
    key: bytes | None
    headers: bytes
    size_bytes: int


class Accumulator(Actor):
    def __init__(self, owner: Accumulators, topic: Topic, partition: int) -> None:
        super().__init__(owner.forwarder.host, f"accumulator/{topic.name}/{partition}")
        self.topic = topic
        self._version = -1  # of the catalogue when the limits were computed
        self._records_max = self._bytes_max = 0
        self._blocks = False
        self._owner = owner
        self._group = topic.groups[partition]
        self._partition_name = f"{topic.name}/{partition}"
        self._waiting: dict[str, deque[Copy]] = {}  # by client, in the order in which clients are served
        self._waiting_count = 0
        self._waiting_bytes = 0
        self._parts: list[list[Copy]] = []  # stack of the parts of a refused batch; the last is sent next
        self._busy = False
        self._sent_ns = 0  # when the last batch was sent; stands in for the arrival time of later messages

    def add(self, client: str, value: bytes | None, key: bytes | None, headers: bytes, size_bytes: int) -> Copy:
        """Queue a valid record. `size_bytes` is the size of its key, value and encoded headers."""
        copy = Copy()
        copy.body, copy.key, copy.headers, copy.size_bytes = value, key, headers, size_bytes
        if not self._busy:
            self._busy, self._sent_ns = True, self.host.clock.monotonic_ns()
            self.post(None, always=True)
        copy.arrived_ns = self._sent_ns
        waiting = self._waiting.get(client)
        if waiting is None:
            waiting = self._waiting[client] = deque()
        elif self._waiting_bytes + self._waiting_count * WAITING_MESSAGE_BYTES > WAITING_BYTES_MAX:
            copy.reject(
                Overloaded(
                    f"too many messages are waiting for {self._partition_name}; the message was not stored: "
                    "wait for confirms before publishing more",
                    reason="producer_queue",
                    retry_after_ms=RETRY_MS,
                )
            )
            return copy
        waiting.append(copy)
        self._waiting_count += 1
        self._waiting_bytes += size_bytes
        return copy

    def handle(self, messages: list[Any]) -> None:
        """Send the next batch."""
        if self._version != self._owner.catalogue.version:
            self._update_limits()
        copies = self._parts.pop() if self._parts else self._take()
        self._sent_ns = self.host.clock.monotonic_ns()
        builder = BatchBuilder(self.host.clock.wall_ms())
        append, timestamp_ms = builder.append, builder.base_timestamp_ms
        for copy in copies:
            append(copy.body, copy.key, copy.headers, timestamp_ms)
        batch = builder.build()
        # A batch must not wait for room in a blocking queue that has room for a part of it.
        probes = len(copies) > 1 and self._blocks
        client, wait_ms = f"accumulator/{self._group}", 0 if probes else PUBLISH_WAIT_MS
        forwarder = self._owner.forwarder
        sent = forwarder.publish(self._group, self._partition_name, batch, read_header(batch), client, wait_ms)
        sent.then(partial(self._on_result, copies, probes))

    def _update_limits(self) -> None:
        """Keep batches within the partition's limits, since admission would let a larger batch overshoot them."""
        catalogue = self._owner.catalogue
        self._version = catalogue.version
        self.topic = catalogue.topic_by_id(self.topic.topic_id) or self.topic
        limits = limits_of(self.topic.settings, catalogue.settings)
        self._records_max = _least(BATCH_RECORDS, limits.backlog_records, limits.records_per_s)
        self._bytes_max = _least(self._owner.batch_bytes, limits.backlog_bytes, limits.bytes_per_s)
        self._blocks = limits.overflow == "block"

    def _take(self) -> list[Copy]:
        """Take the next batch. If not everything fits, take one message from each client in turn."""
        records_max, bytes_max = self._records_max, self._bytes_max
        waiting, count = self._waiting, self._waiting_count
        if count <= records_max and self._waiting_bytes + count * RECORD_OVERHEAD_BYTES <= bytes_max:
            copies = [copy for queue in waiting.values() for copy in queue]
            self._waiting, self._waiting_count, self._waiting_bytes = {}, 0, 0
            return copies
        copies, size_bytes = [], 0
        while waiting and len(copies) < records_max:
            client = next(iter(waiting))
            size_bytes += waiting[client][0].size_bytes + RECORD_OVERHEAD_BYTES
            if copies and size_bytes > bytes_max:
                break
            copies.append(self._pop(client))
        return copies

    def _pop(self, client: str) -> Copy:
        """Remove a client's oldest message, and move the client to the end of the line."""
        queue = self._waiting.pop(client)
        copy = queue.popleft()
        if queue:
            self._waiting[client] = queue
        self._waiting_count -= 1
        self._waiting_bytes -= copy.size_bytes
        return copy

    def _on_result(self, copies: list[Copy], probed: bool, sent: Promise[Published]) -> None:
        error = sent.error
        if error is None:
            for copy in copies:
                copy.resolve(1)
        elif isinstance(error, NotFound):
            for copy in copies:
                copy.resolve(0)
        elif len(copies) > 1 and _part_may_fit(error, probed):
            half = len(copies) // 2
            self._parts += (copies[half:], copies[:half])
        else:
            for copy in copies + self._take_doomed(copies[0], error):
                copy.reject(error)
        if self._parts or self._waiting:
            self.post(None, always=True)
        else:
            self._busy = False

    def _take_doomed(self, failed: Copy, error: Exception) -> list[Copy]:
        """Remove the unsent messages that share a refusal: they fit no better, or have waited long enough."""
        if isinstance(error, BadRequest | BatchInvalid):
            return []
        doomed = [copy for part in self._parts for copy in part if copy.size_bytes >= failed.size_bytes]
        parts = ([copy for copy in part if copy.size_bytes < failed.size_bytes] for part in self._parts)
        self._parts = [part for part in parts if part]
        expired_ns = self.host.clock.monotonic_ns() - PUBLISH_WAIT_MS * NS_PER_MS
        for client in list(self._waiting):
            while client in self._waiting and self._waiting[client][0].arrived_ns <= expired_ns:
                doomed.append(self._pop(client))
        return doomed


def _least(per_batch: int, backlog: int | None, per_s: int | None) -> int:
    return min(per_batch, backlog or per_batch, per_s // RATE_BATCHES_PER_S + 1 if per_s else per_batch)


def _part_may_fit(error: Exception, probed: bool) -> bool:
    """Return whether a batch was certainly not stored, for a reason that may not apply to all its records."""
    if isinstance(error, Overloaded):
        return probed or error.details.get("reason") in ("backlog", "specials")
    return isinstance(error, BadRequest | BatchInvalid)


class Accumulators:
    """This node's accumulators, by Raft group."""

    def __init__(self, forwarder: PublishForwarder, catalogue: Catalogue, max_batch_bytes: int) -> None:
        self.catalogue = catalogue
        self.forwarder = forwarder
        self.batch_bytes = min(BATCH_BYTES, max_batch_bytes)
        self._by_group: dict[int, Accumulator] = {}
        self._sweep_at = 64

    def of(self, topic: Topic, partition: int) -> Accumulator:
        group = topic.groups[partition]
        accumulator = self._by_group.get(group)
        if accumulator is None:
            if len(self._by_group) >= self._sweep_at:
                is_deleted = self.forwarder.is_deleted
                self._by_group = {each: kept for each, kept in self._by_group.items() if not is_deleted(each)}
                self._sweep_at = 2 * len(self._by_group) + 64
            accumulator = self._by_group[group] = Accumulator(self, topic, partition)
        return accumulator
