"""Copies one stream's entries, and follows its trims and deletions.

The target's last ID is the position to continue from. Its count of added entries is kept equal to the source's,
which shows whether entries were missed.

The rule for deleting: an entry is removed from the target only after `check` has found the source's last ID and
counters consistent with the copy. Otherwise a source that was recreated or rolled back would empty the copy.
On the way back, Plait also stores the count that Redis has after each of the mirror's writes. Any other count
shows that Redis has an entry which is no copy, and the mirror stops.

"Inbound" is from Redis to Plait. Entry IDs are held as integers. A stream's `added` and `removed` count all
entries that it has ever gained and lost.
"""

from __future__ import annotations

import time
from itertools import islice

from plait.common.plural import plural
from plait.tools.mirror.cluster import in_parts
from plait.tools.mirror.context import Context
from plait.tools.mirror.link import Level, MirrorError, Task
from plait.tools.mirror.records import Record, build_batches, count_records
from plait.tools.mirror.redis.origin import check_count, foreign_entries
from plait.tools.mirror.redis.server import (
    ID_MAX,
    Command,
    Entry,
    RedisServer,
    StreamInfo,
    format_id,
    next_count,
    parse_entries,
    parse_info,
    split_id,
)
from plait.tools.mirror.storing import fail, store_pages
from plait.wire.mapping.redis import to_record
from plait.wire.mirror.operations import MirrorPage, PartitionStatus, PlanReturn, PlanStep, ReturnPlan

EXPIRY_SLACK_MS = 5_000
"""How much later the copy expires than its source, whose clients may keep extending the time."""
EXPIRY_TOLERANCE_MS = 1_000
NO_EXPIRY = -1
MEMORY_PER_BYTE = 4
"""Redis holds a write several times: as received, in its transaction, in the stream, and for its replicas."""


class Diverged(MirrorError):
    """The source is not the stream that was copied."""


class StreamCopier:
    def __init__(
        self,
        context: Context,
        task: Task,
        key: bytes,
        source: RedisServer,
        target: RedisServer,
        status: PartitionStatus,
    ) -> None:
        self.key = key
        self._context = context
        self._task = task
        self._source = source
        self._target = target
        self._end_offset = status.end
        """Plait stores a stream as a partition. This is the offset that the next entry gets there."""
        self._plan_step = 0 if status.plan is None else status.plan.step
        copied = target.info(key)
        self.last_id = copied.last_id
        self._target_added = copied.added
        """The target's count of added entries."""
        self._entries_per_page = next_count([])  # the size of the first page
        if not context.is_inbound:
            check_count(task, copied, status)
        self._check_last_entry(copied.last_entry)
        self._plan_count(copied.added)
        self.copy()

    def _plan_count(self, added: int) -> None:
        """On the way back, store the count of added entries that Redis will have after the next write."""
        if self._context.is_inbound:
            return
        self._plan_step += 1
        plan = ReturnPlan(self._plan_step, 0, [(0, 0)], confirmed=self._target_added, planned_end=added)
        (failure,) = self._context.plait.run(PlanReturn([PlanStep(self._task.key, 0, self._task.epoch, plan)]))
        if failure is not None:
            fail(self._task, failure)
            raise MirrorError(self._task.problem)

    def _check_last_entry(self, entry: Entry | None) -> None:
        """Raise MirrorError unless the source has the copy's last entry, or may have trimmed or deleted it."""
        if entry is None:
            return
        original = next(self._source.entries(self.key, entry.id, entry.id), None)
        info = self._source.info(self.key)
        may_be_removed = entry.id < info.first_id or entry.id <= info.max_deleted_id
        if original is None and (may_be_removed or self._counts_whole_copy(info)):
            return
        if original != entry:
            raise self._diverged()

    def _counts_whole_copy(self, info: StreamInfo) -> bool:
        """Return whether the source has counted each copied entry. `XTRIM ... ACKED` leaves no other trace."""
        if info.last_id < self.last_id:
            return False
        later = sum(
            entry.id > self.last_id for entry in self._source.entries(self.key, self.last_id, info.last_id)
        )
        return info.added - later >= self._target_added

    def copy(self) -> None:
        """Copy the next page of entries.

        If the source is Plait, other clients can change the stream in the middle of a MULTI. So the stream is
        described twice: `before` shows what the read must have seen, and `after` what may have been trimmed.
        """
        if self.last_id == ID_MAX:
            return  # no entry can follow, and Redis refuses to look for one
        describe: Command = ("XINFO", "STREAM", self.key)
        # "(" excludes the ID itself, and "+" is the end of the stream.
        read: Command = ("XRANGE", self.key, f"({format_id(self.last_id)}", "+", "COUNT", self._entries_per_page)
        info_before, page, info_after = self._source.call_all([describe, read, describe], is_atomic=True)
        before = parse_info(info_before)
        entries = parse_entries(page)
        after = parse_info(info_after)
        missed = self._check_continuation(entries, after)
        has_reached_end = len(entries) < self._entries_per_page
        self._entries_per_page = next_count(entries)
        if entries:
            self._write(entries)
            self.last_id = entries[-1].id
            self._target_added += len(entries)
        if has_reached_end and self.last_id <= before.last_id:
            # The read reached the end, so every entry that `before` counts is now copied or gone.
            self._set_position(before.last_id, before.added)
        else:
            self._set_position(self.last_id, self._target_added + missed)

    def _check_continuation(self, entries: list[Entry], info: StreamInfo) -> int:
        """Return the number of entries that were removed before they were copied."""
        self._check_same_stream(info)
        if info.first_id <= self.last_id:  # trimming has not passed the copy
            return 0
        # The source now starts after the end of the copy. So each entry that it has ever removed is one of these:
        # - an entry that the target has already counted as added;
        # - an entry of this page, which was removed just after it was read;
        # - a missed entry.
        removed_after_read = sum(1 for entry in entries if entry.id < info.first_id)
        missed = info.removed - self._target_added - removed_after_read
        # Entries that were gone before the very first copy are no loss.
        is_first_copy = self.last_id == 0 and not self._task.has_begun
        if missed > 0 and not is_first_copy:
            count = plural(missed, "entry", "entries")
            gap = f"{count} between {format_id(self.last_id)} and {format_id(info.first_id)}"
            if info.max_deleted_id > self.last_id:  # XDEL may explain the gap, so it is no error
                self._context.notice(f"{self._task.name}: clients delete entries before they are copied")
            elif self._context.job.force:
                self._context.notice(f"{self._task.name}: the copy lacks {gap}")
            else:
                raise MirrorError(
                    f"the source trimmed {gap} before they were copied; "
                    "start the mirror with --force to continue after the gap"
                )
        return max(0, missed)

    def _check_same_stream(self, info: StreamInfo) -> None:
        """Raise MirrorError if the source ends before the copy, or its counters cannot account for the copy."""
        # A source that starts after the end of the copy must have removed at least as many entries as were copied.
        has_only_later_entries = info.first_id > self.last_id
        if info.last_id < self.last_id or (has_only_later_entries and info.removed < self._target_added):
            raise self._diverged()

    def _diverged(self) -> MirrorError:
        if not self._context.is_inbound:
            return foreign_entries(self.last_id)
        return Diverged(
            f"the source does not continue the copy, which ends at {format_id(self.last_id)}, "
            "so it was created again or has lost entries. "
            "Keep the copy with `plait mirror finish --force`, or delete it in Plait to start again"
        )

    def _write(self, entries: list[Entry]) -> None:
        if self._context.is_inbound:
            self._write_to_plait(entries)
            return
        self._check_sizes(entries)
        self._check_memory(entries)
        self._describe_target()  # raises if another client has added entries
        added = self._target_added + len(entries)
        self._plan_count(added)
        commands: list[Command] = [
            ("XADD", self.key, "NOMKSTREAM", format_id(entry.id), *entry.fields) for entry in entries
        ]
        commands.append(("XINFO", "STREAM", self.key))
        *_, info = self._target.call_all(commands, is_atomic=True)  # a skipped ID could never be added later
        self._task.copied += len(entries)
        if parse_info(info).added != added:  # another client has added an entry since the check above
            raise self._diverged()

    def _check_sizes(self, entries: list[Entry]) -> None:
        largest_bytes, entry_id = max((max(map(len, entry.fields)), entry.id) for entry in entries)
        if not self._target.takes_argument(largest_bytes):
            raise MirrorError(
                f"Redis refuses entry {format_id(entry_id)}, which has a field of {largest_bytes:,} bytes; "
                "raise its proto-max-bulk-len and client-query-buffer-limit"
            )

    def _check_memory(self, entries: list[Entry]) -> None:
        free_bytes = None if self._context.job.force else self._target.bytes_before_eviction()
        size_bytes = sum(len(field) for entry in entries for field in entry.fields)
        if free_bytes is not None and free_bytes < MEMORY_PER_BYTE * size_bytes:
            raise MirrorError(
                "Redis would evict keys to take its entries. Raise maxmemory, set maxmemory-policy to noeviction, "
                "or accept that with --force"
            )

    def _write_to_plait(self, entries: list[Entry]) -> None:
        stream_ids = [split_id(entry.id) for entry in entries]
        records = []
        for offset, entry in enumerate(entries, self._end_offset):
            key, value, headers = to_record(entry.fields)
            records.append(Record(offset, key, value, headers, timestamp_ms=None))
        batches = list(build_batches(records))
        unassigned = iter(stream_ids)
        for batch in batches:
            batch.stream_ids = list(islice(unassigned, count_records(batch)))
        task = self._task
        end = self._end_offset + len(entries)
        page = MirrorPage(
            task.key, partition=0, epoch=task.epoch, first=self._end_offset, end=end, batches=batches
        )
        store_pages(self._context, [(task, page)])
        if task.problem:
            raise MirrorError(task.problem)
        self._end_offset = end

    def _describe_target(self) -> StreamInfo:
        """Describe the target. Raises MirrorError if its last ID is not the one that the mirror left there."""
        info = self._target.info(self.key)
        if info.last_id != self.last_id:
            raise self._diverged()
        return info

    def _set_position(self, last_id: int, added: int) -> None:
        """Set the target's last ID and count of added entries, to cover entries removed before their copy."""
        if (last_id, added) != (self.last_id, self._target_added):
            # XSETID refuses a count below the stream's length.
            added = max(added, self._describe_target().length)
            self._plan_count(added)
            self._target.call("XSETID", self.key, format_id(last_id), "ENTRIESADDED", added)
            self.last_id = last_id
            self._target_added = added

    def measure(self) -> Level:
        info = self._source.info(self.key)
        if (info.last_id, info.added) != (self.last_id, self._target_added):
            self.copy()  # this advances the position even if the new entries have been removed
        is_behind = info.last_id > self.last_id
        # The IDs decide whether the copy is behind. If it is, the lag is at least 1, whatever the counts say.
        lag = max(1, info.added - self._target_added) if is_behind else 0
        return Level(lag, ends=(info.last_id,), positions=(self.last_id,))

    def check(self) -> StreamInfo:
        """Describe the source. Raises MirrorError if it is no longer the stream that was copied."""
        info = self._source.info(self.key)
        self._check_same_stream(info)
        return info

    def follow_removals(self) -> None:
        """Repeat the source's XTRIMs and XDELs in the target."""
        self.copy()
        source = self.check()
        target = self._describe_target()
        length = target.length
        if length and target.first_id < source.first_id:
            length -= self._target.call("XTRIM", self.key, "MINID", format_id(source.first_id))
        uncopied = source.added - self._target_added
        # If the target still has more entries than the copied part of the source, some in the middle are gone.
        surplus = length - (source.length - uncopied)
        if surplus > 0:
            deleted = self._deleted_ids(source.first_id, min(source.max_deleted_id, self.last_id))
            if len(deleted) < surplus:  # `XTRIM ... ACKED` does not raise the highest deleted ID
                deleted = self._deleted_ids(source.first_id, self.last_id)
            self.check()  # again, because the source may have been recreated during that read
            self._target.call_all([("XDEL", self.key, *part) for part in in_parts(deleted)])
        # Take over the source's highest deleted ID, once the copy has reached that ID.
        if target.max_deleted_id < source.max_deleted_id <= self.last_id:
            self._target.call(
                "XSETID", self.key, format_id(self.last_id), "MAXDELETEDID", format_id(source.max_deleted_id)
            )

    def follow_expiry(self, is_last: bool) -> None:
        """Give the copy the source's expiry, or remove it. Before the cutover, the copy expires a little later."""
        left_ms = self._source.call("PTTL", self.key)
        copy_left_ms = self._target.call("PTTL", self.key)
        if left_ms == NO_EXPIRY:
            self._task.expires_at_s = None
            if copy_left_ms > 0:
                self._target.call("PERSIST", self.key)
        elif left_ms > 0:
            self._task.expires_at_s = time.monotonic() + left_ms / 1_000
            wanted_ms = left_ms if is_last else left_ms + EXPIRY_SLACK_MS
            if is_last or copy_left_ms == NO_EXPIRY or abs(wanted_ms - copy_left_ms) > EXPIRY_TOLERANCE_MS:
                self._target.call("PEXPIRE", self.key, wanted_ms)

    def delete_expired_copy(self) -> None:
        """Delete the copy of a stream that has expired at the source, unless another client has added to it."""
        info = self._target.info_if_exists(self.key)
        if info is not None and info.last_id == self.last_id:
            self._target.call("DEL", self.key)

    def _deleted_ids(self, first_id: int, last_id: int) -> list[str]:
        """Return the IDs that only the target has. Redis does not list deletions, so this reads both streams."""
        originals = self._source.entries(self.key, first_id, last_id)
        original = next(originals, None)
        deleted = []
        for copy in self._target.entries(self.key, first_id, last_id):
            while original is not None and original.id < copy.id:
                original = next(originals, None)
            if original is None or original.id != copy.id:
                deleted.append(format_id(copy.id))
        return deleted
