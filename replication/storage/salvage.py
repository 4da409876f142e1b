"""Read every intact entry of a data directory without changing it, even if `Store.open` would refuse it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from functools import partial

from replication.machine.interface import Entry
from replication.runtime.environment import Disk, Environment, File, FileStamp
from replication.storage import segments, wal
from replication.storage.damage import DirectoryIncomplete
from replication.storage.log import GroupLog
from replication.storage.manifest import read_manifest
from replication.storage.preflight import check_directory
from replication.storage.rebuild import LogBuilder
from replication.storage.recovery import DAMAGED_SUFFIX, RELINK_SUFFIX, RecoveredFiles, file_numbers, read_disk
from replication.storage.segment_files import SegmentFiles
from replication.storage.segment_reader import READ_BYTES_MAX, CorruptEntries
from replication.storage.settings import StorageSettings
from replication.storage.snapshot_install import InstallCoordinator
from replication.storage.snapshots import SnapshotFiles
from replication.storage.throttle import Throttle
from replication.storage.wal import Wal


class _UnchangedDisk:
    """A read-only view of a disk, on which crash recovery can run: its deletions and renames do nothing.

    A crash can leave a file with RELINK_SUFFIX, which recovery would rename. It appears here without the suffix.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.hidden: set[str] = set()
        """The files that `list` leaves out, so that recovery can run without them."""

    def open(self, name: str) -> File:
        try:
            return self._disk.open(name)
        except FileNotFoundError:
            return self._disk.open(name + RELINK_SUFFIX)

    def list(self, folder: str) -> list[str]:
        names = (name.removesuffix(RELINK_SUFFIX) for name in self._disk.list(folder))
        return [name for name in names if f"{folder}/{name}" not in self.hidden]

    def create(self, name: str, size_bytes: int = 0) -> File:
        raise PermissionError(f"{name} cannot be created: the directory is open for reading only")

    def free_bytes(self) -> int:
        return self._disk.free_bytes()

    def stamp(self, name: str) -> FileStamp:
        return self._disk.stamp(name)

    def _ignore(self, *_: str, **__: str) -> None:
        pass

    # All these operations of a `Disk` do nothing here.
    link = rename = unlink = sync_folder = sync_parents = lock = unlock = _ignore

    def make_folder(self, folder: str) -> bool:
        return False


class SalvagedStore:
    """The readable part of a data directory. The caller holds the directory's lock."""

    def __init__(self, environment: Environment) -> None:
        """Read the directory (blocking). Raises OSError, or StorageFailed for a newer format."""
        self.problems: dict[str, None] = {}
        """The damage found so far, as an ordered set. Reading entries may find more."""
        self.may_lack_end = False
        """Whether the newest writes of any log may be lost without a trace."""
        self._disk = _UnchangedDisk(environment.disk)
        environment = replace(environment, disk=self._disk)
        settings = StorageSettings()
        recovered = self._read(environment)
        # GroupLog needs a WAL writer. This one is never started, so its callbacks are only placeholders.
        writer = Wal(
            environment,
            settings,
            recovered.next_header,
            on_full=lambda _: None,
            free_space=lambda: False,
            save_manifest=self.close,  # never called; it only has the right signature
        )
        installs = InstallCoordinator(environment, settings, self._segments, writer, Throttle(environment.clock))
        new_log = partial(
            GroupLog,
            wal=writer,
            segments=self._segments,
            snapshots=self._snapshots,
            installs=installs,
            touch=lambda number, log: None,
        )
        builder = LogBuilder(recovered, self._snapshots, self._segments, new_log)
        builder.build()
        self.logs = builder.logs
        self._note_damage(builder, recovered)

    def _note_damage(self, builder: LogBuilder, recovered: RecoveredFiles) -> None:
        """Add the damage that recovery found to `problems`."""
        damages = []
        if builder.unattributed_loss is not None:
            damages.append(builder.unattributed_loss)
        for log in builder.logs.values():
            damages += log.damages
        damages += [damage for _, damage in recovered.lost_segments]
        deleted_by_flush = self._deleted_by_flush(recovered)
        for damage in damages:
            if damage.file not in deleted_by_flush:
                self.problems[f"{damage.file}: {damage.reason}"] = None

    def _deleted_by_flush(self, recovered: RecoveredFiles) -> set[str]:
        """Return the WAL files that recovery reports as lost, although a flush deleted them on purpose.

        Snapshot file N replaces the WAL files up to N. If that snapshot file is gone, recovery expects them again.
        """
        snapshot_numbers = list(self._snapshots.unreadable)
        manifest = read_manifest(self._disk)
        if manifest is not None:
            snapshot_numbers += manifest.snapshots
        last_flushed_name = wal.file_name(max(snapshot_numbers, default=0))  # these names sort by their number
        deleted_by_flush: set[str] = set()
        for wal_number, damage in recovered.lost:
            is_wal_damage = wal_number != 0  # damage to a segment has no WAL file number
            if is_wal_damage and damage.file <= last_flushed_name:
                deleted_by_flush.add(damage.file)
        return deleted_by_flush

    def _read(self, environment: Environment) -> RecoveredFiles:
        """Run crash recovery. When it refuses, retry without the manifest, and then without the file at fault."""
        disk = self._disk
        try:
            manifest = check_directory(disk)
        except DirectoryIncomplete as error:
            self._note(error)
            manifest = None
        present = set(file_numbers(disk, segments.FOLDER, ".seg"))
        present.update(file_numbers(disk, segments.FOLDER, ".seg" + DAMAGED_SUFFIX))
        if manifest is not None:
            for number in manifest.segments:
                if number not in present:
                    self.problems[f"{segments.file_name(number)} is missing"] = None
            # Hide the list of segments from recovery, which would try to create a file for each missing one.
            manifest = manifest._replace(segments=[])
        while True:
            self._segments = SegmentFiles(environment)
            self._snapshots = SnapshotFiles(environment)
            try:
                return read_disk(disk, self._snapshots, self._segments, manifest)
            except DirectoryIncomplete as error:
                self._note(error)
                # Without a manifest, recovery refuses only if the newest WAL file has no readable header.
                if manifest is None:
                    disk.hidden.add(error.file)
                manifest = None

    def _note(self, error: DirectoryIncomplete) -> None:
        # The checks stop at the first missing file, so the end of the write-ahead log (WAL) is unverified.
        self.may_lack_end = True
        problem = f"{error.file} {error.problem}"
        if error.file.startswith(wal.FOLDER):
            problem += ", so the newest writes are lost and cannot be counted"
        self.problems[problem] = None

    def state(self, log: GroupLog) -> bytes | None:
        """Return a log's snapshot, or None if it has none or that is unreadable (blocking)."""
        row = log.snapshot_row
        if row is None or not row.has_state:
            return None
        state = self._snapshots.read_state(row)
        if not state:
            damage = log.snapshot_damage()
            self.problems[f"{damage.file}: {damage.reason}"] = None
        return state or None

    async def entries(self, log: GroupLog) -> AsyncIterator[list[Entry]]:
        """Yield chunks of a log's intact entries, with ascending indexes and offsets. There may be gaps."""
        last_index = 0
        next_offset = 0
        async for chunk in self._chunks(log):
            kept = []
            for entry in chunk:  # a lost truncation record can leave entries that later ones replaced
                repeats_offsets = entry.record_count > 0 and entry.base_offset < next_offset
                if entry.index <= last_index or repeats_offsets:
                    continue
                kept.append(entry)
                last_index = entry.index
                if entry.record_count:
                    next_offset = entry.base_offset + entry.record_count
            yield kept

    async def _chunks(self, log: GroupLog) -> AsyncIterator[Sequence[Entry]]:
        """Yield a log's entries from segment files, skipping corrupt ones, and then those from the WAL."""
        for stretch in log.stretches.all:  # each is a range of indexes in one segment file
            index = stretch.first
            while index <= stretch.last:
                try:
                    entries = await self._segments.read_index(stretch.section, index, READ_BYTES_MAX)
                except CorruptEntries as error:
                    self.problems[f"{segments.file_name(stretch.section.number)}: {error.reason}"] = None
                    index = max(index, error.last_index) + 1
                    continue
                yield [entry for entry in entries if entry.index <= stretch.last]
                index = (entries[-1].index if entries else stretch.last) + 1
        for chunk in log.tail.chunks:
            yield chunk.entries

    async def close(self) -> None:
        await self._segments.close()
