"""Finds and reads a stream's entries in the log.

IDs rise with offsets and every batch holds its own, so the log is the index: a lookup is a binary search over
batches. A bounded table of positions seen earlier narrows it, and serves a reader that resumes. The entries that
were read stay in the node's cache.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from functools import partial
from operator import attrgetter, itemgetter

from node.records.cache import DecodedBatch, Rest
from node.records.decompress import decode_in_thread, decode_inline
from node.records.entries import batch_of
from node.records.redis.entry_cache import Block, EntryCache, content_bytes, neighbours
from node.records.redis.stream_ids import BatchIds, StreamEntry
from node.records.tiered_log import RecordLog
from node.state.machine import PartitionState
from node.state.redis.stream import StreamState
from plait.wire.batch.header import HEADER_BYTES, read_header
from plait.wire.batch.records import Record, iterate_run, records_of
from plait.wire.errors import BatchInvalid, StorageDamaged
from replication.machine.interface import Entry
from replication.runtime.coroutines import move_to_task
from replication.runtime.environment import Tasks

POSITIONS_MAX = 2_048
"""Maximum positions remembered per partition. Each takes about 150 bytes."""
READ_BYTES = 64 << 10
"""The size of one sequential disk read."""
AHEAD_ENTRIES = 512
AHEAD_BYTES = 128 << 10
"""The most that is decoded ahead for a sequential reader. The amount doubles with each cache miss."""
PAGE_ENTRIES = 2_000
PAGE_BYTES = 4 << 20
"""A read ends with the batch or cached block in which it reaches this size."""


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

    def __init__(
        self,
        state: PartitionState,
        log: RecordLog,
        tasks: Tasks,
        positions: Positions,
        cache: EntryCache,
        blocks: list[Block],
    ) -> None:
        self._state = state
        self._stream = state.stream
        self._log = log
        self._tasks = tasks
        self._positions = positions
        self._cache = cache
        self._blocks = blocks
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
        if low < state.tier.end and target > int.from_bytes(state.tier.spans[-1].last_id):
            low = min(high, state.tier.end)  # a search for a recent entry must not need the archive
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
            found = ids.seek(target)
            for offset in (
                probe,
                found - 1,
                found,
            ):  # with the last two, the next search for `target` reads nothing
                if 0 <= offset - entry.base_offset < entry.record_count:
                    self._positions.add(ids.between(offset, offset)[0], offset)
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
        wanted, size_bytes = min(count, PAGE_ENTRIES), 0
        while wanted and size_bytes < PAGE_BYTES and (live := self._stream.live(first, end)):
            low, high = live[-1] if reverse else live[0]
            entries = self._cache.find(self._blocks, high if reverse else low)
            if not (entries := entries or await self._load(low, high, wanted, reverse)):
                continue
            base = entries[0].offset
            if reverse:
                entries = entries[max(low, high + 1 - wanted, base) - base : high + 1 - base]
                found += reversed(entries)
                end = entries[0].offset
            else:
                entries = entries[low - base : min(high + 1, low + wanted) - base]
                found += entries
                first = entries[-1].offset + 1
            if wanted := wanted - len(entries):
                size_bytes += content_bytes(entries)
        if found:
            self._positions.add(found[-1].id, found[-1].offset)
        return found

    async def _load(self, low: int, high: int, wanted: int, reverse: bool) -> list[StreamEntry]:
        """Decode and cache entries from one end of the live offsets low..high. Return [] if some were removed."""
        before, after = neighbours(self._blocks, high if reverse else low)
        low, high = max(low, before.end if before else 0), min(high, after.first - 1 if after else high)
        if reverse:
            entries = await self._decode_range(max(low, high + 1 - wanted), high, reverse)
        else:
            last, ahead = min(high, low + wanted - 1), 0
            if before is not None and before.end == low:
                fitting = AHEAD_BYTES // max(1, self._state.mean_record_bytes())
                ahead = min(len(before.entries), AHEAD_ENTRIES, fitting, high - last)
            try:
                entries = await self._decode_range(low, last + ahead, reverse)
            except (BatchInvalid, StorageDamaged):
                if not ahead:
                    raise
                entries = await self._decode_range(low, last, reverse)  # the damage may be in the part ahead
        if entries:
            self._cache.add(self._blocks, entries)
        return entries

    async def _decode_range(self, low: int, high: int, reverse: bool) -> list[StreamEntry]:
        """Decode the batch at one end of low..high, and the whole batches next to it that are in memory."""
        mean_bytes, start = max(1, self._state.mean_record_bytes()), high if reverse else low
        span = min(high + 1 - low, READ_BYTES // mean_bytes + 1)
        entry = await self._batch(start, high + 1 - span if reverse else low, 2 * span * mean_bytes)
        if entry is None or self._stream.count(low, high + 1) <= high - low:  # removed during the read
            return []
        parts, size_bytes = [await self._entries(entry, low, high, start)], 0
        while low <= (offset := parts[-1][0].offset - 1 if reverse else parts[-1][-1].offset + 1) <= high:
            entry = self._in_memory(offset)
            if entry is None or not low <= entry.base_offset <= high + 1 - entry.record_count:
                break
            size_bytes += len(entry.payload)
            if size_bytes > AHEAD_BYTES or not (entries := _whole_batch(entry)):
                break
            parts.append(entries)
        return [each for part in (reversed(parts) if reverse else parts) for each in part]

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
        return _with_ids(entry, first, last, iterate_run(run))

    async def _decode(self, entry: Entry, offset: int, rest: Rest | None) -> DecodedBatch:
        work = partial(DecodedBatch, entry, offset, rest=rest)
        batch = None if rest else decode_inline(work, entry.record_count)
        if batch is not None:
            return batch
        await move_to_task()
        return await decode_in_thread(self._tasks, work)

    async def _batch(self, offset: int, read_from: int, read_bytes: int) -> Entry | None:
        """Return the batch of a live offset, or None if the offset was removed during the read."""
        if (entry := self._in_memory(offset)) is not None:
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

    def _in_memory(self, offset: int) -> Entry | None:
        return _containing(self._read, offset) or _containing(self._log.cached_from_offset(offset, 1), offset)


def is_full_page(entries: Sequence[StreamEntry]) -> bool:
    return len(entries) >= PAGE_ENTRIES or content_bytes(entries) >= PAGE_BYTES


def _with_ids(entry: Entry, first: int, last: int, records: Iterable[Record]) -> list[StreamEntry]:
    rows = zip(BatchIds(entry).between(first, last), range(first, last + 1), records, strict=False)
    new = tuple.__new__  # the constructor of a NamedTuple takes twice as long
    return [
        new(StreamEntry, (entry_id, at, each.key, each.value, each.packed_headers)) for entry_id, at, each in rows
    ]


def _whole_batch(entry: Entry) -> list[StreamEntry]:
    """Decode a batch that is neither compressed nor compacted, without indexing it. Return [] for any other."""
    batch = batch_of(entry.payload)
    header = read_header(batch)
    if header.compression != "none" or header.count != entry.record_count:
        return []
    last = entry.base_offset + entry.record_count - 1
    return _with_ids(entry, entry.base_offset, last, records_of(batch[HEADER_BYTES : header.size_bytes], header))


def _containing(entries: Sequence[Entry] | None, offset: int) -> Entry | None:
    if entries and (at := bisect_right(entries, offset, key=attrgetter("base_offset"))):
        entry = entries[at - 1]
        if offset < entry.base_offset + entry.record_count and entry.payload:
            return entry
    return None
