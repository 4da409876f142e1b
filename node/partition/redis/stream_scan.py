"""Finds and reads a stream's entries in the log.

IDs rise with offsets and every batch holds its own, so the log is the index: a lookup is a binary search over
batches. `Positions` remembers some (ID, offset) pairs. They narrow the search, and a reader that continues where
it stopped needs no search at all. The entries that were read stay in the node's cache.

Each stream ID is packed into one integer, so `id + 1` is the next possible ID.

An offset is "live" unless its entry was deleted, trimmed or aborted. An `Entry` is a Raft log entry. It holds a
batch of records, each of which is one `StreamEntry`. A "block" is a cached list of consecutive stream entries.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from functools import partial
from operator import attrgetter

from msgspec import Struct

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
from replication.runtime.environment import Tasks

POSITIONS_MAX = 2_048
"""Maximum positions remembered per partition. Each takes about 150 bytes."""
READ_BYTES = 64 << 10
"""The size of one sequential disk read."""
ONE_BATCH = 1
"""The byte limit for reading a single batch. The log returns the first one whatever its size."""
AHEAD_ENTRIES = 512
AHEAD_BYTES = 128 << 10
"""The most that is decoded ahead for a sequential reader. The amount doubles with each cache miss."""
PAGE_ENTRIES = 2_000
PAGE_BYTES = 4 << 20
"""A read ends with the batch or cached block in which it reaches this size."""


class _Position(Struct, frozen=True, gc=False):
    entry_id: int
    offset: int


class Positions:
    """Known (ID, offset) pairs, in offset order. Not replicated: committed offsets never change their IDs."""

    def __init__(self) -> None:
        self._pairs: list[_Position] = []

    def add(self, entry_id: int, offset: int) -> None:
        pairs = self._pairs
        index = bisect_left(pairs, offset, key=attrgetter("offset"))
        if index == len(pairs) or pairs[index].offset != offset:
            if len(pairs) >= POSITIONS_MAX:  # forget every other pair
                del pairs[::2]
                index //= 2  # `index` pairs were before the new one, and half of those remain
            pairs.insert(index, _Position(entry_id, offset))

    def narrow(self, target: int, low: int, high: int, stream: StreamState) -> tuple[int, int]:
        """Return tighter bounds (low, high) for the offset of the first entry whose ID is at least `target`."""
        del self._pairs[: bisect_left(self._pairs, low, key=attrgetter("offset"))]  # those were trimmed
        for pair in self._live_neighbours(target, stream):
            if pair.entry_id == target - 1:  # no ID fits in between, so the answer is the very next offset
                return pair.offset + 1, pair.offset + 1
            if pair.entry_id == target:
                return pair.offset, pair.offset
            if pair.entry_id < target:
                low = pair.offset + 1
            else:
                high = pair.offset
        return low, high

    def _live_neighbours(self, target: int, stream: StreamState) -> list[_Position]:
        """Return the last pair below the ID `target` and the first at or above it, as far as they exist.

        Pairs of removed entries are dropped on the way, because XSETID lets later entries reuse their IDs.
        """
        pairs = self._pairs
        while True:
            above = bisect_left(pairs, target, key=attrgetter("entry_id"))
            below = max(0, above - 1)
            around = pairs[below : above + 1]
            for index, pair in enumerate(around, below):
                if not stream.is_live(pair.offset):
                    del pairs[index]
                    break
            else:  # all of them are live
                return around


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
        self.stream = state.stream
        self._log = log
        self._tasks = tasks
        self._positions = positions
        self._cache = cache
        self._blocks = blocks
        self._last_disk_read: Sequence[Entry] = ()
        self._decoded: DecodedBatch | None = None

    async def seek(self, target: int) -> int:
        """Return an offset that separates the entries with IDs below `target` from the others."""
        state = self._state
        stream = self.stream
        low = state.start_offset
        high = state.last_stable_offset
        if target > stream.last_id:
            return high
        if target <= 1:  # the lowest possible ID, "0-1", is the integer 1
            return low
        low, high = self._positions.narrow(target, low, high, stream)
        # Offsets below `tier.end` have moved to object storage (the archive), in ranges called spans. If `target`
        # is above the last ID there, skip them all.
        if low < state.tier.end and target > int.from_bytes(state.tier.spans[-1].last_id):
            low = min(high, state.tier.end)  # a search for a recent entry must not need the archive
        while low < high:
            middle = (low + high) // 2
            live_ranges = stream.live(middle, high)
            if not live_ranges:
                high = middle
                continue
            probe, _ = live_ranges[0]  # the first live offset from `middle` on
            if state.time_index.bytes_between(low, high) < READ_BYTES:  # one read serves the rest of the search
                entry = await self._batch(probe, read_from=low, read_bytes=READ_BYTES)
            else:
                entry = await self._batch(probe, read_from=probe, read_bytes=ONE_BATCH)
            if entry is None:  # the probed entry was removed during the read
                continue
            ids = BatchIds(entry)
            batch_end = entry.base_offset + entry.record_count
            boundary = ids.seek(target)  # the batch's first offset with an ID of at least `target`, or its end
            # Remember the IDs on both sides of the boundary, so that the next search for `target` reads nothing.
            for offset in (probe, boundary - 1, boundary):
                if entry.base_offset <= offset < batch_end:
                    entry_id = ids.between(offset, offset)[0]
                    self._positions.add(entry_id, offset)
            if boundary <= probe:  # the probed ID is at least `target`, so search below it
                high = max(low, boundary)
                if boundary > entry.base_offset:  # the batch also has a lower ID, so the search is over
                    return high
            else:  # the probed ID is below `target`, so search above it
                low = min(high, boundary)
                # The search is over if the batch also has a high enough ID. A removed entry's ID does not count,
                # because XSETID lets later entries have lower ones.
                if boundary < batch_end and stream.is_live(boundary):
                    return low
        return low

    async def id_at(self, offset: int) -> int | None:
        """Return the ID of the entry at an offset, or None if there is none."""
        if not self.stream.is_live(offset):
            return None
        entry = await self._batch(offset, read_from=offset, read_bytes=ONE_BATCH)
        return None if entry is None else BatchIds(entry).between(offset, offset)[0]

    async def stable_id(self) -> int:
        """Return the stream's last ID, or the ID just below the first record of the oldest open transaction."""
        state = self._state
        while (offset := state.last_stable_offset) < state.next_offset:
            if not (entries := self._log.cached_from_offset(offset, ONE_BATCH)):
                entries = await self._log.read_from_offset(offset, ONE_BATCH)
            if (entry := _containing(entries, offset)) is not None:
                return BatchIds(entry).between(offset, offset)[0] - 1
            # A missing record is damage, unless its transaction ended during the read. Then the loop tries again.
            if offset == state.last_stable_offset:
                raise StorageDamaged(f"the record at offset {offset} is missing from disk; nothing was read")
        return self.stream.last_id

    async def read(self, first: int, end: int, count: int, reverse: bool = False) -> list[StreamEntry]:
        """Read at most a page of the entries from offset `first` to the exclusive `end`."""
        page: list[StreamEntry] = []
        wanted = min(count, PAGE_ENTRIES)
        size_bytes = 0
        while wanted and size_bytes < PAGE_BYTES:
            live_ranges = self.stream.live(first, end)
            if not live_ranges:
                break
            low, high = live_ranges[-1] if reverse else live_ranges[0]  # both inclusive
            block = self._cache.find(self._blocks, high if reverse else low)
            if not block:
                block = await self._load(low, high, wanted, reverse)
            if not block:  # entries were removed during the read
                continue
            base = block[0].offset  # the block's offsets are consecutive
            if reverse:
                start = max(low, high + 1 - wanted, base)
                entries = block[start - base : high + 1 - base]
                page += reversed(entries)
                end = entries[0].offset
            else:
                stop = min(high + 1, low + wanted)
                entries = block[low - base : stop - base]
                page += entries
                first = entries[-1].offset + 1
            wanted -= len(entries)
            if wanted:  # otherwise the loop ends, and the size is not needed
                size_bytes += content_bytes(entries)
        if page:
            self._positions.add(page[-1].id, page[-1].offset)
        return page

    async def _load(self, low: int, high: int, wanted: int, reverse: bool) -> list[StreamEntry]:
        """Decode and cache about `wanted` of the live entries low..high, from `high` down if `reverse` is set.

        Returns [] if some of them were removed during the read.
        """
        before, after = neighbours(self._blocks, high if reverse else low)
        # Stay between the cached blocks.
        if before:
            low = max(low, before.end)
        if after:
            high = min(high, after.first - 1)
        if reverse:
            entries = await self._decode_range(max(low, high + 1 - wanted), high, reverse)
        else:
            last = min(high, low + wanted - 1)
            ahead = 0
            if before is not None and before.end == low:  # a sequential reader, so decode ahead
                fitting = AHEAD_BYTES // max(1, self._state.mean_record_bytes())
                # Decode as many extra entries as the previous block has, so that the blocks keep growing.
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
        """Decode the batch that has `low`, or `high` if `reverse` is set.

        Then continue through low..high for as long as whole batches are in memory and cheap to decode.
        """
        mean_bytes = max(1, self._state.mean_record_bytes())
        needed_offset = high if reverse else low  # its batch is decoded first
        records_to_read = min(high + 1 - low, READ_BYTES // mean_bytes + 1)
        # A disk read goes forwards. So for a reverse scan, it begins early enough to end at `high`.
        read_from = high + 1 - records_to_read if reverse else low
        # Read twice the estimated size, because these records may be larger than the mean.
        log_entry = await self._batch(needed_offset, read_from, read_bytes=2 * records_to_read * mean_bytes)
        if log_entry is None or self.stream.count(low, high + 1) < high - low + 1:
            return []  # not all of low..high are live any more: some were removed during the read
        entries = await self._entries(log_entry, low, high, needed_offset)
        parts = [entries]
        size_bytes = 0
        while True:  # `entries` is the part that was decoded last
            next_offset = entries[0].offset - 1 if reverse else entries[-1].offset + 1
            if not low <= next_offset <= high:
                break
            log_entry = self._in_memory(next_offset)
            if log_entry is None:
                break
            if log_entry.base_offset < low or log_entry.base_offset + log_entry.record_count > high + 1:
                break  # only a part of this batch is wanted
            size_bytes += len(log_entry.payload)
            if size_bytes > AHEAD_BYTES:
                break
            entries = _whole_batch(log_entry)
            if not entries:  # the batch is compressed or compacted
                break
            parts.append(entries)
        if reverse:
            parts.reverse()
        return [stream_entry for part in parts for stream_entry in part]

    async def _entries(self, entry: Entry, first: int, last: int, start: int) -> list[StreamEntry]:
        """Decode those of the entries first..last that are in a batch.

        A large batch is decoded in *sections*, and this returns only the section that has the offset `start`.
        """
        batch = self._decoded
        if batch is None or not batch.first <= start <= batch.last:
            # If `start` is in a later section of the same batch, decompression resumes where it stopped.
            rest = batch.take_rest(entry, start) if batch else None
            batch = await self._decode(entry, start, rest)
            self._decoded = batch
        first = max(first, batch.first)
        last = min(last, batch.last)
        run = batch.run(first, last)
        if run is None or run.last_offset != last:
            raise StorageDamaged(f"records at offsets {first} to {last} are missing from disk; nothing was read")
        return _with_ids(entry, first, last, iterate_run(run))

    async def _decode(self, entry: Entry, offset: int, rest: Rest | None) -> DecodedBatch:
        work = partial(DecodedBatch, entry, offset, rest=rest)
        batch = None if rest else decode_inline(work, entry.record_count)
        if batch is not None:
            return batch
        return await decode_in_thread(self._tasks, work)

    async def _batch(self, offset: int, read_from: int, read_bytes: int) -> Entry | None:
        """Return the batch of a live offset, or None if the offset was removed during the read.

        A disk read takes `read_bytes` from the offset `read_from`, so that later calls find neighbouring batches.
        """
        if (entry := self._in_memory(offset)) is not None:
            return entry
        # A read from an earlier offset may end before `offset`, and is then followed by a direct one.
        starts = (offset,) if read_from == offset else (read_from, offset)
        for start in starts:
            end = self._state.next_offset  # entries from here on may be uncommitted, and so be overwritten
            entries = await self._log.read_from_offset(start, read_bytes)
            self._last_disk_read = [batch for batch in entries if batch.base_offset < end]
            if not self.stream.is_live(offset):
                return None
            if (entry := _containing(self._last_disk_read, offset)) is not None:
                return entry
        raise StorageDamaged(f"the record at offset {offset} is missing from disk; nothing was read")

    def _in_memory(self, offset: int) -> Entry | None:
        entry = _containing(self._last_disk_read, offset)
        return entry or _containing(self._log.cached_from_offset(offset, ONE_BATCH), offset)


def is_full_page(entries: Sequence[StreamEntry]) -> bool:
    return len(entries) >= PAGE_ENTRIES or content_bytes(entries) >= PAGE_BYTES


def _with_ids(entry: Entry, first: int, last: int, records: Iterable[Record]) -> list[StreamEntry]:
    rows = zip(BatchIds(entry).between(first, last), range(first, last + 1), records, strict=False)
    new = tuple.__new__  # the constructor of a NamedTuple takes twice as long
    return [
        new(StreamEntry, (entry_id, offset, record.key, record.value, record.packed_headers))
        for entry_id, offset, record in rows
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
    if not entries:
        return None
    index = bisect_right(entries, offset, key=attrgetter("base_offset")) - 1
    if index < 0:
        return None
    entry = entries[index]
    return entry if offset < entry.base_offset + entry.record_count and entry.payload else None
