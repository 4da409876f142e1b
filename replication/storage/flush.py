"""Flushes live data from full write-ahead log (WAL) files to segment and snapshot files.

    capture ─> WAL barrier ─> write segments ─> write snapshot file N ─> free memory ─> delete WAL files up to N

The flush commits when snapshot file N is durable. After an earlier crash the WAL files still exist, and recovery
deletes the new segments. Entries that are no longer needed are not copied.
"""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable, Generator, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby

import structlog
import trio

from replication.machine.interface import Checkpoint, Entry, Range, Steps
from replication.machine.time_slice import Turns
from replication.runtime.environment import Environment
from replication.storage import segments
from replication.storage.damage import Damage
from replication.storage.log import GroupLog
from replication.storage.ranges import touches
from replication.storage.recovery import set_aside
from replication.storage.segment_files import SegmentFiles
from replication.storage.segment_writer import NewSegment
from replication.storage.segments import Part
from replication.storage.settings import StorageSettings
from replication.storage.snapshot_install import Install, Installs
from replication.storage.snapshots import Cut, SnapshotFiles, SnapshotRow
from replication.storage.wal import FOLDER as WAL_FOLDER
from replication.storage.wal import Wal

_logger = structlog.get_logger("plait.storage")

PIECE_BYTES = 1 << 20
"""Maximum payload bytes encoded per thread call."""
PIECE_ENTRIES = 1024
"""Maximum entries encoded per thread call. Kept small because encoding holds the GIL."""
RETRY_MS = 1_000
"""Delay before retrying a flush on a full disk."""
LANE = "flush"


@dataclass(slots=True)
class Captured:
    """A point-in-time capture of one group's data for a flush."""

    log: GroupLog
    row: SnapshotRow
    state: bytes | Steps[bytes] | None
    """The new snapshot state, or None to keep the previous one."""
    entries: list[Entry]
    keep_above: int
    live: Sequence[Range] | None
    install: Install | None = None
    """The received snapshot that this flush installs, if any."""
    rotten: Damage | None = None
    """Set if the previous snapshot state turns out to be corrupt."""
    parts: list[Part] = field(default_factory=list)
    live_version: int = 0
    """The log's `live_version` at the capture."""


def needed(entry: Entry, keep_above: int, live: Sequence[Range] | None) -> bool:
    """Return whether an entry is after the snapshot or has a live offset. If `live` is None, all offsets are."""
    if entry.index > keep_above:
        return True
    return entry.span > 0 and (live is None or touches(live, entry.mark, entry.mark + entry.span - 1))


class Flusher:
    """Flushes full write-ahead log files, one flush at a time."""

    def __init__(
        self,
        environment: Environment,
        settings: StorageSettings,
        wal: Wal,
        segment_files: SegmentFiles,
        snapshot_files: SnapshotFiles,
        installs: Installs,
        touched: dict[int, dict[int, GroupLog]],
        free_space: Callable[[], bool],
        save_manifest: Callable[[], Awaitable[None]],
    ) -> None:
        self._environment = environment
        self._settings = settings
        self._wal = wal
        self._segment_files = segment_files
        self._snapshot_files = snapshot_files
        self._installs = installs
        self._touched = touched
        self._free_space = free_space
        self._save_manifest = save_manifest
        self._work = trio.Event()
        self.rested = trio.Event()
        """Set when no WAL file is waiting to be flushed."""
        self.rested.set()
        self.full: list[int] = []
        """Numbers of the WAL files to flush, oldest first."""
        self.damaged: dict[int, None] = {}
        """Damaged WAL files, which are renamed after the flush instead of deleted."""
        self.flushes = 0
        self.out_of_space = False

    def add(self, number: int) -> None:
        """Queue a full WAL file for flushing."""
        self.full.append(number)
        self.now()

    def now(self) -> None:
        """Start flushing the queued WAL files."""
        if self.full:
            if self.rested.is_set():
                self.rested = trio.Event()
            self._work.set()

    async def run(self) -> None:
        """Flush queued WAL files until cancelled. Raises StorageFailed."""
        try:
            await self._run()
        finally:
            self._installs.end()

    async def _run(self) -> None:
        while True:
            await self._work.wait()
            self._work = trio.Event()
            while self.full:
                try:
                    await self.flush()
                    self.out_of_space = False
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise self._wal.fail(error)
                    await self._wait_for_space()
            self.rested.set()

    async def flush(self) -> None:
        """Flush all queued WAL files. Raises OSError, which leaves an uncommitted flush without effect."""
        through = self.full[-1]
        captured = await self._capture(through)
        await self._finish_states(captured, through)
        await self._wal.barrier()
        written: list[int] = []
        try:
            await self._write_segments(captured, through, written)
            rows, old = await self._write_snapshots(captured, through)
        except OSError as error:
            if error.errno == errno.ENOSPC:
                for number in written:
                    self._segment_files.files.pop(number, None)
                    self._segment_files.fresh.pop(number, None)
                await self._environment.tasks.offload(LANE, partial(self._remove_segments, written))
                self._installs.flush_failed()
            raise
        await self._install(captured, rows, old, through)
        await self._remove(through)
        self.flushes += 1
        self._installs.flushed(through)

    # ---- capture

    async def _capture(self, through: int) -> list[Captured]:
        """Capture each group with data in WAL files up to `through`, yielding only between groups."""
        logs: dict[int, GroupLog] = {}
        for number, touched in self._touched.items():
            if number <= through:
                logs.update(touched)
        captured: list[Captured] = []
        turns = Turns(self._environment.clock)
        for log in logs.values():
            captured.append(self._capture_log(log, through))
            await turns.pause()
        return captured

    async def _finish_states(self, captured: list[Captured], through: int) -> None:
        """Finish serializing the incremental snapshots started by the capture."""
        turns = Turns(self._environment.clock)
        for at, item in enumerate(captured):
            try:
                item.state = await turns.finish(item.state)
            except Exception as error:  # a bug in one group must not stop the node
                _report(item.log, error)
                captured[at] = self._capture_log(item.log, through, anew=False)

    def _capture_log(self, log: GroupLog, through: int, *, anew: bool = True) -> Captured:
        """Capture one group. If `new_snapshot` is set, also try to checkpoint its state machine."""
        if log.deleted:
            return Captured(
                log,
                SnapshotRow(log.group, log.hard_state, deleted=True),
                b"",
                [],
                0,
                (),
                live_version=log.live_version,
            )
        if log.install is not None and log.install.due(through):
            install = log.install
            entries = install.captured(through)
            live = install.live
            row = install.row(through)
            return Captured(log, row, install.state, entries, install.index, live, install)
        checkpoint = _checkpoint(log) if anew else None
        if checkpoint is not None and checkpoint.index <= log.snapshot_index:
            checkpoint = None
        old = log.snapshot_row
        entries = log.tail.captured(through)
        last_index, last_term = log.last_before(through)
        row = SnapshotRow(
            log.group,
            log.hard_state,
            has_state=checkpoint is not None or (old is not None and old.has_state),
            index=checkpoint.index if checkpoint is not None else log.snapshot_index,
            term=checkpoint.term if checkpoint is not None else log.snapshot_term,
            last_mark=log.last_mark,
            last_index=last_index,
            last_term=last_term,
            cuts=tuple(log.cuts),
            damages=tuple(log.damages),
            repaired=log.repaired,
        )
        state = checkpoint.state if checkpoint is not None else None
        if old is None and state is None:
            state = b""
        live = _live(log, checkpoint)
        return Captured(log, row, state, entries, row.index, live, live_version=log.live_version)

    # ---- segments

    async def _write_segments(self, captured: list[Captured], through: int, written: list[int]) -> None:
        own = self._settings.segment_own_bytes
        shared: list[Captured] = []
        for item in captured:
            if item.install is not None:
                await self._write_staged(item, item.install, through, written)
            if sum(len(entry.payload) for entry in item.entries) >= own:
                await self._write_file([item], through, written)
            else:
                shared.append(item)
        await self._write_file(shared, through, written)

    async def _write_file(self, items: list[Captured], through: int, written: list[int]) -> None:
        """Write the groups' needed entries, if there are any, to one segment file."""
        new = NewSegment(self._environment, self._settings, self._segment_files, LANE)
        try:
            for piece in _pieces(items):
                await self._environment.tasks.offload(LANE, partial(_write_piece, new, piece, through))
            number = await new.commit(written)
        except OSError:
            await new.abandon()
            raise
        by_group = {item.log.group: item for item in items}
        for part in new.parts:
            by_group[part.group].parts.append(part)
        self._add_file(number, new)

    async def _write_staged(self, item: Captured, install: Install, through: int, written: list[int]) -> None:
        """Commit the segment files staged by a snapshot install as part of this flush."""
        for new in install.files:
            self._add_file(await new.commit(written, through), new)
            item.parts += new.parts

    def _add_file(self, number: int | None, new: NewSegment) -> None:
        if number is not None:
            self._segment_files.fresh[number] = None
            self._segment_files.add(number, new.salt, new.parts)

    def _remove_segments(self, numbers: list[int]) -> None:
        for number in numbers:
            self._environment.disk.unlink(segments.file_name(number))
        self._environment.disk.sync_folder(segments.FOLDER)

    # ---- snapshots

    async def _write_snapshots(
        self, captured: list[Captured], through: int
    ) -> tuple[list[SnapshotRow], list[int]]:
        """Write snapshot file `through`. Return its rows and the numbers of the files it makes obsolete."""
        carried, old = self._snapshot_files.carried()
        groups = {item.log.group for item in captured}
        carried = [row for row in carried if row.group not in groups and not self._forgettable(row)]
        salt = self._environment.random.getrandbits(64)
        return await self._environment.tasks.offload(
            LANE, partial(self._write_snapshot_file, captured, carried, old, through, salt)
        )

    def _write_snapshot_file(
        self, captured: list[Captured], carried: list[SnapshotRow], old: list[int], through: int, salt: int
    ) -> tuple[list[SnapshotRow], list[int]]:
        files = self._snapshot_files
        rows: list[tuple[SnapshotRow, bytes]] = []
        for item in captured:
            state = item.state
            assert not isinstance(state, Generator), "the snapshot state is not fully serialized"
            if state is None:
                assert item.log.snapshot_row is not None, "only a group with a snapshot can keep it"
                state = files.read_state(item.log.snapshot_row)
                if state is None:
                    item.rotten = item.log.rotten_snapshot()
                    item.row.damages += (item.rotten,)
                    old = [number for number in old if number != item.log.snapshot_row.number]
                    state = b""
            rows.append((item.row, state))
        for row in carried:
            state = files.read_state(row)
            if state is not None:
                rows.append((row, state))
            else:
                old = [number for number in old if number != row.number]
        return files.write(through, salt, rows), old

    def _forgettable(self, row: SnapshotRow) -> bool:
        """Return whether `row` is the tombstone of a group that has no data left in any file."""
        return (
            row.deleted
            and not self._snapshot_files.has_other(row)
            and next(self._segment_files.parts_of(row.group), None) is None
        )

    # ---- after the commit

    async def _install(
        self, captured: list[Captured], written: list[SnapshotRow], old: list[int], through: int
    ) -> None:
        self._snapshot_files.added(through, written)
        by_group = {row.group: row for row in written}
        turns = Turns(self._environment.clock)
        for item in captured:
            log = item.log
            log.install_snapshot(by_group[log.group])
            if item.install is not None:
                item.install.take_effect(item.row, item.parts)
            else:
                log.install_parts(item.parts)  # even for a deleted log, because a crash may undo the deletion
                if item.rotten is not None:
                    log.damaged(item.rotten)
            outdated = item.live_version != log.live_version  # by a purge or acks during the flush
            if item.install is not None or (item.live is not None and not outdated):
                log.live = item.live
            log.cuts = [cut for cut in log.cuts if self._hides(log, cut, through)]
            log.tail.release(through)
            if item.install is not None:
                item.install.taken_effect()
            await turns.pause()
        self._segment_files.fresh.clear()
        self._segment_files.changed = True  # the segment cleaner skipped the fresh files
        for number in [number for number in self._touched if number <= through]:
            del self._touched[number]
        self._snapshot_files.retired = old
        await self._save_manifest()
        await self._environment.tasks.offload(LANE, partial(self._snapshot_files.unlink, old))
        self._snapshot_files.forgotten(old)

    def _hides(self, log: GroupLog, cut: Cut, through: int) -> bool:
        """Return whether a truncation may still hide entries in some segment."""
        if cut.through >= through:
            return True
        return any(
            part.origin <= cut.through and part.last_index > cut.index and part.first_index <= cut.last
            for part in self._segment_files.parts_of(log.group)
        )

    async def _remove(self, through: int) -> None:
        """Remove the flushed WAL files up to `through`."""
        gone = [number for number in self.full if number <= through]
        await self._environment.tasks.offload("wal-files", partial(self._unlink, gone))
        self.full = [number for number in self.full if number > through]

    def _unlink(self, numbers: list[int]) -> None:
        disk = self._environment.disk
        for number in numbers:
            set_aside(disk, number, keep=number in self.damaged)
        disk.sync_folder(WAL_FOLDER)

    async def _wait_for_space(self) -> None:
        self.out_of_space = True
        if await self._environment.tasks.offload(LANE, self._free_space):
            return
        clock = self._environment.clock
        await clock.sleep_until(clock.monotonic_ns() + RETRY_MS * 1_000_000)


Piece = list[tuple[Captured, int, int]]
"""The (capture, start, end) slices of entries written by one thread call."""


def _pieces(items: list[Captured]) -> Iterator[Piece]:
    """Split the captured entries into chunks limited by CHUNK_BYTES and CHUNK_ENTRIES."""
    piece: Piece = []
    entries = size_bytes = 0
    for item in items:
        start = 0
        for at, entry in enumerate(item.entries):
            entries += 1
            size_bytes += len(entry.payload)
            if entries >= PIECE_ENTRIES or size_bytes >= PIECE_BYTES:
                piece.append((item, start, at + 1))
                yield piece
                piece, start = [], at + 1
                entries = size_bytes = 0
        if start < len(item.entries):
            piece.append((item, start, len(item.entries)))
    if piece:
        yield piece


def _write_piece(new: NewSegment, piece: Piece, origin: int) -> None:
    for item, start, end in piece:
        kept = [entry for entry in item.entries[start:end] if needed(entry, item.keep_above, item.live)]
        if item.install is None:
            new.add(item.log.group, origin, kept)
            continue
        for number, run in groupby(kept, key=item.install.piece_of):
            new.add(item.log.group, origin, list(run), number)


def _checkpoint(log: GroupLog) -> Checkpoint | None:
    if log.source is None or log.held:
        return None
    try:
        return log.source.checkpoint()
    except Exception as error:  # a bug in one group must not stop the node; its entries are kept
        _report(log, error)
        return None


def _report(log: GroupLog, error: Exception) -> None:
    _logger.error("a group cannot be checkpointed", group=log.group, exc_info=error)


def _live(log: GroupLog, checkpoint: Checkpoint | None) -> Sequence[Range] | None:
    return checkpoint.live if checkpoint is not None else log.live
