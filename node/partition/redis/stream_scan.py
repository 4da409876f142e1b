"""Finds and reads a stream's entries in the log.

IDs rise with offsets and every batch holds its own, so the log is the index: a lookup is a binary search over
batches. A bounded table of positions seen earlier narrows it, and serves a reader that resumes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from functools import partial
from operator import attrgetter, itemgetter

from node.records.cache import DecodedBatch, Rest
from node.records.decompress import decode_in_thread, decode_inline
from node.records.redis.stream_ids import BatchIds, StreamEntry
from node.state.machine import PartitionState
from node.state.redis.stream import StreamState
from plait.wire.batch.records import iterate_run
from plait.wire.errors import StorageDamaged
from replication.machine.interface import Entry
from replication.runtime.coroutines import move_to_task
from replication.runtime.environment import Tasks
from replication.storage.log import GroupLog

POSITIONS_MAX = 2_048
"""Maximum positions remembered per partition. Each takes about 150 bytes."""
READ_BYTES = 64 << 10
"""The size of one sequential disk read."""
PAGE_ENTRIES = 2_000
PAGE_BYTES = 4 << 20
"""A read ends with the batch in which it reaches this size."""


class Positions:
    """Known (ID, offset) pairs, in offset order. Not replicated: committed offsets never change their IDs."""

    def __init__(self) -> None:
        self._pairs: list[tuple[int, int]] = []

    def add(self, entry_id: int, offset: int) -> None:
        pairs = self._pairs
        at = bisect_left(pairs, offset, key=itemgetter(1))
        if at == len(pairs) or pairs[at][1] != offset:
            if len(pairs) >= POSITIONS_MAX:
                del pairs[::2]
                at //= 2
            pairs.insert(at, (entry_id, offset))

    def narrow(self, target: int, low: int, high: int, stream: StreamState) -> tuple[int, int]:
        """Narrow the offsets between which a search for `target` ends.

        Only live entries count, because XSETID lets later entries reuse the IDs of removed ones.
        """
        pairs = self._pairs
        del pairs[: bisect_left(pairs, low, key=itemgetter(1))]
        while True:
            at = bisect_left(pairs, target, key=itemgetter(0))
            around = range(max(0, at - 1), min(at + 1, len(pairs)))
            removed = next((each for each in around if not stream.is_live(pairs[each][1])), None)
            if removed is None:
                break
            del pairs[removed]
        for entry_id, offset in (pairs[each] for each in around):
            if entry_id in (target - 1, target):
                offset += entry_id < target
                return offset, offset
            low, high = (offset + 1, high) if entry_id < target else (low, offset)
        return low, high


class StreamScan:
    """One request's access to the log. It keeps its last disk read. Methods raise the log's read errors."""

    def __init__(self, state: PartitionState, log: GroupLog, tasks: Tasks, positions: Positions) -> None:
        self._state = state
        self._stream = state.stream
        self._log = log
        self._tasks = tasks
        self._positions = positions
        self._read: Sequence[Entry] = ()
        self._decoded: DecodedBatch | None = None

    async def seek(self, target: int) -> int:
        """Return an offset that separates the entries with IDs below `target` from the others."""
        state, stream = self._state, self._stream
        low, high = state.start_offset, state.last_stable_offset
        if target > stream.last_id:
            return high
        if target <= 1:
            return low
        low, high = self._positions.narrow(target, low, high, stream)
        while low < high:
            middle = (low + high) // 2
            live = stream.live(middle, high)
            if not live:
                high = middle
                continue
            probe, is_near = live[0][0], state.time_index.bytes_between(low, high) < READ_BYTES
            entry = await (self._batch(probe, low, READ_BYTES) if is_near else self._batch(probe, probe, 1))
            if entry is None:
                continue
            ids = BatchIds(entry)
            self._positions.add(ids.between(probe, probe)[0], probe)
            found = ids.seek(target)
            if found <= probe:
                high = max(low, found)
                low = high if found > entry.base_offset else low
            else:
                low = min(high, found)
                high = low if found < entry.base_offset + entry.record_count and stream.is_live(found) else high
        return low

    async def id_at(self, offset: int) -> int | None:
        """Return the ID of the entry at an offset, or None if there is none."""
        entry = await self._batch(offset, offset, 1) if self._stream.is_live(offset) else None
        return None if entry is None else BatchIds(entry).between(offset, offset)[0]

    async def stable_id(self) -> int:
        """Return the stream's last ID, or the ID just below the first record of the oldest open transaction."""
        state = self._state
        while (offset := state.last_stable_offset) < state.next_offset:
            if not (entries := self._log.cached_from_offset(offset, 1)):
                await move_to_task()
                entries = await self._log.read_from_offset(offset, 1)
            if (entry := _containing(entries, offset)) is not None:
                return BatchIds(entry).between(offset, offset)[0] - 1
            if offset == state.last_stable_offset:
                raise StorageDamaged(f"the record at offset {offset} is missing from disk; nothing was read")
        return self._stream.last_id

    async def read(self, first: int, end: int, count: int, reverse: bool = False) -> list[StreamEntry]:
        """Read at most a page of the entries from offset `first` to the exclusive `end`."""
        found: list[StreamEntry] = []
        count, size_bytes = min(count, PAGE_ENTRIES), 0
        while len(found) < count and size_bytes < PAGE_BYTES and (live := self._stream.live(first, end)):
            wanted, mean_bytes = count - len(found), max(1, self._state.mean_record_bytes())
            span = min(wanted, READ_BYTES // mean_bytes + 1)
            if reverse:
                low, high = live[-1]
                low = max(low, high - wanted + 1)
                entry = await self._batch(high, max(low, high - span + 1), 2 * span * mean_bytes)
            else:
                low, high = live[0]
                high = min(high, low + wanted - 1)
                entry = await self._batch(low, low, 2 * span * mean_bytes)
            if entry is None:
                continue
            low, high = max(low, entry.base_offset), min(high, entry.base_offset + entry.record_count - 1)
            if self._stream.count(low, high + 1) <= high - low:  # some were removed during the read
                continue
            entries = await self._entries(entry, low, high, high if reverse else low)
            size_bytes += _size_bytes(entries)
            found += reversed(entries) if reverse else entries
            first, end = (first, entries[0].offset) if reverse else (entries[-1].offset + 1, end)
        if found:
            self._positions.add(found[-1].id, found[-1].offset)
        return found

    async def _entries(self, entry: Entry, first: int, last: int, start: int) -> list[StreamEntry]:
        """Return the entries from offset `first` to `last` that are in the batch's section with `start`."""
        batch = self._decoded
        if batch is None or not batch.first <= start <= batch.last:
            batch = self._decoded = await self._decode(
                entry, start, batch.take_rest(entry, start) if batch else None
            )
        first, last = max(first, batch.first), min(last, batch.last)
        run = batch.run(first, last)
        if run is None or run.last_offset != last:
            raise StorageDamaged(f"records at offsets {first} to {last} are missing from disk; nothing was read")
        return [
            StreamEntry(entry_id, record.offset, record.key, record.value, record.packed_headers)
            for entry_id, record in zip(BatchIds(entry).between(first, last), iterate_run(run), strict=False)
        ]

    async def _decode(self, entry: Entry, offset: int, rest: Rest | None) -> DecodedBatch:
        work = partial(DecodedBatch, entry, offset, rest=rest)
        batch = None if rest else decode_inline(work, entry.record_count)
        if batch is not None:
            return batch
        await move_to_task()
        return await decode_in_thread(self._tasks, work)

    async def _batch(self, offset: int, read_from: int, read_bytes: int) -> Entry | None:
        """Return the batch of a live offset, or None if the offset was removed during the read."""
        entry = _containing(self._read, offset) or _containing(self._log.cached_from_offset(offset, 1), offset)
        if entry is not None:
            return entry
        await move_to_task()
        for start in dict.fromkeys((read_from, offset)):
            end = self._state.next_offset  # later entries may be overwritten
            entries = await self._log.read_from_offset(start, read_bytes)
            self._read = [each for each in entries if each.base_offset < end]
            if not self._stream.is_live(offset):
                return None
            if (entry := _containing(self._read, offset)) is not None:
                return entry
        raise StorageDamaged(f"the record at offset {offset} is missing from disk; nothing was read")


def is_full_page(entries: Sequence[StreamEntry]) -> bool:
    return len(entries) >= PAGE_ENTRIES or _size_bytes(entries) >= PAGE_BYTES


def _size_bytes(entries: Sequence[StreamEntry]) -> int:
    return sum([len(each.value or b"") + len(each.key or b"") + len(each.headers) for each in entries])


def _containing(entries: Sequence[Entry] | None, offset: int) -> Entry | None:
    if entries and (at := bisect_right(entries, offset, key=attrgetter("base_offset"))):
        entry = entries[at - 1]
        if offset < entry.base_offset + entry.record_count and entry.payload:
            return entry
    return None
