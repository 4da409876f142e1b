"""A topic partition's replicated state as a Redis stream.

The entries are the records that a reader of committed data sees. A delete leaves a compaction gap and a trim moves
the start offset, so every protocol sees both. IDs stay on disk (node/records/redis/stream_ids.py).

A batch's "stamp" has its records' IDs. It also identifies the request in which a node sent those XADDs, as
(incarnation, request number). An incarnation is `node id << NODE_BITS | the node's start count`.

Rule: a delete or trim never removes a record at or after the last stable offset.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Protocol

from msgspec import Struct, field

from node.records.redis.stream_ids import Stamp, Trim, implicit_id
from node.state.compaction import CompactionState
from node.state.forward_dedup import NODE_BITS
from node.state.redis.stream_idempotence import Idempotence
from node.state.time_index import TimeIndex
from node.state.transactions import Transactions
from node.structures.ranges import Range, normalize, subtract
from replication.storage.ranges import count_within

BLOCK_ENTRIES = 100
"""An approximate trim stops at an offset that is a multiple of this, like Redis with its default node size."""
REQUESTS_KEPT = 16
"""The append requests per node whose outcomes a stream remembers. Replicas must agree on it."""
_NO_TOKENS = Idempotence().dump()
"""The encoded form of an unused `Idempotence`."""


class StreamMarks(Struct):
    """The part of a stream's state that does not follow from its log. Empty until a Redis client changes it."""

    last_id: int | None = None
    """None while all IDs are implicit: derived from their records' log times and offsets."""
    max_deleted_id: int = 0
    added_surplus: int = 0
    """`entries_added` minus the next offset. It is 0 unless XSETID has set that counter."""
    requests: dict[int, list[Stamp]] = field(default_factory=dict)
    """Maps a node id to the outcomes of the stored requests that the node may still retry, oldest first."""
    _idempotence: Idempotence | None = None

    @property
    def idempotence(self) -> Idempotence:
        """The tokens by which the stream recognizes a client's retry of an idempotent XADD.

        The table is created on first use, because most partitions are not Redis streams.
        """
        if self._idempotence is None:
            self._idempotence = Idempotence()
        return self._idempotence

    @property
    def duplicates(self) -> int:
        return 0 if self._idempotence is None else self._idempotence.duplicates

    def snapshot(self) -> list[Any]:
        tokens = _NO_TOKENS if self._idempotence is None else self._idempotence.dump()
        has_counters = self.last_id is not None or self.max_deleted_id or self.added_surplus
        if not has_counters and tokens == _NO_TOKENS:
            return []
        requests = [stamp.encode() for node in sorted(self.requests) for stamp in self.requests[node]]
        return [self.last_id, self.max_deleted_id, self.added_surplus, requests, tokens]

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> StreamMarks:
        if not snapshot:
            return cls()
        last_id, max_deleted_id, added_surplus, requests, tokens = snapshot
        marks = cls(last_id, max_deleted_id, added_surplus)
        for stamp in map(Stamp.decode, requests):
            incarnation, *_ = stamp.request
            node = incarnation >> NODE_BITS
            marks.requests.setdefault(node, []).append(stamp)
        marks.idempotence.load(tokens)
        return marks


class Log(Protocol):
    """Implemented by `PartitionState`, which documents the members."""

    start_offset: int
    next_offset: int
    log_time_ms: int
    stream_marks: StreamMarks
    time_index: TimeIndex
    compaction: CompactionState
    transactions: Transactions

    @property
    def last_stable_offset(self) -> int: ...
    def trim(self, offset: int) -> None: ...


class StreamState:
    """A view of a partition's state as a stream (`PartitionState.stream`)."""

    __slots__ = ("_log",)

    def __init__(self, log: Log) -> None:
        self._log = log

    @property
    def last_id(self) -> int:
        log = self._log
        if log.stream_marks.last_id is not None:
            return log.stream_marks.last_id
        last = log.next_offset - 1
        return implicit_id(log.time_index.stored_by_ms(last), last) if last >= 0 else 0

    @property
    def max_deleted_id(self) -> int:
        return self._log.stream_marks.max_deleted_id

    @property
    def idempotence(self) -> Idempotence:
        return self._log.stream_marks.idempotence

    @property
    def entries_added(self) -> int:
        return self._log.next_offset + self._log.stream_marks.added_surplus

    @property
    def length(self) -> int:
        log = self._log
        # The records of aborted and open transactions are not entries, so with any of those, count the slow way.
        if log.transactions.aborted or log.last_stable_offset < log.next_offset:
            return self.count(0, log.next_offset)
        return log.next_offset - log.start_offset - log.compaction.removed_records

    def live(self, first: int, end: int) -> Sequence[Range]:
        """Return the offset ranges of the entries from `first` to the exclusive `end`."""
        log = self._log
        first = max(first, log.start_offset)
        last = min(end, log.last_stable_offset) - 1
        if first > last:
            return []
        # Leave out the records that were deleted or compacted away, and then those of aborted transactions.
        kept = log.compaction.kept(first, last) if first < log.compaction.end else [(first, last)]
        aborted = log.transactions.aborted
        return subtract(kept, aborted.overlapping(first, last)) if aborted else kept

    def is_live(self, offset: int) -> bool:
        log = self._log
        if not log.start_offset <= offset < log.last_stable_offset:
            return False
        return log.compaction.next_kept(offset) == offset and offset not in log.transactions.aborted

    def live_among(self, offsets: list[int]) -> set[int]:
        """Return the offsets that are entries. Consecutive ones cost one look-up."""
        found: set[int] = set()
        for first, last in normalize([(offset, offset) for offset in offsets]):
            for live_first, live_last in self.live(first, last + 1):
                found.update(range(live_first, live_last + 1))
        return found

    def count(self, first: int, end: int) -> int:
        return count_within(self.live(first, end), first, end - 1)

    def recent_requests(self, incarnation: int) -> Sequence[Stamp]:
        """Return the last stored requests of the node that has or had this incarnation, oldest first."""
        return self._log.stream_marks.requests.get(incarnation >> NODE_BITS, ())

    def add(self, stamp: Stamp, base_offset: int) -> None:
        """Apply a new batch's stamp: its stream IDs, and the trims and retry tokens that came with its XADDs."""
        marks = self._log.stream_marks
        marks.last_id = stamp.last_id
        if stamp.request:
            incarnation, number, *predecessor = stamp.request
            # A request names a predecessor only if the node sent it while an earlier one was still in flight. The
            # node may then retry the earlier ones, so their outcomes are kept. Otherwise they are dropped.
            earlier = self.recent_requests(incarnation) if predecessor else ()
            # An XADD's outcome is its new ID (in `runs`), or the reason why it stored nothing (in `skipped`).
            outcomes = Stamp(stamp.runs, [incarnation, number], stamp.skipped)
            node = incarnation >> NODE_BITS
            marks.requests[node] = [*earlier, outcomes][-REQUESTS_KEPT:]
        for producer, token, entry_id in stamp.tokens:
            marks.idempotence.record(producer, token, entry_id, self._log.log_time_ms)
        # A batch combines several XADDs. One XADD's trim must ignore the entries that the later XADDs have added.
        for records_before_trim, trim in stamp.trims:
            later_entries = self.count(base_offset + records_before_trim, self._log.next_offset)
            self._log.trim(self.trim_point(trim, before=None, later_entries=later_entries))

    def reveal(self, entry_id: int) -> None:
        """Make the next record of a run's batch an entry."""
        self._log.stream_marks.last_id = entry_id
        self._log.next_offset += 1

    def delete(self, entries: Collection[Sequence[int]]) -> list[bool]:
        """Delete entries, given as (offset, ID). Return for each whether it still existed."""
        marks = self._log.stream_marks
        live = self.live_among([offset for offset, _ in entries])
        if live:
            self._log.compaction.add_gaps([(offset, offset) for offset in live])
        existed = []
        for offset, entry_id in entries:
            existed.append(offset in live)
            if offset in live:
                live.remove(offset)  # an entry may be listed twice
                marks.max_deleted_id = max(marks.max_deleted_id, entry_id)
        return existed

    def trim(self, trim: Trim, before: int | None) -> int:
        """Trim, and return the number of removed entries. `before` is the offset of the trim's `min_id`."""
        length = self.length
        self._log.trim(self.trim_point(trim, before))
        return length - self.length

    def trim_point(self, trim: Trim, before: int | None, later_entries: int = 0) -> int:
        """Return the start offset after a trim. The newest `later_entries` do not count toward its length.

        `before` is the offset of the trim's `min_id`, or None for a trim by length.
        """
        end = self._log.last_stable_offset
        if before is None:
            assert trim.max_length is not None, "a trim has a length or an ID"
            excess_entries = self.length - later_entries - trim.max_length
            before = self._offset_after_oldest(excess_entries)
        # From here on, `before` is the proposed start offset, which the trim's options may lower.
        if trim.limit:  # Redis's LIMIT: the most entries to remove
            before = min(before, self._offset_after_oldest(trim.limit))
        if trim.approximate and before < end:
            before -= before % BLOCK_ENTRIES
        return max(self._log.start_offset, min(before, end))

    def set_id(self, next_offset: int, last_id: int, entries_added: int | None, max_deleted_id: int) -> None:
        """Apply an XSETID that the leader accepted when the log ended at `next_offset`.

        If batches have been stored since, their IDs already follow `last_id`, so the last ID is left as it is.
        """
        marks = self._log.stream_marks
        if next_offset == self._log.next_offset:
            marks.last_id = last_id
        if entries_added is not None:
            marks.added_surplus = entries_added - next_offset
        marks.max_deleted_id = max_deleted_id or marks.max_deleted_id

    def _offset_after_oldest(self, entries: int) -> int:
        """Return the offset of the entry that follows the oldest `entries`, or the end."""
        if entries <= 0:
            return self._log.start_offset
        for first, last in self.live(0, self._log.next_offset):
            range_entries = last - first + 1
            if entries < range_entries:
                return first + entries
            entries -= range_entries
        return self._log.last_stable_offset
