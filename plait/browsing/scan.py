"""Reads a page of matching messages from all partitions, with a bounded amount of work."""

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
"""A page ends once it has taken this many records, decompressed bytes, reads or seconds."""
CONCURRENT_READS_MAX = 16
SEARCH_WIDTH = 125
"""Offsets in the first window of a search."""
_UNOPENED: Position = OFFSET_MAX, UNREAD
"""The position of a partition that was unavailable on every page so far."""


class Query(Struct, frozen=True):
    limit: int
    order: Order = "offset"
    search: Search = Search()
    partition: int | None = None
    offset: int | None = None
    """The first offset to scan in each partition. A negative one counts back from the end."""
    after: str = ""
    scan_max: int = SCAN_RECORDS_MAX
    """A lower bound than the usual one on the records that this page reads."""


class ScanPage(Struct, frozen=True):
    messages: list[Found]
    after: str | None
    scanned: int
    """The messages that this page has passed, whether they match or not."""
    remaining: int
    """The offsets left to scan, which in a queue or compacted topic include messages that are gone."""
    tail: str
    """The cursor with which the order "tail" continues at the present end."""
    unavailable: list[int]
    """The partitions that the page leaves out, because they have no leader."""


async def scan(
    source: Source, name: str, topic_id: int, partitions: int, query: Query, unavailable: Sequence[int] = ()
) -> ScanPage:
    """Raises BadRequest for an invalid cursor, NotFound for a missing partition, and the source's errors."""
    numbers, resumed = _resume(name, topic_id, partitions, query)
    width = SEARCH_WIDTH if query.search.reads_content else query.limit
    if query.order != "offset" and not query.search.reads_content:
        width = min(width, 2 * width // len(numbers) + 1)
    scans: dict[int, PartitionScan] = {}
    ends: dict[int, int] = {}

    async def open_partition(number: int) -> None:
        position = None if resumed.get(number) == _UNOPENED else resumed.get(number)
        low, high, ends[number] = await _range(source, number, query, position)
        time_ms = position[1] if position else UNREAD
        scans[number] = PartitionScan(number, low, high, time_ms, query.order == "newest", width)

    left_out = [number for number in unavailable if query.partition is None]
    opened = [number for number in numbers if number not in left_out]
    await _for_each(opened, open_partition)
    ordered = [scans[number] for number in opened]
    if opened and all(each.is_done for each in ordered):  # only a read checks the permission and the subscription
        await source.read(opened[0], ends[opened[0]], 1, 0)
    messages = await _merge(source, ordered, query)
    unfinished = next((each for each in ordered if not each.is_done), None)
    if query.order == "offset":
        after = f"{unfinished.partition}:{unfinished.position[0]}" if unfinished else None
    elif unfinished or query.order == "tail":
        positions = [scans[each].position if each in scans else resumed.get(each, _UNOPENED) for each in numbers]
        after = format_positions(query.order, topic_id, positions)
    else:
        after = None
    scanned, remaining = sum(each.scanned for each in ordered), sum(each.remaining for each in ordered)
    tail = format_positions("tail", topic_id, [(ends.get(number, OFFSET_MAX), UNREAD) for number in numbers])
    return ScanPage(messages, after, scanned, remaining, tail, left_out)


async def read_message(source: Source, partition: int, offset: int) -> Found | None:
    """Return the message at an offset, or None if there is none."""
    one = PartitionScan(partition, offset, offset + 1, UNREAD, False, 1)
    with suppress(OffsetOutOfRange):
        await one.advance(source, Search(), 1, Cost())
    return one.matches[0][0] if one.matches else None


def _resume(name: str, topic_id: int, partitions: int, query: Query) -> tuple[range, dict[int, Position]]:
    """Return the partitions to scan, and the positions of those that the cursor has."""
    first, last = (0, partitions - 1) if query.partition is None else (query.partition, query.partition)
    resumed: dict[int, Position] = {}
    if query.after and query.order == "offset":
        first, offset = parse_place(query.after)
        resumed = {} if offset is None else {first: (offset, UNREAD)}
    elif query.after:
        resumed = dict(enumerate(parse_positions(query.order, topic_id, query.after), first))
        for added in range(first + len(resumed), last + 1):  # all its messages are newer than the first page
            resumed[added] = 0, UNREAD
    if first < 0 or max(first, last) >= partitions:
        raise NotFound(f"{name} has the partitions 0 to {partitions - 1}, not {max(first, last)}")
    return range(first, max(first, last) + 1), resumed


async def _range(source: Source, partition: int, query: Query, resumed: Position | None) -> tuple[int, int, int]:
    """Return the first offset to scan, the one after the last, and the partition's end."""
    since_ms, until_ms, is_backward = query.search.since_ms, query.search.until_ms, query.order == "newest"
    seeks = since_ms is not None and (is_backward or resumed is None)
    bounds = await source.locate(partition, max(0, since_ms or 0) if seeks else "start")
    low, high = bounds.offset, bounds.end
    offset = query.offset if query.offset is None or query.offset >= 0 else bounds.end + query.offset
    if is_backward:
        if resumed is not None:
            high = min(high, resumed[0])
        else:
            if until_ms is not None:
                high = min(high, (await source.locate(partition, max(0, until_ms))).offset)
            if offset is not None:
                high = max(0, min(high, offset + 1))
    elif resumed is not None or offset is not None:
        low = max(low, resumed[0] if resumed else offset or 0)
    elif query.order == "tail" and not seeks:
        low = high
    return low, high, bounds.end


async def _merge(source: Source, scans: Sequence[PartitionScan], query: Query) -> list[Found]:
    """Always continue with the partition that is furthest behind: take its next match, or else scan more of it."""

    def rank(each: PartitionScan) -> tuple[bool, int, int]:
        time_ms = UNREAD if query.order == "offset" else each.position[1]
        return time_ms != UNREAD, -time_ms if query.order == "newest" else time_ms, each.partition

    async def advance(each: PartitionScan) -> None:
        await each.advance(source, query.search, query.limit - len(found), cost)

    found: list[Found] = []
    cost, size_bytes, concurrency = Cost(), 0, 1
    deadline_s = source.now_s() + SCAN_S
    heap = sorted((rank(each), each) for each in scans if not each.is_done)
    while heap and len(found) < query.limit and size_bytes < PAGE_BYTES:
        _, first = heapq.heappop(heap)
        taken = [first]
        if first.matches:
            found.append(first.matches.popleft()[0])
            size_bytes += size_of(found[-1].record)
        elif first.is_throttled or _is_spent(cost, query) or (cost.reads and source.now_s() >= deadline_s):
            break
        else:
            while query.order != "offset" and len(taken) < concurrency and heap and _is_unread(heap[0][1]):
                taken.append(heapq.heappop(heap)[1])
            bytes_before = cost.size_bytes
            await _for_each(taken, advance)
            is_light = cost.size_bytes - bytes_before < READ_BYTES  # large messages are read one at a time
            concurrency = min(2 * concurrency, CONCURRENT_READS_MAX) if is_light else 1
        for each in taken:
            if not each.is_done:
                heapq.heappush(heap, (rank(each), each))
    return found


def _is_unread(each: PartitionScan) -> bool:
    return each.position[1] == UNREAD and not each.is_throttled


def _is_spent(cost: Cost, query: Query) -> bool:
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
        for _ in items[:CONCURRENT_READS_MAX]:
            nursery.start_soon(run)
    if errors:
        raise errors[0]
