"""From offsets to record bytes: where a partition's deliveries get what they deliver.

    hot    entries that the log holds in memory
    warm   the last stretch read from disk
    cold   to be read: `load`, then ask again

A batch is opened once (decompressed if need be, record positions found) and then gives any run of its records as a
slice. One that takes long to open is to be loaded, too: a thread does it.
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
"""Opened batches kept per partition."""
OPEN_BATCHES_BYTES = 8 << 20
"""Bytes of record bodies in one partition's opened batches; the newest one stays whatever its size."""
COLD_READ_BYTES = 1 << 20
"""What one read from disk asks for."""


class OpenBatch:
    """A batch whose records can be sliced."""

    __slots__ = ("body", "deltas", "first", "header", "last", "starts")

    def __init__(self, entry: Entry, max_bytes: int = BATCH_OPEN_BYTES) -> None:
        """Raises BatchInvalid, also for one that would have more bytes than that when it is opened."""
        batch = batch_of(entry.payload)
        self.header: BatchHeader = read_header(batch)
        if self.header.is_control:
            raise BatchInvalid(
                f"the batch at offset {entry.mark} is the mark of a transaction, and has no messages"
            )
        self.first = entry.mark
        self.last = entry.mark + entry.span - 1
        self.body = open_body(batch, self.header, max_bytes)
        self.starts = positions(self.body)
        deltas = offset_deltas(self.body, self.header, self.starts)
        self.deltas = deltas if has_gaps(self.header) else None
        """Of the records that are left, where some were taken out since they are done."""

    def run(self, first: int, last: int) -> RecordRun | None:
        """The records of offsets first to last, which this batch covers; only up to the first that was taken out,
        and None if that is `first`."""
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
    """Gives the records of one partition's log as runs."""

    def __init__(self, log: GroupLog, tasks: Tasks | None = None) -> None:
        """`tasks`: where threads come from; None: everything is opened here, however long that takes."""
        self._log = log
        self._tasks = tasks
        self._open: dict[int, OpenBatch] = {}  # by base offset, oldest use first
        self._open_bytes = 0
        self._current: OpenBatch | None = None  # the batch that was asked for last
        self._invalid: tuple[int, BatchInvalid] | None = None  # (base offset, why), what a thread could not open
        self._warm: list[Entry] = []
        self._warm_marks: list[int] = []
        self._warm_truncations = 0  # of the log, when they were read: not all of them need have been committed

    def runs(self, first: int, last: int) -> tuple[list[RecordRun], int]:
        """The records of offsets first to last as far as they are at hand, and the first offset that is not.

        Raises BatchInvalid where the batch of the first one cannot be opened.
        One run a batch. A second value of `last + 1` says that all are there; otherwise `load` that offset.
        """
        found: list[RecordRun] = []
        while first <= last:
            try:
                batch = self._batch(first)
            except BatchInvalid:
                if found:
                    break  # whoever comes for it is told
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
        """The last offset of the batch of a record that is at hand."""
        entry = self._hot(offset) or self._from_warm(offset)
        return entry.mark + entry.span - 1 if entry is not None else offset

    def run(self, first: int, last: int) -> RecordRun | None:
        """Of the records of offsets first to last those that share a batch with the first, if it is at hand."""
        batch = self._batch(first)
        return batch.run(first, min(last, batch.last)) if batch is not None else None

    def producer_id(self, offset: int) -> int:
        """Who has sent the record of that offset, which was given out just now.

        Its batch need not be open any more, if many others were; or it is open, and nothing else is left of it in
        memory. Raises Unavailable if it is not at hand in any way: the next try reads it anew.
        """
        for batch in reversed(self._open.values()):
            if batch.first <= offset <= batch.last:
                return batch.header.producer_id
        entry = self._hot(offset) or self._from_warm(offset)
        if entry is None:
            raise Unavailable(
                f"the record at offset {offset} has to be read once more; nothing was done; try again"
            )
        return read_header(batch_of(entry.payload)).producer_id

    async def load(self, first: int) -> None:
        """Have the batch of offset `first` at hand, and from disk what comes behind it. Raises StorageDamaged."""
        entry = self._hot(first) or self._from_warm(first) or await self._read(first)
        if entry is not None and await self._has(entry, first):
            return
        raise StorageDamaged(f"the record at offset {first} is not on disk any more; it was not delivered")

    async def _read(self, first: int) -> Entry | None:
        entries = await self._log.read_marks(first, COLD_READ_BYTES)
        if not entries or not entries[0].mark <= first < entries[0].mark + entries[0].span:
            return None
        self._warm = entries
        self._warm_marks = [entry.mark for entry in entries]
        self._warm_truncations = self._log.truncations
        return entries[0]

    async def _has(self, entry: Entry, offset: int) -> bool:
        """Open the batch; whether it has that record. One that cannot be opened: whoever comes for it is told."""
        try:
            batch = self._opened(entry)
            if batch is None:
                assert self._tasks is not None, "else it would be open"
                batch = await open_aside(self._tasks, partial(OpenBatch, entry))
                self._keep(entry, batch)
        except BatchInvalid as error:
            self._invalid = entry.mark, error
            return True
        return batch.run(offset, offset) is not None

    def forget(self) -> None:
        """Drop what is kept; it can be had again."""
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
        """None: a thread has to open it. Raises BatchInvalid."""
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
        """It was used last; those that were not for longest make place."""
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
