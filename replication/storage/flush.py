"""Flushes live data from full write-ahead log (WAL) files to segment and snapshot files.

    capture ─> WAL barrier ─> write segments ─> write snapshot file N ─> free memory ─> delete WAL files up to N

The flush commits when snapshot file N is durable. After an earlier crash the WAL files still exist, and recovery
deletes the new segments. Entries that are no longer needed are not copied, nor are large payloads if their WAL
file can become a segment (`kept_wal.py`).

The rule for deleting is that a WAL file goes only after a durable snapshot file covers it, and that an entry is
dropped only if `is_needed` is false.

Here `through` is N, the last WAL file of a flush. A *row* is one Raft group's metadata in a snapshot file.

To *install* a snapshot is to replace a log's start with one from the leader (snapshot_install.py). A flush may
skip a group's large snapshot, and leave its row in an older file (snapshot_schedule.py).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Generator, Iterator, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import groupby

import structlog
import trio
from msgspec import Struct, field

from replication.machine.interface import Checkpoint, Entry, Range, Steps
from replication.machine.time_slice import TimeSlice
from replication.runtime.environment import DISK_FULL, Environment
from replication.storage import segments
from replication.storage.damage import Damage
from replication.storage.disk_space import DiskSpace
from replication.storage.kept_wal import EntryId, find_payloads
from replication.storage.log import GroupLog
from replication.storage.ranges import overlaps
from replication.storage.recovery import remove_wal_file
from replication.storage.segment_files import SegmentFiles
from replication.storage.segment_writer import NewSegment
from replication.storage.segments import Section
from replication.storage.settings import StorageSettings
from replication.storage.snapshot_install import InstallCoordinator, SnapshotInstall
from replication.storage.snapshot_schedule import SnapshotSchedule
from replication.storage.snapshots import SnapshotFiles, SnapshotRow, TruncatedRange
from replication.storage.throttle import FLUSH_LOAD_PERCENT, Job, Throttle
from replication.storage.wal import FOLDER as WAL_FOLDER
from replication.storage.wal import Wal

_logger = structlog.get_logger("plait.storage")

CHUNK_BYTES = 1 << 20
"""Maximum payload bytes encoded per thread call."""
CHUNK_ENTRIES = 1024
"""Maximum entries encoded per thread call. Kept small because encoding holds the GIL."""
KEEP_PERCENT_MIN = 10
"""A WAL file is kept as a segment only if large payloads fill this share of a full file. Fewer are cheap to copy.
"""
RETRY_MS = 1_000
"""Delay before retrying a flush on a full disk."""
THREAD_QUEUE = "flush"


class GroupCapture(Struct):
    """A point-in-time capture of one group's data for a flush."""

    log: GroupLog
    row: SnapshotRow
    state: bytes | Steps[bytes] | None
    """The new snapshot state, or None to keep the previous one."""
    entries: list[Entry]
    keep_above: int
    """The snapshot's index. All later entries are kept, and earlier ones only if they have `live` offsets."""
    live: Sequence[Range] | None
    install: SnapshotInstall | None = None
    """The received snapshot that this flush installs, if any."""
    snapshot_damage: Damage | None = None
    """Set if the previous snapshot state turns out to be corrupt."""
    sections: list[Section] = field(default_factory=list)
    live_version: int = 0
    """The log's `live_version` when the flush began, to detect later changes to the needed offsets."""
    keeps_row: bool = False
    """Whether the previous snapshot stays in its file, so that `row` gives only the new end of the log."""


def is_needed(entry: Entry, keep_above: int, live: Sequence[Range] | None) -> bool:
    """Return whether an entry is after index `keep_above` or has an offset in `live` (None means all offsets)."""
    if entry.index > keep_above:
        return True
    if entry.record_count <= 0:
        return False
    last_offset = entry.base_offset + entry.record_count - 1
    return live is None or overlaps(live, entry.base_offset, last_offset)


class Flusher:
    """Flushes full write-ahead log files, one flush at a time."""

    def __init__(
        self,
        environment: Environment,
        settings: StorageSettings,
        wal: Wal,
        segment_files: SegmentFiles,
        snapshot_files: SnapshotFiles,
        installs: InstallCoordinator,
        touched: dict[int, dict[int, GroupLog]],
        space: DiskSpace,
        save_manifest: Callable[[], Awaitable[None]],
        throttle: Throttle,
    ) -> None:
        self._throttle = throttle
        self._environment = environment
        self._settings = settings
        self._wal = wal
        self._segment_files = segment_files
        self._snapshot_files = snapshot_files
        self._installs = installs
        self._touched = touched
        """The logs that wrote to each WAL file, by file number and then by group."""
        self._space = space
        self._save_manifest = save_manifest
        self._work = trio.Event()
        self.idle = trio.Event()
        """Set when no WAL file is waiting to be flushed."""
        self.idle.set()
        self.full: list[int] = []
        """Numbers of the WAL files to flush, oldest first."""
        self.damaged: dict[int, None] = {}
        """Damaged WAL files, which are renamed after the flush instead of deleted."""
        self.schedule = SnapshotSchedule(environment.clock, settings)
        self.may_keep_wal_files: Callable[[], bool] = lambda: False
        self.flushes = 0
        self.out_of_space = False

    @property
    def lacks_room(self) -> bool:
        """Whether the flush of a whole WAL file may not fit on the disk."""
        return self.out_of_space or self._wal.disk_full or self._space.free_bytes < self._settings.wal_file_bytes

    def add(self, number: int) -> None:
        self.full.append(number)
        self.trigger()

    def trigger(self) -> None:
        """Start flushing the queued WAL files."""
        if self.full:
            if self.idle.is_set():
                self.idle = trio.Event()
            self._work.set()

    async def run(self) -> None:
        """Flush queued WAL files until cancelled. Raises StorageFailed."""
        try:
            await self._run()
        finally:
            self._installs.stop()

    async def _run(self) -> None:
        while True:
            await self._work.wait()
            self._work = trio.Event()
            while self.full:
                try:
                    await self._flush_with_borrowed_room()
                    self.out_of_space = False
                except OSError as error:
                    if error.errno not in DISK_FULL:
                        raise self._wal.fail(error)
                    await self._wait_for_space()
            self.idle.set()

    async def _flush_with_borrowed_room(self) -> None:
        """Flush, on a full disk with the room of the start reserve, and after a failure also of the spare."""
        space = self._space
        offload = partial(self._environment.tasks.offload, "wal-files")
        if not self.lacks_room:
            await self.flush()
            return
        async with AsyncExitStack() as borrowed:
            if self.out_of_space:
                await borrowed.enter_async_context(self._wal.lend_spare())
            await offload(partial(space.lend_start_reserve, self._settings.start_reserve_bytes))
            borrowed.push_async_callback(offload, space.restore_start_reserve)
            await self.flush()

    async def flush(self) -> None:
        """Flush all queued WAL files. Raises OSError before the flush has committed, or StorageFailed."""
        through = self.full[-1]
        captured = await self._capture(through)
        await self._finish_states(captured, through)
        await self._wal.barrier()
        written: list[int] = []  # collects the new segments' numbers, so that a failed flush can delete them
        try:
            await self._write_segments(captured, through, written)
            rows, obsolete_files = await self._write_snapshots(captured, through)
        except OSError as error:
            if error.errno in DISK_FULL:
                for number in written:
                    self._segment_files.files.pop(number, None)
                    self._segment_files.fresh.pop(number, None)
                await self._environment.tasks.offload(THREAD_QUEUE, partial(self._remove_segments, written))
                self._installs.flush_failed()
            raise
        assert through not in obsolete_files, "a flush never deletes its own snapshot file"
        try:
            await self._switch_to_new_files(captured, rows, obsolete_files, through)
            await self._remove_wal_files(through)
        except OSError as error:
            # A committed flush must not run again, even if the disk is only full. A restart completes it.
            raise self._wal.fail(error)
        self.flushes += 1
        self._installs.on_flushed(through)

    # ---- capture

    async def _capture(self, through: int) -> list[GroupCapture]:
        """Collect the data to flush for each Raft group that wrote to WAL files numbered up to `through`."""
        logs: dict[int, GroupLog] = {}
        for number, touched in self._touched.items():
            if number <= through:
                logs.update(touched)
        captured: list[GroupCapture] = []
        time_slice = TimeSlice(self._environment.clock)
        for log in logs.values():
            captured.append(self._capture_log(log, through))
            await time_slice.maybe_yield()
        return captured

    async def _finish_states(self, captured: list[GroupCapture], through: int) -> None:
        """Finish serializing each group's snapshot, yielding so the event loop is not blocked."""
        time_slice = TimeSlice(self._environment.clock)
        for at, item in enumerate(captured):
            await time_slice.maybe_yield()
            try:
                item.state = await time_slice.finish(item.state)
            except Exception as error:  # a bug in one group must not stop the node
                _report(item.log, error)
                captured[at] = self._capture_log(item.log, through, new_snapshot=False)

    def _capture_log(self, log: GroupLog, through: int, *, new_snapshot: bool = True) -> GroupCapture:
        """Collect one Raft group's data to flush. With `new_snapshot`, also try to snapshot its state."""
        if log.deleted:
            row = SnapshotRow(log.group, log.hard_state, deleted=True)
            return GroupCapture(
                log, row, state=b"", entries=[], keep_above=0, live=(), live_version=log.live_version
            )
        if log.install is not None and log.install.due(through):
            install = log.install
            entries = install.surviving_entries(through)
            live = install.live
            row = install.row(through)
            return GroupCapture(log, row, install.state, entries, install.index, live, install)
        entries = log.tail.entries_through(through)
        # To keep a row is to leave the group's snapshot in its older file. That is not allowed while any snapshot
        # file is unreadable: that file might hold a newer row, so recovery could not trust the old one.
        can_keep_row = self.schedule.can_keep_row(log) and not self._snapshot_files.unreadable
        is_snapshot_due = new_snapshot and (not can_keep_row or self.schedule.is_due(log, entries))
        is_snapshot_due = is_snapshot_due and not self.schedule.waits_for_follower(log)
        checkpoint = _checkpoint(log) if is_snapshot_due else None
        # While a transfer to a follower reads (pins) the log, `_checkpoint` returns None. Take the snapshot later.
        if is_snapshot_due and log.pins:
            self.schedule.after_transfers(log)
        log.snapshot_requested = False
        if checkpoint is not None and checkpoint.index <= log.snapshot_index:
            checkpoint = None  # it is no newer than the existing snapshot
        old_row = log.snapshot_row
        last_index, last_term = log.last_before(through)
        row = SnapshotRow(
            log.group,
            log.hard_state,
            has_state=checkpoint is not None or (old_row is not None and old_row.has_state),
            index=checkpoint.index if checkpoint is not None else log.snapshot_index,
            term=checkpoint.term if checkpoint is not None else log.snapshot_term,
            last_offset=log.last_offset,
            last_index=last_index,
            last_term=last_term,
            truncated_ranges=tuple(log.truncated_ranges),
            damages=tuple(log.damages),
            repaired=log.repaired,
        )
        state = checkpoint.state if checkpoint is not None else None
        if old_row is None and state is None:
            state = b""  # None would keep the previous state, but there is none
        live = checkpoint.live if checkpoint is not None else log.live
        keeps_row = can_keep_row and state is None
        return GroupCapture(
            log, row, state, entries, row.index, live, live_version=log.live_version, keeps_row=keeps_row
        )

    # ---- segments

    async def _write_segments(self, captured: list[GroupCapture], through: int, written: list[int]) -> None:
        """Write the needed entries. A group with much data gets its own segment file, and the others share one."""
        dedicated_bytes = self._settings.segment_own_bytes
        shared: list[GroupCapture] = []
        groups_in_kept_wal = await self._keep_wal_file(captured, through, written)
        for item in captured:
            if item.log.group in groups_in_kept_wal:
                continue
            if item.install is not None:
                await self._write_staged(item, item.install, through, written)
            if sum(len(entry.payload) for entry in item.entries) >= dedicated_bytes:
                await self._write_file(self._new_segment(), [item], through, written)
            else:
                shared.append(item)
        await self._write_file(self._new_segment(), shared, through, written)

    async def _keep_wal_file(self, captured: list[GroupCapture], through: int, written: list[int]) -> set[int]:
        """Make WAL file `through` a segment if large, needed payloads fill it. Return the groups stored in it."""
        settings = self._settings
        offload = partial(self._environment.tasks.offload, THREAD_QUEUE)
        layout = self._wal.layouts.get(through)
        if layout is None or not self.may_keep_wal_files():
            return set()
        sizes = _large_payloads(captured, settings.keep_wal_entry_bytes)
        if sum(sizes.values()) * 100 < settings.wal_file_bytes * KEEP_PERCENT_MIN:
            return set()
        new = self._new_segment()
        kept = await offload(
            partial(find_payloads, self._environment.disk, layout, sizes, settings.keep_wal_percent)
        )
        if kept is None:
            return set()
        is_linked = await offload(partial(new.keep, kept))  # starts the segment as a hard link to the WAL file
        if not is_linked:
            return set()
        groups = {group for group, _, _ in kept.payloads}
        await self._write_file(new, [item for item in captured if item.log.group in groups], through, written)
        return groups

    def _new_segment(self) -> NewSegment:
        job = Job(self._throttle, FLUSH_LOAD_PERCENT, self._is_urgent)
        return NewSegment(self._environment, self._settings, self._segment_files, THREAD_QUEUE, job)

    def _is_urgent(self) -> bool:
        is_behind = len(self.full) >= self._settings.wal_files_waiting_max
        return is_behind or self._throttle.is_low_on_space() or self._throttle.is_hurried()

    async def _write_file(
        self, new: NewSegment, items: list[GroupCapture], through: int, written: list[int]
    ) -> None:
        """Write the groups' needed entries, if there are any, to one segment file."""
        try:
            for chunk in _chunks(items, new.kept_payloads):
                await self._environment.tasks.offload(THREAD_QUEUE, partial(_write_chunk, new, chunk, through))
                await new.drain()
            number = await new.commit(written)
        except OSError:
            await new.abandon()
            raise
        by_group = {item.log.group: item for item in items}
        for section in new.sections:
            by_group[section.group].sections.append(section)
        self._add_file(number, new)

    async def _write_staged(
        self, item: GroupCapture, install: SnapshotInstall, through: int, written: list[int]
    ) -> None:
        """Make the temporary segment files that came with a leader's snapshot permanent."""
        for new in install.files:
            self._add_file(await new.commit(written, through), new)
            item.sections += new.sections

    def _add_file(self, number: int | None, new: NewSegment) -> None:
        if number is not None:
            # No log refers to the file until the flush commits. The set `fresh` keeps the cleaner away from it.
            self._segment_files.fresh[number] = None
            self._segment_files.add(number, new.salt, new.sections)

    def _remove_segments(self, numbers: list[int]) -> None:
        for number in numbers:
            self._environment.disk.unlink(segments.file_name(number))
        self._environment.disk.sync_folder(segments.FOLDER)

    # ---- snapshots

    async def _write_snapshots(
        self, captured: list[GroupCapture], through: int
    ) -> tuple[list[SnapshotRow], list[int]]:
        """Write this flush's snapshot file. Return its per-group metadata and the obsolete files' numbers."""
        carried, obsolete_files = self._snapshot_files.plan_carry_over(self._segment_files.groups)
        # `carried` has the rows that must be copied out of the obsolete files. A captured group writes its own.
        moving = {row.group for row in carried}
        for item in captured:
            if item.log.group in moving:  # the file with its row is about to be deleted
                item.keeps_row = False
        captured_groups = {item.log.group for item in captured}
        carried = [row for row in carried if row.group not in captured_groups]
        # For each group whose row stays in an older file, the new file records only where its log ends. It also
        # repeats the ends that earlier flushes recorded in this way (`extended`).
        ends = [item.row for item in captured if item.keeps_row]
        ends += [
            row
            for row in self._snapshot_files.newest.values()
            if row.extended and row.group not in captured_groups
        ]
        rewritten = [item for item in captured if not item.keeps_row]
        salt = self._environment.random.getrandbits(64)
        return await self._environment.tasks.offload(
            THREAD_QUEUE,
            partial(self._write_snapshot_file, rewritten, carried, ends, obsolete_files, through, salt),
        )

    def _write_snapshot_file(
        self,
        captured: list[GroupCapture],
        carried: list[SnapshotRow],
        ends: list[SnapshotRow],
        old: list[int],
        through: int,
        salt: int,
    ) -> tuple[list[SnapshotRow], list[int]]:
        """Write the captured groups' rows, and the rows `carried` over from the `old` files (blocking).

        Returns the written rows, and the old files that may be deleted. A file with an unreadable state is kept.
        """
        files = self._snapshot_files
        rows: list[tuple[SnapshotRow, bytes]] = []
        for item in captured:
            state = item.state
            assert not isinstance(state, Generator), "the snapshot state is not fully serialized"
            if state is None:
                assert item.log.snapshot_row is not None, "only a group with a snapshot can keep it"
                state = files.read_state(item.log.snapshot_row)
                if state is None:
                    item.snapshot_damage = item.log.snapshot_damage()
                    item.row.damages += (item.snapshot_damage,)
                    old = [number for number in old if number != item.log.snapshot_row.number]  # keep that file
                    state = b""
            rows.append((item.row, state))
        for row in carried:
            state = files.read_state(row)
            if state is not None:
                rows.append((row, state))
            else:
                old = [number for number in old if number != row.number]  # unreadable, so keep that file
        moved = {row.group for row, _ in rows}  # these get a whole row in this file, and so need none in `ends`
        return files.write(through, salt, rows, [row for row in ends if row.group not in moved]), old

    # ---- after the commit

    async def _switch_to_new_files(
        self, captured: list[GroupCapture], written: list[SnapshotRow], old: list[int], through: int
    ) -> None:
        """Switch each log to the files of a committed flush, free its memory, and delete the `old` snapshots."""
        self._snapshot_files.register(through, written)
        time_slice = TimeSlice(self._environment.clock)
        for item in captured:
            log = item.log
            row = self._snapshot_files.newest[log.group]
            if item.keeps_row:
                row.extend(item.row)
            log.install_snapshot(row)
            self.schedule.update(log)
            if item.install is not None:
                item.install.apply(item.row, item.sections)
            else:
                log.install_sections(
                    item.sections
                )  # even for a deleted log, because a crash may undo the deletion
                if item.snapshot_damage is not None:
                    log.record_damage(item.snapshot_damage)
            # Adopt the captured live offsets, unless the log's have changed during the flush. Those of an
            # installed snapshot always apply.
            outdated = item.live_version != log.live_version
            if item.install is not None or (item.live is not None and not outdated):
                log.live = item.live
            log.truncated_ranges = [
                cut for cut in log.truncated_ranges if self._is_truncation_needed(log, cut, through)
            ]
            log.tail.release(through)
            if item.install is not None:
                item.install.complete()
            await time_slice.maybe_yield()
        self._segment_files.fresh.clear()
        self._segment_files.changed = True  # the segment cleaner skipped the fresh files
        for number in [number for number in self._touched if number <= through]:
            del self._touched[number]
        self._snapshot_files.retire(old)
        await self._save_manifest()
        await self._environment.tasks.offload(THREAD_QUEUE, partial(self._snapshot_files.unlink, old))
        self._snapshot_files.unregister(old)

    def _is_truncation_needed(self, log: GroupLog, cut: TruncatedRange, through: int) -> bool:
        """Return whether a segment may still hold entries that the log truncation `cut` removed.

        It removed the log indexes after `cut.index` up to `cut.last`, from the WAL files up to `cut.through`.
        """
        if cut.through >= through:  # the truncation is as recent as this flush
            return True
        for section in self._segment_files.sections_of(log.group):
            is_from_those_files = section.origin <= cut.through
            if is_from_those_files and section.last_index > cut.index and section.first_index <= cut.last:
                return True
        return False

    async def _remove_wal_files(self, through: int) -> None:
        """Remove the flushed WAL files up to `through`."""
        assert through <= self._snapshot_files.flushed_through, "no snapshot file covers these WAL files"
        removed = [number for number in self.full if number <= through]
        await self._environment.tasks.offload("wal-files", partial(self._unlink, removed))
        self.full = [number for number in self.full if number > through]
        for number in removed:
            self._wal.layouts.pop(number, None)

    def _unlink(self, numbers: list[int]) -> None:
        disk = self._environment.disk
        for number in numbers:
            remove_wal_file(disk, number, keep=number in self.damaged)
        disk.sync_folder(WAL_FOLDER)

    async def _wait_for_space(self) -> None:
        self.out_of_space = True
        if self._wal.has_unused_room:
            self._wal.rotate(self._wal.number)
        if await self._environment.tasks.offload(THREAD_QUEUE, self._space.release_ballast):
            return
        clock = self._environment.clock
        await clock.sleep_ms(RETRY_MS)


WriteChunk = list[tuple[GroupCapture, int, int]]
"""The (capture, start, end) slices of entries written by one thread call."""


def _large_payloads(captured: list[GroupCapture], min_bytes: int) -> dict[EntryId, int]:
    """Return the size of each needed payload of at least `min_bytes`, except in groups that install a snapshot."""
    sizes = {}
    for item in captured:
        if item.install is not None:
            continue
        for entry in item.entries:
            if len(entry.payload) >= min_bytes and is_needed(entry, item.keep_above, item.live):
                sizes[item.log.group, entry.index, entry.term] = len(entry.payload)
    return sizes


def _chunks(items: list[GroupCapture], left_in_wal: Collection[EntryId]) -> Iterator[WriteChunk]:
    """Split the captured entries into chunks of up to CHUNK_ENTRIES, and CHUNK_BYTES to copy."""
    chunk: WriteChunk = []
    entry_count = 0
    size_bytes = 0
    for item in items:
        start = 0
        for at, entry in enumerate(item.entries):
            entry_count += 1
            if not left_in_wal or (item.log.group, entry.index, entry.term) not in left_in_wal:
                size_bytes += len(entry.payload)
            if entry_count >= CHUNK_ENTRIES or size_bytes >= CHUNK_BYTES:
                chunk.append((item, start, at + 1))
                yield chunk
                chunk = []
                start = at + 1
                entry_count = 0
                size_bytes = 0
        if start < len(item.entries):
            chunk.append((item, start, len(item.entries)))
    if chunk:
        yield chunk


def _write_chunk(new: NewSegment, chunk: WriteChunk, origin: int) -> None:
    for item, start, end in chunk:
        needed = [entry for entry in item.entries[start:end] if is_needed(entry, item.keep_above, item.live)]
        if item.install is None:
            new.add(item.log.group, origin, needed)
            continue
        # Local entries that survive an install form separate sections between those received from the leader.
        for sequence, run in groupby(needed, key=item.install.sequence_of):
            new.add(item.log.group, origin, list(run), sequence)


def _checkpoint(log: GroupLog) -> Checkpoint | None:
    if log.source is None or log.pins:
        return None
    try:
        return log.source.checkpoint()
    except Exception as error:  # a bug in one group must not stop the node; its entries are kept
        _report(log, error)
        return None


def _report(log: GroupLog, error: Exception) -> None:
    _logger.error("a group cannot be checkpointed", group=log.group, exc_info=error)
