"""Exports a point-in-time copy of a partition in pages, for backups of older clusters (below feature level 8).

The leader takes a snapshot, and keeps the records that it refers to on disk until they are exported. An export
exists only in that leader's memory, so it must start again after a leader change.

The pages carry the record batches first, and then the snapshot. So a cursor has two parts: the offset of the next
record, and the byte position in the snapshot.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec import Struct, msgpack

from node.partition.backup.replica import TransferReplica
from node.partition.backup.saved_state import SavedState, save_partition, with_pinned
from node.partition.context import PartitionContext
from plait.wire.backup.pages import PAGE_BYTES, PAGE_FORMAT, PartitionPage
from plait.wire.errors import NotFound, Overloaded, StorageDamaged
from replication.machine.interface import Range
from replication.runtime.environment import NS_PER_MS
from replication.storage.log import GroupLog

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
    """The `PartitionLeader` of the term in which the export began. The export is valid only in that term."""
    saved: SavedState
    records: int = 0
    """The number of records in the whole export."""
    expires_ns: int = 0
    snapshot: bytes = b""


class Exporter:
    __slots__ = ("_context", "_exports", "_has_expiry_task", "_log", "_partition")

    def __init__(self, partition: TransferReplica, context: PartitionContext, log: GroupLog) -> None:
        self._partition = partition
        self._context = context
        self._log = log
        self._exports: dict[str, _Export] = {}
        self._has_expiry_task = False

    def with_pinned(self, live: Sequence[Range]) -> Sequence[Range]:
        """Add the offsets that exports still need to the partition's `live` offsets."""
        leader = self._partition.leader
        return with_pinned([export.saved for export in self._exports.values() if export.leader is leader], live)

    async def read(self, export_id: str, offset: int, position: int) -> ExportedPage:
        """Return the page at a cursor. The cursor (0, 0) begins the export. Raises PlaitError."""
        if offset == 0 and position == 0:
            export = await self._begin(export_id)
        else:
            export = self._find(export_id)
        self._keep_alive(export)
        try:
            batches, records, has_all_batches = await export.saved.read(
                self._partition.name, offset, export.saved.end, self._context.clock
            )
        except StorageDamaged:
            is_still_running = export.leader is self._partition.leader and export in self._exports.values()
            if is_still_running:
                raise
            raise self._interrupted() from None  # no damage: the export has ended, so its records were freed
        if self._find(export_id) is not export:  # it ended during the read, so records may be missing
            raise self._interrupted()
        room = 0
        if has_all_batches:  # the snapshot fills the rest of the page
            room = PAGE_BYTES - sum(len(batch.payload) for batch in batches)
        chunk = export.snapshot[position : position + max(0, room)]
        is_queue = self._partition.state.is_queue
        page = PartitionPage(
            PAGE_FORMAT, export_id, is_queue, offset, batches, len(export.snapshot), position, chunk
        )
        position += len(chunk)
        is_last = position == len(export.snapshot)  # the snapshot comes after all batches
        if is_last:
            self._end(export_id)
        offset = batches[-1].end if batches else offset
        return ExportedPage(offset, position, is_last, records, export.records, msgpack.encode(page))

    async def _begin(self, export_id: str) -> _Export:
        partition = self._partition
        state = self._partition.state
        await partition.read_index().wait()
        self._end_stale()
        self._exports.pop(export_id, None)  # a client that begins again replaces its earlier export
        if partition.leader is None:
            raise partition.refusal()
        if state.imported.is_active or len(self._exports) >= EXPORTS_MAX:
            cause = "is being restored" if state.imported.is_active else f"has {EXPORTS_MAX} backups running"
            raise Overloaded(
                f"{partition.name} {cause}; nothing was read; try again later",
                reason="backup",
                retry_after_ms=EXPORTS_RETRY_MS,
            )
        saved = save_partition(state, self._log, self._context, committed=())  # open transactions stay open
        export = _Export(partition.leader, saved)
        self._exports[export_id] = export
        self._keep_alive(export)
        export.snapshot, export.records = await saved.encoded(self._context.clock)
        return export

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
        if not self._has_expiry_task:
            self._has_expiry_task = True
            self._context.tasks.spawn(f"{self._partition.name}/exports", self._expire)

    async def _expire(self) -> None:
        while self._exports:
            await self._context.clock.sleep_until(min(export.expires_ns for export in self._exports.values()))
            self._end_stale()
        self._has_expiry_task = False

    def _end_stale(self) -> None:
        now_ns = self._context.clock.monotonic_ns()
        for export_id, export in list(self._exports.items()):
            if export.expires_ns <= now_ns or export.leader is not self._partition.leader:
                self._end(export_id)

    def _end(self, export_id: str) -> None:
        del self._exports[export_id]
        self._partition.retention.release_pending = True  # storage may now free the export's records
        self._partition.schedule_turn()
