"""Cache of decoded batches, from which a partition reads the records it delivers.

Each batch is one entry of the partition's log. A batch is *hot* if the log has it in memory, *warm* if it came
with a recent disk read, and otherwise *cold*. It is decoded once: decompressed, with its record positions indexed.
Any *run* of consecutive records is then a slice. Cold batches, and batches large enough to need a thread, require
`load` first.

A very large batch is decoded and cached one *section* at a time. Decompression cannot skip ahead, so a section
keeps the decompressor's state (`Rest`), from which the next section continues.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from functools import partial
from operator import attrgetter
from typing import NamedTuple

from node.records.decompress import DECODED_BYTES_MAX, decode_in_thread, decode_inline
from node.records.entries import batch_of
from node.records.tiered_log import RecordLog
from plait.wire.batch import BatchHeader, RecordRun, positions, read_header, run_of, sections
from plait.wire.batch.records import Section
from plait.wire.batch.sparse import has_gaps, offset_deltas
from plait.wire.errors import BatchInvalid, StorageDamaged, Unavailable
from replication.machine.interface import Entry
from replication.runtime.environment import Tasks

CACHED_BATCHES_MAX = 64
"""Maximum decoded batches cached per partition."""
CACHED_BYTES_MAX = 8 << 20
"""Maximum decoded bytes cached per partition. The newest batch is kept whatever its size."""
CACHED_SECTIONS_MAX = 3
"""Maximum sections of large batches cached per partition.

If a reader's section is evicted, its batch may have to be decoded from the start again.
"""
COLD_READ_BYTES = 1 << 20
"""The size of one disk read."""
DISK_READ_US = 200
READ_BYTES_PER_US = 500
"""These two estimate the cost of a read. Decoding adds about a microsecond per record."""
FIRST_COLD_BATCH_US = 2_000
"""The assumed time to decode a batch from disk, until one has been read."""

Rest = tuple[Iterator[Section], int, int]
"""The sections of a batch that are not decoded yet, the number of their records, and their first offset."""


class DecodedBatch:
    """A decompressed batch, or one section of it, whose records can be sliced by offset.

    It covers the offsets `first` to `last`, inclusive. `starts` has the byte positions of its records in `body`.
    """

    __slots__ = ("_rest", "base_offset", "body", "deltas", "first", "header", "last", "source", "starts", "weight")

    def __init__(
        self, entry: Entry, offset: int = 0, max_bytes: int = DECODED_BYTES_MAX, rest: Rest | None = None
    ) -> None:
        """Decode the section of an entry's batch that covers `offset`, continuing from `rest` if given.

        Raises BatchInvalid if the batch is malformed or decompresses beyond `max_bytes`.
        """
        batch = batch_of(entry.payload)
        self.header: BatchHeader = read_header(batch)
        if self.header.is_control:
            raise BatchInvalid(
                f"the batch at offset {entry.base_offset} is a transaction marker and contains no messages"
            )
        self.base_offset = entry.base_offset
        if rest is not None:
            parts, records_left, self.first = rest
        else:
            parts = sections(batch, self.header, max_bytes)
            records_left = self.header.count
            self.first = entry.base_offset
        while True:  # decode and discard sections until one covers `offset`
            self.body, section = next(parts)
            records_left -= section.count
            self.starts = positions(self.body)
            deltas = offset_deltas(self.body, section, self.starts)
            # The last section extends to the end of the entry, even if compaction has removed its last records.
            self.last = entry.base_offset + (deltas[-1] if records_left else entry.record_count - 1)
            if not records_left or offset <= self.last:
                break
            self.first = self.last + 1
        self._rest = (parts, records_left, self.last + 1) if records_left else None
        self.deltas = deltas if has_gaps(section) else None
        """Each record's offset minus `base_offset`, or None if that is simply its index in `starts`."""
        is_whole_batch = section is self.header  # `sections` yields the header itself if it does not split a batch
        self.weight = len(self.body) if is_whole_batch else CACHED_BYTES_MAX // CACHED_SECTIONS_MAX
        """How many bytes it counts toward CACHED_BYTES_MAX.

        A section counts as a fixed share, whatever its size, so that exactly CACHED_SECTIONS_MAX of them fit.
        """
        self.source = None if is_whole_batch else (entry.index, entry.term)
        """The log entry's (index, term) while this is a section of a partly read batch, and otherwise None.

        `RecordCache.clear` keeps the current section only if this is set.
        """

    def take_rest(self, entry: Entry, offset: int) -> Rest | None:
        """Give away the undecoded rest of the batch, if this is a section of `entry` that ends before `offset`."""
        if self.base_offset != entry.base_offset or offset <= self.last:
            return None
        rest = self._rest
        self._rest = None
        return rest

    def run(self, first: int, last: int) -> RecordRun | None:
        """Return the records first..last, stopping at any removed record. Return None if `first` was removed."""
        if self.source is not None and self._rest is None and last >= self.last:
            self.source = None  # the batch has been read to its end, so `RecordCache.clear` may drop it
        first_delta = first - self.base_offset
        last_delta = last - self.base_offset
        deltas = self.deltas
        if deltas is None:
            return run_of(self.header, self.body, self.starts, first_delta, last_delta)
        # The batch has gaps, so a record's index differs from its delta. Find the indexes of the records from
        # `first` on, as long as their offsets are consecutive.
        start = bisect_left(deltas, first_delta)
        stop = start
        next_delta = first_delta
        while stop < len(deltas) and deltas[stop] == next_delta and next_delta <= last_delta:
            stop += 1
            next_delta += 1
        if stop == start:
            return None
        run = run_of(self.header, self.body, self.starts, start, stop - 1)
        run.first_delta = first_delta  # `run_of` has set it to the index
        return run


class _DiskRead(NamedTuple):
    entries: Sequence[Entry] = ()
    offsets: Sequence[int] = ()
    """The base offset of each entry."""
    truncations: int = 0
    """The log's truncation count at the time of the read. If it has changed, Raft may have replaced these entries.
    """


_NO_READ = _DiskRead()


def _decode_us(entry: Entry) -> int:
    return entry.record_count + len(entry.payload) // READ_BYTES_PER_US


class RecordCache:
    """Reads records by offset from one partition's log, through an LRU cache of decoded batches."""

    __slots__ = (
        "_cold_batch_us",
        "_cold_record_bytes",
        "_current",
        "_decoded",
        "_decoded_bytes",
        "_invalid",
        "_log",
        "_scattered",
        "_tasks",
        "_unfinished",
        "_warm",
    )

    def __init__(self, log: RecordLog, tasks: Tasks | None = None) -> None:
        """Decode large batches on threads from `tasks`, or inline if `tasks` is None."""
        self._log = log
        self._tasks = tasks
        self._decoded: dict[int, DecodedBatch] = {}  # by first offset, least recently used first
        self._decoded_bytes = 0
        self._current: DecodedBatch | None = None  # the most recently used batch
        self._unfinished: DecodedBatch | None = None  # the section that was being read at the last `clear`
        self._invalid: tuple[int, BatchInvalid] | None = None  # (base offset, error) of the last failed decode
        self._warm = _NO_READ  # the last disk read for a sequential reader, which reads ahead
        # The last disk read without read-ahead. It is kept apart, so that it does not replace `_warm`.
        self._scattered = _NO_READ
        self._cold_batch_us = FIRST_COLD_BATCH_US  # a moving average
        self._cold_record_bytes = 0  # the mean record size in the first batch of the last `_scattered` read

    def runs(self, first: int, last: int) -> tuple[list[RecordRun], int]:
        """Return the cached prefix of first..last as one run per batch, and the first missing offset.

        Unless that offset is `last` + 1, `load` it and call again. Raises BatchInvalid if the first batch is
        undecodable.
        """
        runs: list[RecordRun] = []
        while first <= last:
            try:
                batch = self._batch(first)
            except BatchInvalid:
                if runs:
                    break  # the next call raises the error
                raise
            if batch is None:
                break
            run = batch.run(first, min(last, batch.last))
            if run is None:
                break
            runs.append(run)
            first = run.last_offset + 1
        return runs, first

    def end_of(self, offset: int) -> int:
        """Return the last offset of the in-memory batch that contains `offset`, or `offset` if there is none."""
        entry = self._hot(offset) or self._from_warm(offset)
        return entry.base_offset + entry.record_count - 1 if entry is not None else offset

    def run(self, first: int, last: int) -> RecordRun | None:
        """Return the part of first..last that is in the batch of `first`, or None if that batch needs `load`."""
        batch = self._batch(first)
        return batch.run(first, min(last, batch.last)) if batch is not None else None

    def producer_id(self, offset: int) -> int:
        """Return the producer id of the batch that contains `offset`, without reading from disk.

        Looks among the decoded batches, then the cached log entries. Raises Unavailable if the batch has been
        evicted from both since the caller read the record.
        """
        if (batch := self._find_decoded(offset)) is not None:
            return batch.header.producer_id
        entry = self._hot(offset) or self._from_warm(offset)
        if entry is None:
            raise Unavailable(
                f"the record at offset {offset} was evicted from the cache; nothing was done; try again"
            )
        return read_header(batch_of(entry.payload)).producer_id

    def read_cost_us(self, offset: int, counted: set[int]) -> int:
        """Estimate the microseconds to read a record.

        `counted` has the base offsets of the batches whose decoding is already paid for. This call adds to it.
        """
        if self._find_decoded(offset) is not None:
            return 0
        entry = self._hot(offset) or self._from_warm(offset)
        if entry is None:
            return DISK_READ_US + self._cold_batch_us
        if entry.base_offset in counted:
            return 0
        counted.add(entry.base_offset)
        return _decode_us(entry)

    async def load(self, first: int, records: int | None = None, *, inline: bool = False) -> None:
        """Cache the batch that contains offset `first`. Raises StorageDamaged.

        A disk read takes about `records` records. With None, it reads COLD_READ_BYTES, for a sequential reader.
        With `inline`, it needs no thread for what is in the page cache, and then lets no other task run.
        """
        entry = self._hot(first) or self._from_warm(first) or await self._read(first, records, inline)
        if entry is not None and await self._load_batch(entry, first):
            return
        raise StorageDamaged(f"the record at offset {first} is missing from disk; it was not delivered")

    async def _read(self, first: int, records: int | None, inline: bool) -> Entry | None:
        size_bytes = COLD_READ_BYTES
        if records is not None:
            # A read returns at least one whole batch, so 1 byte is enough for the first record.
            size_bytes = min(size_bytes, 1 + (records - 1) * self._cold_record_bytes)
        entries = self._log.read_nowait(first, size_bytes) if inline else None
        entries = entries or await self._log.read_from_offset(first, size_bytes)
        if not entries or not entries[0].base_offset <= first < entries[0].base_offset + entries[0].record_count:
            return None
        read = _DiskRead(entries, [entry.base_offset for entry in entries], self._log.truncation_count)
        if records is None:
            self._warm = read
        else:
            self._scattered = read
            self._cold_batch_us = (3 * self._cold_batch_us + _decode_us(entries[0])) // 4
            self._cold_record_bytes = len(entries[0].payload) // entries[0].record_count
        return entries[0]

    async def _load_batch(self, entry: Entry, offset: int) -> bool:
        """Decode a batch and return whether it contains `offset`.

        An undecodable batch gives True, and the next read raises its error.
        """
        try:
            batch = self._decode(entry, offset)
            if batch is None:
                assert self._tasks is not None, "without threads, every batch is decoded inline"
                rest = self._take_undecoded_rest(entry, offset)
                batch = await decode_in_thread(self._tasks, partial(DecodedBatch, entry, offset, rest=rest))
                self._touch(batch)
        except BatchInvalid as error:
            self._invalid = entry.base_offset, error
            return True
        return batch.run(offset, offset) is not None

    def _take_undecoded_rest(self, entry: Entry, offset: int) -> Rest | None:
        """Take the `Rest` of the closest cached section before `offset`, so that decoding continues from there."""
        for section in sorted(self._decoded.values(), key=attrgetter("first"), reverse=True):
            rest = section.take_rest(entry, offset)
            if rest is not None:
                return rest
        return None

    def clear(self) -> None:
        """Empty the cache, except for the current section of a large batch that is partly read.

        Without it, the next read would have to decompress that batch from its start again.
        """
        current = self._current
        self._unfinished = current if current is not None and current.source is not None else None
        self._decoded.clear()
        self._decoded_bytes = 0
        self._current = None
        self._invalid = None
        self._warm = _NO_READ
        self._scattered = _NO_READ

    def _batch(self, offset: int) -> DecodedBatch | None:
        current = self._current
        if current is not None and current.first <= offset <= current.last:
            return current
        entry = self._hot(offset) or self._from_warm(offset)
        if entry is not None:
            return self._decode(entry, offset)
        if self._scattered is _NO_READ:
            return None
        # Each read without read-ahead replaces `_scattered`. A batch from an earlier one is then no longer warm,
        # but may still be cached in decoded form.
        batch = self._find_decoded(offset)
        if batch is not None:
            self._touch(batch)
        return batch

    def _find_decoded(self, offset: int) -> DecodedBatch | None:
        for batch in reversed(self._decoded.values()):
            if batch.first <= offset <= batch.last:
                return batch
        return None

    def _decode(self, entry: Entry, offset: int) -> DecodedBatch | None:
        """Return an entry's records around `offset`, or None if decoding needs a thread. Raises BatchInvalid."""
        # If `clear` kept a section of this same log entry, put it back into the cache.
        if self._unfinished is not None and self._unfinished.source == (entry.index, entry.term):
            self._touch(self._unfinished)
            self._unfinished = None
        batch = self._decoded.get(entry.base_offset)  # the whole batch, or its first section
        if batch is None or batch.last < offset:
            batch = None
            if offset > entry.base_offset:  # it may be in a later section of the batch
                for section in self._decoded.values():
                    if section.first <= offset <= section.last:
                        batch = section
                        break
        if batch is None:  # it is not cached, so decode it, unless that has just failed
            if self._invalid is not None:
                invalid_offset, error = self._invalid
                if invalid_offset == entry.base_offset:
                    raise error
            if self._tasks is None:
                batch = DecodedBatch(entry, offset)
            else:
                batch = decode_inline(partial(DecodedBatch, entry, offset), entry.record_count)
                if batch is None:
                    return None
        self._touch(batch)
        return batch

    def _touch(self, batch: DecodedBatch) -> None:
        """Mark a batch as most recently used, and evict batches beyond the cache limits."""
        if (replaced := self._decoded.pop(batch.first, None)) is not None:
            self._decoded_bytes -= replaced.weight
        self._decoded_bytes += batch.weight
        self._decoded[batch.first] = batch
        self._current = batch
        while len(self._decoded) > 1 and (
            len(self._decoded) > CACHED_BATCHES_MAX or self._decoded_bytes > CACHED_BYTES_MAX
        ):
            least_recent = next(iter(self._decoded))
            self._decoded_bytes -= self._decoded.pop(least_recent).weight

    def _hot(self, offset: int) -> Entry | None:
        # The limit of 1 byte asks for a single entry.
        entries: Sequence[Entry] | None = self._log.cached_from_offset(offset, 1)
        if entries and entries[0].base_offset <= offset < entries[0].base_offset + entries[0].record_count:
            return entries[0]
        return None

    def _from_warm(self, offset: int) -> Entry | None:
        for entries, offsets, truncations in (self._warm, self._scattered):
            if entries and truncations == self._log.truncation_count:
                index = bisect_right(offsets, offset) - 1
                if index >= 0 and offset < entries[index].base_offset + entries[index].record_count:
                    return entries[index]
        return None
