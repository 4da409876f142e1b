"""Cache of decoded batches, from which a partition reads the records it delivers.

A batch is hot if the log has it in memory, warm if it came with the last disk read, and otherwise cold. It is
decoded once (decompressed, with record positions indexed), and any run of its records is then a slice. Cold
batches, and batches large enough to need a thread, require `load` first.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from functools import partial

from node.records.decompress import BATCH_OPEN_BYTES, open_aside, open_here
from node.records.entries import batch_of
from plait.wire.batch import BatchHeader, RecordRun, open_body, positions, read_header, run_of
from plait.wire.errors import BatchInvalid, StorageDamaged, Unavailable
from plait.wire.sparse_batch import has_gaps, offset_deltas
from replication.machine.interface import Entry
from replication.runtime.environment import Tasks
from replication.storage.log import GroupLog

OPEN_BATCHES = 64
"""Maximum decoded batches cached per partition."""
OPEN_BATCHES_BYTES = 8 << 20
"""Maximum decoded bytes cached per partition. The newest batch is kept whatever its size."""
COLD_READ_BYTES = 1 << 20
"""The size of one disk read."""


class OpenBatch:
    """A decompressed batch whose records can be sliced by offset."""

    __slots__ = ("body", "deltas", "first", "header", "last", "starts")

    def __init__(self, entry: Entry, max_bytes: int = BATCH_OPEN_BYTES) -> None:
        """Decode an entry's batch. Raises BatchInvalid if it is malformed or decompresses beyond `max_bytes`."""
        batch = batch_of(entry.payload)
        self.header: BatchHeader = read_header(batch)
        if self.header.is_control:
            raise BatchInvalid(
                f"the batch at offset {entry.mark} is a transaction marker and contains no messages"
            )
        self.first = entry.mark
        self.last = entry.mark + entry.span - 1
        self.body = open_body(batch, self.header, max_bytes)
        self.starts = positions(self.body)
        deltas = offset_deltas(self.body, self.header, self.starts)
        self.deltas = deltas if has_gaps(self.header) else None
        """Offset deltas of the remaining records if the batch was rewritten with gaps, otherwise None."""

    def run(self, first: int, last: int) -> RecordRun | None:
        """Slice first..last of this batch, up to the first gap. Return None if `first` is in a gap."""
        deltas, at, until = self.deltas, first - self.first, last - self.first
        if deltas is None:
            return run_of(self.header, self.body, self.starts, at, until)
        delta, at = at, bisect_left(deltas, at)
        until = at
        while until < len(deltas) and deltas[until] == delta + until - at and deltas[until] <= last - self.first:
            until += 1
        if until == at:
            return None
        run = run_of(self.header, self.body, self.starts, at, until - 1)
        run.first_delta = delta
        return run


class RecordSource:
    """Reads runs of records from one partition's log through an LRU cache."""

    def __init__(self, log: GroupLog, tasks: Tasks | None = None) -> None:
        """Decode large batches on threads from `tasks`, or inline if `tasks` is None."""
        self._log = log
        self._tasks = tasks
        self._open: dict[int, OpenBatch] = {}  # by base offset, least recently used first
        self._open_bytes = 0
        self._current: OpenBatch | None = None  # the most recently used batch
        self._invalid: tuple[int, BatchInvalid] | None = None  # (base offset, error) of the last failed decode
        self._warm: list[Entry] = []
        self._warm_marks: list[int] = []
        self._warm_truncations = 0  # the log's truncation count at the read, which may include uncommitted entries

    def runs(self, first: int, last: int) -> tuple[list[RecordRun], int]:
        """Return the cached prefix of first..last as one run per batch, and the first missing offset.

        Unless that offset is `last` + 1, `load` it and call again. Raises BatchInvalid if the first batch is
        undecodable.
        """
        found: list[RecordRun] = []
        while first <= last:
            try:
                batch = self._batch(first)
            except BatchInvalid:
                if found:
                    break  # the next call raises the error
                raise
            if batch is None:
                break
            run = batch.run(first, min(last, batch.last))
            if run is None:
                break
            found.append(run)
            first = run.last_offset + 1
        return found, first

    def end_of(self, offset: int) -> int:
        """Return the last offset of the in-memory batch that contains `offset`, or `offset` if there is none."""
        entry = self._hot(offset) or self._from_warm(offset)
        return entry.mark + entry.span - 1 if entry is not None else offset

    def run(self, first: int, last: int) -> RecordRun | None:
        """Return the part of first..last that is in the batch of `first`, or None if that batch needs `load`."""
        batch = self._batch(first)
        return batch.run(first, min(last, batch.last)) if batch is not None else None

    def producer_id(self, offset: int) -> int:
        """Return the producer id of a record that was just read.

        The batch may remain only in decoded form or only as a log entry. Raises Unavailable if both were evicted;
        a retry reads it again.
        """
        for batch in reversed(self._open.values()):
            if batch.first <= offset <= batch.last:
                return batch.header.producer_id
        entry = self._hot(offset) or self._from_warm(offset)
        if entry is None:
            raise Unavailable(
                f"the record at offset {offset} was evicted from the cache; nothing was done; try again"
            )
        return read_header(batch_of(entry.payload)).producer_id

    async def load(self, first: int) -> None:
        """Cache the batch that contains offset `first`, reading ahead if it is on disk. Raises StorageDamaged."""
        entry = self._hot(first) or self._from_warm(first) or await self._read(first)
        if entry is not None and await self._has(entry, first):
            return
        raise StorageDamaged(f"the record at offset {first} is missing from disk; it was not delivered")

    async def _read(self, first: int) -> Entry | None:
        entries = await self._log.read_marks(first, COLD_READ_BYTES)
        if not entries or not entries[0].mark <= first < entries[0].mark + entries[0].span:
            return None
        self._warm = entries
        self._warm_marks = [entry.mark for entry in entries]
        self._warm_truncations = self._log.truncations
        return entries[0]

    async def _has(self, entry: Entry, offset: int) -> bool:
        """Decode a batch and return whether it contains `offset`.

        An undecodable batch gives True, and the next read raises its error.
        """
        try:
            batch = self._opened(entry)
            if batch is None:
                assert self._tasks is not None, "without threads, every batch is decoded inline"
                batch = await open_aside(self._tasks, partial(OpenBatch, entry))
                self._keep(entry, batch)
        except BatchInvalid as error:
            self._invalid = entry.mark, error
            return True
        return batch.run(offset, offset) is not None

    def forget(self) -> None:
        self._open.clear()
        self._open_bytes, self._current, self._invalid = 0, None, None
        self._warm, self._warm_marks = [], []

    def _batch(self, offset: int) -> OpenBatch | None:
        current = self._current
        if current is not None and current.first <= offset <= current.last:
            return current
        entry = self._hot(offset) or self._from_warm(offset)
        return self._opened(entry) if entry is not None else None

    def _opened(self, entry: Entry) -> OpenBatch | None:
        """Return an entry's decoded batch, or None if decoding needs a thread. Raises BatchInvalid."""
        batch = self._open.get(entry.mark)
        if batch is None:
            if self._invalid is not None and self._invalid[0] == entry.mark:
                raise self._invalid[1]
            if self._tasks is None:
                batch = OpenBatch(entry)
            elif (batch := open_here(partial(OpenBatch, entry), entry.span)) is None:
                return None
        self._keep(entry, batch)
        return batch

    def _keep(self, entry: Entry, batch: OpenBatch) -> None:
        """Mark a batch as most recently used, and evict batches beyond the cache limits."""
        if self._open.pop(entry.mark, None) is None:
            self._open_bytes += len(batch.body)
        self._open[entry.mark] = self._current = batch
        while len(self._open) > 1 and (len(self._open) > OPEN_BATCHES or self._open_bytes > OPEN_BATCHES_BYTES):
            self._open_bytes -= len(self._open.pop(next(iter(self._open))).body)

    def _hot(self, offset: int) -> Entry | None:
        entries: Sequence[Entry] | None = self._log.cached_marks(offset, 1)
        if entries and entries[0].mark <= offset < entries[0].mark + entries[0].span:
            return entries[0]
        return None

    def _from_warm(self, offset: int) -> Entry | None:
        if self._warm_truncations != self._log.truncations:
            return None
        at = bisect_right(self._warm_marks, offset) - 1
        if at >= 0 and offset < self._warm[at].mark + self._warm[at].span:
            return self._warm[at]
        return None
