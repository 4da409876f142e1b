"""Atomically replaces the start of a log with a snapshot and live entries received from the leader.

Entries are staged in temporary segment files. `commit` rotates the WAL, and the install takes effect when the
resulting flush's snapshot file is durable. After an earlier crash, recovery finds the old log and deletes the
staged files.

Intact local entries are reused. Entries that are damaged or may conflict with the leader's log are hidden in the
same atomic step.

Terms:
- All Raft groups of a node share one write-ahead log (WAL). A *flush* moves the entries of its closed files into
  segment files, and writes a snapshot file. `through` is the number of the last WAL file in a flush.
- A section's *sequence* tells it apart from the group's other sections in the same flush.
- *Live* entries have messages that are still needed, so they are kept although the snapshot covers them.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from functools import partial

import trio

from plait.wire.errors import StorageFull
from replication.machine.interface import Entry, Range
from replication.runtime.environment import DISK_FULL, Environment
from replication.storage.damage import INDEX_UNKNOWN, Damage, InstallRefused, StorageFailed
from replication.storage.diverged import keep_copy
from replication.storage.log import GroupLog
from replication.storage.ranges import overlaps, range_of, within, without
from replication.storage.segment_files import SegmentFiles
from replication.storage.segment_writer import NewSegment
from replication.storage.segments import Section
from replication.storage.settings import StorageSettings
from replication.storage.snapshots import SnapshotRow, TruncatedRange
from replication.storage.throttle import TRANSFER_LOAD_PERCENT, Job, Throttle
from replication.storage.wal import Append, Wal
from replication.storage.wal_format import TOUCH, encode_control_record

THREAD_QUEUE = "install"
STAGE_FILE_BYTES = 64 << 20
"""Size at which a new staging file is started, because compaction works on whole files."""
STAGE_CHUNK_BYTES = 1 << 20
"""Payload bytes written per thread call. Kept small because encoding holds the GIL."""


class SnapshotInstall:
    """One snapshot install in progress, created by `GroupLog.begin_install`.

    Calls must not overlap. During `commit`, the log must not be truncated and may append only hard states.
    """

    def __init__(
        self, coordinator: InstallCoordinator, log: GroupLog, index: int, term: int, agreed_index: int
    ) -> None:
        self.index = index
        self.term = term
        self.files: list[NewSegment] = []
        """Temporary segment files with the entries received so far, in index order."""
        self.state: bytes | None = None
        self.live: Sequence[Range] | None = None
        self.committing = False
        self.staged_bytes = 0
        self.last_staged = 0
        """Index of the last received entry that was written to a temporary file."""
        self.next_offset: int | None = None
        """The message offset at which the download continues, or None if no entry was received yet."""
        self.broken = False
        """Whether the staged files are unusable, for example after a disk error."""
        self.in_flush = False
        """Whether a flush is writing this install. If so, only that flush may reject it."""
        self.job = Job(coordinator.throttle, TRANSFER_LOAD_PERCENT, coordinator.throttle.is_hurried)
        self._coordinator = coordinator
        self._log = log
        self._agreed_index = agreed_index  # the caller knows that the log matches the leader's up to here
        self._known_damage = tuple(log.damages)
        # The unreadable segment files whose data this install restores.
        self._repaired = [damage.segment for damage in self._known_damage if damage.segment]
        self._matches_through = self._matching_index()  # local entries up to this index match the leader's
        self.present = self._present()
        """Index ranges whose live entries are intact locally and need not be fetched."""
        self._section_starts: list[int] = []  # first index of each staged section
        self._last_offset = 0
        self._wal_number: int | None = None  # the WAL file whose flush commits this install
        self._ended = trio.Event()
        self._error: Exception | None = None
        self._on_installed: Callable[[], None] = lambda: None

    # ---- local entries

    @property
    def keeps_suffix(self) -> bool:
        """Whether the log contains the snapshot's last entry, so that later entries are kept."""
        return self._matches_through == self.index

    def has(self, index: int) -> bool:
        """Return whether the entry at `index` is already staged or need not be fetched."""
        return index <= self.last_staged or range_of(self.present, index) is not None

    def _matching_index(self) -> int:
        """Return the index up to which the local log matches the leader's."""
        log = self._log
        if log.damage_kind == "lost":  # acknowledged entries may be gone, so none of the log is trusted
            return 0
        agreed = min(self._agreed_index, self.index, log.last_index)
        # By Raft's log matching rule, the same term at the snapshot's index means that all entries up to it match.
        return self.index if log.term_at(self.index) == self.term else agreed

    def _present(self) -> list[Range]:
        intact: list[Range] = [(1, self._matches_through)] if self._matches_through else []
        for damage in self._known_damage:
            intact = without(intact, damage.first_index, damage.last_index)
        return intact

    # ---- staging

    async def add(self, entries: Sequence[Entry]) -> None:
        """Stage entries in index order, skipping those already present. Gaps are allowed.

        Raises StorageFailed, InstallRefused or StorageFull. After StorageFull, the caller must call `abandon`.
        """
        fresh = [entry for entry in entries if not self.has(entry.index)]
        chunk: list[Entry] = []
        size_bytes = 0
        for entry in fresh:
            if entry.index > self.index:
                raise InstallRefused(f"entry {entry.index} is after the snapshot at {self.index}")
            chunk.append(entry)
            size_bytes += len(entry.payload)
            if size_bytes >= STAGE_CHUNK_BYTES:
                await self._stage(chunk, size_bytes)
                chunk = []
                size_bytes = 0
        if chunk:
            await self._stage(chunk, size_bytes)

    async def _stage(self, entries: list[Entry], size_bytes: int) -> None:
        self._check()  # `abandon` would not delete files created after it ran
        full_file: NewSegment | None = None
        if self.files and self.files[-1].size_bytes >= STAGE_FILE_BYTES:
            full_file = self.files[-1]
        if not self.files or full_file is not None:
            self.files.append(self._coordinator.new_file(self.job))
        runs = self._runs(entries, starts_section=full_file is not None)
        await self._offload(partial(_write, full_file, self.files[-1], self._log.group, runs))
        self.last_staged = entries[-1].index
        self.next_offset = max(entry.base_offset + entry.record_count for entry in entries)
        self.staged_bytes += size_bytes

    def _runs(self, entries: list[Entry], *, starts_section: bool) -> list[tuple[int, list[Entry]]]:
        """Split received entries into sections wherever local ones lie between. Return (sequence, entries).

        With `starts_section`, the first entry starts a new section in any case.

        Sequences follow the index order: the received sections get 1, 3, 5 and so on. That leaves the even numbers
        for the local entries before, between and after them (`sequence_of`).
        """
        runs: dict[int, list[Entry]] = {}
        previous_index = self.last_staged
        for entry in entries:
            if (
                starts_section
                or not self._section_starts
                or overlaps(self.present, previous_index + 1, entry.index - 1)
            ):
                self._section_starts.append(entry.index)
                starts_section = False
            sequence = 2 * len(self._section_starts) - 1
            runs.setdefault(sequence, []).append(entry)
            previous_index = entry.index
        return list(runs.items())

    async def _offload(self, work: Callable[[], None]) -> None:
        try:
            with trio.CancelScope(shield=True):  # cancellation would leave the staged contents unknown
                await self._coordinator.offload(work)
                if self.files:
                    await self.files[-1].drain()
        except OSError as error:
            self.broken = True
            if error.errno not in DISK_FULL:
                raise self._coordinator.fail(error)
            raise StorageFull("not enough disk space to receive the snapshot; nothing was changed")

    async def abandon(self) -> None:
        """Abort the install and delete its staged files. Must not be called during `commit`."""
        assert not self.committing, "an install that is being committed cannot be abandoned"
        if self._log.install is self:
            self._log.install = None
        self.broken = True
        files = self.files
        self.files = []
        if self._coordinator.failed is not None:
            return  # recovery deletes the files
        try:
            for file in files:
                await file.abandon()
        except OSError as error:
            raise self._coordinator.fail(error)

    # ---- commit

    async def commit(
        self,
        state: bytes,
        live: Sequence[Range] | None,
        last_offset: int,
        on_installed: Callable[[], None] = lambda: None,
    ) -> None:
        """Durably replace the log up to the snapshot's index. Waits for a flush and cannot be cancelled.

        `live` lists the offsets still needed, or is None for all. `last_offset` is the last offset in the leader's
        log. `on_installed` runs atomically with the switch.

        StorageFull and InstallRefused abandon the install and leave the log unchanged. After StorageFailed, the
        outcome is unknown until recovery.
        """
        self._check()
        self.state = state
        self.live = live
        self._last_offset = last_offset
        self._on_installed = on_installed
        with trio.CancelScope(shield=True):
            try:
                await self._offload(partial(_sync, self.files[-1:]))  # `_write` has synced the earlier files
                self._check()
                self.committing = True
                self._coordinator.submit(self._log, self)
                await self._ended.wait()
                if self._error is not None:
                    raise self._error
            except (StorageFull, StorageFailed, InstallRefused):
                self.committing = False
                await self.abandon()
                raise

    def _check(self) -> None:
        if self._log.deleted:
            raise InstallRefused(f"group {self._log.group} was deleted")
        if self.broken or self._log.install is not self:
            raise InstallRefused("this install was abandoned")
        if self._coordinator.failed is not None:
            raise self._coordinator.failed

    def on_written(self, number: int) -> None:
        """Record the WAL file whose flush will commit this install."""
        self._wal_number = number

    def due(self, through: int) -> bool:
        """Return whether flushing WAL files up to `through` installs this snapshot.

        If the log has a newer snapshot by now, this also ends the install with InstallRefused.
        """
        if self._ended.is_set() or self._wal_number is None or self._wal_number > through:
            return False
        if self.index < self._log.snapshot_index:
            self._coordinator.remove(self)
            self.end(InstallRefused(f"the log already has a newer snapshot at {self._log.snapshot_index}"))
            return False
        return True

    def end(self, error: Exception | None) -> None:
        """Wake `commit` with success or an error."""
        self._error = error
        self._ended.set()

    def surviving_entries(self, through: int) -> list[Entry]:
        """Return the entries in WAL files up to `through` that survive the install."""
        entries = self._log.tail.entries_through(through)
        kept = [*self.present, (self.index + 1, INDEX_UNKNOWN)] if self.keeps_suffix else self.present
        surviving: list[Entry] = []
        for first, last in kept:
            start = bisect_left(entries, first, key=lambda entry: entry.index)
            surviving += entries[start : bisect_right(entries, last, key=lambda entry: entry.index)]
        return surviving

    def sequence_of(self, entry: Entry) -> int:
        """Return the `Section.sequence` for a kept local entry. It is even; received entries get odd ones."""
        return 2 * bisect_right(self._section_starts, entry.index)

    def row(self, through: int) -> SnapshotRow:
        """Return the group's metadata for snapshot file `through`, and mark this install as being flushed."""
        self.in_flush = True
        log = self._log
        if self.keeps_suffix:
            last_index, last_term = log.last_before(through)
            offset = max(self._last_offset, log.last_offset)
        else:
            last_index = self.index
            last_term = self.term
            offset = self._last_offset
        return SnapshotRow(
            log.group,
            log.hard_state,
            has_state=True,
            index=self.index,
            term=self.term,
            last_offset=offset,
            last_index=last_index,
            last_term=last_term,
            truncated_ranges=self._truncated_ranges(through),
            damages=self._damages_left(),
            repaired=tuple(sorted({*log.repaired, *self._repaired})),
        )

    def apply(self, row: SnapshotRow, sections: Sequence[Section]) -> None:
        """Switch the log to the snapshot once the snapshot file is durable."""
        self._log.switch_to_snapshot(row, self._damages_left(), sections, keeps_suffix=self.keeps_suffix)

    def complete(self) -> None:
        """Report success after the log has been fully updated."""
        self._coordinator.remove(self)
        self.end(None)
        self._on_installed()

    def _truncated_ranges(self, through: int) -> tuple[TruncatedRange, ...]:
        """Return the index ranges to ignore in older segments because they were truncated or replaced.

        A range covers the entries after its `index`, up to its `last`. Without `last`, it has no end. It applies
        only to the sections that were flushed from WAL files up to its `through`.
        """
        previous_wal = through - 1  # the new ranges must not hide the sections that this flush writes
        cuts = list(self._log.truncated_ranges)
        if not self.keeps_suffix:
            # The new range hides all entries after the last matching index. An old range is still needed only if
            # it applies to later WAL files, or begins at an earlier index.
            cuts = [cut for cut in cuts if cut.through > previous_wal or cut.index < self._matches_through]
            cuts.append(TruncatedRange(through=previous_wal, index=self._matches_through))
        damaged = [(damage.first_index, damage.last_index) for damage in self._known_damage]
        for first, last in within(damaged, 1, self._matches_through):  # the leader's entries replace these
            cuts.append(TruncatedRange(through=previous_wal, index=first - 1, last=last))
        return tuple(cuts)

    def _damages_left(self) -> tuple[Damage, ...]:
        """Return the damage that remains: ranges after the snapshot, and any found since the install began."""
        remaining: list[Damage] = []
        for damage in self._log.damages:
            if damage not in self._known_damage:  # found during the install: it remains if its entries do
                if self.keeps_suffix or damage.first_index <= self._matches_through:
                    remaining.append(damage)
            elif self.keeps_suffix and damage.last_index > self.index:  # repaired only up to the snapshot
                remaining.append(damage.after(self.index))
        return tuple(remaining)

    def can_resume(self, previous: SnapshotInstall) -> bool:
        """Return whether this install can reuse the files staged by an earlier attempt."""
        if previous.broken or previous.committing or previous.last_staged > self.index:
            return False
        # The staged files lack the entries that were present locally, so those must still be the same ones.
        end = previous.last_staged
        return within(previous.present, 1, end) == within(self.present, 1, end)

    def resume(self, previous: SnapshotInstall) -> None:
        """Take over the files staged by an earlier attempt."""
        self.files = previous.files
        previous.files = []
        self.job = previous.job
        self.staged_bytes = previous.staged_bytes
        self.last_staged = previous.last_staged
        self.next_offset = previous.next_offset
        self._section_starts = previous._section_starts
        previous.broken = True


class InstallCoordinator:
    """Coordinates a node's snapshot installs and forced snapshots with WAL flushes."""

    def __init__(
        self,
        environment: Environment,
        settings: StorageSettings,
        segment_files: SegmentFiles,
        wal: Wal,
        throttle: Throttle,
    ) -> None:
        self.throttle = throttle
        self._environment = environment
        self._settings = settings
        self._segment_files = segment_files
        self._wal = wal
        self._waiting: list[SnapshotInstall] = []
        self._flush_waiters: list[tuple[int, trio.Event]] = []  # (WAL file number, set when it is flushed)
        self._stopped = False
        self._is_flush_stuck = False  # whether the last flush ran out of space
        wal.on_disk_full = self.on_disk_full

    @property
    def failed(self) -> StorageFailed | None:
        """The error that stopped the WAL, if any."""
        return self._wal.failed

    def begin(self, log: GroupLog, index: int, term: int, agreed_index: int) -> SnapshotInstall:
        """Start an install, reusing an earlier attempt's staged files if possible. Raises InstallRefused."""
        previous = log.install
        if previous is not None and previous.committing:
            raise InstallRefused("another snapshot is being installed")
        if index < log.snapshot_index or (index == log.snapshot_index and log.damage is None):
            raise InstallRefused(f"the log has a snapshot at {log.snapshot_index}, which is not before {index}")
        # The log is known to match the leader's only up to `agreed_index`. If it goes on beyond the snapshot, its
        # term at `index` decides whether that suffix is kept. If damage hides the term, the suffix is discarded.
        would_discard_suffix = log.term_at(index) is None and agreed_index < index < log.last_index
        if would_discard_suffix:
            # A matching suffix has no term older than the snapshot's. A "lost" log is not trusted at all.
            suffix_may_match = term <= log.last_term and log.damage_kind != "lost"
            if suffix_may_match:  # this replica may have acknowledged those entries
                raise InstallRefused(
                    f"damage prevents checking whether the entries after {index} match the leader's log"
                )
        install = SnapshotInstall(self, log, index, term, agreed_index)
        log.install = install
        if previous is not None:
            if install.can_resume(previous):
                install.resume(previous)
            else:
                self._environment.tasks.spawn("install/abandon", previous.abandon)
        return install

    def forget(self, log: GroupLog) -> None:
        """Abandon the install of a deleted group, unless it is already committing."""
        if log.install is not None and not log.install.committing:
            self._environment.tasks.spawn("install/abandon", log.install.abandon)

    def request_snapshot(self, log: GroupLog) -> trio.Event:
        """Force a flush that snapshots `log`. The event is set when the flush has ended or cannot run."""
        flush_ended = trio.Event()
        log.snapshot_requested = True
        self._sync_and_rotate(
            log, lambda number: self._flush_waiters.append((number, flush_ended)), flush_ended.set
        )
        return flush_ended

    async def snapshot_now(self, log: GroupLog) -> None:
        """Force a flush that includes `log` and wait for it. Raises StorageFull or StorageFailed."""
        await self.request_snapshot(log).wait()
        if self._wal.failed is not None:
            raise self._wal.failed
        if self._wal.disk_full and (log.snapshot_requested or self._is_flush_stuck):
            raise _disk_full_error()

    def submit(self, log: GroupLog, install: SnapshotInstall) -> None:
        """Queue an install and trigger the flush that commits it."""
        self._waiting.append(install)
        self._sync_and_rotate(
            log, install.on_written, lambda: self._reject(self._wal.failed or _disk_full_error(), [install])
        )

    def remove(self, install: SnapshotInstall) -> None:
        self._waiting.remove(install)

    def _sync_and_rotate(self, log: GroupLog, written: Callable[[int], None], reject: Callable[[], None]) -> None:
        """Sync the log's pending appends, pass the WAL file's number to `written`, then rotate the file."""

        def done(error: Exception | None) -> None:
            if error is not None or self._stopped:
                reject()
                return
            number = self._wal.number
            written(number)
            self._wal.rotate(number)

        # While no flush fits on the disk, each further rotation would only use up room.
        is_futile = self._wal.disk_full and self._is_flush_stuck and not self._wal.has_unused_room
        if not self._wal.can_rotate or is_futile or self._stopped:
            reject()
            return
        # A TOUCH record changes nothing, but makes the file's flush include this group.
        self._wal.append(Append(log, [encode_control_record(TOUCH, log.group)], records=1, done=done))

    def on_flushed(self, through: int) -> None:
        """Wake the callers waiting for the flush of WAL files up to `through`."""
        self._is_flush_stuck = False
        # The flush has completed every install that was due, except those of deleted groups.
        for install in [install for install in self._waiting if install.due(through)]:
            self.remove(install)
            install.end(InstallRefused("the group was deleted"))
        for number, flush_ended in list(self._flush_waiters):
            if number <= through:
                self._flush_waiters.remove((number, flush_ended))
                flush_ended.set()

    def on_disk_full(self) -> None:
        """Reject the queued installs that are not being flushed, because the disk is full."""
        self._reject(_disk_full_error(), [install for install in self._waiting if not install.in_flush])

    def flush_failed(self) -> None:
        """Reject all queued installs after a flush ran out of disk space."""
        self._is_flush_stuck = True
        self._reject(_disk_full_error(), self._waiting)

    def stop(self) -> None:
        """Reject all queued and future installs because the flusher has stopped."""
        self._stopped = True
        self._reject(self._wal.failed or StorageFailed("the store was closed"), self._waiting)

    def _reject(self, error: Exception, installs: Sequence[SnapshotInstall]) -> None:
        """Fail the given installs, skipping any already rejected, and wake all callers waiting for a flush."""
        for install in [install for install in installs if install in self._waiting]:
            self.remove(install)
            install.end(error)
        flushes = self._flush_waiters
        self._flush_waiters = []
        for _, flush_ended in flushes:
            flush_ended.set()

    def new_file(self, job: Job) -> NewSegment:
        return NewSegment(self._environment, self._settings, self._segment_files, THREAD_QUEUE, job)

    async def offload(self, work: Callable[[], None]) -> None:
        await self._environment.tasks.offload(THREAD_QUEUE, work)

    async def keep_copy(self, raft_group: int, index: int, state: bytes | None, files: Sequence[str]) -> None:
        """Keep what an install is about to replace. Raises OSError."""
        await self.offload(partial(keep_copy, self._environment.disk, raft_group, index, state, files))

    def fail(self, error: OSError) -> StorageFailed:
        """Report a fatal disk error and return the exception to raise."""
        return self._wal.fail(error)


def _disk_full_error() -> StorageFull:
    return StorageFull("not enough disk space to install or take a snapshot; nothing was changed")


def _write(full: NewSegment | None, new: NewSegment, group: int, runs: list[tuple[int, list[Entry]]]) -> None:
    if full is not None:
        full.sync()
    for sequence, entries in runs:
        new.add(group, origin=0, entries=entries, sequence=sequence)  # the flush that commits it sets the origin


def _sync(files: Sequence[NewSegment]) -> None:
    for file in files:
        file.sync()
