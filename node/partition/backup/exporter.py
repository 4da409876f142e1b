"""Exports a point-in-time copy of a partition in pages, for a backup.

The leader takes a snapshot, and keeps the records that it refers to on disk until they are exported. An export
exists only in that leader's memory, so it must start again after a leader change.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import NamedTuple

from msgspec import Struct, msgpack

from node.partition.backup.dead_letter_origins import origin_of
from node.partition.backup.replica import TransferReplica
from node.partition.context import PartitionContext
from node.records.entries import HAS_ATTRIBUTES, HAS_PRODUCERS, batch_of, encode_batch, read_envelope, read_stamp
from node.records.export_pages import PAGE_BATCHES, PAGE_BYTES, PAGE_FORMAT, Page, PageBatch
from node.state.forward_dedup import NO_FORWARD_ID
from node.structures.paged_ranges import PagedRanges, paged
from plait.wire.errors import NotFound, Overloaded, StorageDamaged
from replication.machine.interface import Entry, Range
from replication.machine.time_slice import TimeSlice
from replication.runtime.environment import NS_PER_MS
from replication.storage.log import GroupLog
from replication.storage.ranges import count_within

EXPORT_IDLE_MS = 60_000
"""How long a leader keeps an export that the client does not read."""
EXPORTS_MAX = 4
"""Maximum concurrent exports of one partition."""
EXPORTS_RETRY_MS = 1_000


class ExportedPage(NamedTuple):
    next_offset: int
    next_position: int
    """With `next_offset`, the cursor of the following page."""
    is_last: bool
    records: int
    total_records: int
    data: bytes


class _Export(Struct, eq=False):
    leader: object
    """The leader role that began it. Two leaders may have begun an export with the same id."""
    live: PagedRanges
    next_offset: int
    records: int
    expires_ns: int = 0
    snapshot: bytes = b""


class Exporter:
    __slots__ = ("_context", "_exports", "_is_expiring", "_log", "_partition")

    def __init__(self, partition: TransferReplica, context: PartitionContext, log: GroupLog) -> None:
        self._partition = partition
        self._context = context
        self._log = log
        self._exports: dict[str, _Export] = {}
        self._is_expiring = False

    def with_pinned(self, live: Sequence[Range]) -> Sequence[Range]:
        """Add the offsets that exports still need to the partition's `live` offsets."""
        exports = [each for each in self._exports.values() if each.leader is self._partition.leader]
        if not exports:
            return live
        oldest = exports[0]  # offsets never become live again, so it covers the others below its end
        end = exports[-1].next_offset
        pinned = oldest.live.copy()
        pinned.add([(oldest.next_offset, end - 1)])
        pinned.replace_from(end, paged(live))
        return pinned

    async def read(self, export_id: str, offset: int, position: int) -> ExportedPage:
        """Return the page at a cursor. The cursor (0, 0) begins the export. Raises PlaitError."""
        export = self._find(export_id) if offset or position else await self._begin(export_id)
        self._keep_alive(export)
        batches, records, is_complete = await self._read_batches(export, offset)
        if self._find(export_id) is not export:  # its records were not pinned throughout the read
            raise self._interrupted()
        room = PAGE_BYTES - sum(len(each.payload) for each in batches) if is_complete else 0
        chunk = export.snapshot[position : position + max(0, room)]
        is_queue = self._partition.state.is_queue
        page = Page(PAGE_FORMAT, export_id, is_queue, offset, batches, len(export.snapshot), position, chunk)
        position += len(chunk)
        if is_last := position == len(export.snapshot):
            self._end(export_id)
        offset = batches[-1].end if batches else offset
        return ExportedPage(offset, position, is_last, records, export.records, msgpack.encode(page))

    async def _begin(self, export_id: str) -> _Export:
        partition, state = self._partition, self._partition.state
        await partition.read_index().wait()
        self._end_stale()
        self._exports.pop(export_id, None)
        if partition.leader is None:
            raise partition.refusal()
        if state.imported.is_active or len(self._exports) >= EXPORTS_MAX:
            cause = "is being restored" if state.imported.is_active else f"has {EXPORTS_MAX} backups running"
            raise Overloaded(
                f"{partition.name} {cause}; nothing was read; try again later",
                reason="backup",
                retry_after_ms=EXPORTS_RETRY_MS,
            )
        live = paged(state.live_entries())
        records = live.count_within(0, state.next_offset - 1)
        export = self._exports[export_id] = _Export(partition.leader, live, state.next_offset, records)
        self._keep_alive(export)
        export.snapshot = await TimeSlice(self._context.clock).finish(state.frozen())
        return export

    async def _read_batches(self, export: _Export, offset: int) -> tuple[list[PageBatch], int, bool]:
        """Return a page of the live batches from `offset`, their live records, and whether they are the last."""
        batches: list[PageBatch] = []
        live, records, size_bytes = export.live, 0, 0
        time_slice = TimeSlice(self._context.clock)
        while (at := bisect_left(live, offset, key=lambda each: each[1])) < len(live):
            offset = max(offset, live[at][0])
            entries = await self._log.read_from_offset(offset, PAGE_BYTES - size_bytes)
            if not entries or entries[0].base_offset > offset:
                if export.leader is not self._partition.leader or export not in self._exports.values():
                    raise self._interrupted()
                raise StorageDamaged(f"{self._partition.name} lacks the message at offset {offset}")
            for entry in entries:
                await time_slice.maybe_yield()
                offset = entry.base_offset + entry.record_count
                if not (count := count_within(live, entry.base_offset, offset - 1)):
                    continue
                size_bytes += len(entry.payload)
                if batches and (size_bytes > PAGE_BYTES or len(batches) == PAGE_BATCHES):
                    return batches, records, False
                origin = origin_of(entry.payload, self._context) if self._partition.state.is_queue else None
                batches.append(
                    PageBatch(entry.base_offset, entry.record_count, _without_attributes(entry), origin)
                )
                records += count
            if size_bytes >= PAGE_BYTES:
                return batches, records, False
        return batches, records, True

    def _find(self, export_id: str) -> _Export:
        if self._partition.leader is None:
            raise self._partition.refusal()
        export = self._exports.get(export_id)
        if export is None or export.leader is not self._partition.leader:
            raise self._interrupted()
        return export

    def _interrupted(self) -> NotFound:
        return NotFound(
            f"the export of {self._partition.name} ended, because its leader changed or it was not read for "
            f"{EXPORT_IDLE_MS // 1_000} s; export the partition again",
            interrupted=True,
        )

    def _keep_alive(self, export: _Export) -> None:
        export.expires_ns = self._context.clock.monotonic_ns() + EXPORT_IDLE_MS * NS_PER_MS
        if not self._is_expiring:
            self._is_expiring = True
            self._context.tasks.spawn(f"{self._partition.name}/exports", self._expire)

    async def _expire(self) -> None:
        while self._exports:
            await self._context.clock.sleep_until(min(each.expires_ns for each in self._exports.values()))
            self._end_stale()
        self._is_expiring = False

    def _end_stale(self) -> None:
        now_ns = self._context.clock.monotonic_ns()
        for export_id, export in list(self._exports.items()):
            if export.expires_ns <= now_ns or export.leader is not self._partition.leader:
                self._end(export_id)

    def _end(self, export_id: str) -> None:
        del self._exports[export_id]
        self._partition.retention.release_pending = True
        self._partition.schedule_turn()


def _without_attributes(entry: Entry) -> bytes:
    """Drop the attributes and producers, which the snapshot has, so that the largest batch fits in a frame."""
    envelope = read_envelope(entry.payload)
    if envelope.flags & (HAS_ATTRIBUTES | HAS_PRODUCERS):
        stamp = read_stamp(entry.payload)
        return encode_batch(envelope.log_time_ms, NO_FORWARD_ID, [batch_of(entry.payload)], stamp=stamp)
    return bytes(entry.payload)
