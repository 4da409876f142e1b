"""Merges the single messages that many idempotent producers publish to a busy partition into one batch.

The batch's log entry lists each record's producer and sequence number, so a producer's retry is recognized as if
it had sent a batch of its own. The leader accepts a merged batch only if it would accept each part at once.
Otherwise the parts are sent singly, so that waiting, fairness, errors and duplicates work as without merging.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Any

from node.partition.mailbox import Published
from node.records.entries import PRODUCER
from node.routing.publish_forwarder import PendingPublish, PublishForwarder, disconnected_error
from plait.wire.batch import HEADER_BYTES, BatchBuilder, BatchHeader, read_header
from plait.wire.batch.varint import read_varint
from plait.wire.errors import NotFound, NotLeader, PlaitError
from replication.runtime.actor import Actor
from replication.runtime.environment import NS_PER_MS, Buffer
from replication.runtime.promise import Promise

PART_BYTES_MAX = 16 * 1024
"""Size above which a publish gains little from merging."""
MERGED_BYTES_MAX = 256 * 1024
MERGED_RECORDS_MAX = 1_000
PAUSE_MS = 1_000
"""How long a partition's publishes go singly after its leader has refused a merged batch."""
FIRST_RECORD_DELTAS = b"\0\0\0"
"""The attributes, timestamp delta and offset delta that follow the length of a batch's first record."""


class _Partition(Actor):
    """A partition with collected publishes or merged batches in flight."""

    def __init__(self, merger: PublishMerger, group: int, name: str) -> None:
        super().__init__(merger.scheduler, name)
        self._merger = merger
        self.group = group
        self.collected: deque[PendingPublish] = deque()
        self.held_back: dict[str, list[PendingPublish]] = {}
        """Maps each client that has a collected or merged publish to its later publishes, if any.

        Those wait here, so that they do not overtake the first.
        """
        self.in_flight: list[PendingPublish] = []

    def handle(self, messages: list[Any]) -> None:
        """Send the collected publishes, unless the batches in flight make them wait (pipelining.py).

        `post(None)` schedules this method. The messages themselves carry nothing.
        """
        if self.in_flight:
            sizes = [merged.size_bytes for merged in self.in_flight]
            due_ns = self._merger.forwarder.pipelining.next_batch_ns(sizes, self.in_flight[-1].arrived_ns)
            if due_ns is None or not self.collected:  # this runs again when a batch in flight has its result
                return
            if self.scheduler.clock.monotonic_ns() < due_ns:
                self.scheduler.alarm(due_ns, self, None)
                return
        self._merger.send_next(self)


class PublishMerger(Actor):
    """Merges publishes for the forwarder. The merged batches in flight hold at most one publish per client."""

    def __init__(self, forwarder: PublishForwarder, max_batch_bytes: int) -> None:
        super().__init__(forwarder.scheduler, "publish merger")
        self.forwarder = forwarder
        self._bytes_max = min(MERGED_BYTES_MAX, max_batch_bytes)
        self._partitions: dict[int, _Partition] = {}
        self._paused_groups: set[int] = set()
        self.entry_nodes: dict[str, int] = {}
        """Maps a client that was redirected here to the node that it first connected to.

        `Publisher` fills this in. It plays no part in merging, and is passed on only for traffic statistics.
        """

    def publish(
        self, group: int, name: str, batch: Buffer, header: BatchHeader, client: str, wait_ms: int, is_alone: bool
    ) -> Promise[Published]:
        """Send a validated batch. `is_alone` says that all earlier publishes of the client have ended."""
        forwarder = self.forwarder
        partition = self._partitions.get(group)
        pending = PendingPublish(batch, len(batch), header, client, forwarder.now_ns(), wait_ms)
        if client in self.entry_nodes:
            pending.entry_node = self.entry_nodes[client]
        if partition is not None and client in partition.held_back:
            partition.held_back[client].append(pending)
            return pending.promise
        # Merging helps only if other publishes to the partition are in flight.
        is_worthwhile = is_alone and (partition is not None or forwarder.is_busy(group))
        if is_worthwhile and self._can_merge(group, pending):
            if partition is None:
                partition = _Partition(self, group, name)
                self._partitions[group] = partition
            if not partition.collected:
                partition.post(None, always=True)
            partition.collected.append(pending)
            partition.held_back[client] = []
        else:
            forwarder.send(group, name, pending)
        return pending.promise

    def _can_merge(self, group: int, pending: PendingPublish) -> bool:
        """Return whether a publish is one small, plain record from an idempotent producer, and merging is on."""
        header = pending.header
        is_plain_record = header.count <= 1 and not header.attributes  # not compressed or transactional
        is_idempotent = header.producer_id >= 0
        if not (is_plain_record and is_idempotent) or pending.size_bytes > PART_BYTES_MAX:
            return False
        if group in self._paused_groups:
            return False
        batch = bytes(pending.batch)
        pending.batch = batch  # keep the copy, so that `_merged` need not make another
        _, after_length = read_varint(batch, HEADER_BYTES)
        # `_merged` replaces the record's deltas, and relies on their being these three zero bytes.
        return batch.startswith(FIRST_RECORD_DELTAS, after_length)

    def handle(self, messages: list[Any]) -> None:
        """Allow merging again in the partitions that were paused after a refusal. Runs on a timer."""
        self._paused_groups.clear()

    def send_next(self, partition: _Partition) -> None:
        """Send the next merged batch. If fewer than two publishes can be merged, send them all singly."""
        parts: list[PendingPublish] = []
        collected = partition.collected
        # While merging is paused, no publish fits, so all of them are sent singly below.
        room_bytes = 0 if partition.group in self._paused_groups else self._bytes_max
        while collected and len(parts) < MERGED_RECORDS_MAX and collected[0].size_bytes <= room_bytes:
            part = collected.popleft()
            if part.promise.abandoned:  # its client has left, so `_forward` rejects it
                self._send_singly(partition, part)
            else:
                parts.append(part)
                room_bytes -= part.size_bytes
        if len(parts) > 1:
            merged = _merged(parts, f"merged/{partition.group}")
            partition.in_flight.append(merged)
            if collected:
                partition.post(None, always=True)
            self.forwarder.send(partition.group, partition.name, merged)
            merged.promise.then(partial(self._on_result, partition, merged, parts))
            return
        collected.extendleft(parts)  # put back the only part, if any
        while collected:
            self._send_singly(partition, collected.popleft())
        if not partition.in_flight:
            del self._partitions[partition.group]
            partition.stop()

    def _on_result(
        self, partition: _Partition, merged: PendingPublish, parts: list[PendingPublish], sent: Promise[Published]
    ) -> None:
        partition.in_flight.remove(merged)
        partition.post(None, always=True)
        error = sent.error
        # An unknown outcome, NotLeader or NotFound concerns all parts alike, and is passed on to each below.
        if isinstance(error, PlaitError) and not (error.unknown or isinstance(error, NotLeader | NotFound)):
            # The leader has refused the batch, perhaps because of only one part.
            self._paused_groups.add(partition.group)
            if self.alarm_ns is None:
                self.scheduler.alarm(self.forwarder.now_ns() + PAUSE_MS * NS_PER_MS, self, None)
            for part in parts:
                self._send_singly(partition, part)
            return
        for index, part in enumerate(parts):
            # The part has its result, so its client's later publishes can no longer overtake it.
            for later in partition.held_back.pop(part.client):
                self._forward(partition, later)
            if sent.value is not None:
                part.promise.resolve(sent.value.part(index))
            else:
                part.promise.complete_from(sent)

    def _send_singly(self, partition: _Partition, part: PendingPublish) -> None:
        for pending in (part, *partition.held_back.pop(part.client)):
            self._forward(partition, pending)

    def _forward(self, partition: _Partition, pending: PendingPublish) -> None:
        if pending.promise.abandoned:
            pending.promise.reject(disconnected_error())
        else:
            self.forwarder.send(partition.group, partition.name, pending)


def _merged(parts: list[PendingPublish], client: str) -> PendingPublish:
    """Build one publish that has the single record of each part."""
    builder = BatchBuilder()
    producers: list[bytes] = []
    for part in parts:
        batch = bytes(part.batch)
        header = part.header
        _, after_length = read_varint(batch, HEADER_BYTES)
        start = after_length + len(FIRST_RECORD_DELTAS)
        builder.append_encoded(batch[start:], header.base_timestamp_ms)
        producers.append(PRODUCER.pack(header.producer_id, header.producer_epoch, header.base_sequence))
    batch = builder.build()
    # With `wait_ms=0`, a leader under backpressure refuses the batch instead of holding it.
    merged = PendingPublish(batch, len(batch), read_header(batch), client, parts[-1].arrived_ns, wait_ms=0)
    merged.producers = b"".join(producers)
    merged.entry_node = parts[len(parts) // 2].entry_node  # only for traffic statistics, so one is enough
    return merged
