"""Match a batch's records against a filter, yielding regularly to the event loop.

A byte search rules out batches that cannot match before their records are parsed. An undecodable batch has no
matches, since no consumer could read it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache, partial
from typing import Protocol, TypeVar

from fastcrc import crc32

from node.records.decompress import DECODED_BYTES_MAX, decode_in_thread, decode_inline
from node.structures.ranges import Range, extend
from plait.wire.batch import BatchHeader, Record, as_bytes, checked_records, positions, read_header
from plait.wire.batch.header import COVERED, HEADER_BYTES, LENGTH_END, START
from plait.wire.batch.records import Section, sections
from plait.wire.batch.sparse import retain_records
from plait.wire.errors import BatchInvalid
from plait.wire.filters import Filter, Matcher
from replication.runtime.environment import Buffer, Clock, Tasks
from replication.runtime.pacing import Pacer

T = TypeVar("T")
SLICE_RECORDS = 200
"""The number of records filtered between yields to the event loop."""
BATCH_RECORDS = 5
"""When pacing a scan, the overhead of each batch counts as this many records."""
RECORD_BYTES = 2_000
"""When pacing a scan, this many decompressed bytes count as one record."""
RECORD_HEADER_BYTES = 128
"""When pacing a scan, this many encoded header bytes count as one record."""
MATCHER_CACHE_SIZE = 1_024
RecordPosition = tuple[int, int]
"""(index within the batch, offset) of a record."""
COMPRESSION = 0x07
"""The mask of the compression codec in a batch's attributes."""


class RecordTest(Protocol):
    """What a scan asks of a `Matcher`."""

    def may_match(self, body: bytes) -> bool: ...
    def matches(self, record: Record) -> bool: ...


@lru_cache(maxsize=MATCHER_CACHE_SIZE)
def matcher_of(record_filter: Filter) -> Matcher:
    return Matcher(record_filter)


class Scan:
    """Decodes batches of any size for one scan, and paces it. A record counts as one item."""

    __slots__ = ("_tasks", "decoded_bytes", "pacer")

    def __init__(self, clock: Clock, tasks: Tasks | None = None) -> None:
        """Decode large batches on threads from `tasks`, or inline if `tasks` is None."""
        self.pacer = Pacer(clock, items_per_round=SLICE_RECORDS)
        self._tasks = tasks
        self.decoded_bytes = 0
        """The total decompressed size of the batches scanned."""

    async def decode(self, work: Callable[[int], T], records: int) -> T:
        """Call `work` with a decompression limit, in a thread if the batch is large. Raises BatchInvalid."""
        if self._tasks is None:
            return work(DECODED_BYTES_MAX)
        found = decode_inline(work, records)
        return found if found is not None else await decode_in_thread(self._tasks, work)

    async def offload(self, work: Callable[[int], T]) -> T:
        """Like `decode`, for work that is known to be slow."""
        return work(DECODED_BYTES_MAX) if self._tasks is None else await decode_in_thread(self._tasks, work)

    async def count_batch(self, size_bytes: int) -> None:
        """Add a decoded batch to the work done, and yield to the event loop if enough has accumulated."""
        self.decoded_bytes += size_bytes
        await self.pacer.admit(BATCH_RECORDS + size_bytes // RECORD_BYTES)


async def find_matches(
    batch: Buffer, header: BatchHeader, matcher: RecordTest, scan: Scan
) -> tuple[list[RecordPosition], bytes | None]:
    """Return the positions of a batch's matching records, and its decompressed body if it has one section."""
    found: list[RecordPosition] = []
    if header.is_control:
        return [], b""
    try:
        parts, (body, section, may_match) = await scan.decode(partial(_open, batch, header, matcher), header.count)
        first = 0
        while True:
            await scan.count_batch(len(body))
            for index, record in enumerate(checked_records(body, section), first) if may_match else ():
                if matcher.matches(record):
                    found.append((index, record.offset))
                if extra := len(record.packed_headers) // RECORD_HEADER_BYTES:
                    await scan.pacer.admit(extra)
                if index % SLICE_RECORDS == SLICE_RECORDS - 1:
                    await scan.pacer.admit(SLICE_RECORDS)
            if may_match:
                await scan.pacer.admit(section.count % SLICE_RECORDS)
            first += section.count
            if first >= header.count:
                return found, body if section is header else None
            body, section, may_match = await scan.offload(lambda _: _decode(parts, matcher))
    except BatchInvalid:
        return [], b""


def _open(
    batch: Buffer, header: BatchHeader, matcher: RecordTest, max_bytes: int
) -> tuple[Iterator[Section], tuple[bytes, BatchHeader, bool]]:
    parts = sections(batch, header, max_bytes)
    return parts, _decode(parts, matcher)


def _decode(parts: Iterator[Section], matcher: RecordTest) -> tuple[bytes, BatchHeader, bool]:
    """Return the next section, and whether any of its records may match. Raises BatchInvalid."""
    body, section = next(parts)
    data = as_bytes(body)
    return data, section, matcher.may_match(data)


async def unmatched_ranges(batch: Buffer, matcher: RecordTest, scan: Scan) -> list[Range]:
    """Return the sorted offset ranges of a batch's records that do not match the filter."""
    header = read_header(batch)
    matches, _ = await find_matches(batch, header, matcher, scan)
    return _between(header.base_offset, header.last_offset, (offset for _, offset in matches))


async def filter_batch(
    batch: Buffer, matcher: Matcher, first: int, max_bytes: int, scan: Scan
) -> tuple[Buffer | None, int]:
    """Return a batch of the matching records from offset `first` (None if empty), and the offset to resume at.

    Records keep their offsets. If the matches exceed `max_bytes`, the resume offset is inside the batch.
    """
    header = read_header(batch)
    matches, body = await find_matches(batch, header, matcher, scan)
    selected = [each for each in matches if each[1] >= first]
    if not selected:
        return None, header.last_offset + 1
    if len(selected) == header.count and len(batch) <= max_bytes:
        return batch, header.last_offset + 1
    if body is None:  # a page at a time would decompress the batch again for each page
        return await scan.offload(lambda _: _compressed_matches(batch, header, [each for _, each in selected]))
    at = await scan.decode(lambda _: positions(body), header.count)
    fitting = 0
    for index, _ in selected:
        max_bytes -= at[index + 1] - at[index]
        if max_bytes < 0 and fitting:
            break
        fitting += 1
    next_offset = selected[fitting][1] if fitting < len(selected) else header.last_offset + 1
    records = b"".join(body[at[index] : at[index + 1]] for index, _ in selected[:fitting])
    return _batch_of(header, records, fitting), next_offset


def _compressed_matches(batch: Buffer, header: BatchHeader, offsets: list[int]) -> tuple[Buffer, int]:
    """Return a compressed batch with as many of the records at `offsets` as fit, and the offset to resume at."""
    next_offset = header.last_offset + 1
    while True:
        try:
            return retain_records(batch, [(offset, offset) for offset in offsets]) or batch, next_offset
        except BatchInvalid:  # too large, since `find_matches` could read it
            if len(offsets) == 1:
                raise
            offsets, next_offset = offsets[: len(offsets) // 2], offsets[len(offsets) // 2]


def _between(first: int, last: int, matches: Iterable[int]) -> list[Range]:
    found: list[Range] = []
    for offset in matches:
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
