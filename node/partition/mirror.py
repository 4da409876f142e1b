"""The leader's side of a mirrored partition: it stores another broker's records at their own offsets.

Requests run one at a time, and each waits until its entries are applied. So no other request changes the state
between a request's checks and its commands. Only the latest mirror can write, and only while clients have
published nothing.

A mirror is a client process, and each new one has a higher epoch. It claims the partition, copies pages of
records, and finishes. A mirror in the return direction, from Plait to the other broker, stores only its plan here.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import trio
from msgspec import msgpack

from node.delivery.record_state import DELAYED, LEASED
from node.partition.backup.replica import TransferReplica
from node.partition.context import PartitionContext
from node.partition.leader import PartitionLeader
from node.partition.retention.topic_retention import retention_point
from node.records.decompress import THREAD_QUEUE
from node.records.entries import KIND_BATCH, KIND_COMMANDS, encode_batch, encode_commands
from node.records.mirrored_batches import CheckedBatch, check_page
from node.records.redis.stream_ids import ID_MAX, SEQUENCE_BITS, Stamp
from node.state.commands import mirrors, retention
from node.state.forward_dedup import NO_FORWARD_ID
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.batch import assigned
from plait.wire.errors import BadRequest, InUse
from plait.wire.mirror.operations import RECORDS_MAX, MirrorPage, PartitionStatus, PlanStep, used_error
from replication.machine.interface import Proposal


class MirroredPartition:
    __slots__ = ("_context", "_lock", "_partition", "_state")

    def __init__(self, partition: TransferReplica, context: PartitionContext) -> None:
        self._partition = partition
        self._state = partition.state
        self._context = context
        self._lock = trio.Lock()

    async def describe(self) -> PartitionStatus:
        await self._partition.read_index().wait()
        return self._status()

    def _status(self) -> PartitionStatus:
        state = self._state
        settings = self._partition.topic.settings
        status = PartitionStatus(
            state.next_offset, state.mirror.copied_end, state.backlog_records(), state.mirror.plan
        )
        if not state.is_queue:
            first_kept = retention_point(state, settings, self._log_time_ms(), factor=1)
            status.retained_from = max(state.start_offset, first_kept)
            status.added_when_copied = state.mirror.copied_end + state.stream_marks.added_surplus
            status.size_bytes = state.time_index.live_bytes
            was_compacted = state.compaction.until > state.start_offset
            status.has_removed_records = was_compacted or state.stream_marks.max_deleted_id > 0
            status.stream_groups = len(state.stream_groups.groups)
            return status
        window = state.shared[QUEUE_SUBSCRIPTION].window
        counts_bodies = settings.rules.max_length_bytes is not None
        status.size_bytes = window.attributes.sizes.total_bytes if counts_bodies else state.backlog_bytes()
        status.discarded = state.discards.count_unasked(QUEUE_SUBSCRIPTION)
        status.leased = window.counts[LEASED]
        status.delayed = window.counts[DELAYED]
        status.dead_letters = state.outbox.records + state.redrive.waiting
        return status

    async def claim(self, epoch: int, locks: bool) -> PartitionStatus:
        """Make `epoch` the partition's mirror. With `locks`, clients cannot publish until it has finished."""
        async with self._exclusive() as leader:
            if epoch > self._state.mirror.epoch:
                if locks:
                    self._check_no_client_records()
                await self._apply(leader, mirrors.claim(epoch, locks))
            self._check_epoch(epoch)
            return self._status()

    async def finish(self, epoch: int) -> None:
        async with self._exclusive() as leader:
            if epoch >= self._state.mirror.epoch:  # a mirror that has been replaced is ignored
                await self._apply(leader, mirrors.finish(epoch))

    async def plan_return(self, step: PlanStep) -> None:
        """Store the next step of a mirror that copies this partition back to the other broker."""
        # An anchor pairs a record's offset here with its offset in the other broker. The plan has one after each
        # gap in the offsets. At worst there is a gap before every record and one after the last, hence the + 1.
        if len(step.plan.anchors) > RECORDS_MAX + 1:
            raise BadRequest(f"a step has at most {RECORDS_MAX} records; nothing was stored")
        async with self._exclusive() as leader:
            self._check_epoch(step.epoch)
            plan = self._state.mirror.plan
            if plan is None or step.plan.step > plan.step:  # an older step is a late retry, and is ignored
                await self._apply(leader, mirrors.plan_return(msgpack.encode(step.plan)))

    async def copy(self, page: MirrorPage) -> None:
        """Append the batches of a page that the log does not have yet."""
        partition = self._partition
        batches = await self._context.tasks.offload(THREAD_QUEUE, partial(check_page, page))
        async with self._exclusive() as leader:
            batches = [batch for batch in batches if batch.end > self._state.next_offset]
            self._check_page(page, batches)
            end = max(page.end, self._state.next_offset)
            applied = leader.proposals.propose_now(partition.group, self._proposals(page, batches, end))
            partition.publishes.proposed_next = end  # the end of the log, including uncommitted entries
            await applied.wait()
        traffic = partition.publishes.traffic
        traffic.batches += len(batches)
        traffic.records += sum(batch.records for batch in batches)
        traffic.size_bytes += sum(len(batch.data) for batch in batches)

    @asynccontextmanager
    async def _exclusive(self) -> AsyncIterator[PartitionLeader]:
        async with self._lock:
            # Confirm the leadership first. A mirror takes a failed check as final, so a deposed leader must not
            # make one on its stale state.
            await self._partition.read_index().wait()
            if (leader := self._partition.leader) is None:
                raise self._partition.refusal()
            if self._state.is_queue or self._partition.publishes.is_importing:
                raise BadRequest(f"{self._partition.name} is a queue or is being restored; nothing was changed")
            yield leader

    def _check_epoch(self, epoch: int) -> None:
        # Epoch 0 is refused explicitly, because it would match a partition that no mirror has claimed.
        if not epoch or epoch != self._state.mirror.epoch or self._state.mirror.is_finished:
            raise InUse(f"{self._partition.name} was finished or taken over by another mirror")

    def _check_no_client_records(self) -> None:
        """Raise if clients have published here, so that the log goes beyond what mirrors have copied."""
        if self._partition.publishes.proposed_next != self._state.mirror.copied_end:
            raise used_error(self._partition.name)

    def _check_page(self, page: MirrorPage, batches: list[CheckedBatch]) -> None:
        partition = self._partition
        state = self._state
        self._check_epoch(page.epoch)
        self._check_no_client_records()
        if not state.mirror.is_locked:  # only a mirror that copies into Plait locks out clients
            raise InUse(f"{partition.name} is mirrored in the other direction; nothing was stored")
        leaves_gap = page.first > state.next_offset
        overlaps = bool(batches) and batches[0].first < state.next_offset
        if leaves_gap or overlaps:
            raise BadRequest(f"the page does not continue {partition.name} at offset {state.next_offset}")
        if not batches:
            return
        stamp = batches[0].stamp  # the records' Redis stream IDs, if they have any
        if stamp is None and state.stream.last_id + (batches[-1].end - batches[0].first) > ID_MAX:
            raise BadRequest(f"{partition.name} is a Redis stream that has no IDs left; nothing was stored")
        if stamp is not None:
            first_id, _ = stamp.runs[0]
            if first_id <= state.stream.last_id:
                raise BadRequest(f"{partition.name} already has a later stream ID; nothing was stored")
        if (refusal := partition.admission.resource_refusal()) is not None:
            raise refusal.error(partition.name, partition.number)

    def _with_ids(self, batches: list[CheckedBatch]) -> Iterator[CheckedBatch]:
        """Give records without stream IDs new ones, if the topic stores IDs, as after a clock correction."""
        stores_ids = self._partition.publishes.stream_ids.is_active
        next_id = max(self._state.stream.last_id + 1, self._log_time_ms() << SEQUENCE_BITS)
        for batch in batches:
            if batch.stamp is None and stores_ids:
                count = batch.end - batch.first
                yield batch._replace(stamp=Stamp([(next_id, count)]))
                next_id += count
            else:
                yield batch

    def _proposals(self, page: MirrorPage, batches: list[CheckedBatch], end: int) -> list[Proposal]:
        """Build a page's log entries. Commands skip the offsets that the source lacks, and repeat its trims."""
        proposals = []
        position = self._state.next_offset
        for batch in self._with_ids(batches):
            # Skip the missing offsets before the batch, and announce the missing ones inside it (`gaps`).
            proposals.append(
                self._command_entry(position, mirrors.skip_to(batch.first), mirrors.expect_batch(batch.gaps))
            )
            parts = assigned(batch.data, batch.first, self._partition.publishes.term)
            stamp = b"" if batch.stamp is None else batch.stamp.encode()
            payload = encode_batch(self._log_time_ms(), NO_FORWARD_ID, parts, stamp=stamp)
            proposals.append(Proposal(KIND_BATCH, batch.first, batch.end - batch.first, payload))
            position = batch.end
        if end > position or not proposals:  # even an empty page needs an entry for `copy` to wait for
            proposals.append(self._command_entry(position, mirrors.skip_to(end)))
        if page.source_start > self._state.start_offset:
            proposals.append(self._command_entry(end, retention.trim(page.source_start)))
        return proposals

    async def _apply(self, leader: PartitionLeader, command: list[Any]) -> None:
        # Clients' batches that already have their offsets may still be queued. They must precede this entry.
        leader.proposals.flush(self._partition.group)
        entry = self._command_entry(self._partition.publishes.proposed_next, command)
        await leader.proposals.propose_now(self._partition.group, [entry]).wait()

    def _command_entry(self, offset: int, *commands: list[Any]) -> Proposal:
        return Proposal(
            KIND_COMMANDS, offset, record_count=0, payload=encode_commands(self._log_time_ms(), commands)
        )

    def _log_time_ms(self) -> int:
        return self._partition.log_time_ms(self._context.clock.monotonic_ns())
