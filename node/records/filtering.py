"""Records held against a filter, batch by batch, in slices that let everybody else have their turns.

    batch ──no such bytes in it──────────> nothing of it is wanted
          └─opened, record by record─────> which are ──> their ranges, or a batch of them alone

A batch that cannot be opened has nothing that is wanted: nobody could read it.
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
"""Records that are held against a filter before the loop has a turn for everything else."""
BATCH_RECORDS = 5
"""A batch takes as long as so many records, beside those that it has."""
RECORD_BYTES = 2_000
"""Opened bytes that take as long as a record."""
RECORD_HEADER_BYTES = 128
"""Encoded headers that count as one more record."""
MATCHERS_KEPT = 1_024
"""Filters that stay compiled."""
Place = tuple[int, int]
"""Of a record: which one of its batch it is, and its offset."""
COMPRESSION = 0x07
"""The bits of a batch's attributes that say how it is compressed."""


@lru_cache(maxsize=MATCHERS_KEPT)
def matcher_of(wanted: Filter) -> Matcher:
    """The filter, compiled once."""
    return Matcher(wanted)


class Turns:
    """Gives everything else its turns while many batches are looked at, however small or well compressed."""

    __slots__ = ("_records", "_tasks", "opened_bytes")

    def __init__(self, tasks: Tasks | None = None) -> None:
        """`tasks`: where threads come from; None: whatever takes long is done here."""
        self._tasks = tasks
        self.opened_bytes = 0
        """What the batches had so far, decompressed."""
        self._records = 0

    async def open(self, work: Callable[[int], T], records: int) -> T:
        """What `work` makes of a batch, given how large it may be when it is opened: in a thread if that takes
        long. Raises BatchInvalid."""
        if self._tasks is None:
            return work(BATCH_OPEN_BYTES)
        found = open_here(work, records)
        return found if found is not None else await open_aside(self._tasks, work)

    async def opened(self, size_bytes: int) -> None:
        """A batch was opened."""
        self.opened_bytes += size_bytes
        await self.looked_at(BATCH_RECORDS + size_bytes // RECORD_BYTES)

    async def looked_at(self, records: int) -> None:
        """So many more were."""
        self._records += records
        if self._records >= SLICE_RECORDS:
            self._records = 0
            await trio.lowlevel.checkpoint()


async def places_in(
    batch: Buffer, header: BatchHeader, matcher: Matcher, turns: Turns
) -> tuple[list[Place], bytes]:
    """Which records of a batch are wanted, and its opened body."""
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
    """The records of a batch, and whether any may match. Raises BatchInvalid."""
    body = whole(open_body(batch, header, max_bytes))
    return body, matcher.may_match(body)


async def unwanted_of(batch: Buffer, matcher: Matcher, turns: Turns) -> list[Range]:
    """The offsets of a batch that do not match, tidy."""
    header = read_header(batch)
    wanted, _ = await places_in(batch, header, matcher, turns)
    return _between(header.base_offset, header.last_offset, (offset for _, offset in wanted))


async def wanted_of(
    batch: Buffer, matcher: Matcher, first: int, room_bytes: int, turns: Turns
) -> tuple[Buffer | None, int]:
    """A batch with only the records that match, from offset `first` on, each with its own offset; None: there are
    none. And the offset to go on at, which is within the batch where more of them match than there is room for."""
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
    """Some records of a batch as one of their own: same offsets and times, uncompressed."""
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
