"""Match a batch's records against a filter, yielding regularly to the event loop.

A byte search rules out batches that cannot match before their records are parsed. An undecodable batch has no
matches, since no consumer could read it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache, partial
from typing import TypeVar

import trio
from fastcrc import crc32

from node.records.decompress import BATCH_OPEN_BYTES, open_aside, open_here
from node.structures.ranges import Range, extend
from plait.wire.batch import BatchHeader, open_body, placed_records, positions, read_header, whole
from plait.wire.errors import BatchInvalid
from plait.wire.filters import Filter, Matcher
from plait.wire.header import COVERED, HEADER_BYTES, LENGTH_END, START
from replication.runtime.environment import Buffer, Tasks

T = TypeVar("T")
SLICE_RECORDS = 200
"""The number of records filtered between yields to the event loop."""
BATCH_RECORDS = 5
"""The fixed cost of a batch, measured in records."""
RECORD_BYTES = 2_000
"""The number of decompressed bytes that cost as much as one record."""
RECORD_HEADER_BYTES = 128
"""The number of encoded header bytes that cost as much as one record."""
MATCHERS_KEPT = 1_024
"""The size of the cache of compiled filters."""
Place = tuple[int, int]
"""(index within the batch, offset) of a record."""
COMPRESSION = 0x07
"""The mask of the compression codec in a batch's attributes."""


@lru_cache(maxsize=MATCHERS_KEPT)
def matcher_of(wanted: Filter) -> Matcher:
    """Compile a filter, caching the result."""
    return Matcher(wanted)


class Turns:
    """Counts the work of a scan across batches of any size, and yields to the event loop regularly."""

    __slots__ = ("_records", "_tasks", "opened_bytes")

    def __init__(self, tasks: Tasks | None = None) -> None:
        """Decode large batches on threads from `tasks`, or inline if `tasks` is None."""
        self._tasks = tasks
        self.opened_bytes = 0
        """The total decompressed size of the batches scanned."""
        self._records = 0

    async def open(self, work: Callable[[int], T], records: int) -> T:
        """Call `work` with a decompression limit, in a thread if the batch is large. Raises BatchInvalid."""
        if self._tasks is None:
            return work(BATCH_OPEN_BYTES)
        found = open_here(work, records)
        return found if found is not None else await open_aside(self._tasks, work)

    async def opened(self, size_bytes: int) -> None:
        """Account for a decoded batch, and yield if the slice is used up."""
        self.opened_bytes += size_bytes
        await self.looked_at(BATCH_RECORDS + size_bytes // RECORD_BYTES)

    async def looked_at(self, records: int) -> None:
        """Account for scanned records, and yield if the slice is used up."""
        self._records += records
        if self._records >= SLICE_RECORDS:
            self._records = 0
            await trio.lowlevel.checkpoint()


async def places_in(
    batch: Buffer, header: BatchHeader, matcher: Matcher, turns: Turns
) -> tuple[list[Place], bytes]:
    """Return the positions of a batch's matching records, and its decompressed body."""
    found: list[Place] = []
    try:
        if header.is_control:
            return [], b""
        body, may_match = await turns.open(partial(_opened, batch, header, matcher), header.count)
        await turns.opened(len(body))
        if not may_match:
            return [], body
        for place, record in enumerate(placed_records(body, header)):
            if matcher.matches(record):
                found.append((place, record.offset))
            if extra := len(record.packed_headers) // RECORD_HEADER_BYTES:
                await turns.looked_at(extra)
            if place % SLICE_RECORDS == SLICE_RECORDS - 1:
                await turns.looked_at(SLICE_RECORDS)
        await turns.looked_at(header.count % SLICE_RECORDS)
    except BatchInvalid:
        return [], b""
    return found, body


def _opened(batch: Buffer, header: BatchHeader, matcher: Matcher, max_bytes: int) -> tuple[bytes, bool]:
    """Return a batch's decompressed body and whether any record may match. Raises BatchInvalid."""
    body = whole(open_body(batch, header, max_bytes))
    return body, matcher.may_match(body)


async def unwanted_of(batch: Buffer, matcher: Matcher, turns: Turns) -> list[Range]:
    """Return the normalized ranges of a batch's offsets that do not match."""
    header = read_header(batch)
    wanted, _ = await places_in(batch, header, matcher, turns)
    return _between(header.base_offset, header.last_offset, (offset for _, offset in wanted))


async def wanted_of(
    batch: Buffer, matcher: Matcher, first: int, room_bytes: int, turns: Turns
) -> tuple[Buffer | None, int]:
    """Return a batch of the matching records from offset `first` (None if empty), and the offset to resume at.

    Records keep their offsets. If the matches exceed `max_bytes`, the resume offset is inside the batch.
    """
    header = read_header(batch)
    wanted, body = await places_in(batch, header, matcher, turns)
    places = [each for each in wanted if each[1] >= first]
    if not places:
        return None, header.last_offset + 1
    if len(places) == header.count and len(batch) <= room_bytes:
        return batch, header.last_offset + 1
    at = await turns.open(lambda _: positions(body), header.count)
    fitting = 0
    for place, _ in places:
        room_bytes -= at[place + 1] - at[place]
        if room_bytes < 0 and fitting:
            break
        fitting += 1
    behind = places[fitting][1] if fitting < len(places) else header.last_offset + 1
    records = b"".join(body[at[place] : at[place + 1]] for place, _ in places[:fitting])
    return _batch_of(header, records, fitting), behind


def _between(first: int, last: int, wanted: Iterable[int]) -> list[Range]:
    found: list[Range] = []
    for offset in wanted:
        if first < offset:
            extend(found, first, offset - 1)
        first = offset + 1
    if first <= last:
        extend(found, first, last)
    return found


def _batch_of(header: BatchHeader, records: bytes, count: int) -> bytes:
    """Build an uncompressed batch from some of a batch's records, keeping their offsets and timestamps."""
    covered = COVERED.pack(
        header.attributes & ~COMPRESSION,
        header.last_offset_delta,
        header.base_timestamp_ms,
        header.max_timestamp_ms,
        header.producer_id,
        header.producer_epoch,
        header.base_sequence,
        count,
    )
    crc = crc32.iscsi(records, crc32.iscsi(covered))
    length = HEADER_BYTES - LENGTH_END + len(records)
    start = START.pack(header.base_offset, length, header.leader_epoch, header.magic, crc)
    return b"".join((start, covered, records))
