"""Reads from a topic partition: long-poll fetches, follower reads and offset lookup by timestamp.

Fetches return only records that Raft has committed. Unless they ask for uncommitted transactions, they stop at the
last stable offset and omit aborted transactions.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Sequence

from msgspec import Struct, field
from msgspec.structs import replace

from node.partition.reading.timestamp_search import Match, TimestampSearch
from node.records.entries import batch_of
from node.records.rewrite import strip_entry
from node.records.tiered_log import RecordLog, TieredLog
from node.state.machine import PartitionState
from plait.wire.batch import read_header
from plait.wire.errors import LimitReached, OffsetOutOfRange, PlaitError
from replication.machine.interface import Entry
from replication.runtime.environment import Buffer, Tasks
from replication.runtime.promise import Promise

WAITING_FETCHES = 20_000
"""Maximum long-poll fetches waiting at one partition."""
CROWD_FETCHES = 100
CROWD_STEP_NS = 100_000_000
"""Once CROWD_FETCHES are waiting, timeouts are rounded up to this, so that many share one leadership check."""
CROWD_WAIT_MS_MIN = 1_000
"""A shorter wait is never rounded."""
FETCH_BYTES_MAX = 8 << 20
"""Maximum bytes that one fetch returns, unless its first batch alone is larger."""
STRIP_BYTES = 1 << 20
"""Maximum bytes that one fetch reads from the compacted part of a log."""
THREAD_QUEUE = "readers"


class Fetched(Struct, frozen=True):
    """The result of a fetch. The first batch may begin before the requested offset."""

    start_offset: int
    end_offset: int
    """The last stable offset: one past the last readable record."""
    next_offset: int
    batches: Sequence[Buffer]
    high_watermark: int = -1
    """One past the last stored record, including open transactions. FetchRpc does not carry it."""

    def within(self, max_bytes: int, offset: int, keep_first: bool) -> Fetched:
        """Return this result, cut before the first batch that exceeds a total of `max_bytes`.

        `offset` is where the fetch began. With `keep_first`, the first batch stays even if it is too large.
        """
        if sum(map(len, self.batches)) > max_bytes:
            for count, batch in enumerate(self.batches):
                max_bytes -= len(batch)
                must_keep = keep_first and count == 0
                if max_bytes < 0 and not must_keep:
                    next_offset = max(offset, read_header(batch).base_offset)
                    return replace(self, next_offset=next_offset, batches=self.batches[:count])
        return self


class Located(Struct, frozen=True):
    """The result of an offset lookup, with the partition's readable range (`end` is exclusive)."""

    offset: int
    start: int
    end: int
    match: Match | None = None
    """The record that a search by timestamp found. FindOffsetRpc does not carry it."""


class Fetch(Struct):
    """A request for records starting at `offset`, waiting up to `wait_ms` if there are none yet."""

    offset: int
    max_bytes: int
    """Response size limit, which the first batch may exceed. With 0, the response has offsets but no records."""
    wait_ms: int
    nearest: bool = False
    """Whether a follower may serve the fetch."""
    promise: Promise[Fetched] = field(default_factory=Promise)
    uncommitted: bool = False
    """Whether to include records of open and aborted transactions."""


class Locate(Struct):
    """An offset lookup.

    `at` is "start", "end", "max_timestamp", or a timestamp (ms) for the first record at or after it. A search that
    finds no record gives the end. "local" gives the first offset that is not only in the archive.
    """

    at: str | int
    promise: Promise[Located] = field(default_factory=Promise)
    uncommitted: bool = False
    """Whether the end is the high watermark instead of the last stable offset."""
    by_log_time: bool = False
    """Whether `at` is compared with the time at which each record was stored, instead of its own timestamp."""
    lowest: int = 0
    """With "start": a lower bound for the result, which is still clamped to the partition's end."""


class FetchHandler:
    __slots__ = ("_log", "_name", "_number", "_state", "_tasks", "_waiting", "watchers")

    def __init__(self, name: str, state: PartitionState, log: RecordLog, tasks: Tasks) -> None:
        self._name = name
        self._state = state
        self._log = log
        self._tasks = tasks
        self._waiting: list[tuple[int, int, Fetch]] = []  # heap by (deadline_ns, number)
        self._number = 0  # counts the fetches that have waited, to order those with equal deadlines
        self.watchers: dict[Callable[[], None], None] = {}
        """Called when an end offset advances or the replica stops leading. A watcher must not change this dict."""

    def end_offset(self, uncommitted: bool) -> int:
        """Return the exclusive end of what a reader may see."""
        return self._state.next_offset if uncommitted else self._state.last_stable_offset

    def empty_result(self, offset: int) -> Fetched:
        state = self._state
        return Fetched(state.start_offset, state.last_stable_offset, offset, [], state.next_offset)

    def uncached_bytes(self, offset: int) -> int:
        """Estimate how much a fetch from this offset would add to the cache of the archive."""
        return self._log.uncached_bytes(offset) if isinstance(self._log, TieredLog) else 0

    def _notify_watchers(self) -> None:
        for watcher in self.watchers:
            watcher()

    def can_skip_read_index(self, request: Fetch) -> bool:
        """Return whether a fetch is safe without a leadership check.

        Even a deposed leader may return committed records, or wait for more. But to answer that there are no more
        records, it must first confirm its leadership with Raft's ReadIndex.
        """
        end = self.end_offset(request.uncommitted)
        if request.offset == end:
            return request.wait_ms > 0
        return self._state.start_offset <= request.offset < end

    def fetch(self, request: Fetch, now_ns: int) -> None:
        """Serve a fetch, or hold it until records arrive or it times out."""
        state = self._state
        offset = request.offset
        if not state.start_offset <= offset <= state.next_offset:
            request.promise.reject(self._out_of_range(offset))
        elif offset < self.end_offset(request.uncommitted):
            self.serve(request)
        elif request.wait_ms <= 0:
            request.promise.resolve(self.empty_result(offset))
        elif not self._has_capacity():
            request.promise.reject(
                LimitReached(
                    f"{self._name} has {WAITING_FETCHES} fetches waiting; nothing was read; try again later",
                    reason="waiting_fetches",
                )
            )
        else:
            self._number += 1
            due_ns = now_ns + request.wait_ms * 1_000_000
            if len(self._waiting) >= CROWD_FETCHES and request.wait_ms >= CROWD_WAIT_MS_MIN:
                due_ns = (due_ns + CROWD_STEP_NS - 1) // CROWD_STEP_NS * CROWD_STEP_NS  # rounded up
            heapq.heappush(self._waiting, (due_ns, self._number, request))

    def wake(self) -> None:
        """Serve the waiting fetches that now have records."""
        waiting = self._waiting
        self._waiting = []
        for deadline_ns, number, request in waiting:
            if request.promise.abandoned:
                continue
            if request.offset < self.end_offset(request.uncommitted):
                self.serve(request)
            else:
                heapq.heappush(self._waiting, (deadline_ns, number, request))
        self._notify_watchers()

    def pop_expired(self, now_ns: int) -> list[Fetch]:
        """Remove and return the fetches whose wait has ended. The caller must pass each to `time_out`."""
        expired: list[Fetch] = []
        while self._waiting:
            deadline_ns, _, request = self._waiting[0]
            if deadline_ns > now_ns:
                break
            heapq.heappop(self._waiting)
            if not request.promise.abandoned:
                expired.append(request)
        return expired

    def time_out(self, request: Fetch) -> None:
        """Complete an expired fetch, with no records unless some have just arrived."""
        if request.offset < self.end_offset(request.uncommitted):
            self.serve(request)
        else:
            request.promise.resolve(self.empty_result(request.offset))

    @property
    def next_deadline_ns(self) -> int | None:
        """When the next waiting fetch times out."""
        if not self._waiting:
            return None
        deadline_ns, _, _ = self._waiting[0]
        return deadline_ns

    def fail(self, error: PlaitError) -> None:
        waiting = self._waiting
        self._waiting = []
        for _, _, request in waiting:
            request.promise.reject(error)
        self._notify_watchers()

    def bound(self, at: str | int, uncommitted: bool, lowest: int = 0) -> Located | None:
        """Return the result of a `Locate`, or None if it needs a search."""
        start = self._state.start_offset
        end = self.end_offset(uncommitted)
        if at == "start":
            return Located(max(start, min(lowest, end)), start, end)
        if at == "local":
            return Located(max(start, self._state.tier.end), start, end)
        return Located(end, start, end) if at == "end" else None

    def locate(self, request: Locate) -> None:
        located = self.bound(request.at, request.uncommitted, request.lowest)
        if located is not None:
            request.promise.resolve(located)
        else:
            assert isinstance(request.at, int) or request.at == "max_timestamp", "parsed by the gateway"
            self._tasks.spawn(f"{self._name}/locate", self._search, request)

    def _has_capacity(self) -> bool:
        """Return whether another fetch may wait, dropping abandoned fetches if the limit is reached."""
        if len(self._waiting) >= WAITING_FETCHES:
            self._waiting = [
                (deadline_ns, number, request)
                for deadline_ns, number, request in self._waiting
                if not request.promise.abandoned
            ]
            heapq.heapify(self._waiting)
        return len(self._waiting) < WAITING_FETCHES

    def serve(self, request: Fetch) -> None:
        """Read from an offset that is in range and below the reader's end offset."""
        if not request.max_bytes:
            request.promise.resolve(self.empty_result(request.offset))
            return
        max_bytes = min(request.max_bytes, FETCH_BYTES_MAX)
        compacted = request.offset < self._state.compaction.end
        # `read_nowait` returns None if it would have to wait for the disk. Such a read, like one that must strip
        # compacted records, runs in a task.
        entries = None if compacted else self._log.read_nowait(request.offset, max_bytes)
        end = self.end_offset(request.uncommitted)
        if entries is None:
            # Fix the end offset now: an uncommitted entry may be overwritten during the read.
            self._tasks.spawn(f"{self._name}/read", self._read, request, max_bytes, end)
        else:
            request.promise.resolve(self._fetched(request, entries, end))

    async def _read(self, request: Fetch, max_bytes: int, readable_end: int) -> None:
        compacted = request.offset < self._state.compaction.end
        try:
            entries: Sequence[Entry] = await self._log.read_from_offset(
                request.offset, min(max_bytes, STRIP_BYTES) if compacted else max_bytes
            )
        except PlaitError as error:
            request.promise.reject(error)
            return
        if entries and request.offset < self._state.compaction.end:  # compaction may have advanced during the read
            entries = await self._strip_compacted(entries)
        if request.offset < self._state.start_offset:  # trimmed during the read, so entries may be missing
            request.promise.reject(self._out_of_range(request.offset))
        else:
            request.promise.resolve(self._fetched(request, entries, readable_end))

    async def _strip_compacted(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Strip records that compaction has removed but the log files may still contain."""
        kept = self._state.compaction.kept(
            entries[0].base_offset, entries[-1].base_offset + entries[-1].record_count - 1
        )
        return await self._tasks.offload(THREAD_QUEUE, lambda: [strip_entry(entry, kept) for entry in entries])

    def _fetched(self, request: Fetch, entries: Sequence[Entry], readable_end: int) -> Fetched:
        """Build a result from the entries below `readable_end`, the reader's end when the read began."""
        state = self._state
        next_offset = request.offset
        # Without aborted transactions or compaction, the check of each batch can be skipped.
        may_be_removed = state.transactions.aborted or next_offset < state.compaction.end
        batches: list[Buffer] = []
        for entry in entries:
            if entry.base_offset + entry.record_count > readable_end:
                break  # uncommitted, or beyond the start of an open transaction
            # An empty payload was compacted away.
            if entry.payload and not (may_be_removed and self._is_removed(entry, request.uncommitted)):
                batches.append(batch_of(entry.payload))
            next_offset = entry.base_offset + entry.record_count
        # If nothing was read, the offset may be in a compacted gap whose batches are no longer on disk. Skip it.
        if next_offset == request.offset:
            next_offset = max(next_offset, min(state.compaction.next_kept(next_offset), readable_end))
        return Fetched(state.start_offset, state.last_stable_offset, next_offset, batches, state.next_offset)

    def _is_removed(self, entry: Entry, uncommitted: bool) -> bool:
        """Return whether a batch was aborted or completely compacted away.

        An aborted batch that compaction has removed is no longer listed as aborted, so it needs the second check.
        """
        # Retention may have trimmed the front of the batch, so look up its first retained offset.
        first = max(entry.base_offset, self._state.start_offset)
        compacted = self._state.compaction
        if not uncommitted and first in self._state.transactions.aborted:
            return True
        return first < compacted.end and not compacted.kept(first, entry.base_offset + entry.record_count - 1)

    def _out_of_range(self, offset: int) -> OffsetOutOfRange:
        start = self._state.start_offset
        end = self._state.last_stable_offset
        return OffsetOutOfRange(
            f"offset {offset} is out of range: {self._name} has offsets {start} to {end - 1}; "
            "fetch from the start, the end or a timestamp",
            start=start,
            end=end,
        )

    async def _search(self, request: Locate) -> None:
        search = TimestampSearch(self._state, self._log, self._tasks)
        end = self.end_offset(request.uncommitted)
        try:
            if not isinstance(request.at, int):  # "max_timestamp"
                match = await search.latest(end)
            elif request.by_log_time:
                match = await search.first_stored_at(request.at, end)
            else:
                match = await search.first_at(request.at, end)
        except PlaitError as error:
            request.promise.reject(error)
            return
        state = self._state
        offset = max(state.start_offset, end if match is None else match.offset)
        request.promise.resolve(Located(offset, state.start_offset, self.end_offset(request.uncommitted), match))


class FollowerReadGate:
    """Blocks follower reads of a compacted topic until the follower has a record for every key.

    A follower may receive files and snapshots that lack compacted records before it applies the records that
    superseded them. After a start or restore it therefore asks the leader for the end offset, and serves reads
    only once it has applied that far.
    """

    def __init__(self, state: PartitionState, request_end: Callable[[], Promise[Located]]) -> None:
        self._state = state
        self._request_end = request_end
        self._required_offset: int | None = None
        """The offset that this replica must reach; None until the leader has responded."""
        self._request: Promise[Located] | None = None

    def reset(self) -> None:
        """Block reads again after a snapshot has been restored."""
        self._required_offset = None
        self._request = None

    def is_open(self, compacted: bool) -> bool:
        """Return whether follower reads are safe, requesting the leader's end offset if it is needed."""
        if not compacted:
            return True
        if self._required_offset is None and self._request is None:
            self._request = self._request_end()
            self._request.then(self._on_response)
        return self._required_offset is not None and self._state.last_stable_offset >= self._required_offset

    def _on_response(self, request: Promise[Located]) -> None:
        if request is self._request:  # otherwise a snapshot was restored after the request
            self._request = None
            self._required_offset = request.result().offset if request.error is None else None
