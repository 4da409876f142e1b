"""Segment compaction and scrubbing: deletes dead files, merges small ones and rewrites mostly dead ones.

A segment file is deleted only when each of its sections is dead or has been durably copied.

A section is dead if its group is deleted, or if a durable snapshot covers it and none of its offsets is live.
A rewritten section keeps its identity (`Section.key`); if both copies survive a crash, the higher file number
wins. A *retired* file is marked for deletion. Setting `SegmentFiles.changed` asks for another pass.

`GroupLog.compact_entry`, if set, also removes dead records within entries. Each section stores how many records
were live when it was written, and is rewritten only after most of those die. This bounds write amplification.

A flush can keep a write-ahead log (WAL) file as a segment, which saves copying its large payloads (kept_wal.py).
A section's `wal_bytes` is the size of those payloads. Such a file mixes large sections of several groups. If only
some of them die, the file is *split*: each remaining large section is copied to a file of its own.

A rewrite needs room before it frees any. On a disk that lacks it, the cleaner borrows the space of the ballast and
of the next WAL file.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial

from msgspec import Struct

from replication.machine.interface import Entry, Range
from replication.machine.time_slice import TimeSlice
from replication.runtime.environment import DISK_FULL, Environment
from replication.storage.disk_space import DiskSpace, Pressure
from replication.storage.flush import is_needed
from replication.storage.log import CompactEntry, GroupLog
from replication.storage.ranges import count_within, overlaps
from replication.storage.segment_files import SegmentFiles
from replication.storage.segment_reader import CorruptEntries
from replication.storage.segment_writer import NewSegment
from replication.storage.segments import Section
from replication.storage.settings import StorageSettings
from replication.storage.stretches import Stretch
from replication.storage.throttle import COMPACTION_LOAD_PERCENT, Job, Throttle
from replication.storage.wal import Wal

THREAD_QUEUE = "compaction"
READ_BYTES = 512 * 1024
"""Bytes per read during compaction."""
COMPACT_FILES_MAX = 64
"""Maximum files merged in one compaction."""
COMPACT_BYTES_MAX = 16 << 20
"""Maximum estimated live bytes per compaction. A larger file is compacted alone."""
COMPACT_READ_BYTES_MAX = 64 << 20
"""Maximum total input size per compaction. A larger file is compacted alone."""
COMPACT_SPACE_PERCENT = 25
"""Share of the free disk space that a compaction's output may use."""
LOW_SPACE_DEAD_PERCENT = 20
"""While space is low, this share of dead sections is enough for a rewrite. Moved replicas leave such sections."""
FULL_DISK_SPACE_PERCENT = 90
"""Replaces COMPACT_SPACE_PERCENT if space is low and no file fits otherwise. It includes the borrowed space."""
FULL_DISK_DEAD_PERCENT = 5
"""While space is critical, this share of dead bytes is enough for a rewrite."""
SMALL_FILE_BYTES = 256 * 1024
"""Size under which files are merged once there are SMALL_FILES_MAX of them."""
SMALL_FILES_MAX = 16
"""Number of small files that triggers a merge."""
SURVEY_PAUSE_US = 100
"""Pause between two searches for dead data, per segment section. Keeps their CPU time to a few percent."""
SURVEY_RANGES = 1_000
"""Number of needed offset ranges from which a log's size estimate runs in a thread, not on the event loop."""


class CompactionStats(Struct):
    removed: int = 0
    """Number of segment files deleted."""
    rewritten: int = 0
    """Number of segment files whose live entries were copied to a new file."""
    read_bytes: int = 0
    written_bytes: int = 0
    segment_bytes: int = 0
    """Total size of all segments at the last pass."""
    live_bytes: int = 0
    """Estimated segment bytes that are still needed."""


class OutOfSpace(Exception):
    """The compaction output exceeded its share of the free disk space."""


class SegmentCleaner:
    """Deletes and compacts segment files. The store calls `clean` periodically."""

    def __init__(
        self,
        environment: Environment,
        settings: StorageSettings,
        segment_files: SegmentFiles,
        space: DiskSpace,
        logs: Callable[[], list[GroupLog]],
        wal: Wal,
        save_manifest: Callable[[], Awaitable[None]],
        throttle: Throttle,
    ) -> None:
        self._new_job = partial(Job, throttle, COMPACTION_LOAD_PERCENT, throttle.is_low_on_space)
        self._environment = environment
        self._settings = settings
        self._files = segment_files
        self._space = space
        self._logs = logs
        self._wal = wal
        self._save_manifest = save_manifest
        self._damaged: dict[int, None] = {}  # corrupt files, kept unchanged for inspection
        # These three are keyed by file number.
        self._failed_at_bytes: dict[int, int] = {}  # the output size at which its compaction ran out of space
        self._split_due_ns: dict[int, int] = {}  # when to split it, if it was a WAL file
        self._used_bytes: dict[int, int] = {}  # the full size of its sections that still have something live
        self._pressure: Pressure = "none"  # at the last pass
        self._full_disk_budget_bytes = 0  # the room for the running rewrite, if it may use more than its share
        self.compaction = CompactionStats()
        self._next_pass_ns = 0
        self._polled_ns = 0

    @property
    def is_due(self) -> bool:
        """Whether a periodic pass should run. Passes are rarer with many sections, unless space is low."""
        return self._space.pressure != "none" or self._environment.clock.monotonic_ns() >= self._next_pass_ns

    async def clean(self) -> None:
        """Run one pass of deletion and compaction. Raises StorageFailed."""
        if self._space.pressure not in ("none", self._pressure):  # more files may be worth rewriting now
            self._files.changed = True
        self._pressure = self._space.pressure
        if not self._files.changed and not self._files.retired:
            return
        self._files.changed = False
        try:
            live_bytes = await self._survey()
            await self._remove_retired()
            self._polled_ns = self._environment.clock.monotonic_ns()
            while chosen := self._choose(live_bytes):
                await self._rewrite(chosen)
                await self._remove_retired()
                if self.is_due:  # it is time for the next pass, which continues with new estimates
                    return
                for number in chosen:
                    del live_bytes[number]
            if self._pressure != "none":
                await self._rewrite_on_full_disk(live_bytes)
        except OSError as error:
            if error.errno not in DISK_FULL:
                raise self._wal.fail(error)
            self._files.changed = True  # try again in the next pass

    # ---- finding dead data

    async def _remove_retired(self) -> None:
        if retired := set(self._files.retired):
            await self._save_manifest()
            self.compaction.removed += await self._files.remove_retired(retired)

    async def _survey(self) -> dict[int, int]:
        """Mark unneeded segment files for deletion and return the estimated bytes still needed in the rest.

        It also updates `_used_bytes`, plans the splits of former WAL files, and sets the time of the next pass.
        """
        live_bytes: dict[int, int] = {}
        # A section is *dense* if so much of it is live that it is not worth rewriting, and otherwise *sparse*.
        dense_bytes: dict[int, int] = {}  # by file: the `wal_bytes` of its dense sections
        self._used_bytes = {}
        dense_percent = self._settings.compact_below_percent
        time_slice = TimeSlice(self._environment.clock)
        # Ignore files from a concurrent flush, whose sections are not attached to their logs yet.
        surveyed_files = self._files.files.keys() - self._files.fresh.keys()
        logs = self._logs()
        work_in_sections = len(logs) // 4  # surveying a log costs about a quarter of a section
        for log in [log for log in logs if log.sections]:
            work_in_sections += len(log.sections)
            dead = [section for section in log.sections if is_dead(log, section)]
            if dead:
                log.replace_sections(dead, ())
            for section, size_bytes in await self._estimates(log):
                live_bytes[section.number] = live_bytes.get(section.number, 0) + size_bytes
                self._used_bytes[section.number] = self._used_bytes.get(section.number, 0) + section.stored_bytes
                if section.wal_bytes and size_bytes * 100 >= section.stored_bytes * dense_percent:
                    dense_bytes[section.number] = dense_bytes.get(section.number, 0) + section.wal_bytes
            await time_slice.maybe_yield()
        for number in sorted(surveyed_files):
            if number in self._files.files and number not in live_bytes:
                self._files.retire(number)
        self._plan_splits(surveyed_files, dense_bytes)
        # Pause in proportion to the work, less the `janitor_interval_ms` that the store waits between passes.
        pause_ms = work_in_sections * SURVEY_PAUSE_US // 1_000 - self._settings.janitor_interval_ms
        self._next_pass_ns = self._environment.clock.monotonic_ns() + pause_ms * 1_000_000
        self.compaction.live_bytes = sum(live_bytes.values())
        self.compaction.segment_bytes = sum(file.size_bytes for file in self._files.files.values())
        return live_bytes

    def _plan_splits(self, numbers: Iterable[int], dense_bytes: Mapping[int, int]) -> None:
        """Schedule the split of each former WAL file whose dead or mostly dead sections hold much space."""
        now_ns = self._environment.clock.monotonic_ns()
        settings = self._settings
        planned = self._split_due_ns  # a file that was already scheduled keeps its time
        self._split_due_ns = {}
        for number in numbers:
            file = self._files.files.get(number)
            if file is None or not file.was_wal:
                continue
            sparse_bytes = sum(section.wal_bytes for section in file.sections) - dense_bytes.get(number, 0)
            if sparse_bytes >= settings.segment_own_bytes:  # the size from which a section counts as large
                due_ns = planned.get(number, now_ns + settings.split_after_ms * 1_000_000)
                self._split_due_ns[number] = due_ns if self._space.pressure == "none" else now_ns
                if due_ns > now_ns:
                    self._files.changed = True  # look again later

    async def _estimates(self, log: GroupLog) -> list[tuple[Section, int]]:
        """Return the estimated bytes still needed for each section of a log."""
        estimate = partial(
            _estimate_sections, log.sections, log.live, log.snapshot_index, damaged=bool(log.damages)
        )
        # `log.live` has the ranges of live offsets, or is None if all offsets are live.
        if log.live is None or len(log.live) < SURVEY_RANGES:
            return estimate()
        return await self._environment.tasks.offload(THREAD_QUEUE, estimate)

    def _choose(self, live_bytes: Mapping[int, int]) -> list[int]:
        """Choose the files to merge in the next compaction."""
        budget_bytes = self._space_budget()
        candidates, small = self._candidates(live_bytes)
        if len(small) >= SMALL_FILES_MAX:
            candidates += small
        fitting = [number for number in candidates if self._output_bytes(number, live_bytes) <= budget_bytes]
        return self._within_limits(fitting, live_bytes, budget_bytes)

    def _candidates(self, live_bytes: Mapping[int, int]) -> tuple[list[int], list[int]]:
        """Return the files whose rewrite frees space, and the small files."""
        candidates: list[int] = []
        small: list[int] = []
        now_ns = self._environment.clock.monotonic_ns()
        for number, file in self._files.files.items():
            if number not in live_bytes or number in self._damaged or number in self._files.fresh:
                continue
            if number in self._split_due_ns:
                if self._split_due_ns[number] <= now_ns:
                    candidates.append(number)
            elif file.size_bytes < SMALL_FILE_BYTES:
                small.append(number)
            elif self._is_worth_rewriting(number, live_bytes[number]):
                candidates.append(number)
        return candidates, small

    def _output_bytes(self, number: int, live_bytes: Mapping[int, int]) -> int:
        """Estimate the room that a file's rewrite needs. A failed attempt may have shown that it needs more."""
        return max(live_bytes[number], self._failed_at_bytes.get(number, 0))

    def _within_limits(self, candidates: list[int], live_bytes: Mapping[int, int], budget_bytes: int) -> list[int]:
        """Return the first candidates that fit into one compaction, and into `budget_bytes` of disk space.

        A file that exceeds the budget is skipped. The first chosen file may exceed the limits of one compaction.
        """
        chosen: list[int] = []
        writable_bytes = COMPACT_BYTES_MAX
        readable_bytes = COMPACT_READ_BYTES_MAX
        for number in candidates[:COMPACT_FILES_MAX]:
            if live_bytes[number] > budget_bytes:
                continue
            writable_bytes -= live_bytes[number]
            readable_bytes -= self._files.files[number].size_bytes
            if chosen and (writable_bytes < 0 or readable_bytes < 0):
                break
            budget_bytes -= live_bytes[number]
            chosen.append(number)
        return chosen

    def _is_worth_rewriting(self, number: int, live_bytes: int) -> bool:
        file = self._files.files[number]
        if live_bytes * 100 < file.size_bytes * self._settings.compact_below_percent:
            return True
        if self._pressure == "none":
            return False
        stored_bytes = sum(section.stored_bytes for section in file.sections)
        if self._pressure == "critical":
            return (stored_bytes - live_bytes) * 100 >= file.size_bytes * FULL_DISK_DEAD_PERCENT
        dead_bytes = stored_bytes - self._used_bytes[number]
        return dead_bytes * 100 >= file.size_bytes * LOW_SPACE_DEAD_PERCENT

    def _space_budget(self) -> int:
        """Return how many bytes a compaction may write, as a share of the free disk space."""
        return self._full_disk_budget_bytes or self._space.free_bytes * COMPACT_SPACE_PERCENT // 100

    # ---- rewriting

    async def _rewrite_on_full_disk(self, live_bytes: Mapping[int, int]) -> None:
        """Rewrite the file that needs the least room, with nearly all the space that can be had."""
        candidates, _ = self._candidates(live_bytes)
        if not candidates:
            return
        self._files.changed = True  # if there is no room now, there may be in the next pass
        number = min(candidates, key=lambda candidate: self._output_bytes(candidate, live_bytes))
        needed_bytes = self._output_bytes(number, live_bytes) * 100 // FULL_DISK_SPACE_PERCENT
        space = self._space
        offload = partial(self._environment.tasks.offload, "wal-files")
        await offload(space.poll)  # this pass may have deleted files
        room_bytes = space.free_bytes
        if needed_bytes > room_bytes + self._wal.spare_bytes + space.ballast_bytes:
            return
        async with AsyncExitStack() as borrowed:
            if needed_bytes > room_bytes:  # the spare goes first, because it comes back sooner than the ballast
                room_bytes += self._wal.spare_bytes
                await borrowed.enter_async_context(self._wal.lend_spare())
            if needed_bytes > room_bytes:
                room_bytes += space.ballast_bytes
                await offload(space.release_ballast)
            self._full_disk_budget_bytes = room_bytes * FULL_DISK_SPACE_PERCENT // 100
            try:
                await self._rewrite([number])
            finally:
                self._full_disk_budget_bytes = 0
            await self._remove_retired()

    async def _rewrite(self, numbers: Sequence[int]) -> None:
        """Copy the needed entries of these files to one new file.

        Each large section of a former WAL file gets a separate file instead.
        """
        # Each item of `outputs` becomes one new file. The first takes all sections that get no file of their own.
        shared: dict[GroupLog, list[Section]] = {}
        outputs = [shared]
        time_slice = TimeSlice(self._environment.clock)
        inputs = set(numbers)
        for log in self._logs():
            for section in [section for section in log.sections if section.number in inputs]:
                if section.wal_bytes >= self._settings.segment_own_bytes:
                    outputs.append({log: [section]})
                else:
                    shared.setdefault(log, []).append(section)
            await time_slice.maybe_yield()
        for sections in outputs:
            if not await self._write(sections, numbers):
                return
        for number in numbers:
            self._files.retire(number)
            self._failed_at_bytes.pop(number, None)
        self.compaction.rewritten += len(numbers)
        self._files.changed = True

    async def _write(self, sections: Mapping[GroupLog, Sequence[Section]], numbers: Sequence[int]) -> bool:
        """Move sections of the files `numbers` to a new file. Return False if one is corrupt or space runs out."""
        job = self._new_job()
        new = NewSegment(self._environment, self._settings, self._files, THREAD_QUEUE, job)
        try:
            for log, log_sections in sections.items():
                for section in log_sections:
                    await self._copy(log, section, new, job)
            number = await new.commit(written=[])
        except CorruptEntries:
            await new.abandon()
            return False
        except OutOfSpace:
            self._failed_at_bytes.update(dict.fromkeys(numbers, new.size_bytes))
            await new.abandon()
            return False
        except OSError:
            await new.abandon()
            raise
        if number is not None:
            self._files.add(number, new.salt, new.sections)
        await self._replace(sections, new.sections)
        self.compaction.written_bytes += new.size_bytes
        return True

    async def _copy(self, log: GroupLog, section: Section, new: NewSegment, job: Job) -> None:
        """Copy a section's needed entries at the configured rate.

        Raises OutOfSpace, or CorruptEntries, which excludes the file from further compaction.
        """
        for first, last in list(
            section.visible
        ):  # the ranges of log indexes that Raft has not truncated or replaced
            index = first
            while index <= last:
                try:
                    entries = await job.read(partial(self._files.read_index, section, index), READ_BYTES)
                except CorruptEntries as error:
                    if error.first_index > last:
                        break  # another section has replaced the corrupt entries
                    log.report_corruption(Stretch(section, first, last), error)
                    self._damaged[section.number] = None
                    raise
                await self._throttle(sum(len(entry.payload) for entry in entries))
                kept = [entry for entry in entries if entry.index <= last]
                if not kept:
                    break
                index = entries[-1].index + 1
                add = partial(_add, new, section, kept, log.snapshot_index, log.live, log.compact_entry)
                await self._environment.tasks.offload(THREAD_QUEUE, add)
                if new.size_bytes > self._space_budget():
                    raise OutOfSpace
                await new.drain()

    async def _throttle(self, size_bytes: int) -> None:
        """Sleep to enforce the compaction rate limit, and periodically refresh the free disk space."""
        self.compaction.read_bytes += size_bytes
        clock = self._environment.clock
        settings = self._settings
        now_ns = clock.monotonic_ns()
        if self._space.pressure == "none":
            await clock.sleep_until(now_ns + size_bytes * 1_000_000_000 // settings.compact_bytes_per_s)
        if now_ns - self._polled_ns > settings.janitor_interval_ms * 1_000_000:
            self._polled_ns = now_ns
            await self._environment.tasks.offload("wal-files", self._space.poll)

    async def _replace(self, replaced: Mapping[GroupLog, Sequence[Section]], sections: Sequence[Section]) -> None:
        """Point each log at the compacted copy of its entries."""
        by_key = {section.key: section for section in sections}
        time_slice = TimeSlice(self._environment.clock)
        for log, copied in replaced.items():
            # Leave out the sections that the log has dropped during the rewrite. A section's `place` is its file
            # and position, while its `key` is the same in the original and the copy.
            current = {section.place for section in log.sections}
            old = [section for section in copied if section.place in current]
            # A section has no copy if none of its entries was still needed.
            log.replace_sections(old, [by_key[section.key] for section in old if section.key in by_key])
            await time_slice.maybe_yield()


def _add(
    new: NewSegment,
    section: Section,
    entries: Sequence[Entry],
    keep_above: int,
    live: Sequence[Range] | None,
    compact_entry: CompactEntry | None,
) -> None:
    """Write the entries that are still needed to a new segment, without their dead records if possible.

    `keep_above` is the snapshot's index. Raft needs all later entries unchanged.
    """
    kept = [entry for entry in entries if is_needed(entry, keep_above, live)]
    dead_records = 0
    for at, entry in enumerate(kept):
        if live is None or entry.index > keep_above:
            break
        last_offset = entry.base_offset + entry.record_count - 1
        dead = entry.record_count - count_within(live, entry.base_offset, last_offset)
        if dead and compact_entry is not None:
            kept[at] = compact_entry(entry, live)
        dead_records += dead
    new.add(section.group, section.origin, kept, section.sequence, dead_records)


def is_dead(log: GroupLog, section: Section) -> bool:
    """Return whether none of the section's entries is needed any more."""
    if section.last_visible_index > log.snapshot_index or log.damages:
        return False
    if not section.record_count:
        return True
    if log.live is None:  # every offset is needed
        return False
    return not overlaps(log.live, section.first_offset, section.last_offset)


def _estimate_sections(
    sections: Sequence[Section], live: Sequence[Range] | None, snapshot_index: int, *, damaged: bool
) -> list[tuple[Section, int]]:
    """Return the estimated bytes still needed for each section, given the needed offsets."""
    estimates: list[tuple[Section, int]] = []
    for section in sections:
        size_bytes = section.stored_bytes
        if live is not None and section.last_visible_index <= snapshot_index and not damaged:
            remaining = min(count_within(live, section.first_offset, section.last_offset), section.record_count)
            size_bytes = size_bytes * remaining // max(section.record_count, 1)
        estimates.append((section, size_bytes))
    return estimates


class Scrubber:
    """Reads segments slowly in the background to find corruption before a consumer does."""

    def __init__(
        self,
        environment: Environment,
        settings: StorageSettings,
        segment_files: SegmentFiles,
        logs: Mapping[int, GroupLog],
        throttle: Throttle,
    ) -> None:
        self._throttle = throttle
        self._job = Job(throttle)
        self._clock = environment.clock
        self._bytes_per_s = settings.scrub_bytes_per_s
        self._files = segment_files
        self._logs = logs

    async def run(self) -> None:
        """Scrub all groups periodically until cancelled."""
        while self._bytes_per_s:  # a rate of 0 turns scrubbing off
            await self._clock.sleep_ms(SCRUB_PAUSE_MS)
            for group in list(self._logs):
                await self.scrub(group)

    async def scrub(self, group: int) -> None:
        """Verify all of a group's segment data and record any corruption as damage."""
        log = self._logs.get(group)
        last_checked = 0
        while log is not None:
            stretch = log.stretches.find_index(last_checked + 1)
            if stretch is None:
                return
            index = max(last_checked + 1, stretch.first)
            try:
                entries = await self._job.read(
                    partial(self._files.read_index, stretch.section, index), SCRUB_READ_BYTES
                )
                last_checked = min(entries[-1].index, stretch.last) if entries else stretch.last
            except CorruptEntries as error:
                if error.first_index <= stretch.last:
                    log.report_corruption(stretch, error)
                entries = []
                last_checked = min(error.last_index, stretch.last)
            entries_bytes = sum(len(entry.payload) for entry in entries)
            # The nodes (shards) on one disk share the rate.
            pause_ns = max(entries_bytes, 1) * self._throttle.shards * 1_000_000_000 // self._bytes_per_s
            await self._clock.sleep_until(self._clock.monotonic_ns() + pause_ns)
            log = self._logs.get(group)


SCRUB_PAUSE_MS = 3_600_000
"""Pause between scrub passes."""
SCRUB_READ_BYTES = 128 * 1024
