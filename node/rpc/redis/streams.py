"""RPCs on a topic partition as a Redis stream.

- An *append* is one XADD. A request's *stamp* records the IDs that the leader has assigned to its appends.
- `partition.failure` is None exactly while the local replica leads and serves.
- An OutcomeUnknown is marked `forgotten` if a retry cannot learn the outcome either.
- `@rpc` gives an RPC its number and encoding.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple, Self, TypeVar

import cbor2
import trio

from cluster.model.features import LEVEL_11
from node.partition.actor import Partition
from node.partition.mailbox import Published
from node.partition.publish import PUBLISH_WAIT_MS, Publish
from node.partition.redis.stream_ids import AppendRequest
from node.partition.redis.stream_reader import StreamInfo
from node.partition.redis.stream_scan import is_full_page
from node.partition.redis.stream_trims import trim_with_references
from node.records.redis.stream_ids import ID_MAX, Append, StreamEntry, Trim
from node.rpc.base import (
    PartitionRead,
    PartitionRpc,
    post_to,
    rpc,
)
from node.rpc.encodings import CBOR
from node.state.commands.redis import stream_references, streams
from node.state.commands.redis.stream_references import References
from node.state.compaction import GAPS_MAX
from node.state.redis.stream_idempotence import IdempotenceInfo
from plait.wire.batch import read_header
from plait.wire.errors import LimitReached, OutcomeUnknown, Overloaded, PlaitError
from replication.runtime.promise import Promise, start

T = TypeVar("T")
DELETES_PER_COMMAND = 200
"""Maximum entries that one command deletes. Bounds the apply time."""
DELETE_COMMANDS_IN_FLIGHT = 50


class StreamPage(NamedTuple):
    entries: list[StreamEntry]
    more: bool
    """Whether the read may have stopped at the page size, and not at its count or the end of its range."""


class StreamRpc(PartitionRpc[T]):
    """Base class for RPCs that run as a coroutine on the leader."""

    IS_FENCED = True

    @property
    def needs_read_index(self) -> bool:
        """False if the result comes from a log entry, whose commit confirms the leadership as well."""
        return True

    async def run(self, partition: Partition) -> T:
        raise NotImplementedError

    def serve(self, partition: Partition, promise: Promise[T]) -> None:
        start(partition.tasks, "stream request", self._run_as_leader(partition), self.wait_ms > 0, promise)

    async def _run_as_leader(self, partition: Partition) -> T:
        try:
            if self.needs_read_index:
                await partition.read_index().wait()
            elif partition.failure is not None:
                raise partition.refusal()
            return await self.run(partition)
        except PlaitError:
            raise
        except Exception as error:  # a bug: take the replica out of service, and still answer the caller
            partition.tasks.spawn(f"{partition.name}/stream", _fail, error)
            raise OutcomeUnknown(f"internal error in {partition.name}", forgotten=True) from None


class StreamChangeRpc(StreamRpc[T]):
    """Base class for RPCs that change a stream."""

    @property
    def needs_read_index(self) -> bool:
        return False  # the commit confirms the leadership; `needs_confirmation` covers a result without one


async def _fail(error: Exception) -> None:
    """Raise `error`. This runs as a task of the partition, because a failed task takes it out of service."""
    raise error


@rpc(215, CBOR, wait_ms=PUBLISH_WAIT_MS, traffic=True)
class AppendRpc(PartitionRpc[list[int]]):
    """Store appends as one batch, and return the ID or refusal of each. A retry gets the first outcomes."""

    IS_FENCED = True

    incarnation: int
    number: int
    """The sender's request number. `incarnation` identifies the sending node's process, so the pair is unique."""
    appends: Sequence[Append]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        incarnation, number, rows, *subclass_fields = cbor2.loads(bytes(payload))
        appends = []
        for row in rows:
            append = Append(*row)
            if append.trim:
                append = append._replace(trim=Trim(*append.trim))
            appends.append(append)
        return cls(incarnation, number, appends, *subclass_fields)

    def serve(self, partition: Partition, promise: Promise[list[int]]) -> None:
        if partition.failure is not None:
            promise.reject(partition.refusal())
            return
        request_id = self.incarnation, self.number
        in_flight = partition.publishes.appends
        recent = partition.state.stream.recent_requests(self.incarnation)
        for stored in recent:
            if tuple(stored.request) == request_id:  # a retry of a request that has been applied
                promise.resolve(stored.outcomes())
                return
        # If a later request of this sender has been applied, this one may have been applied too, and then have
        # dropped out of `recent`.
        if recent and tuple(recent[-1].request) > request_id:
            promise.reject(OutcomeUnknown("the append was retried after a later one", forgotten=True))
        elif request_id in in_flight:  # a retry while the first attempt is still running
            in_flight[request_id].then(promise.complete_from)
        else:
            outcomes: Promise[list[int]] = Promise()
            in_flight[request_id] = outcomes

            def forget(_: object) -> None:
                del in_flight[request_id]

            outcomes.then(forget)
            outcomes.then(promise.complete_from)
            self._publish(partition, outcomes)

    def _publish(self, partition: Partition, outcomes: Promise[list[int]]) -> None:
        after = self.after if isinstance(self, PipelinedAppendRpc) else 0  # the request to follow, if any
        request = AppendRequest((self.incarnation, self.number), self.appends, after=after)
        batch = request.batch(partition.wall_ms())
        publish = Publish(batch, read_header(batch), f"stream/{self.incarnation}", appends=request)

        def respond(done: Promise[Any]) -> None:
            is_pipelined = after != 0
            if is_pipelined and isinstance(done.error, Overloaded):
                outcomes.resolve([])  # makes the sender resend it alone
            elif done.error is not None:
                outcomes.reject(done.error)
            else:
                assert request.stamp is not None, "an accepted publish has IDs"
                outcomes.resolve(request.stamp.outcomes())

        def on_published(done: Promise[Published]) -> None:
            if done.error is None and request.stamp is not None and not request.stamp.runs:
                # No append got an ID, so nothing was proposed. But the refusals may be based on earlier proposals,
                # which could still fail. So propose a command that deletes nothing, and respond once it commits.
                if partition.leader is None:
                    outcomes.reject(partition.refusal())
                    return
                committed: Promise[Any] = Promise()
                committed.then(respond)
                partition.leader.proposals.add(streams.delete([]), committed.complete)
            else:
                respond(done)

        publish.promise.then(on_published)
        post_to(partition, publish, publish.promise)


@rpc(243, CBOR, wait_ms=PUBLISH_WAIT_MS, traffic=True)
class PipelinedAppendRpc(AppendRpc):
    """An AppendRpc that is sent while the same node's request with the number `after` is still in flight.

    If it cannot be stored directly after that request, the result is an empty list, and the sender resends it
    alone. This is not an error, because after a lost response the RPC client would turn an error into an unknown
    outcome.
    """

    after: int


@rpc(216, CBOR, read_only=True, traffic=True)
class ReadStreamRpc(StreamRpc[StreamPage]):
    """Read a page of the entries first_id..last_id, waiting up to `max_wait_ms` for the first."""

    first_id: int
    last_id: int
    count: int
    reverse: bool
    max_wait_ms: int

    async def run(self, partition: Partition) -> StreamPage:
        read = partial(partition.stream.read, self.first_id, self.last_id, self.count, self.reverse)
        end = partition.state.last_stable_offset  # taken before the read, so that `wait` misses no new entry
        entries = await read()
        if not entries and self.max_wait_ms:
            with trio.move_on_after(self.max_wait_ms / 1_000):
                while not entries:
                    await partition.stream.wait(end, None, self.max_wait_ms)
                    if partition.failure is not None:
                        raise partition.refusal()
                    end = partition.state.last_stable_offset
                    entries = await read()
        more = len(entries) < self.count and is_full_page(entries)
        return StreamPage(entries, more)

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> StreamPage:
        entries, more = cbor2.loads(bytes(payload))
        return StreamPage([StreamEntry(*row) for row in entries], more)


@rpc(217, CBOR, read_only=True)
class DescribeStreamRpc(StreamRpc[StreamInfo]):
    with_entries: bool

    def read_now(self, partition: Partition) -> StreamInfo | None:
        state = partition.state
        if self.with_entries or state.last_stable_offset < state.next_offset:
            return None
        return partition.stream.counters(state.stream.last_id)

    async def run(self, partition: Partition) -> StreamInfo:
        return await partition.stream.describe(self.with_entries)

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> StreamInfo:
        length, last_id, max_deleted_id, added, stable_id, first_row, last_row = cbor2.loads(bytes(payload))
        first = StreamEntry(*first_row) if first_row else None
        last = StreamEntry(*last_row) if last_row else None
        return StreamInfo(length, last_id, max_deleted_id, added, stable_id, first, last)


class Glance(NamedTuple):
    """What tells whether a read of a stream would find entries, and what it would wait for."""

    last_id: int
    read_id: int | None
    """The last ID that the group has delivered. None if there is no such group."""
    has_consumer: bool
    end_offset: int
    version: int


@rpc(481, CBOR, since=LEVEL_11, read_only=True, traffic=True)
class GlanceRpc(PartitionRead[Any]):
    """Return a `Glance`, or None while an open transaction hides entries. It counts as the consumer's poll."""

    IS_FENCED = True

    group: bytes | None
    consumer: bytes

    def read(self, partition: Partition) -> Glance | None:
        state = partition.state
        end_offset = state.last_stable_offset
        if end_offset < state.next_offset:
            return None
        group = None if self.group is None else state.stream_groups.groups.get(self.group)
        read_id = None if group is None else group.last_id
        consumer = None if group is None else group.consumers.get(self.consumer)
        if consumer is not None:
            consumer.polled_ms = partition.group_reads.now_ms()
        return Glance(state.stream.last_id, read_id, consumer is not None, end_offset, state.stream_groups.version)

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> Glance | None:
        row = cbor2.loads(bytes(payload))
        return None if row is None else Glance(*row)


@rpc(218, CBOR)
class DeleteEntriesRpc(StreamChangeRpc[int]):
    """Delete entries by ID, and return how many existed. A retry does not count what a lost attempt deleted."""

    ids: Sequence[int]

    async def run(self, partition: Partition) -> int:
        await partition.stream.check_stable(self.ids)
        deletes: list[Promise[int]] = []
        for first in range(0, len(self.ids), DELETES_PER_COMMAND):
            if len(deletes) >= DELETE_COMMANDS_IN_FLIGHT:
                await deletes[-DELETE_COMMANDS_IN_FLIGHT].wait()
            offsets = await partition.stream.find(self.ids[first : first + DELETES_PER_COMMAND])
            if offsets:
                check_gaps(partition)
                command = streams.delete([[offset, entry_id] for entry_id, offset in offsets.items()])
                deletes.append(partition.stream.propose(command))
        return sum([await delete.wait() for delete in deletes])

    def needs_confirmation(self, result: int) -> bool:
        return result == 0


@rpc(219, CBOR)
class TrimStreamRpc(StreamChangeRpc[int]):
    """Trim, and return the number of removed entries. A retry never removes more than the threshold allows."""

    trim: Sequence[Any]

    async def run(self, partition: Partition) -> int:
        state = partition.state
        trim = Trim(*self.trim)
        before = None if trim.min_id is None else await partition.stream.seek(trim.min_id)
        if trim.ref:  # DELREF or ACKED, which also concern the groups' pending entries
            return await trim_with_references(state, partition.stream, trim, before, partition.find_unread)
        if state.stream.trim_point(trim, before) == state.start_offset:  # nothing would be removed
            return 0
        return int(await partition.stream.propose(streams.trim(list(trim), before)).wait())

    def needs_confirmation(self, result: int) -> bool:
        return result == 0


@rpc(220, CBOR, idempotent=False)
class SetStreamIdRpc(StreamChangeRpc[str]):
    """XSETID: set the last ID and the counters. Return "", or the reason for a refusal:

    - "deleted": the ID is below the highest deleted one.
    - "top": the ID is below that of the newest entry.
    - "length": `entries_added` is below the stream's length.
    """

    last_id: int
    entries_added: int | None
    max_deleted_id: int

    def needs_confirmation(self, result: str) -> bool:
        return result != ""

    async def run(self, partition: Partition) -> str:
        state = partition.state
        readable_end = partition.state.last_stable_offset
        newest = await partition.stream.read(first_id=0, last_id=ID_MAX, count=1, reverse=True)
        if partition.leader is None:
            raise partition.refusal()
        publishes = partition.publishes
        top_id = newest[0].id if newest else 0
        ids = publishes.stream_ids
        proposed_end = publishes.proposed_next  # the offset after all proposed records
        if proposed_end != readable_end:  # entries that are not readable yet may have higher IDs
            top_id = max(top_id, ids.last_id(proposed_end, publishes.log_time_ms))
        if self.last_id < state.stream.max_deleted_id:
            return "deleted"
        if self.last_id < top_id:
            return "top"
        if self.entries_added is not None and self.entries_added < state.stream.length:
            return "length"
        applied: Promise[None] = Promise()
        # Until the command is applied, new appends must already get IDs above the new last ID. `proposed_id` tells
        # the leader's ID assigner about it.
        own_proposal = (proposed_end, self.last_id)
        ids.proposed_id = own_proposal

        def on_result(result: Any) -> None:
            if ids.proposed_id is own_proposal:  # a later XSETID may have replaced it
                ids.proposed_id = None
            applied.complete(result)

        # Add the command straight to this leader's proposals. `stream.submit` would queue it in the partition's
        # mailbox, from which it might be proposed in a later Raft term, where `proposed_id` is not set.
        command = streams.set_id(proposed_end, self.last_id, self.entries_added, self.max_deleted_id)
        partition.leader.proposals.add(command, on_result)
        partition.schedule_turn()
        await applied.wait()
        return ""


def check_gaps(partition: Partition) -> None:
    """Raise LimitReached if the stream cannot remember more *gaps*, the runs of offsets of deleted entries."""
    if partition.state.compaction.is_full:
        raise LimitReached(
            f"{partition.name} has {GAPS_MAX:,} separate runs of deleted entries; trim it, or upgrade every node",
            reason="deleted_entries",
        )


@rpc(241, CBOR)
class ConfigureIdempotenceRpc(StreamChangeRpc[None]):
    duration_s: int | None
    max_size: int | None

    async def run(self, partition: Partition) -> None:
        await partition.stream.propose(streams.configure(self.duration_s, self.max_size)).wait()


@rpc(242, CBOR, read_only=True)
class DescribeIdempotenceRpc(StreamRpc[IdempotenceInfo]):
    async def run(self, partition: Partition) -> IdempotenceInfo:
        return partition.state.stream.idempotence.describe(partition.wall_ms())


@rpc(240, CBOR)
class DeleteReferencedRpc(StreamChangeRpc[list[int]]):
    """XDELEX, or with a `group` XACKDEL. Return an outcome for each ID. The request id makes a retry safe."""

    request: Sequence[int]
    ref: int
    """The treatment of the groups' pending entries: 0 for KEEPREF, 1 for DELREF, 2 for ACKED."""
    group: bytes | None
    ids: Sequence[int]

    async def run(self, partition: Partition) -> list[int]:
        await partition.stream.check_stable(self.ids)
        if offsets := await partition.stream.find(self.ids):
            check_gaps(partition)
        needed: set[int] = set()
        if offsets and self.ref == References.ACKED:
            unread = await partition.find_unread().wait()
            needed = stream_references.needed_outside_redis(partition.state, unread, offsets)
        # An entry without an offset is only acknowledged.
        entries = [[entry_id, None if entry_id in needed else offsets.get(entry_id)] for entry_id in self.ids]
        command = stream_references.delete(self.request, self.ref, self.group, entries)
        outcomes: list[int] | None = await partition.stream.propose(command).wait()
        if outcomes is None:
            raise OutcomeUnknown("the delete was retried too late to learn its result", forgotten=True)
        return stream_references.with_needed(outcomes, self.ids, needed, self.group)
