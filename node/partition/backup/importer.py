"""Imports the pages of an export into an empty partition, for a restore.

The leader appends the batches at their original offsets, and then the exported snapshot. The partition stays empty
to clients until IMPORT_FINISH activates that snapshot. Each page says where it belongs, so a retry adds only what
the log lacks.

An import can also stay open while a restore follows an archive, as a standby cluster does. That client is called
"the follower" here, and is not a Raft follower. It announces each new checkpoint of the source with `prepare`, and
frees space with `trim`. The latest such checkpoint is the import's "origin". The follower's pages have a
`snapshot_bytes` of 0. When the operator "promotes" the standby, so that it can serve clients, the real size of the
snapshot is announced. From then on, the import is "final" and follows no later checkpoint.

Rules: only a partition that has received no messages is imported into. `trim` drops only batches that the source
no longer retains, and an import does not finish if its snapshot needs a dropped one.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Any

from msgspec.structs import astuple

from node.partition.backup.dead_letter_origins import translate_origin
from node.partition.backup.replica import TransferReplica
from node.partition.context import PartitionContext
from node.partition.leader import PartitionLeader
from node.partition.settings_barrier import configure_commands
from node.records.entries import KIND_BATCH, KIND_COMMANDS, batch_of, encode_commands
from node.records.export_pages import decode_page
from node.state.commands import imports
from node.state.commands.imports import decoder_of
from node.state.import_progress import ImportProgress
from node.state.machine import PartitionState
from node.structures.paged_ranges import PagedRanges, paged
from node.structures.ranges import normalize
from plait.wire import Buffer
from plait.wire.backup.operations import IMPORT_COMPLETE, RANGES_MAX, ImportStatus, PrepareImport, TrimImport
from plait.wire.backup.pages import PAGE_FORMAT, PageBatch, PartitionPage
from plait.wire.batch.header import assign
from plait.wire.errors import BadRequest, Overloaded, PlaitError
from replication.machine.interface import STEP_ITEMS, Proposal, Range, Role, RoleChange, Steps
from replication.machine.time_slice import TimeSlice
from replication.runtime.promise import Promise

IMPORT_RETRY_MS = 200


class Importer:
    __slots__ = ("_context", "_is_busy", "_partition", "_trim_snapshot")

    def __init__(self, partition: TransferReplica, context: PartitionContext) -> None:
        self._partition = partition
        self._context = context
        self._is_busy = False
        self._trim_snapshot: bytearray | None = None
        """The chunks of `trim` so far. Not replicated: after a leader change, the follower starts again."""

    def decode_ahead(self) -> None:
        """Start decoding a complete snapshot, so that IMPORT_FINISH does not block this node's event loop."""
        state = self._partition.state
        if state.imported.decoder is None and state.imported.has_snapshot:
            finish = TimeSlice(self._context.clock).finish
            self._context.tasks.spawn(f"{self._partition.name}/import", finish, decoder_of(state).steps())

    async def write(self, data: Buffer, catalogue_version: int) -> bool:
        """Import a page, and return whether the import is complete."""
        page = decode_page(data)
        async with self._exclusive(catalogue_version) as leader:
            is_from_follower = page.snapshot_bytes == 0
            if is_from_follower and not self._partition.state.imported.export_id:  # no import has begun
                raise self._refused("was created again after the follower prepared it", "run the restore again")
            return await self._write(leader, page)

    async def describe(self) -> ImportStatus:
        await self._partition.read_index().wait()
        state = self._partition.state
        progress = state.imported
        # With tiered storage, the records below `tier.end` stay in the archive, so the batches start after them.
        start = state.tier.end
        is_offset_0_dropped = progress.dropped.count_within(0, 0) > 0
        if is_offset_0_dropped:  # the import then starts after the first dropped range
            _, last_dropped = progress.dropped[0]
            start = last_dropped + 1
        return ImportStatus(
            export_id=progress.export_id,
            origin=progress.origin,
            start=start,
            end=progress.end,
            is_final=progress.is_final,
            # After the import, `end` is where clients' publishes began. It is kept only if there is an origin.
            has_new_messages=progress.origin is not None and state.next_offset > progress.end,
            messages=state.backlog_records(),
        )

    async def prepare(self, request: PrepareImport, catalogue_version: int) -> int:
        """Begin or continue an import. Return the offset after its batches, or IMPORT_COMPLETE."""
        partition = self._partition
        async with self._exclusive(catalogue_version) as leader:
            self._trim_snapshot = None
            progress = partition.state.imported
            has_same_id = progress.export_id == request.export_id
            origin = progress.origin
            if has_same_id and origin and request.origin:
                is_continuation = origin.leads_to(request.origin, is_final=progress.is_final)
                if not is_continuation:
                    raise self._refused(
                        f"holds another checkpoint, number {origin.number}", "delete it, and run the restore again"
                    )
            is_already_complete = has_same_id and not progress.is_active
            if is_already_complete:
                return IMPORT_COMPLETE
            topic = self._context.topic(partition.topic.name)
            if topic is None or not topic.is_loading:
                raise self._refused("is not being restored", "run the restore again")
            is_still_following = has_same_id and not progress.is_final
            # An import that is still following skips this check. Its promotion changes `snapshot_bytes` from 0 to
            # the real size, which `_check` would take for another export.
            if not is_still_following:
                # Check the request as if it were the import's first page, without contents.
                empty = PartitionPage(
                    PAGE_FORMAT,
                    request.export_id,
                    partition.state.is_queue,
                    previous_end=0,
                    batches=[],
                    snapshot_bytes=request.snapshot_bytes,
                    chunk_position=0,
                    chunk=b"",
                )
                self._check(empty)
            proposals = [self._command(progress.end, command) for command in self._commands_to_prepare(request)]
            if proposals:
                await leader.proposals.propose_import(partition.group, proposals).wait()
            return partition.state.imported.end

    def _commands_to_prepare(self, request: PrepareImport) -> list[list[Any]]:
        """Return the commands that bring the import's state in line with `request`.

        The new origin is logged first, so that no batch is dropped while the import names an older checkpoint.
        """
        progress = self._partition.state.imported
        commands = []
        if not progress.is_active:
            commands.append(imports.begin(request.export_id, request.snapshot_bytes))
            # Decide on the other commands by the state that `begin` is going to create.
            progress = ImportProgress(request.export_id, request.snapshot_bytes, is_active=True)
        # A final import follows no later checkpoint, so it keeps the origin that it has.
        keeps_origin = progress.is_final and progress.origin is not None
        if request.origin != progress.origin and not keeps_origin:
            commands.append(imports.set_origin(list(astuple(request.origin)) if request.origin else []))
        # Drop the offsets that the request gives up, unless they are dropped already. The request's ranges exclude
        # their end, and the import's include it.
        gaps = normalize((first, end - 1) for first, end in request.dropped if first < end)
        dropped = [gap for gap in gaps if not _covers(progress.dropped, gap)]
        if dropped or request.snapshot_bytes != progress.snapshot_bytes:
            commands.append(imports.revise(request.snapshot_bytes, dropped))
        return commands

    async def trim(self, request: TrimImport) -> None:
        """Receive a chunk of the source's snapshot. After the last, drop the batches that the source has removed.

        The snapshot serves only to find those batches, and is not imported.
        """
        partition = self._partition
        async with self._exclusive(catalogue_version=0) as leader:
            progress = partition.state.imported
            if progress.is_final or progress.origin != request.origin:
                return  # a promotion or another follower has taken over
            snapshot = self._trim_snapshot or bytearray()
            if request.position > len(snapshot):
                raise self._refused("lacks an earlier page", "send the pages again")
            snapshot[request.position :] = request.chunk
            if len(snapshot) < request.snapshot_bytes:
                self._trim_snapshot = snapshot
                return
            self._trim_snapshot = None
            time_slice = TimeSlice(self._context.clock)
            # The result is a PartitionState only if decoding succeeds.
            decoded: object = await time_slice.finish(
                imports.SnapshotDecoder(partition.state.restored(bytes(snapshot))).steps()
            )
            if not isinstance(decoded, PartitionState) or decoded.next_offset < progress.end:
                raise self._refused(f"cannot read the backup's snapshot ({decoded!r:.300})")
            unneeded: list[Range] = await time_slice.finish(_unneeded(decoded, progress))
            for start in range(0, len(unneeded), RANGES_MAX):
                if partition.leader is not leader:
                    raise partition.refusal()
                # The snapshot size stays 0, so the import stays open.
                command = self._command(progress.end, imports.revise(0, unneeded[start : start + RANGES_MAX]))
                await leader.proposals.propose_import(partition.group, [command]).wait()

    @asynccontextmanager
    async def _exclusive(self, catalogue_version: int) -> AsyncIterator[PartitionLeader]:
        """Confirm this replica's leadership, and admit one request at a time. Raises PlaitError.

        The request is refused until this node's catalogue has reached `catalogue_version`.
        """
        await self._partition.read_index().wait()
        if self._context.catalogue_version() < catalogue_version:
            raise self._overloaded("has not received the latest definitions")
        if self._is_busy:  # a request's checks need every earlier page to be applied
            raise self._overloaded("is still importing an earlier page")
        if (leader := self._partition.leader) is None:
            raise self._partition.refusal()
        self._is_busy = True
        try:
            yield leader
        finally:
            self._is_busy = False

    async def _write(self, leader: PartitionLeader, page: PartitionPage) -> bool:
        partition = self._partition
        state = self._partition.state
        is_already_complete = state.imported.export_id == page.export_id and not state.imported.is_active
        if is_already_complete:
            return True
        self._check(page)
        if (refusal := partition.admission.resource_refusal()) is not None:
            raise refusal.error(partition.name, partition.number)
        if proposals := self._proposals(page):
            await leader.proposals.propose_import(partition.group, proposals).wait()
        if not state.imported.has_snapshot:  # `has_snapshot` is true once the last chunk has arrived
            return False
        await self._finish(leader)
        return True

    def _check(self, page: PartitionPage) -> None:
        partition = self._partition
        progress = self._partition.state.imported
        if page.is_queue != partition.state.is_queue:
            raise self._refused(f"is a {partition.topic.kind}, and the page is not from one")
        has_received_messages = partition.publishes.proposed_next != 0
        if has_received_messages:
            raise self._refused("has received messages", "move them elsewhere, delete it, and restore again")
        is_same_export = progress.export_id == page.export_id and progress.snapshot_bytes == page.snapshot_bytes
        if progress.is_active and not is_same_export:
            raise self._refused("holds part of another backup", "delete it, or finish that restore")
        if page.previous_end > progress.end or page.chunk_position > progress.received_bytes:
            raise self._refused("lacks an earlier page", "send the pages in order")

    def _proposals(self, page: PartitionPage) -> list[Proposal]:
        """Return the log entries for the parts of a page that are not imported yet."""
        assert self._partition.publishes.proposed_next == 0, "an import must not replace published messages"
        progress = self._partition.state.imported
        proposals = []
        if not progress.is_active:
            proposals.append(self._command(0, imports.begin(page.export_id, page.snapshot_bytes)))
        batches = [batch for batch in page.batches if batch.base_offset >= progress.end]
        proposals += map(self._batch, batches)
        already_received = progress.received_bytes - page.chunk_position
        chunk = page.chunk[already_received:]
        if chunk:
            end = batches[-1].end if batches else progress.end
            proposals.append(self._command(end, imports.add_chunk(chunk)))
        return proposals

    def _batch(self, batch: PageBatch) -> Proposal:
        payload = bytearray(batch.payload)
        # Replace the source's leader epoch with this partition's term, which may be lower. Kafka consumers ignore
        # metadata with a lower leader epoch than that of a batch they have read.
        assign(batch_of(payload), batch.base_offset, self._partition.publishes.term)
        dead_letter_source = batch.origin
        translate_origin(batch_of(payload), dead_letter_source, self._context)
        return Proposal(KIND_BATCH, batch.base_offset, batch.record_count, bytes(payload))

    def _command(self, offset: int, command: list[Any]) -> Proposal:
        """Build a command's log entry. `offset`, its base offset, is the end of the batches before it."""
        log_time_ms = self._partition.log_time_ms(self._context.clock.monotonic_ns())
        return Proposal(KIND_COMMANDS, offset, 0, encode_commands(log_time_ms, [command]))

    async def _finish(self, leader: PartitionLeader) -> None:
        partition = self._partition
        state = self._partition.state
        decoded: object = await TimeSlice(self._context.clock).finish(decoder_of(state).steps())
        if not isinstance(decoded, PartitionState) or decoded.is_queue != state.is_queue:
            raise self._refused(f"cannot read the backup's snapshot ({decoded!r:.300})", "delete it")
        lacks_messages: bool = await TimeSlice(self._context.clock).finish(
            _has_dropped_any(state.imported, decoded.live_entries())
        )
        if lacks_messages:
            raise self._refused(
                "has dropped messages that this checkpoint needs", "delete it, and run the restore again"
            )
        if partition.leader is not leader:
            raise partition.refusal()
        _, subscriptions = self._context.subscriptions(partition.topic.topic_id)
        missing_subscriptions = subscriptions.keys() - state.topic_subscriptions.keys()
        if missing_subscriptions:
            raise self._overloaded("is still creating its subscriptions")
        topic = self._context.topic(partition.topic.name)
        # `partition.topic` is the partition's copy of the catalogue's entry, and may be behind.
        has_stale_topic = topic is not None and topic.restore != partition.topic.restore
        # `configure_commands` only builds commands. If there are any, the state lags behind the settings.
        if has_stale_topic or configure_commands(partition.topic, state, self._context):
            raise self._overloaded("is still applying its settings")

        def restart_leader(done: Promise[Any]) -> None:
            """Restart the leader role at once. It still refers to the state that the snapshot replaced."""
            if done.error is None:
                partition.role_changed(RoleChange(partition.publishes.term, Role.LEADER, ready=True))

        command = self._command(state.imported.end, imports.finish())
        finished = leader.proposals.propose_import(partition.group, [command])
        finished.then(restart_leader)
        await finished.wait()

    def _refused(self, cause: str, advice: str = "check the backup") -> PlaitError:
        return BadRequest(f"{self._partition.name} {cause}; the page was not imported: {advice}")

    def _overloaded(self, cause: str) -> PlaitError:
        message = f"{self._partition.name} {cause}; nothing was done; try again"
        return Overloaded(message, reason="restore", retry_after_ms=IMPORT_RETRY_MS)


def _covers(ranges: PagedRanges, offsets: Range) -> bool:
    first, last = offsets
    return ranges.count_within(first, last) == last - first + 1


def _unneeded(source: PartitionState, progress: ImportProgress) -> Steps[list[Range]]:
    """Return the imported offsets that the source no longer retains, unless they are dropped already."""
    unneeded: list[Range] = []
    if not progress.end:
        return unneeded
    gaps = paged(source.retained_entries()).complement(0, progress.end - 1)
    for number, gap in enumerate(gaps):
        if not _covers(progress.dropped, gap):
            unneeded.append(gap)
        if number % STEP_ITEMS == 0:
            yield
    return unneeded


def _has_dropped_any(progress: ImportProgress, needed: Iterable[Range]) -> Steps[bool]:
    for number, (first, last) in enumerate(needed):
        if progress.dropped.count_within(first, last):
            return True
        if number % STEP_ITEMS == 0:
            yield
    return False
