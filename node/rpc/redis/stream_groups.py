"""RPCs for the consumer groups of a Redis stream.

Those that change a group carry an id in `request`, which makes a retry safe. Most results are [Status, value].
A stream ID is one integer here, and an *offset* is an entry's position in the partition's log.

`@rpc` gives a request's wire number and encoding.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import astuple

from node.partition.actor import Partition
from node.partition.delivery_report import report_redis_groups
from node.partition.redis.stream_group_reads import GroupRead
from node.records.archive_downloads import ARCHIVE
from node.rpc.base import (
    rpc,
)
from node.rpc.encodings import CBOR
from node.rpc.redis.streams import StreamChangeRpc, StreamRpc
from node.state.commands.redis.stream_groups import Operation, list_pending, summarize_pending
from node.state.redis.stream_groups import lag
from plait.wire.errors import Unavailable
from replication.runtime.promise import Promise

LOAD_BYTES = 4 << 20
"""The size after which a response takes no more entries."""


@rpc(225, CBOR, traffic=True)
class GroupCommandRpc(StreamChangeRpc[Any]):
    """Apply an `Operation`."""

    request: Sequence[int]
    operation: int
    group: bytes
    arguments: list[Any]

    @property
    def needs_read_index(self) -> bool:
        """Whether to confirm the leadership first. Only `_moves_to_end` reads the state before it proposes."""
        return self._moves_to_end

    @property
    def _moves_to_end(self) -> bool:
        """Whether this is XGROUP CREATE or SETID with `$`, which is sent as None in place of the ID."""
        return self.operation in (Operation.CREATE, Operation.SET_ID) and self.arguments[0] is None

    def serve(self, partition: Partition, promise: Promise[Any]) -> None:
        if self._moves_to_end or partition.failure is not None:
            super().serve(partition, promise)
        else:  # it needs no task
            self._propose(partition, self.arguments).then(promise.complete_from)

    async def run(self, partition: Partition) -> Any:
        state = partition.state
        arguments = self.arguments
        if self._moves_to_end and state.last_stable_offset < state.next_offset:
            # A transaction is open. Move only to the last ID before its entries, or the group would skip them.
            arguments = [await partition.stream.stable_id(), *arguments[1:]]
        return await self._propose(partition, arguments).wait()

    def _propose(self, partition: Partition, arguments: list[Any]) -> Promise[Any]:
        version = partition.state.stream_groups.version

        def wake_readers(_: object) -> None:
            if partition.state.stream_groups.version != version:
                partition.fetches.wake()

        proposed = partition.group_reads.propose(self.request, self.operation, self.group, arguments)
        proposed.then(wake_readers)
        return proposed


@rpc(226, CBOR, traffic=True)
class ReadGroupRpc(StreamChangeRpc[Any]):
    """XREADGROUP, without blocking. `read` has the fields of a `GroupRead`."""

    request: Sequence[int]
    group: bytes
    read: Sequence[Any]

    async def run(self, partition: Partition) -> Any:
        """`StreamGroupReads.read` confirms the leadership itself."""
        return await partition.group_reads.read(self.request, self.group, GroupRead(*self.read))


@rpc(227, CBOR, read_only=True)
class WaitForGroupRpc(StreamRpc[None]):
    """Block a read until the stream or its groups change, or the leadership ends.

    `end_offset` and `version` are the stream's end and the version of its groups, as the empty read saw them.
    """

    end_offset: int
    version: int
    max_wait_ms: int

    async def run(self, partition: Partition) -> None:
        await partition.stream.wait(self.end_offset, self.version, self.max_wait_ms)


@rpc(228, CBOR, read_only=True)
class LoadEntriesRpc(StreamRpc[Any]):
    """Load entries up to LOAD_BYTES. Return the index in `offsets` at which to continue, and the entries found."""

    offsets: list[int]

    async def run(self, partition: Partition) -> Any:
        return await partition.stream.read_leading(self.offsets, LOAD_BYTES)


@rpc(229, CBOR, read_only=True)
class FindEntriesRpc(StreamRpc[Any]):
    """Return [[ID, offset], ...] for the entries that exist."""

    ids: list[int]

    async def run(self, partition: Partition) -> Any:
        return list((await partition.stream.find(self.ids)).items())


@rpc(230, CBOR, read_only=True)
class DescribeStreamGroupsRpc(StreamRpc[Any]):
    """Return the log time, and a row for each group with a row for each of its consumers, as XINFO needs them."""

    async def run(self, partition: Partition) -> Any:
        state = partition.state
        first_entry = None
        lag_known_from_id = 0  # a group whose last ID is below this gets None as its lag
        try:
            first_entry = (await partition.stream.describe()).first
        except Unavailable as error:
            if error.reason != ARCHIVE or not state.tier.spans:
                raise
            # The oldest entries are in an unreachable archive. Autoscalers still need the lag of the groups
            # that have read past those. The last span of `tier` ends with the newest archived entry.
            lag_known_from_id = int.from_bytes(state.tier.spans[-1].last_id)
        first_id = 0 if first_entry is None else first_entry.id
        now_ms = partition.group_reads.now_ms()
        rows = []
        for name, group in sorted(state.stream_groups.groups.items()):
            group_lag = lag(state.stream, group, first_id) if group.last_id >= lag_known_from_id else None
            consumers = []
            for consumer_name, consumer in sorted(group.consumers.items()):
                pending = group.pending.counts.get(consumer_name, 0)
                seen_ms = max(consumer.seen_ms, consumer.polled_ms)
                consumers.append([consumer_name, pending, seen_ms, consumer.active_ms])
            rows.append([name, group.last_id, group.entries_read, group_lag, len(group.pending), consumers])
        return now_ms, rows


@rpc(231, CBOR, read_only=True)
class PendingSummaryRpc(StreamRpc[Any]):
    group: bytes

    async def run(self, partition: Partition) -> Any:
        return summarize_pending(partition.state, self.group)


@rpc(232, CBOR, read_only=True)
class PendingRangeRpc(StreamRpc[Any]):
    group: bytes
    first_id: int
    last_id: int
    limit: int
    consumer: bytes | None
    min_idle_ms: int

    async def run(self, partition: Partition) -> Any:
        return list_pending(partition.state, partition.group_reads.now_ms(), *astuple(self))


@rpc(233, CBOR, read_only=True)
class GroupBacklogsRpc(StreamRpc[Any]):
    """Return [[group, unread entries, pending entries, consumers, reasons why it is stuck], ...]."""

    async def run(self, partition: Partition) -> Any:
        reports = await report_redis_groups(partition, partition.group_reads.now_ms())
        return [
            [name, report.backlog - report.leased, report.leased, report.consumers, report.stuck]
            for name, report in reports.items()
        ]
