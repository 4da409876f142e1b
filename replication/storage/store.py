"""A node's storage engine: one write-ahead log (WAL) shared by all Raft groups, plus segments and snapshots.

    GroupLog ── append ──> Wal ──(file full)──> Flusher ──> segments/, snapshots/ <── SegmentCleaner, Scrubber
       └──────── read ──── memory, SegmentFiles

`open` locks and recovers the data directory. `run` does the background work until `close`.

A deleted group's files stay until its deletion is durable, because a crash could still undo it.

The *manifest* lists the files that must exist, so that recovery notices a missing one. The *quarantine* tracks
unreadable files. The *ballast* and the *start reserve* are files that are deleted when the disk is full.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

import structlog
import trio
from msgspec import Struct

from replication.runtime.environment import Environment
from replication.storage import snapshots
from replication.storage.damage import Damage, StorageFailed, StorageLocked
from replication.storage.disk_space import DiskSpace, Pressure
from replication.storage.flush import Flusher
from replication.storage.incarnation import next_incarnation
from replication.storage.log import GroupLog
from replication.storage.log_builder import still_damaged
from replication.storage.manifest import Manifest, ManifestWriter
from replication.storage.preflight import check_directory
from replication.storage.quarantine import Quarantine
from replication.storage.rebuild import LogBuilder
from replication.storage.recovery import RecoveredFiles, read_disk, truncate_wal_tail
from replication.storage.segment_cleaner import CompactionStats, Scrubber, SegmentCleaner
from replication.storage.segment_files import SegmentFiles
from replication.storage.settings import StorageSettings
from replication.storage.snapshot_install import InstallCoordinator
from replication.storage.snapshots import SnapshotFiles
from replication.storage.throttle import Throttle
from replication.storage.wal import Append, Done, Wal
from replication.storage.wal_format import CREATE, DELETE, encode_control_record
from replication.storage.watchdog import DiskWatchdog

__all__ = ["Pressure", "StorageFailed", "StorageLocked", "StorageSettings", "StorageStatistics", "Store"]

_logger = structlog.get_logger("plait.storage")

LOCK = "lock"
DELETED_IDS_MAX = 10_000
"""Most ids of deleted groups that are remembered, so that `create` can assert that none is reused."""
RECOVERY_FLUSH_DELAY_MS = 2_000
"""Delay before flushing a large WAL after a restart, so that Raft groups can start and provide snapshots."""


class StorageStatistics(Struct, frozen=True):
    """Storage totals across all groups of a node."""

    groups: int
    damaged_groups: int
    memory_bytes: int
    """Payload bytes of entries that are not flushed yet."""
    wal_files_waiting: int
    wal_syncs: int
    flushes: int
    segment_files: int
    segment_bytes: int
    segment_files_removed: int
    segment_files_rewritten: int
    snapshot_files: int


class StorageMetrics(Struct, frozen=True):
    """Storage metrics that can be collected in constant time."""

    free_bytes: int
    wal_syncs: int
    wal_bytes: int
    wal_sync_ns: int
    wal_sync_in_flight_ns: int
    """Duration so far of the WAL sync or file rotation in flight, or 0 if there is none."""
    wal_slow_syncs: int
    wal_files_waiting: int
    flushes: int
    segment_files: int
    snapshot_files: int
    compaction: CompactionStats


class Store:
    """The storage of one node. Create it with `Store.open`."""

    def __init__(self, environment: Environment, settings: StorageSettings) -> None:
        self._environment = environment
        self.settings = settings
        self.throttle = Throttle(environment.clock, settings.step_bytes, settings.shards)
        self._segment_files = SegmentFiles(environment)
        self._snapshot_files = SnapshotFiles(environment)
        self._quarantine = Quarantine(self._snapshot_files)
        self._manifest = ManifestWriter(environment, self._current_manifest)
        self._logs: dict[int, GroupLog] = {}
        self._running = False
        self._closed = False
        self._starts_without_room = False
        self._stopped = trio.Event()
        self._deleting: dict[int, GroupLog] = {}  # deletion not durable yet, so a crash may undo it
        self._deleted: dict[int, None] = {}
        self._touched: dict[int, dict[int, GroupLog]] = {}
        """The logs that wrote to each WAL file, by file number and then by group."""
        self._recovered: dict[int, None] = {}
        """The numbers of the unflushed WAL files that the previous process left."""
        self.incarnation = 0
        """Increases each time the directory is opened, starting at 1."""
        self.unattributed_loss: Damage | None = None
        """Set if records were lost and it is unknown which groups they were of. Whole groups may be missing."""

    @classmethod
    async def open(cls, environment: Environment, settings: StorageSettings | None = None) -> Store:
        """Lock and recover the data directory. Appends are queued until `run` starts.

        Raises StorageLocked if another process has the directory open. Raises StorageFailed on a disk error, or if
        the directory is incomplete or has a newer format.
        """
        store = cls(environment, settings or StorageSettings())
        offload = environment.tasks.offload
        try:
            await offload("wal", partial(environment.disk.lock, LOCK))
        except BlockingIOError:
            raise StorageLocked("another process has this data directory open; nothing was read")
        try:
            recovered = await offload("wal", store._read_disk)
            store._build(recovered)
            # Each WAL block has an *echo*: a list of the groups that wrote to the blocks just before it. If those
            # blocks are lost, the echo shows which groups are affected.
            await store._wal.start(recovered.first_block(), recovered.echo, is_small=store._starts_without_room)
            await offload("wal", partial(store._finish, recovered))
            await store._manifest.save()
        except StorageFailed:
            environment.disk.unlock(LOCK)
            raise
        except OSError as error:
            environment.disk.unlock(LOCK)
            raise StorageFailed(f"the data directory cannot be opened: {error}") from error
        store._report(recovered)
        return store

    def _read_disk(self) -> RecoveredFiles:
        manifest = check_directory(self._environment.disk)
        self._space = DiskSpace(self._environment.disk, self.settings)
        self._space.poll()
        # A new WAL file of the usual size must leave room for the start reserve.
        needed_bytes = self.settings.wal_file_bytes + 2 * self.settings.start_reserve_bytes
        self._starts_without_room = self._space.free_bytes < needed_bytes
        if self._starts_without_room:
            self._space.release_start_reserve()
        return read_disk(self._environment.disk, self._snapshot_files, self._segment_files, manifest)

    def _current_manifest(self) -> Manifest:
        unreadable_segments = {file.segment for file in self._quarantine.files if file.segment}
        # A retired snapshot is obsolete. A fresh segment belongs to a flush that is still running.
        current_snapshots = self._snapshot_files.files.keys() - self._snapshot_files.retired
        flushed_segments = self._segment_files.files.keys() - self._segment_files.fresh.keys()
        return Manifest(
            wal_number=self._wal.number,
            wal_size_bytes=self._wal.allocated_bytes,
            synced_seq=self._wal.synced_seq,
            snapshots=sorted(current_snapshots),
            segments=sorted(flushed_segments | unreadable_segments),
        )

    def _build(self, recovered: RecoveredFiles) -> None:
        environment = self._environment
        settings = self.settings
        self._wal = Wal(
            environment,
            settings,
            recovered.next_header,
            self._on_full,
            self._space.release_ballast,
            self._manifest.save,
        )
        self._wal.make_room = self._space.lend_start_reserve
        self._wal.lacks_room = lambda: self._flusher.lacks_room
        self.watchdog = DiskWatchdog(self._wal, settings)
        self.throttle.wal_bytes = lambda: self._wal.bytes_written
        self._space.wal_bytes = self.throttle.wal_bytes
        self.throttle.is_low_on_space = lambda: self.pressure in ("low", "critical")
        self.throttle.is_backlogged = self._is_backlogged
        self._installs = InstallCoordinator(environment, settings, self._segment_files, self._wal, self.throttle)
        self._flusher = Flusher(
            environment,
            settings,
            self._wal,
            self._segment_files,
            self._snapshot_files,
            self._installs,
            self._touched,
            self._space,
            self._manifest.save,
            self.throttle,
        )
        files = self._segment_files
        self._cleaner = SegmentCleaner(
            environment,
            settings,
            files,
            self._space,
            self._logs_with_data,
            self._wal,
            self._manifest.save,
            self.throttle,
        )
        self._scrubber = Scrubber(environment, settings, self._segment_files, self._logs, self.throttle)

    def _finish(self, recovered: RecoveredFiles) -> None:
        """Cut off the WAL's torn end, rebuild the groups' logs and count this start (blocking)."""
        truncate_wal_tail(self._environment.disk, recovered)
        self._space.restore_start_reserve()
        builder = LogBuilder(recovered, self._snapshot_files, self._segment_files, self._new_log)
        builder.build()
        for log in builder.logs.values():  # earlier read errors may have been transient
            files = self._segment_files, self._snapshot_files
            log.damages = [damage for damage in log.damages if still_damaged(log, damage, *files)]
        self._logs.update(builder.logs)
        self._deleted.update(builder.deleted)
        self._touched.update(builder.touched)
        self._flusher.full = [file.number for file in recovered.files]
        self._flusher.damaged = {file.number: None for file in recovered.files if file.damaged}
        self._recovered = dict.fromkeys(self._flusher.full)
        self.unattributed_loss = builder.unattributed_loss
        unreadable = {number: snapshots.file_name(number) for number in self._snapshot_files.unreadable}
        lost_segments = {number: damage.file for number, damage in recovered.lost_segments}
        self._quarantine.register(lost_segments, unreadable, builder.logs.values())
        self.incarnation = next_incarnation(self._environment.disk, self._wal.number)

    def _report(self, recovered: RecoveredFiles) -> None:
        """Log the torn writes and damage that recovery found."""
        if recovered.torn_file is not None:
            _logger.warning("a torn write at the end of the log was cut off", file=recovered.torn_file)
        for log in self._logs.values():
            if log.damage is not None:
                _logger.error("storage is damaged", group=log.group, damage=str(log.damage))

    # ---- groups

    def groups(self) -> Sequence[int]:
        """Return the ids of all groups, including damaged ones."""
        return list(self._logs)

    def has(self, group: int) -> bool:
        return group in self._logs

    def was_deleted(self, group: int) -> bool:
        """Return whether an id is known to have been used, so that `create` refuses it."""
        return group in self._deleted

    def log(self, group: int) -> GroupLog:
        """Return a group's log. Raises KeyError for an unknown group."""
        return self._logs[group]

    def create(self, group: int) -> GroupLog:
        """Create a log under an id that was never used. The log is durable once its first append is."""
        assert group not in self._logs, "the group already exists"
        assert group not in self._deleted, "the id of a deleted group is never used again"
        log = self._new_log(group)
        self._logs[group] = log
        self._wal.defer(Append(log, [encode_control_record(CREATE, group)], records=1))
        return log

    def suspect_loss(self, log: GroupLog) -> None:
        """Mark an empty log as lost for good, if recovery has found a loss that may have taken all of it."""
        if self.unattributed_loss is not None and log.last_index == 0 and not log.damages:
            log.record_damage(self.unattributed_loss)
            self._installs.request_snapshot(log)  # its flush stores the damage

    def delete(self, group: int, done: Done) -> None:
        """Delete a group and its data. Raises KeyError for an unknown group.

        `done` is called when the deletion is durable or has failed.
        """
        log = self._logs.pop(group)
        self._deleting[group] = log
        log.deleted = True
        # The log object lives until the next flush, and must not keep the group's other objects alive.
        log.source = None
        log.has_stalled_follower = None
        log.on_damage = None
        log.fail_over = None
        log.first_needed = None
        log.is_up_to_date = None
        log.compact_entry = None
        if len(self._deleted) >= DELETED_IDS_MAX:
            self._deleted.clear()
        self._deleted[group] = None
        self._installs.forget(log)

        def deleted(error: Exception | None) -> None:
            if error is None:
                del self._deleting[group]
                self._segment_files.changed = True
            done(error)

        self._wal.append(
            Append(log, [encode_control_record(DELETE, group)], records=1, done=deleted, deletes=True)
        )

    # ---- status

    @property
    def pressure(self) -> Pressure:
        """Disk pressure: "busy" when writing or flushing lags, "low" or "critical" when space runs out.

        The store does not reject appends under pressure, so admission control must check this first.
        """
        if self.is_full:
            return "critical"
        if self._space.pressure != "none":
            return self._space.pressure
        # Count the full WAL files that await their flush, except those that the previous process left.
        waiting = sum(1 for number in self._flusher.full if number not in self._recovered)
        return "busy" if waiting > self.settings.wal_files_waiting_max or self.watchdog.backlogged else "none"

    @property
    def is_full(self) -> bool:
        """Whether the disk has no room for the next WAL file, or for a flush."""
        return self._wal.disk_full or self._flusher.out_of_space

    @property
    def is_nearly_full(self) -> bool:
        """Whether further messages would take the room that storage needs to free space."""
        return self._space.is_nearly_full

    def _is_backlogged(self) -> bool:
        """Return whether WAL writes or flushes have fallen far behind."""
        if self._wal.queued_bytes >= self.settings.wal_backlog_bytes:
            return True
        is_flush_far_behind = len(self._flusher.full) > 2 * self.settings.wal_files_waiting_max
        return is_flush_far_behind and self.pressure == "busy"

    @property
    def low_space_bytes(self) -> int:
        return self._space.low_bytes

    def set_space_thresholds(self, low_bytes: int, critical_bytes: int) -> None:
        """Set the free space thresholds for "low" and "critical" pressure, effective from the next check."""
        self._space.low_bytes = low_bytes
        self._space.critical_bytes = critical_bytes

    def stagger_rotation(self, node_id: int) -> None:
        """Make this node's WAL files fill up at other times than those of its peers."""
        self._wal.stagger(node_id)

    def keep_wal_files(self, allowed: Callable[[], bool]) -> None:
        """Let full WAL files become segments while `allowed`. Releases before feature level 7 cannot read them."""
        self._flusher.may_keep_wal_files = allowed

    @property
    def failure(self) -> str:
        """The disk failure that stopped writes, or an empty string if healthy or closed cleanly."""
        return str(self._wal.failed) if self._wal.failed is not None and not self._wal.closed else ""

    def metrics(self, now_ns: int) -> StorageMetrics:
        wal = self._wal
        in_flight_ns = now_ns - wal.sync_began_ns if wal.sync_began_ns else 0
        return StorageMetrics(
            free_bytes=self._space.free_bytes,
            wal_syncs=wal.blocks_written,
            wal_bytes=wal.bytes_written,
            wal_sync_ns=wal.sync_ns,
            wal_sync_in_flight_ns=max(in_flight_ns, self.watchdog.waited_ms * 1_000_000),
            wal_slow_syncs=wal.slow_syncs,
            wal_files_waiting=len(self._flusher.full),
            flushes=self._flusher.flushes,
            segment_files=len(self._segment_files.files),
            snapshot_files=len(self._snapshot_files.files),
            compaction=self._cleaner.compaction,
        )

    @property
    def segment_bytes(self) -> int:
        return sum(file.size_bytes for file in self._segment_files.files.values())

    def statistics(self) -> StorageStatistics:
        """Compute storage totals. The cost is linear in the number of groups."""
        logs = self._logs.values()
        return StorageStatistics(
            groups=len(self._logs),
            damaged_groups=sum(1 for log in logs if log.damage is not None),
            memory_bytes=sum(log.tail.size_bytes for log in logs),
            wal_files_waiting=len(self._flusher.full),
            wal_syncs=self._wal.blocks_written,
            flushes=self._flusher.flushes,
            segment_files=len(self._segment_files.files),
            segment_bytes=self.segment_bytes,
            segment_files_removed=self._cleaner.compaction.removed,
            segment_files_rewritten=self._cleaner.compaction.rewritten,
            snapshot_files=len(self._snapshot_files.files),
        )

    # ---- background work

    async def run(self) -> None:
        """Write, flush and compact until closed. Raises StorageFailed on a disk error; the node must then exit."""
        if self._closed:
            return
        self._running = True
        try:
            async with trio.open_nursery() as nursery:
                for work in (self._wal.keep_spare, self._flusher.run, self._maintain, self._scrubber.run):
                    nursery.start_soon(self._guarded, work)
                await self._wal.run()
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as errors:
            failed, others = errors.split(StorageFailed)
            if others is not None:
                raise
            assert failed is not None, "an exception group cannot be empty"
            error = _first(failed)
            raise error from error.__cause__  # keeps its own cause, and hides the exception group
        finally:
            self._stopped.set()

    async def close(self, before_unlock: Callable[[], Awaitable[None]] | None = None) -> None:
        """Write pending appends, close the WAL, wait for `run` to return and unlock the directory.

        `before_unlock` runs after the last write, if all writes have succeeded.
        """
        self._closed = True
        await self._wal.close()
        if self._running:
            await self._stopped.wait()
        if self._wal.closed:
            with suppress(OSError):  # all data is synced, and the next start rewrites the manifest
                await self._manifest.save()
            if before_unlock is not None:
                await before_unlock()
        await self._segment_files.close()
        await self._environment.tasks.offload("wal", partial(self._environment.disk.unlock, LOCK))

    async def flush(self) -> None:
        """Flush all full log files, and return when none is left (for tests and tools)."""
        self._flusher.trigger()
        await self._flusher.idle.wait()

    async def clean(self) -> None:
        """Run one segment cleaner pass now. Raises StorageFailed."""
        await self._cleaner.clean()

    async def scrub(self, group: int) -> None:
        """Verify a group's segment data now and record any corruption as damage."""
        await self._scrubber.scrub(group)

    async def _guarded(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run background work. If storage fails, raise the WAL's first failure, or nothing after a clean close."""
        try:
            await work()
        except StorageFailed:
            if self._wal.closed:
                return  # shutdown interrupted a flush, which is repeated after the restart
            if self._wal.failed is None:
                raise
            raise self._wal.failed

    async def _maintain(self) -> None:
        clock = self._environment.clock
        for log in self._logs.values():
            self._flusher.schedule.update(log)
        if self._needs_early_flush():
            await clock.sleep_ms(RECOVERY_FLUSH_DELAY_MS)
            self._flusher.trigger()
        while True:
            await clock.sleep_ms(self.settings.janitor_interval_ms)
            try:
                await self._environment.tasks.offload("wal-files", self._space.poll)
                await self._manifest.save()
            except OSError as error:
                raise self._wal.fail(error)
            # A log's old entries can be deleted only once a snapshot covers them, so force those that are overdue.
            for log in self._flusher.schedule.overdue(low_space=self._space.pressure != "none"):
                self._installs.request_snapshot(log)
            if self._space.pressure != "none":
                self._flusher.trigger()  # the WAL files from before a restart may hold only removed messages
            if self._cleaner.is_due:
                await self._cleaner.clean()
            await self._set_aside()

    async def _set_aside(self) -> None:
        """Rename the unreadable files that no log depends on any more."""
        if not self._quarantine.files:
            return
        unneeded = self._quarantine.unneeded({log.group: log for log in self._logs_with_data()})
        if unneeded:
            work = partial(self._quarantine.set_aside, self._environment.disk, unneeded)
            try:
                await self._environment.tasks.offload("wal-files", work)
            except OSError as error:
                raise self._wal.fail(error)
            self._quarantine.forget(unneeded)

    def _needs_early_flush(self) -> bool:
        """Return whether the previous process left enough unflushed data to be worth an early flush."""
        entries = sum(log.tail.entries for log in self._logs.values())
        return (
            len(self._recovered) > self.settings.wal_files_waiting_max or entries > self.settings.wal_file_entries
        )

    def _logs_with_data(self) -> list[GroupLog]:
        """Return the logs whose files must be kept, including those whose deletion is not durable yet."""
        return [*self._logs.values(), *self._deleting.values()]

    def _new_log(self, group: int) -> GroupLog:
        return GroupLog(group, self._wal, self._segment_files, self._snapshot_files, self._installs, self._touch)

    def _touch(self, number: int, log: GroupLog) -> None:
        self._touched.setdefault(number, {})[log.group] = log

    def _on_full(self, number: int) -> None:
        self._flusher.add(number)


def _first(errors: BaseExceptionGroup[StorageFailed]) -> StorageFailed:
    error: BaseException = errors
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    assert isinstance(error, StorageFailed), "the exception group must contain only StorageFailed"
    return error
