"""The leader's reads of a topic partition as a Redis stream. node/rpc/redis/streams.py exposes them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple, Protocol

from node.partition.mailbox import Submit
from node.partition.reading.fetch import FetchHandler
from node.partition.reading.waiter import Waiter
from node.partition.redis.stream_scan import Positions, StreamScan
from node.records.redis.entry_cache import Block, EntryCache, content_bytes
from node.records.redis.stream_ids import ID_MAX, StreamEntry
from node.records.tiered_log import RecordLog
from node.state.machine import PartitionState
from node.state.redis.stream import StreamState
from node.structures.ranges import Range, normalize
from plait.wire.errors import Overloaded, PlaitError
from replication.runtime.environment import Tasks
from replication.runtime.promise import Promise

STEP_ENTRIES = 16


class StreamInfo(NamedTuple):
    length: int
    last_id: int
    max_deleted_id: int
    entries_added: int
    stable_id: int
    """The ID up to which entries are readable. It is below `last_id` while an open transaction hides entries."""
    first: StreamEntry | None
    last: StreamEntry | None


class StreamReplica(Protocol):
    """The parts of `Partition` that `StreamReader` uses."""

    name: str
    state: PartitionState
    fetches: FetchHandler
    failure: PlaitError | None
    """None while this replica leads and serves."""

    @property
    def leader(self) -> object: ...
    @property
    def is_current(self) -> bool: ...
    def refusal(self) -> PlaitError: ...
    def read_index(self) -> Promise[int]: ...
    def post_or_reject(self, message: Submit) -> None: ...


class _WithRemoved(StreamState):
    """A view in which every offset is an entry."""

    __slots__ = ()

    def live(self, first: int, end: int) -> Sequence[Range]:
        return [(first, end - 1)] if first < end else []

    def is_live(self, offset: int) -> bool:
        return True


class StreamReader:
    """Reads by ID (`Partition.stream`). The caller confirms leadership first. Methods raise PlaitError."""

    def __init__(self, replica: StreamReplica, log: RecordLog, tasks: Tasks, cache: EntryCache) -> None:
        self.replica = replica
        self._tasks = tasks
        self._state = replica.state
        self._log = log
        self._positions = Positions()  # known (ID, offset) pairs, which shorten later searches
        self._cache = cache
        self._blocks: list[Block] = []  # this stream's entries in `cache`

    async def seek(self, target: int) -> int:
        """Return the offset to read from for the ID `target`: the entries before it are those with lower IDs."""
        return await self._scan().seek(target)

    async def read(self, first_id: int, last_id: int, count: int, reverse: bool = False) -> list[StreamEntry]:
        """Read at most a page of the entries first_id..last_id. The result is empty only if there are none."""
        scan = self._scan()
        end = self._state.last_stable_offset
        first = await scan.seek(first_id)
        if last_id < ID_MAX:
            end = min(end, await scan.seek(last_id + 1))
        return await scan.read(first, end, count, reverse)

    async def read_offsets(self, offsets: Iterable[int], scan: StreamScan | None = None) -> dict[int, StreamEntry]:
        """Read the entries that exist at these offsets."""
        scan = scan or self._scan()
        entries: dict[int, StreamEntry] = {}
        for first, last in normalize((offset, offset) for offset in offsets):
            while first <= last and (page := await scan.read(first, last + 1, count=last + 1 - first)):
                entries.update((entry.offset, entry) for entry in page)
                first = page[-1].offset + 1
        return entries

    async def read_leading(self, offsets: Sequence[int], max_bytes: int) -> tuple[int, list[StreamEntry]]:
        """Read until the entries have `max_bytes`. Return them after the index in `offsets` to continue at."""
        scan = self._scan()  # it keeps the last decoded batch
        entries: list[StreamEntry] = []
        next_index = 0
        while next_index < len(offsets) and max_bytes > 0:
            by_offset = await self.read_offsets(offsets[next_index : next_index + STEP_ENTRIES], scan)
            entries += by_offset.values()
            max_bytes -= content_bytes(by_offset.values())
            next_index += STEP_ENTRIES
        return next_index, entries

    async def read_stored(self, log: RecordLog, first: int, end: int, reverse: bool) -> list[StreamEntry]:
        """Read a page of offsets that were entries, even if they are removed. `log` must still have them."""
        scan = StreamScan(self._state, log, self._tasks, Positions(), self._cache, self._blocks)
        scan.stream = _WithRemoved(self._state)
        return await scan.read(first, end, end - first, reverse)

    async def find(self, ids: Iterable[int]) -> dict[int, int]:
        """Return the offset of each ID that has an entry."""
        scan = self._scan()
        offsets = {}
        for entry_id in sorted(set(ids)):
            # The offset ranges of the entries that are not deleted, from the ID's position on.
            live_ranges = self._state.stream.live(await scan.seek(entry_id), self._state.next_offset)
            if not live_ranges:
                continue
            # Only the first remaining entry at or after the ID can have that ID.
            offset, _ = live_ranges[0]
            if await scan.id_at(offset) == entry_id:
                offsets[entry_id] = offset
                self._positions.add(entry_id, offset)
        return offsets

    async def stable_id(self) -> int:
        """Return the ID up to which entries are readable. An open transaction hides the later ones."""
        return await self._scan().stable_id()

    async def check_stable(self, ids: Iterable[int]) -> None:
        """Raise Overloaded if an open transaction may hide one of the entries, so that a delete would miss it."""
        stable_id = await self.stable_id()
        if any(stable_id < entry_id <= self._state.stream.last_id for entry_id in ids):
            raise Overloaded(
                "an entry is in or after an open transaction; nothing was deleted: retry when the transaction ends"
            )

    def counters(self, stable_id: int) -> StreamInfo:
        stream = self._state.stream
        return StreamInfo(
            stream.length, stream.last_id, stream.max_deleted_id, stream.entries_added, stable_id, None, None
        )

    async def describe(self, with_entries: bool = True) -> StreamInfo:
        counters = self.counters(await self.stable_id())  # now, because the stream may change during the reads
        if not with_entries:
            return counters
        scan = self._scan()
        end = self._state.last_stable_offset
        first = await scan.read(first=0, end=end, count=1)
        last = await scan.read(first=0, end=end, count=1, reverse=True)
        return counters._replace(first=first[0] if first else None, last=last[0] if last else None)

    def has_changed(self, end_offset: int, version: int | None = None) -> bool:
        """Return whether the readable end or the groups' `version` has moved, or the leadership has ended."""
        state = self._state
        if self.replica.failure is not None or state.last_stable_offset != end_offset:
            return True
        return version is not None and state.stream_groups.version != version

    async def wait(self, end_offset: int, version: int | None, wait_ms: float) -> None:
        """Wait until `has_changed`, or for `wait_ms`."""
        with Waiter() as waiter:
            waiter.watch(self.replica.fetches, partial(self.has_changed, end_offset, version))
            await waiter.wait(wait_ms)

    def propose(self, command: list[Any]) -> Promise[Any]:
        message = Submit(command)
        self.replica.post_or_reject(message)
        return message.promise

    def _scan(self) -> StreamScan:
        return StreamScan(self._state, self._log, self._tasks, self._positions, self._cache, self._blocks)
