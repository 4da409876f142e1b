"""Reads a page of matching messages from all partitions, with a bounded amount of work.

Each partition has a `PartitionScan`, which reads one window of offsets at a time. Its position is the offset to
continue at, and the timestamp reached there, which is UNREAD before its first record. A page's cursor holds those
positions.
"""

from __future__ import annotations

import heapq
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Literal, TypeVar

import trio
from msgspec import Struct

from plait.browsing.cursor import UNREAD, Position, format_positions, parse_place, parse_positions
from plait.browsing.partition_scan import READ_BYTES, Cost, Found, PartitionScan
from plait.browsing.search import Search
from plait.browsing.source import OFFSET_MAX, Source, size_of
from plait.wire.errors import NotFound, OffsetOutOfRange, PlaitError

T = TypeVar("T")
Order = Literal["offset", "oldest", "newest", "tail"]
"""The order "offset" lists each partition in turn. "oldest" and "newest" merge the partitions by timestamp,
keeping each one's own order. "tail" is like "oldest", but starts at the end and always returns a cursor.
"""
PAGE_BYTES = 1 << 20
"""Message bytes after which a page ends."""
SCAN_RECORDS_MAX = 50_000
SCAN_BYTES_MAX = 32 << 20
SCAN_READS_MAX = 2_000
SCAN_S = 3.0
"""A page ends when its scan reaches one of these four limits: records, decompressed bytes, reads or seconds."""
CONCURRENT_READS_MAX = 16
SEARCH_WIDTH = 125
"""Offsets in the first window of a search."""
_Rank = tuple[bool, int, int]
_UNOPENED: Position = OFFSET_MAX, UNREAD
"""The position of a partition that no page has read yet: on the first page, or because it was unavailable."""


class Query(Struct, frozen=True):
    limit: int
    order: Order = "offset"
    search: Search = Search()
    partition: int | None = None
    offset: int | None = None
    """The first offset to scan in each partition. A negative one counts back from the end."""
    after: str = ""
    """The previous page's cursor, or empty for the first page."""
    scan_max: int = SCAN_RECORDS_MAX
    """The most records that this page may read, if that is below SCAN_RECORDS_MAX."""


class ScanPage(Struct, frozen=True):
    messages: list[Found]
    after: str | None
    """The next page's cursor, or None after the last page."""
    scanned: int
    """How many messages this page has looked at, whether they match or not."""
    remaining: int
    """The offsets left to scan, which in a queue or compacted topic include messages that are gone."""
    tail: str
    """A cursor for the order "tail", which returns the messages that are published from now on."""
    unavailable: list[int]
    """The partitions that the page leaves out, because they have no leader."""


async def scan(
    source: Source, name: str, topic_id: int, partitions: int, query: Query, unavailable: Sequence[int] = ()
) -> ScanPage:
    """Return one page.

    Raises BadRequest for an invalid cursor, NotFound for a missing partition, and the source's errors.
    """
    numbers, resumed = _resume(name, topic_id, partitions, query)
    width = _first_width(query, len(numbers))
    scans: dict[int, PartitionScan] = {}
    ends: dict[int, int] = {}

    async def open_partition(number: int) -> None:
        position = resumed.get(number, _UNOPENED)
        resume_at, time_ms = position
        is_resumed = position != _UNOPENED
        low, high, end = await _range(source, number, query, resume_at if is_resumed else None)
        ends[number] = end
        scans[number] = PartitionScan(number, low, high, time_ms, query.order == "newest", width)

    # A partition that the query names is read even if it is listed as unavailable.
    left_out = list(unavailable) if query.partition is None else []
    opened = [number for number in numbers if number not in left_out]
    await _for_each(opened, open_partition)
    ordered = [scans[number] for number in opened]
    if opened and all(scanner.is_done for scanner in ordered):
        # There is nothing to read, but only a read checks the permission and that the subscription exists.
        await source.read(opened[0], ends[opened[0]], count=1, max_bytes=0)
    messages = await _merge(source, ordered, query)
    # Build the next page's cursor.
    unfinished = next((scanner for scanner in ordered if not scanner.is_done), None)
    if unfinished is None and query.order != "tail":  # this is the last page
        after = None
    elif unfinished is not None and query.order == "offset":  # partitions are read in turn, so one is enough
        next_offset, _ = unfinished.position
        after = f"{unfinished.partition}:{next_offset}"
    else:  # a merge needs every partition's position, and one that was left out keeps its old one
        reached = resumed | {number: scans[number].position for number in opened}
        after = format_positions(query.order, topic_id, [reached.get(number, _UNOPENED) for number in numbers])
    scanned = sum(scanner.scanned for scanner in ordered)
    remaining = sum(scanner.remaining for scanner in ordered)
    # The tail cursor has a position for each partition. One that this page has not opened gets the value of
    # _UNOPENED, so that the first "tail" request starts at its end.
    followed = range(partitions) if query.partition is None else numbers
    tail = format_positions("tail", topic_id, [(ends.get(number, OFFSET_MAX), UNREAD) for number in followed])
    return ScanPage(messages, after, scanned, remaining, tail, left_out)


async def read_message(source: Source, partition: int, offset: int) -> Found | None:
    """Return the message at an offset, or None if there is none."""
    single = PartitionScan(partition, offset, offset + 1, UNREAD, is_backward=False, width=1)
    with suppress(OffsetOutOfRange):
        await single.advance(source, Search(), limit=1, cost=Cost())
    if not single.matches:
        return None
    return single.matches[0].message


def _first_width(query: Query, partitions: int) -> int:
    """Return how many offsets the first read of each partition covers."""
    if query.search.reads_content:
        return SEARCH_WIDTH
    if query.order == "offset":
        return query.limit
    return min(query.limit, 2 * query.limit // partitions + 1)  # twice a partition's share of the page


def _resume(name: str, topic_id: int, partitions: int, query: Query) -> tuple[range, dict[int, Position]]:
    """Return the partitions to scan, and the positions of those that the cursor has."""
    first, last = (0, partitions - 1) if query.partition is None else (query.partition, query.partition)
    resumed: dict[int, Position] = {}
    if query.after and query.order == "offset":
        # This cursor is PARTITION:OFFSET. Earlier partitions are finished, and later ones are not begun.
        first, offset = parse_place(query.after)
        resumed = {} if offset is None else {first: (offset, UNREAD)}
    elif query.after:
        positions = parse_positions(query.order, topic_id, query.after)  # one for each partition, in order
        resumed = dict(enumerate(positions, start=first))
        # A partition that was added after the first page has only newer messages.
        for added in range(first + len(resumed), last + 1):
            resumed[added] = 0, UNREAD
    last = max(first, last)  # so that the check below also covers the partition that a cursor names
    if first < 0 or last >= partitions:
        raise NotFound(f"{name} has the partitions 0 to {partitions - 1}, not {last}")
    return range(first, last + 1), resumed


async def _range(source: Source, partition: int, query: Query, resume_at: int | None) -> tuple[int, int, int]:
    """Return the first offset to scan, the one after the last, and the partition's end."""
    since_ms = query.search.since_ms
    is_backward = query.order == "newest"
    # `since_ms` gives the lower bound, except in a resumed forward scan, whose cursor is already past that time.
    if since_ms is not None and (is_backward or resume_at is None):
        bounds = await source.locate(partition, max(0, since_ms))
    else:
        bounds = await source.locate(partition, "start")
    low = bounds.offset  # the offset that `locate` has found
    high = bounds.end
    offset = query.offset
    if offset is not None and offset < 0:
        offset += bounds.end
    # A backward scan starts at `high`, and a forward scan at `low`. A cursor overrides the query's start.
    if is_backward:
        if resume_at is not None:
            high = min(high, resume_at)
        elif offset is not None:  # `until_ms` gives no bound, because a later message may have an older timestamp
            high = max(0, min(high, offset + 1))
    elif resume_at is not None:
        low = max(low, resume_at)
    elif offset is not None:
        low = max(low, offset)
    elif query.order == "tail" and since_ms is None:
        low = high  # skip the existing messages
    return low, high, bounds.end


async def _merge(source: Source, scans: Sequence[PartitionScan], query: Query) -> list[Found]:
    """Collect a page's messages from the partitions' scans, in the query's order.

    Each step takes the scan that sorts first, and either takes its next match or lets it read more.
    """

    def rank(scanner: PartitionScan) -> _Rank:
        """Return the sort key.

        Partitions without a record read yet come first, and the others by timestamp. The order "offset" sorts only
        by partition number.
        """
        if query.order == "offset":
            return False, 0, scanner.partition
        _, time_ms = scanner.position
        has_read_record = time_ms != UNREAD
        time_rank = -time_ms if query.order == "newest" else time_ms
        return has_read_record, time_rank, scanner.partition

    def is_past_deadline() -> bool:
        return cost.reads > 0 and source.now_s() >= deadline_s  # a page makes at least one read

    async def advance(scanner: PartitionScan) -> None:
        await scanner.advance(source, query.search, query.limit - len(messages), cost)

    messages: list[Found] = []
    cost = Cost()
    size_bytes = 0
    concurrency = 1
    deadline_s = source.now_s() + SCAN_S
    heap = sorted((rank(scanner), scanner) for scanner in scans if not scanner.is_done)
    while heap and len(messages) < query.limit and size_bytes < PAGE_BYTES:
        _, first = heapq.heappop(heap)
        popped = [first]
        if first.matches:
            message = first.matches.popleft().message
            messages.append(message)
            size_bytes += size_of(message.record)
        # It must read more. End the page instead if the user's quota or one of the page's limits is used up.
        elif first.is_throttled or _is_over_budget(cost, query) or is_past_deadline():
            break
        else:
            if query.order != "offset":  # a merge needs every partition's first record, so read several at once
                popped += _pop_unread(heap, concurrency - 1)
            bytes_before = cost.size_bytes
            await _for_each(popped, advance)
            # Read twice as many partitions at once while the reads are small, and otherwise one at a time.
            were_reads_small = cost.size_bytes - bytes_before < READ_BYTES
            concurrency = min(2 * concurrency, CONCURRENT_READS_MAX) if were_reads_small else 1
        for scanner in popped:
            if not scanner.is_done:
                heapq.heappush(heap, (rank(scanner), scanner))
    return messages


def _pop_unread(heap: list[tuple[_Rank, PartitionScan]], limit: int) -> list[PartitionScan]:
    """Take up to `limit` scans that have yet to read a record from the top of the heap."""
    unread: list[PartitionScan] = []
    while heap and len(unread) < limit:
        _, top = heap[0]
        _, time_ms = top.position
        if time_ms != UNREAD or top.is_throttled:
            break
        heapq.heappop(heap)
        unread.append(top)
    return unread


def _is_over_budget(cost: Cost, query: Query) -> bool:
    records_max = min(query.scan_max, SCAN_RECORDS_MAX)
    return cost.records >= records_max or cost.size_bytes >= SCAN_BYTES_MAX or cost.reads >= SCAN_READS_MAX


async def _for_each(items: Sequence[T], work: Callable[[T], Awaitable[None]]) -> None:
    """Run `work` on a few items at a time. Raises the first PlaitError itself, not in an exception group."""
    waiting = iter(items)
    errors: list[PlaitError] = []

    async def run() -> None:
        try:
            for item in waiting:
                await work(item)
        except PlaitError as error:
            errors.append(error)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for _ in range(min(len(items), CONCURRENT_READS_MAX)):
            nursery.start_soon(run)
    if errors:
        raise errors[0]
